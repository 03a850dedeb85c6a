//! A watch that resumes at the next revision when its connection breaks.

use tokio::{sync::watch, time::sleep};
use tonic::{Code, Status};
use wire::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};

use crate::{
    connection::{self, Client, RETRY_PAUSE, Stream},
    console,
};

pub(crate) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const NO_LEADER: &str = "etcdserver: no leader";
/// A watch that fails this often in a row prints a warning.
const QUIET_FAILURES: usize = 20;

pub(crate) struct Watcher<'a> {
    client: &'a Client,
    /// Its start revision is the first one that has not been received.
    request: WatchCreateRequest,
    stream: Option<Stream>,
    /// Whether to try other members when one has no leader, instead of ending the watch.
    outlasts_elections: bool,
    /// Each change asks the server for its progress.
    progress: Option<watch::Receiver<()>>,
}

/// Why a watch ended.
#[derive(Debug)]
pub(crate) struct Canceled {
    pub(crate) reason: String,
    /// The server's last message, if it sent one.
    pub(crate) response: Box<WatchResponse>,
}

impl<'a> Watcher<'a> {
    pub(crate) fn new(client: &'a Client, request: WatchCreateRequest) -> Self {
        Self { client, request, stream: None, outlasts_elections: true, progress: None }
    }

    /// A watch for a user, who is told when the member has lost its leader.
    pub(crate) fn attended(
        client: &'a Client,
        request: WatchCreateRequest,
        progress: Option<watch::Receiver<()>>,
    ) -> Self {
        Self { outlasts_elections: false, progress, ..Self::new(client, request) }
    }

    /// The next events or progress notification. Waits for an unreachable cluster without a limit.
    pub(crate) async fn next(&mut self) -> Result<WatchResponse, Canceled> {
        let mut failures = 0;
        loop {
            let problem = match Box::pin(self.receive()).await {
                Ok(response) if !response.canceled && response.compact_revision == 0 => {
                    self.advance(&response);
                    if response.created {
                        failures = 0;
                        continue;
                    }
                    return Ok(response);
                }
                Ok(response) if self.client.needs_login(&response.cancel_reason) => {
                    response.cancel_reason
                }
                Ok(response) => {
                    let reason = if response.compact_revision == 0 {
                        response.cancel_reason.as_str()
                    } else {
                        COMPACTED
                    };
                    return Err(Canceled {
                        reason: reason.to_owned(),
                        response: Box::new(response),
                    });
                }
                Err(status) if self.may_resume(&status) => connection::describe(&status),
                Err(status) => {
                    let response =
                        Box::new(WatchResponse { canceled: true, ..WatchResponse::default() });
                    return Err(Canceled { reason: connection::describe(&status), response });
                }
            };
            failures += 1;
            if failures == QUIET_FAILURES {
                console::warn(format_args!("Warning: cannot watch, still trying: {problem}"));
            }
            self.stream = None;
            self.client.disconnect();
            sleep(RETRY_PAUSE).await;
        }
    }

    fn may_resume(&self, status: &Status) -> bool {
        if status.message() == NO_LEADER {
            return self.outlasts_elections;
        }
        // A stopping server cancels its streams, or closes them without a status.
        connection::is_transient(status)
            || matches!(status.code(), Code::Cancelled | Code::Internal | Code::Unknown)
    }

    async fn receive(&mut self) -> Result<WatchResponse, Status> {
        let ended = || Status::unavailable("the stream ended");
        let Some(stream) = &mut self.stream else {
            let create = RequestUnion::CreateRequest(self.request.clone());
            let stream =
                self.client.converse(&WatchRequest { request_union: Some(create) }).await?;
            return self.stream.insert(stream).next().await?.ok_or_else(ended);
        };
        loop {
            let requested = async { self.progress.as_mut()?.changed().await.ok() };
            tokio::select! {
                response = stream.next() => return response?.ok_or_else(ended),
                Some(()) = requested => {}
            }
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            stream.send(&WatchRequest { request_union: Some(progress) });
        }
    }

    fn advance(&mut self, response: &WatchResponse) {
        let current = response.header.unwrap_or_default().revision;
        let next = &mut self.request.start_revision;
        match response.events.last().and_then(|event| event.kv.as_ref()) {
            Some(last) => *next = last.mod_revision + 1,
            // The events since an explicit start revision follow the confirmation.
            None if response.created && *next != 0 => {}
            None => *next = (current + 1).max(*next),
        }
    }
}
