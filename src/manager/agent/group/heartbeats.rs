//! Carries the control group's heartbeats and their responses on one long call in each direction.
//! A message then costs one frame instead of a `Post` call.
//!
//! An agent offers the stream in its response to `Post`. Any failure ends the
//! stream, and the sender returns to `Post`, which reports the cause.

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;
use wire::agentpb::{PostRequest, peers_client::PeersClient};

/// The gRPC path of the stream.
pub(crate) const PATH: &str = "/agentpb.Peers/Heartbeats";
/// Capacity of a stream's queue.
const QUEUE_MAX: usize = 8;

/// The sending end. Dropping it ends the call.
#[derive(Debug)]
pub(crate) struct HeartbeatStream {
    queue: mpsc::Sender<PostRequest>,
    call: AbortOnDropHandle<()>,
}

impl HeartbeatStream {
    pub(crate) fn open(client: PeersClient<Channel>) -> Self {
        let (queue, batches) = mpsc::channel(QUEUE_MAX);
        Self { queue, call: AbortOnDropHandle::new(tokio::spawn(call(client, batches))) }
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.call.is_finished()
    }

    /// Returns whether the batch was queued.
    pub(crate) fn send(&self, batch: PostRequest) -> bool {
        self.is_open() && self.queue.try_send(batch).is_ok()
    }
}

async fn call(mut client: PeersClient<Channel>, batches: mpsc::Receiver<PostRequest>) {
    if let Err(status) = client.heartbeats(ReceiverStream::new(batches)).await {
        tracing::debug!("a heartbeat stream has failed: {status}");
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        net::TcpListener,
        time::{Duration, timeout},
    };
    use tonic::transport::Endpoint;

    use super::*;

    #[tokio::test]
    async fn a_stream_takes_no_batch_once_its_connection_is_lost() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let channel = Endpoint::from_shared(url).unwrap().connect_lazy();
        let mut stream = HeartbeatStream::open(PeersClient::new(channel));
        assert!(stream.send(PostRequest::default()));
        drop(listener);
        timeout(Duration::from_secs(60), &mut stream.call).await.unwrap().unwrap();
        assert!(!stream.is_open());
        assert!(!stream.send(PostRequest::default()));
    }
}
