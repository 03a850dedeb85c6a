//! An HTTP/1.1 client on a connection with or without TLS. It spawns no task, so it makes progress
//! only during a request.

use std::io;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, Response, client::conn::http1};
use hyper_util::rt::TokioIo;

use crate::io::TlsIo;

#[derive(Debug)]
pub struct Http1Client {
    sender: http1::SendRequest<Full<Bytes>>,
    /// `None` once it is closed, or after a cancelled request.
    connection: Option<Box<http1::Connection<TokioIo<TlsIo>, Full<Bytes>>>>,
}

impl Http1Client {
    /// # Errors
    /// The connection fails.
    pub async fn new(stream: TlsIo) -> io::Result<Self> {
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        Ok(Self { sender, connection: Some(Box::new(connection)) })
    }

    /// Sends a request and reads the whole response. The caller must apply a timeout.
    ///
    /// # Errors
    /// The connection fails, or the body is longer than `bytes_max`.
    pub async fn send(
        &mut self,
        request: Request<Bytes>,
        bytes_max: usize,
    ) -> io::Result<Response<Bytes>> {
        let mut connection = self.connection.take().ok_or(io::ErrorKind::NotConnected)?;
        let sender = &mut self.sender;
        let mut response = std::pin::pin!(async move {
            sender.ready().await.map_err(io::Error::other)?;
            let response = sender.send_request(request.map(Full::new)).await;
            let (head, body) = response.map_err(io::Error::other)?.into_parts();
            let body = Limited::new(body, bytes_max).collect().await.map_err(io::Error::other)?;
            Ok(Response::from_parts(head, body.to_bytes()))
        });
        tokio::select! {
            biased;
            result = &mut response => {
                self.connection = Some(connection);
                result
            }
            // The server may have closed the connection after a complete response.
            _ = &mut connection => {
                drop(connection);
                response.await
            }
        }
    }
}
