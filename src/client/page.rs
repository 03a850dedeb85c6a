//! Reads a page that a member serves over HTTP/1 on its client port, such as `/metrics`.

use std::{io, time::Duration};

use base::versions::Release;
use bytes::Bytes;
use http::{Request, Uri};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tls::{ClientTls, TlsIo};
use tokio::net::TcpStream;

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
    tokio::time::timeout(ANSWER_MAX, Box::pin(get(endpoint, path, tls))).await?
}

/// The cluster version, which is at most that of the oldest member. `None` if `endpoint` does not serve
/// `/version`, or the cluster has not decided its version yet.
pub async fn cluster_release(endpoint: &str, tls: Option<&ClientTls>) -> Option<Release> {
    let (_, body) = page(endpoint, "/version", tls).await.ok()?;
    let versions: serde_json::Value = serde_json::from_str(&body).ok()?;
    Release::parse(versions["etcdcluster"].as_str()?)
}

async fn get(endpoint: &str, path: &str, tls: Option<&ClientTls>) -> io::Result<(u16, String)> {
    let uri: Uri = endpoint.parse().map_err(io::Error::other)?;
    let (Some(host), Some(authority)) = (uri.host(), uri.authority()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let tls = tls.filter(|_| uri.scheme_str() == Some("https"));
    let port = uri.port_u16().unwrap_or_else(|| if tls.is_some() { 443 } else { 80 });
    let stream = TcpStream::connect(format!("{host}:{port}")).await?;
    let stream = match tls {
        Some(tls) => tls.connect(host, stream).await?,
        None => TlsIo::Plain(stream),
    };
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let request = Request::get(path).header("host", authority.as_str());
    let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
    let answer = async move {
        let answer = sender.send_request(request).await.map_err(io::Error::other)?;
        let status = answer.status().as_u16();
        let body = Limited::new(answer.into_body(), PAGE_BYTES_MAX).collect().await;
        let body = body.map_err(io::Error::other)?.to_bytes();
        Ok::<_, io::Error>((status, String::from_utf8_lossy(&body).into_owned()))
    };
    // The connection ends when the answer is complete and has dropped the sender.
    tokio::join!(answer, connection).0
}
