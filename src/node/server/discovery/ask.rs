//! A minimal HTTP client for the discovery service: one request per connection, directly or through
//! an HTTP proxy.

use std::{io, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, StatusCode, Uri, header};
use tls::{ClientSettings, ClientTls, Http1Client, Roots, TlsIo};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// Maximum size of a response body.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of a proxy's response to CONNECT.
const GREETING_BYTES_MAX: usize = 16 * 1024;
const DIAL_LIMIT: Duration = Duration::from_secs(30);
/// Maximum number of redirects.
const REDIRECTS_MAX: usize = 10;

/// A request got no usable response. A retry may succeed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unanswered(pub(super) String);

impl From<io::Error> for Unanswered {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}

fn unanswered(error: impl std::fmt::Display) -> Unanswered {
    Unanswered(error.to_string())
}

#[derive(Debug)]
pub(super) struct HttpResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// Sends requests, through a proxy if one is set.
#[derive(Debug)]
pub(super) struct Asker {
    /// `host:port` of the proxy.
    proxy: Option<String>,
}

impl Asker {
    /// The scheme of `proxy` is optional, and an empty string means no proxy. Returns `None` if it
    /// is invalid.
    pub(super) fn new(proxy: &str) -> Option<Self> {
        let bare = proxy.strip_prefix("http://").unwrap_or(proxy).trim_end_matches('/');
        if bare.is_empty() {
            return Some(Self { proxy: None });
        }
        let uri: Uri = format!("http://{bare}/").parse().ok()?;
        let authority = format!("{}:{}", uri.host()?, uri.port_u16().unwrap_or(80));
        tracing::info!(proxy_url = %uri, "running proxy with discovery");
        Some(Self { proxy: Some(authority) })
    }

    /// Sends a request and follows redirects. `form` is sent as a URL-encoded body.
    pub(super) async fn ask(
        &self,
        method: &Method,
        uri: &str,
        form: Option<&str>,
        limit: Duration,
    ) -> Result<HttpResponse, Unanswered> {
        let all = async {
            let mut uri: Uri = uri.parse().map_err(unanswered)?;
            for _ in 0..REDIRECTS_MAX {
                let answer = self.ask_once(method, &uri, form).await?;
                let next = answer.headers.get(header::LOCATION);
                match next.and_then(|next| next.to_str().ok()) {
                    Some(next) if answer.status.is_redirection() => {
                        uri = next.parse().map_err(unanswered)?;
                    }
                    _ => return Ok(answer),
                }
            }
            Err(Unanswered(format!("more than {REDIRECTS_MAX} redirections")))
        };
        match timeout(limit, all).await {
            Ok(answer) => answer,
            Err(_elapsed) => Err(Unanswered(format!("no answer within {limit:?}"))),
        }
    }

    async fn ask_once(
        &self,
        method: &Method,
        uri: &Uri,
        form: Option<&str>,
    ) -> Result<HttpResponse, Unanswered> {
        let secure = uri.scheme_str() == Some("https");
        let host = uri.host().ok_or_else(|| Unanswered(format!("{uri} has no host")))?;
        let authority =
            format!("{host}:{}", uri.port_u16().unwrap_or(if secure { 443 } else { 80 }));
        let mut client = Http1Client::new(self.dial(&authority, secure).await?).await?;
        // Plain requests through a proxy need the absolute URL.
        let target = if self.proxy.is_some() && !secure {
            uri.to_string()
        } else {
            uri.path_and_query().map_or("/", http::uri::PathAndQuery::as_str).to_owned()
        };
        let mut request = Request::builder().method(method).uri(target);
        let host_header = uri.authority().map_or(authority.as_str(), http::uri::Authority::as_str);
        request = request.header(header::HOST, host_header);
        if form.is_some() {
            request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let body = Bytes::from(form.unwrap_or_default().to_owned());
        let request = request.body(body).map_err(unanswered)?;
        let (head, body) = client.send(request, ANSWER_BYTES_MAX).await?.into_parts();
        Ok(HttpResponse { status: head.status, headers: head.headers, body })
    }

    async fn dial(&self, authority: &str, secure: bool) -> Result<TlsIo, Unanswered> {
        let host_header = self.proxy.as_deref().unwrap_or(authority);
        let dialled = timeout(DIAL_LIMIT, TcpStream::connect(host_header)).await;
        let mut io =
            dialled.map_err(|elapsed| unanswered(format!("{host_header}: {elapsed}")))??;
        if !secure {
            return Ok(TlsIo::Plain(io));
        }
        if self.proxy.is_some() {
            pass(&mut io, authority).await?;
        }
        let tls = ClientTls::new(ClientSettings::new(None, Roots::System)).map_err(unanswered)?;
        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
        Ok(tls.connect(host, io).await?)
    }
}

/// Opens a tunnel through the proxy with CONNECT. The error of hyper-util's `Tunnel` lacks the
/// proxy's status line, which names the cause of a refusal.
async fn pass(io: &mut TcpStream, authority: &str) -> Result<(), Unanswered> {
    let request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n\r\n");
    io.write_all(request.as_bytes()).await?;
    let mut handshake = Vec::new();
    while !handshake.ends_with(b"\r\n\r\n") && handshake.len() < GREETING_BYTES_MAX {
        handshake.push(io.read_u8().await?);
    }
    let text = String::from_utf8_lossy(&handshake);
    let status = text.split(' ').nth(1).unwrap_or_default();
    if status == "200" {
        return Ok(());
    }
    let line = text.lines().next().unwrap_or_default();
    Err(Unanswered(format!("the proxy refuses to connect to {authority}: {line}")))
}
