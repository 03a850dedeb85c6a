//! Backend options and size statistics.

use std::{fmt, sync::Arc, time::Duration};

use base::{Clock, SystemClock};

/// Settings of a backend.
#[derive(Clone)]
pub struct Options {
    /// The longest time that a write stays in memory before its commit starts. The commit starts
    /// early if a tenth of this time passes without a write.
    pub flush_interval: Duration,
    /// A commit starts early once this many rows are buffered.
    pub flush_rows: usize,
    /// A commit starts early once this many bytes are buffered.
    pub flush_bytes: usize,
    /// `write` blocks while this many bytes are buffered, not counting a commit in progress.
    pub buffer_bytes_max: usize,
    /// Memory that redb may use for pages. The kernel caches the file as well.
    pub cache_bytes: usize,
    /// Whether commits are synced. `false` only for `--unsafe-no-fsync`.
    pub sync: bool,
    /// Used to time commits.
    pub clock: Arc<dyn Clock>,
    /// Called on the backend thread with the duration of each commit.
    pub on_commit: Option<CommitHook>,
    /// Called once with the reason when the backend fails. It runs on the backend thread, so it
    /// must not call into the backend.
    pub on_failure: Option<FailureHook>,
}

/// Receives the duration of each commit.
pub type CommitHook = Arc<dyn Fn(Duration) + Send + Sync>;
/// Receives the reason why the backend has failed.
pub type FailureHook = Arc<dyn Fn(&str) + Send + Sync>;

impl Default for Options {
    fn default() -> Self {
        Self {
            flush_interval: Duration::from_secs(1),
            flush_rows: 10_000,
            flush_bytes: 2 << 20,
            buffer_bytes_max: 8 << 20,
            cache_bytes: 8 << 20,
            sync: true,
            clock: Arc::new(SystemClock),
            on_commit: None,
            on_failure: None,
        }
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("flush_interval", &self.flush_interval)
            .field("flush_rows", &self.flush_rows)
            .field("flush_bytes", &self.flush_bytes)
            .field("buffer_bytes_max", &self.buffer_bytes_max)
            .field("cache_bytes", &self.cache_bytes)
            .field("sync", &self.sync)
            .finish_non_exhaustive()
    }
}

/// Size of the backend file as of the last commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sizes {
    /// The disk space allocated to the file. redb grows the file by doubling; the unwritten part is
    /// a hole and is not counted.
    pub total_bytes: u64,
    /// The space that the rows need, estimated from their lengths. `total_bytes` would be about
    /// this after [`crate::Backend::defragment`].
    pub in_use_bytes: u64,
}
