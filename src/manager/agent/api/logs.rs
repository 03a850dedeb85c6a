//! Sends a node's log to a caller of `ReadLogs`.

use std::path::PathBuf;

use supervise::LogReader;
use tokio::sync::mpsc;
use tonic::Status;
use wire::agentpb::LogChunk;

/// Streams a log from its last `lines` lines, until it ends or the reader disconnects.
pub(super) async fn send_log(
    path: PathBuf,
    lines: usize,
    follow: bool,
    reader: mpsc::Sender<Result<LogChunk, Status>>,
) {
    let describe = |error| Status::failed_precondition(format!("{}: {error}", path.display()));
    let mut log = match LogReader::open(&path, lines, follow) {
        Ok(log) => log,
        // The send fails only if the reader has disconnected.
        Err(error) => return drop(reader.send(Err(describe(error))).await),
    };
    loop {
        let part = tokio::select! {
            part = log.next() => part.map_err(describe).transpose(),
            () = reader.closed() => None,
        };
        let Some(part) = part else { return };
        let is_last = part.is_err();
        let chunk = part.map(|text| LogChunk { text: text.into() });
        if reader.send(chunk).await.is_err() || is_last {
            return;
        }
    }
}
