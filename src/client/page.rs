//! Reads a page that a member serves over HTTP/1 on its client port, such as `/metrics`.

use std::{io, time::Duration};

use base::versions::Release;
use bytes::Bytes;
use http::{Method, Request, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tls::{ClientTls, TlsIo};

const PAGE_BYTES_MAX: usize = 16 << 20;
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Returns the status code and the body of `path` at `endpoint`. `tls` must not offer HTTP/2.
///
/// # Errors
/// The member does not answer in time, or the page is too large.
pub async fn page(
    endpoint: &str,
    path: &str,
    tls: Option<&ClientTls>,
) -> io::Result<(u16, String)> {
    let get =
        async { Http1::open(endpoint, tls).await?.send(Method::GET, path, String::new()).await };
    tokio::time::timeout(ANSWER_MAX, Box::pin(get)).await?
}

/// The cluster version, which is at most that of the oldest member. `None` if `endpoint` does not serve
/// `/version`, or the cluster has not decided its version yet.
pub async fn cluster_release(endpoint: &str, tls: Option<&ClientTls>) -> Option<Release> {
    let (_, body) = page(endpoint, "/version", tls).await.ok()?;
    let versions: serde_json::Value = serde_json::from_str(&body).ok()?;
    Release::parse(versions["etcdcluster"].as_str()?)
}

/// An HTTP/1 connection to a member's client port. It makes progress only during a request.
#[derive(Debug)]
pub(crate) struct Http1 {
    authority: String,
    sender: http1::SendRequest<Full<Bytes>>,
    /// `None` once it is closed, or after a cancelled request.
    connection: Option<Box<http1::Connection<TokioIo<TlsIo>, Full<Bytes>>>>,
}

impl Http1 {
    pub(crate) async fn open(endpoint: &str, tls: Option<&ClientTls>) -> io::Result<Self> {
        let uri: Uri = endpoint.parse().map_err(io::Error::other)?;
        let (Some(host), Some(authority)) = (uri.host(), uri.authority()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let tls = tls.filter(|_| uri.scheme_str() == Some("https"));
        let port = uri.port_u16().unwrap_or_else(|| if tls.is_some() { 443 } else { 80 });
        let stream = tls::resolver::connect(&format!("{host}:{port}")).await?;
        let stream = match tls {
            Some(tls) => tls.connect(host, stream).await?,
            None => TlsIo::Plain(stream),
        };
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        Ok(Self {
            authority: authority.to_string(),
            sender,
            connection: Some(Box::new(connection)),
        })
    }

    /// Returns the status code and the body. `form` is the URL-encoded request body, and may be empty.
    pub(crate) async fn send(
        &mut self,
        method: Method,
        path: &str,
        form: String,
    ) -> io::Result<(u16, String)> {
        let mut request =
            Request::builder().method(method).uri(path).header("host", self.authority.as_str());
        if !form.is_empty() {
            request = request.header("content-type", "application/x-www-form-urlencoded");
        }
        let request = request.body(Full::new(Bytes::from(form))).map_err(io::Error::other)?;
        let mut connection = self.connection.take().ok_or(io::ErrorKind::NotConnected)?;
        let sender = &mut self.sender;
        let mut answer = std::pin::pin!(async move {
            sender.ready().await.map_err(io::Error::other)?;
            let answer = sender.send_request(request).await.map_err(io::Error::other)?;
            let status = answer.status().as_u16();
            let body = Limited::new(answer.into_body(), PAGE_BYTES_MAX).collect().await;
            let body = body.map_err(io::Error::other)?.to_bytes();
            Ok::<_, io::Error>((status, String::from_utf8_lossy(&body).into_owned()))
        });
        let answered = tokio::select! {
            biased;
            result = &mut answer => Some(result),
            _ = &mut connection => None,
        };
        if let Some(result) = answered {
            self.connection = Some(connection);
            return result;
        }
        // The member may have closed the connection after a complete answer.
        drop(connection);
        answer.await
    }
}
