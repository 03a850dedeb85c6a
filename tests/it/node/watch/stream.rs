//! A test client for a watch stream, which sends requests and collects the responses.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use parking_lot::Mutex;
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};
use wire::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};

use crate::harness::{api::Api, wait};

/// How long a reply may take.
const LIMIT: Duration = Duration::from_secs(20);

/// One stream. Dropping this closes it.
#[derive(Debug)]
pub(super) struct Watching {
    requests: Option<mpsc::Sender<WatchRequest>>,
    seen: Arc<Mutex<Observed>>,
    reader: JoinHandle<()>,
}

#[derive(Debug, Default)]
struct Observed {
    replies: Vec<WatchResponse>,
    end: Option<Status>,
}

impl Watching {
    /// Opens a stream, with or without `hasleader`.
    pub(super) fn open(api: &Api, has_leader: bool) -> Self {
        let (requests, sent) = mpsc::channel(64);
        let seen = Arc::new(Mutex::new(Observed::default()));
        let (mut client, noted) = (api.watch.clone(), Arc::clone(&seen));
        let reader = tokio::spawn(async move {
            let mut request = Request::new(ReceiverStream::new(sent));
            if has_leader {
                let yes = "true".parse().expect("a metadata value");
                request.metadata_mut().insert("hasleader", yes);
            }
            let end = async {
                let mut replies = client.watch(request).await?.into_inner();
                while let Some(reply) = replies.message().await? {
                    noted.lock().replies.push(reply);
                }
                Err::<(), Status>(Status::ok("the server ended it"))
            };
            noted.lock().end = end.await.err();
        });
        Self { requests: Some(requests), seen, reader }
    }

    pub(super) async fn send(&self, request: RequestUnion) -> Result<()> {
        let requests = self.requests.as_ref().context("a stream that is not half closed")?;
        let sent = requests.send(WatchRequest { request_union: Some(request) }).await;
        sent.map_err(|_gone| anyhow!("the stream has ended: {:?}", self.end()))
    }

    pub(super) async fn create(&self, request: WatchCreateRequest) -> Result<()> {
        self.send(RequestUnion::CreateRequest(request)).await
    }

    /// Closes the request side of the stream.
    pub(super) fn half_close(&mut self) {
        self.requests = None;
    }

    pub(super) fn replies(&self) -> Vec<WatchResponse> {
        self.seen.lock().replies.clone()
    }

    pub(super) fn end(&self) -> Option<Status> {
        self.seen.lock().end.clone()
    }

    /// Waits until the replies satisfy `desired`.
    pub(super) async fn until(
        &self,
        what: &str,
        mut desired: impl FnMut(&[WatchResponse]) -> bool,
    ) -> Result<Vec<WatchResponse>> {
        wait::until(LIMIT, what, || {
            let replies = self.replies();
            let found = desired(&replies);
            let end = self.end();
            async move {
                ensure!(found, "{replies:?}, ended {end:?}");
                Ok(replies)
            }
        })
        .await
    }

    /// Waits until the stream closes, and returns its status.
    pub(super) async fn ended(&self) -> Result<Status> {
        wait::until(LIMIT, "the stream ends", async || {
            self.end().context("the stream is still open")
        })
        .await
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.reader.abort();
    }
}
