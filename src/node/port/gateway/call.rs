//! Calls the node's own gRPC services in-process, with messages that are already encoded.

use std::sync::Arc;

use axum::{Router, body::Body};
use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio_stream::Stream;
use tonic::{Code, Request, Response, Status, Streaming, client::Grpc};
use tower::ServiceExt;
use wire::Encoded;

use super::table::Method;

/// Calls a unary method. The caller chooses the thread on which [`only_message`] copies the result.
///
/// # Errors
/// The method's status.
pub(super) async fn unary(
    services: Router,
    method: &'static Method,
    request: Request<Bytes>,
) -> Result<Response<Streaming<Bytes>>, Status> {
    let mut grpc = Grpc::new(services).max_decoding_message_size(usize::MAX);
    ready(&mut grpc).await?;
    grpc.server_streaming(request, method.grpc_path.clone(), Encoded).await
}

/// Reads the response of a unary method to its end.
///
/// # Errors
/// The status that follows the message or replaces it.
pub(super) async fn only_message(mut messages: Streaming<Bytes>) -> Result<Bytes, Status> {
    let message = messages.message().await?;
    messages.trailers().await?;
    message.ok_or_else(|| Status::internal("the response has no message"))
}

/// Calls a method that returns a stream.
///
/// # Errors
/// The method's status, if it fails before its first message.
pub(super) async fn streaming<S>(
    services: Router,
    method: &'static Method,
    request: Request<S>,
) -> Result<Response<Responses>, Status>
where
    S: Stream<Item = Bytes> + Send + 'static,
{
    let body = Arc::new(Mutex::new(Body::empty()));
    let taken = Arc::clone(&body);
    let take_body = move |mut response: axum::response::Response| {
        *taken.lock() = std::mem::take(response.body_mut());
        response
    };
    // A router is always ready.
    let services =
        ServiceExt::<http::Request<tonic::body::Body>>::map_response(services, take_body);
    let response =
        Grpc::new(services).streaming(request, method.grpc_path.clone(), Encoded).await?;
    let body = std::mem::take(&mut *body.lock());
    Ok(response.map(|_empty| Responses { body, chunk: Bytes::new() }))
}

/// The messages of a streamed response. tonic's reader would keep a buffer as large as the largest
/// of them for the rest of the stream.
#[derive(Debug)]
pub(super) struct Responses {
    body: Body,
    /// The unread part of the last frame.
    chunk: Bytes,
}

impl Responses {
    /// Returns the next message, or `None` at the end. It is not cancel safe.
    ///
    /// # Errors
    /// The status that ends the stream.
    pub(super) async fn message(&mut self) -> Result<Option<Bytes>, Status> {
        // The prefix is the compression flag and the length.
        let Some(prefix) = self.read(5).await? else { return Ok(None) };
        self.read((&prefix[1..]).get_u32() as usize).await
    }

    async fn read(&mut self, length: usize) -> Result<Option<Bytes>, Status> {
        let mut read = Vec::with_capacity(length);
        loop {
            read.extend_from_slice(&self.chunk.split_to(self.chunk.len().min(length - read.len())));
            if read.len() == length {
                return Ok(Some(read.into()));
            }
            let Some(frame) = self.body.frame().await else { return Ok(None) };
            match frame.map_err(|error| Status::from_error(error.into()))?.into_data() {
                Ok(chunk) => self.chunk = chunk,
                Err(frame) => {
                    let status = frame.trailers_ref().and_then(Status::from_header_map);
                    return status.filter(|it| it.code() != Code::Ok).map_or(Ok(None), Err);
                }
            }
        }
    }
}

async fn ready(grpc: &mut Grpc<Router>) -> Result<(), Status> {
    grpc.ready().await.map_err(|never| match never {})
}
