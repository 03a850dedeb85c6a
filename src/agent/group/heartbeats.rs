//! Carries the control group's heartbeats and their responses on one long call in each direction.
//! A message then costs one frame instead of a `Post` call.
//!
//! An agent offers the stream in its response to `Post`; older agents do not. Any failure ends the
//! stream, and the sender returns to `Post`, which reports the cause.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codegen::{Service, http},
    server::{ClientStreamingService, NamedService},
    transport::Channel,
};
use tonic_prost::ProstCodec;
use wire::agentpb::{PostRequest, PostResponse};

/// The gRPC path of the stream.
pub(crate) const PATH: &str = "/agentpb.Heartbeats/Post";
/// The metadata key with which a response to `Post` offers the stream.
pub(crate) const OFFER: &str = "em-heartbeats";
/// Capacity of a stream's queue.
const QUEUE_MAX: usize = 8;

/// The sending end. Dropping it ends the call.
#[derive(Debug)]
pub(crate) struct HeartbeatStream {
    queue: mpsc::Sender<PostRequest>,
    call: AbortOnDropHandle<()>,
}

impl HeartbeatStream {
    pub(crate) fn open(channel: Channel) -> Self {
        let (queue, batches) = mpsc::channel(QUEUE_MAX);
        Self { queue, call: AbortOnDropHandle::new(tokio::spawn(call(channel, batches))) }
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.call.is_finished()
    }

    /// Returns whether the batch was queued.
    pub(crate) fn send(&self, batch: PostRequest) -> bool {
        self.is_open() && self.queue.try_send(batch).is_ok()
    }
}

async fn call(channel: Channel, batches: mpsc::Receiver<PostRequest>) {
    let mut client = tonic::client::Grpc::new(channel);
    if client.ready().await.is_err() {
        return;
    }
    let request = Request::new(ReceiverStream::new(batches));
    let path = http::uri::PathAndQuery::from_static(PATH);
    let codec = ProstCodec::<PostRequest, PostResponse>::default();
    if let Err(status) = client.client_streaming(request, path, codec).await {
        tracing::debug!("a heartbeat stream has failed: {status}");
    }
}

type Answer = BoxFuture<'static, Result<Response<PostResponse>, Status>>;
type Post = dyn Fn(Request<PostRequest>) -> Answer + Send + Sync;

/// The receiving end. Each batch becomes a `Post` of the same caller, so each is authorized.
#[derive(Clone)]
pub(crate) struct HeartbeatServer(Arc<Post>);

impl HeartbeatServer {
    pub(crate) fn new(
        post: impl Fn(Request<PostRequest>) -> Answer + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(post))
    }
}

impl NamedService for HeartbeatServer {
    const NAME: &'static str = "agentpb.Heartbeats";
}

impl Service<http::Request<Body>> for HeartbeatServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let receiver = Receiver(self.0.clone());
        Box::pin(async move {
            let codec = ProstCodec::<PostResponse, PostRequest>::default();
            let mut server = tonic::server::Grpc::new(codec);
            Ok(server.client_streaming(receiver, request).await)
        })
    }
}

struct Receiver(Arc<Post>);

impl ClientStreamingService<PostRequest> for Receiver {
    type Response = PostResponse;
    type Future = Answer;

    fn call(&mut self, request: Request<Streaming<PostRequest>>) -> Answer {
        let post = self.0.clone();
        let (_, extensions, mut batches) = request.into_parts();
        Box::pin(async move {
            while let Some(batch) = batches.message().await? {
                let mut request = Request::new(batch);
                request.extensions_mut().clone_from(&extensions);
                post(request).await?;
            }
            Ok(Response::new(PostResponse {}))
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        net::TcpListener,
        time::{Duration, timeout},
    };
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::transport::{Endpoint, Server};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn batches_arrive_with_their_caller_until_one_is_refused() {
        let (seen, mut received) = mpsc::channel(4);
        let server = HeartbeatServer::new(move |request| {
            let group = request.get_ref().group;
            seen.try_send((group, request.remote_addr().is_some())).unwrap();
            let accepted = (group != 0).then(|| Response::new(PostResponse {}));
            Box::pin(std::future::ready(accepted.ok_or_else(|| Status::permission_denied(""))))
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let router = Server::builder().add_service(server);
        tokio::spawn(router.serve_with_incoming(TcpListenerStream::new(listener)));
        let mut stream = HeartbeatStream::open(Endpoint::from_shared(url).unwrap().connect_lazy());
        for group in [1, 2, 0] {
            assert!(stream.send(PostRequest { group, messages: Vec::new() }));
            assert_eq!(timeout(LIMIT, received.recv()).await.unwrap(), Some((group, true)));
        }
        timeout(LIMIT, &mut stream.call).await.unwrap().unwrap();
        assert!(!stream.send(PostRequest::default()));
    }
}
