//! One HTTP/1.1 request on a new connection.

use std::io;

use bytes::Bytes;
use http::{Request, Response, header::HOST};
use tls::{Http1Client, TlsIo};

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
    Http1Client::new(stream).await?.send(request, BODY_BYTES_MAX).await
}
