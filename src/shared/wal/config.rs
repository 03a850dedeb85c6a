//! The settings of a WAL writer.

use std::{fmt, sync::Arc, time::Duration};

use base::{Clock, SystemClock, limits};

#[derive(Clone)]
pub struct WalConfig {
    /// A segment is cut once it holds this many bytes.
    pub segment_bytes: u64,
    /// While the average sync writes this much, space is only allocated, as etcd does. Filling it
    /// with zeroes spares each sync a commit of the file system's journal, but writes the log twice.
    pub large_sync_bytes: u64,
    /// False only for `--unsafe-no-fsync`: a power cut may then lose or damage the log.
    pub sync: bool,
    /// Whether a background thread zero-fills the next segment. Otherwise the writer does it
    /// inline, which makes simulations deterministic.
    pub background: bool,
    /// Called with the duration of each fdatasync.
    pub on_sync: Option<Arc<dyn Fn(Duration) + Send + Sync>>,
    /// Called after each write with its size in bytes and its duration.
    pub on_write: Option<Arc<dyn Fn(u64, Duration) + Send + Sync>>,
    /// Used to time writes and syncs.
    pub clock: Arc<dyn Clock>,
}

impl Default for WalConfig {
    fn default() -> Self {
        Self {
            segment_bytes: limits::WAL_SEGMENT_BYTES,
            large_sync_bytes: 16 << 10,
            sync: true,
            background: true,
            on_sync: None,
            on_write: None,
            clock: Arc::new(SystemClock),
        }
    }
}

impl fmt::Debug for WalConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WalConfig")
            .field("segment_bytes", &self.segment_bytes)
            .field("sync", &self.sync)
            .field("background", &self.background)
            .finish_non_exhaustive()
    }
}
