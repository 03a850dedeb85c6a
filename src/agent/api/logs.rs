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
    let told = |error| Status::failed_precondition(format!("{}: {error}", path.display()));
    let mut log = match LogReader::open(&path, lines, follow) {
        Ok(log) => log,
        // The send fails only if the reader has disconnected.
        Err(error) => return drop(reader.send(Err(told(error))).await),
    };
    loop {
        let piece = tokio::select! {
            piece = log.next() => piece.map_err(told).transpose(),
            () = reader.closed() => None,
        };
        let Some(piece) = piece else { return };
        let is_last = piece.is_err();
        let chunk = piece.map(|text| LogChunk { text: text.into() });
        if reader.send(chunk).await.is_err() || is_last {
            return;
        }
    }
}
