//! Calls the node's own gRPC services in-process, with messages that are already encoded.

use axum::Router;
use bytes::{Buf, BufMut, Bytes};
use tokio_stream::Stream;
use tonic::{
    Request, Response, Status, Streaming,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use super::table::Method;

/// Calls a unary method.
///
/// # Errors
/// The method's status.
pub(super) async fn unary(
    services: Router,
    method: &'static Method,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Status> {
    let mut grpc = Grpc::new(services).max_decoding_message_size(usize::MAX);
    ready(&mut grpc).await?;
    grpc.unary(request, method.grpc_path.clone(), Opaque).await
}

/// Calls a method that returns a stream.
///
/// # Errors
/// The method's status, if it fails before its first message.
pub(super) async fn streaming<S>(
    services: Router,
    method: &'static Method,
    request: Request<S>,
) -> Result<Response<Streaming<Bytes>>, Status>
where
    S: Stream<Item = Bytes> + Send + 'static,
{
    let mut grpc = Grpc::new(services).max_decoding_message_size(usize::MAX);
    ready(&mut grpc).await?;
    grpc.streaming(request, method.grpc_path.clone(), Opaque).await
}

async fn ready(grpc: &mut Grpc<Router>) -> Result<(), Status> {
    grpc.ready().await.map_err(|never| match never {})
}

/// A codec that passes encoded messages through.
#[derive(Debug, Clone, Copy)]
struct Opaque;

impl Codec for Opaque {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Opaque {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Opaque {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
