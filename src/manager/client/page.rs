//! Reads a page that a member serves over HTTP/1 on its client port, such as `/metrics`.

use std::{io, time::Duration};

use base::versions::Release;
use bytes::Bytes;
use http::{Method, Request, Uri};
use tls::{ClientTls, Http1Client, TlsIo};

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
    client: Http1Client,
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
        Ok(Self { authority: authority.to_string(), client: Http1Client::new(stream).await? })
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
        let request = request.body(Bytes::from(form)).map_err(io::Error::other)?;
        let response = self.client.send(request, PAGE_BYTES_MAX).await?;
        Ok((response.status().as_u16(), String::from_utf8_lossy(response.body()).into_owned()))
    }
}
