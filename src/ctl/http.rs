//! One HTTP/1.1 request on a new connection.

use std::io;

use bytes::Bytes;
use http::{Request, Response, header::HOST};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tls::TlsIo;

use crate::dial::Address;

/// The protocol name for [`Address::new`].
pub(crate) const PROTOCOL: &str = "http/1.1";
const BODY_BYTES_MAX: usize = 1 << 30;

/// Connects and reads `path`. The caller must apply a timeout.
pub(crate) async fn get(address: &Address, path: &str) -> io::Result<Response<Bytes>> {
    let request = Request::get(path).body(Bytes::new()).map_err(io::Error::other)?;
    send(address, address.connect().await?, request).await
}

/// Sends `request` on `stream`, which is connected to `address`. The caller must apply a timeout.
pub(crate) async fn send(
    address: &Address,
    stream: TlsIo,
    mut request: Request<Bytes>,
) -> io::Result<Response<Bytes>> {
    request.headers_mut().insert(HOST, address.authority.parse().map_err(io::Error::other)?);
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let response = async move {
        let response = sender.send_request(request.map(Full::new)).await;
        let (head, body) = response.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(io::Error::other)?;
        Ok::<_, io::Error>(Response::from_parts(head, body.to_bytes()))
    };
    // The connection ends when the response is complete and has dropped the sender.
    tokio::join!(response, connection).0
}
