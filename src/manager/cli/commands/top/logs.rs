//! Follows the log of one node through the collector's agent, and keeps its last lines.

use std::{collections::VecDeque, time::Duration};

use agent::connection;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use wire::agentpb::ReadLogsRequest;

use crate::overview::Collector;

const LINES_MAX: u16 = 1000;
/// The rest of a longer line is dropped.
const LINE_BYTES_MAX: usize = 4096;
const OPEN_MAX: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A handle to the task that reads the log. The task stops when the handle is dropped.
#[derive(Debug)]
pub(super) struct LogTail {
    node: String,
    received: watch::Receiver<Log>,
    shown: Log,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Log {
    /// Oldest first, without line breaks. The last one is incomplete or empty.
    pub(super) lines: VecDeque<Vec<u8>>,
    /// Why the log is not being followed.
    pub(super) error: Option<String>,
}

impl LogTail {
    pub(super) fn follow(node: &str, collector: Collector) -> Self {
        let (log, received) = watch::channel(Log::default());
        let request =
            ReadLogsRequest { node: node.to_owned(), lines: LINES_MAX.into(), follow: true };
        tokio::spawn(async move {
            let following = async {
                loop {
                    let error = stream(&collector, request.clone(), &log).await.err();
                    let error = error.unwrap_or_else(|| "the agent closed the stream".to_owned());
                    log.send_modify(|log| log.error = Some(error));
                    sleep(RETRY_PAUSE).await;
                }
            };
            tokio::select! {
                () = following => {}
                () = log.closed() => {}
            }
        });
        Self { node: node.to_owned(), received, shown: Log::default() }
    }

    pub(super) fn node(&self) -> &str {
        &self.node
    }

    /// The newest lines, or the same lines as before while the operator has scrolled back.
    pub(super) fn read(&mut self, is_frozen: bool) -> &Log {
        if !is_frozen && self.received.has_changed().unwrap_or(false) {
            self.shown.clone_from(&self.received.borrow_and_update());
        }
        &self.shown
    }
}

impl Log {
    /// Chunks may end within a line or a character.
    pub(super) fn append(&mut self, chunk: &[u8]) {
        for (at, part) in chunk.split(|byte| *byte == b'\n').enumerate() {
            if at > 0 || self.lines.is_empty() {
                self.lines.push_back(Vec::new());
            }
            let line = self.lines.back_mut().expect("a line was added if there was none");
            line.extend(part.iter().take(LINE_BYTES_MAX - line.len()));
            if self.lines.len() > usize::from(LINES_MAX) {
                self.lines.pop_front();
            }
        }
    }
}

async fn stream(
    collector: &Collector,
    request: ReadLogsRequest,
    log: &watch::Sender<Log>,
) -> Result<(), String> {
    let mut agent = collector.agent().ok_or("no agent answers")?;
    let opened = timeout(OPEN_MAX, agent.read_logs(request)).await;
    let opened = opened.map_err(|_elapsed| format!("no answer within {OPEN_MAX:?}"))?;
    let mut chunks = opened.map_err(|status| connection::reason(&status))?.into_inner();
    // The agent starts again with the last lines.
    log.send_replace(Log::default());
    while let Some(chunk) = chunks.message().await.map_err(|it| connection::reason(&it))? {
        log.send_modify(|log| log.append(&chunk.text));
    }
    Ok(())
}
