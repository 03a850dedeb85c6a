//! `Maintenance.Snapshot`: streams a consistent view of the store as a bbolt file, followed by its
//! SHA-256. The file is generated while it is sent and never written to disk. The view is scanned
//! twice, because the file's first pages refer to its last ones.

use std::{io, sync::Arc, time::Duration};

use aws_lc_rs::digest;
use bolt::BoltError;
use bytes::{Bytes, BytesMut};
use datadir::export;
use state::ApiError;
use tokio::sync::{mpsc, watch};

use super::{Server, stop::StopReason};

/// One message of the stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Part {
    /// Bytes of the file after this part, excluding the hash.
    pub(crate) remaining_bytes: u64,
    /// A chunk of the file, or the hash in the last part.
    pub(crate) blob: Bytes,
}

/// The parts of a backup. On success, the last part is the hash of all the others.
pub(crate) type Parts = mpsc::Receiver<Result<Part, ApiError>>;

/// The same chunk size as etcd's.
const BLOB_BYTES: usize = 32 * 1024;
/// Chunks buffered ahead of the client.
const BLOBS_AHEAD: usize = 16;
/// A client that reads nothing for this long is dropped, because its view pins space in the store.
const STALL: Duration = Duration::from_secs(300);
/// Maximum concurrent backups. Further requests wait.
pub(super) const BACKUPS_MAX: usize = 4;

impl Server {
    /// Starts a backup of the applied state. Writes continue meanwhile.
    ///
    /// # Errors
    /// `Stopped`; `Other` if the store cannot be read.
    pub(crate) async fn backup(self: &Arc<Self>) -> Result<Parts, ApiError> {
        let turn = Arc::clone(&self.backups).acquire_owned().await;
        let turn = turn.map_err(|_closed| ApiError::Stopped)?;
        let (sender, parts) = mpsc::channel(BLOBS_AHEAD);
        let server = Arc::clone(self);
        // Use a dedicated thread, because a slow client can block it for a long time.
        let spawned = std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            server.send_backup(&sender);
            drop(turn);
        });
        spawned.map_err(|error| ApiError::Other(format!("start a backup: {error}")))?;
        Ok(parts)
    }

    fn send_backup(&self, parts: &mpsc::Sender<Result<Part, ApiError>>) {
        let started = self.clock.now();
        let made = self.make_backup(parts);
        let took = self.clock.now().saturating_duration_since(started);
        match made {
            Ok(bytes) => {
                self.metrics.backup.observe(took);
                tracing::info!(bytes, ?took, "sent a database snapshot to a client");
            }
            Err(error) => {
                let text = base::ErrorChain(&error).to_string();
                tracing::warn!(error = text, "failed to send a database snapshot to a client");
                // The client may have disconnected.
                drop(parts.try_send(Err(ApiError::Other(text))));
            }
        }
    }

    fn make_backup(
        &self,
        parts: &mpsc::Sender<Result<Part, ApiError>>,
    ) -> Result<u64, BackupError> {
        let view = self.backend.load().export_view().map_err(BackupError::Store)?;
        let layout = export::measure(&view).map_err(BackupError::File)?;
        let outlet = Outlet {
            parts: parts.clone(),
            runtime: self.runtime.clone(),
            stop: self.stop.subscribe(),
        };
        tracing::info!(bytes = layout.bytes(), "sending a database snapshot to a client");
        let mut cutter = Cutter {
            outlet,
            hash: digest::Context::new(&digest::SHA256),
            pending: BytesMut::with_capacity(BLOB_BYTES),
            remaining: layout.bytes(),
        };
        export::stream(&view, layout, Box::new(move |bytes| cutter.take(bytes)))
            .map_err(BackupError::File)?;
        Ok(layout.bytes())
    }
}

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error("read the store")]
    Store(#[source] backend::BackendError),
    #[error("generate the snapshot file")]
    File(#[source] BoltError),
}

/// Splits the file into chunks, hashes them, and sends the hash last.
struct Cutter {
    outlet: Outlet,
    hash: digest::Context,
    pending: BytesMut,
    /// Bytes of the file not yet sent.
    remaining: u64,
}

impl Cutter {
    fn take(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let capacity = BLOB_BYTES - self.pending.len();
            let (now, rest) = bytes.split_at(capacity.min(bytes.len()));
            self.pending.extend_from_slice(now);
            bytes = rest;
            let held = u64::try_from(self.pending.len()).unwrap_or(u64::MAX);
            if self.pending.len() == BLOB_BYTES || held == self.remaining {
                self.send(held)?;
            }
        }
        Ok(())
    }

    fn send(&mut self, bytes: u64) -> io::Result<()> {
        let blob = self.pending.split().freeze();
        self.pending.reserve(BLOB_BYTES);
        self.hash.update(&blob);
        self.remaining -= bytes;
        self.outlet.send(Part { remaining_bytes: self.remaining, blob })?;
        if self.remaining > 0 {
            return Ok(());
        }
        let hash = Bytes::copy_from_slice(self.hash.clone().finish().as_ref());
        self.outlet.send(Part { remaining_bytes: 0, blob: hash })
    }
}

/// The channel to the client.
#[derive(Debug)]
struct Outlet {
    parts: mpsc::Sender<Result<Part, ApiError>>,
    runtime: tokio::runtime::Handle,
    stop: watch::Receiver<Option<StopReason>>,
}

impl Outlet {
    /// Sends a part, blocking for up to [`STALL`] if the client is slow.
    fn send(&mut self, part: Part) -> io::Result<()> {
        let part = match self.parts.try_send(Ok(part)) {
            Ok(()) => return Ok(()),
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(gone()),
            Err(mpsc::error::TrySendError::Full(part)) => part,
        };
        let (parts, stop) = (&self.parts, &mut self.stop);
        self.runtime.block_on(async {
            tokio::select! {
                // The timer would panic if it were polled after the runtime has shut down.
                biased;
                _ = stop.wait_for(Option::is_some) => Err(io::Error::other("the server is shutting down")),
                sent = tokio::time::timeout(STALL, parts.send(part)) => match sent {
                    Ok(sent) => sent.map_err(|_closed| gone()),
                    Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")),
                },
            }
        })
    }
}

fn gone() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the client disconnected")
}
