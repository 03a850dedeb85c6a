//! The interface through which the transport's tasks call the server.

use std::{
    any::Any,
    fmt, io,
    path::{Path, PathBuf},
};

use base::MemberId;
use bolt::Sink;
use futures::future::BoxFuture;
use wire::raftpb;

/// Implemented by the server. No method may block, because the callers are tasks that read sockets.
pub trait PeerEvents: Send + Sync + 'static {
    /// Delivers a message to raft, or drops it if raft's queue is full. The transport has checked
    /// the cluster, the receiver and that the sender is not removed, but not the content.
    fn step(&self, message: raftpb::Message);

    /// Whether a member was permanently removed. Returning true makes that member stop.
    fn is_removed(&self, id: MemberId) -> bool;

    /// Reports that messages to a peer were lost.
    fn report_unreachable(&self, id: MemberId);

    /// Reports that all URLs of a peer have started to refuse connections, after the last message of
    /// its streams was delivered. Called with `false` when a stream opens again.
    fn report_refusing(&self, id: MemberId, is_refusing: bool);

    /// Reports whether a snapshot reached a peer.
    fn report_snapshot(&self, id: MemberId, ok: bool);

    /// A peer reported that this member was permanently removed, so the server must stop. Called
    /// repeatedly until it does.
    fn removed_from_cluster(&self);

    /// Builds the snapshot to send in place of raft's `request`: a message with the applied
    /// position and the v2 store, and the database of the same state.
    fn snapshot_for(
        &self,
        request: raftpb::Message,
        encoding: Encoding,
    ) -> BoxFuture<'static, Result<OutgoingSnapshot, SnapshotError>>;

    /// Builds the database of the snapshot at `index` from a body in [`Encoding::Rows`], as a
    /// durable new file at `db`. Unlike the other methods, this one runs on a thread that may block.
    fn load_rows(&self, rows: &mut dyn io::Read, index: u64, db: &Path) -> io::Result<()>;

    /// Delivers a snapshot whose database is durable at `db`, named `%016x.snap.db` after its
    /// index. Resolves once raft has the message.
    fn receive_snapshot(
        &self,
        message: raftpb::Message,
        db: PathBuf,
    ) -> BoxFuture<'static, Result<(), SnapshotError>>;
}

/// How a snapshot's database is transferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// A bbolt file, which every member accepts.
    Bolt,
    /// A stream of rows, which the server encodes and verifies.
    Rows,
}

impl Encoding {
    /// Each encoding has its own path, so a peer never saves one that it does not know.
    pub(crate) const fn path(self) -> &'static str {
        match self {
            Self::Bolt => "/raft/snapshot",
            Self::Rows => "/members/snapshot/rows",
        }
    }
}

/// Why a snapshot could not be built or accepted. The sender retries when raft asks again.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct SnapshotError {
    /// Appears in the log and in the response to the peer.
    pub reason: String,
    #[source]
    pub source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl SnapshotError {
    /// Creates an error without a source.
    #[must_use]
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), source: None }
    }
}

/// Writes a whole file to a sink, and returns the sink's error if it fails.
pub type Content = Box<dyn FnOnce(Sink) -> io::Result<()> + Send>;

/// A snapshot ready to be sent.
pub struct OutgoingSnapshot {
    /// The `MsgSnap` with its metadata and the v2 store's JSON as data.
    pub message: raftpb::Message,
    /// The database, in the requested encoding.
    pub db: Content,
    /// The length of `db`, which is known in advance only for a bbolt file.
    pub db_bytes: Option<u64>,
    /// Dropped when the transfer ends, successfully or not.
    pub guard: Box<dyn Any + Send + Sync>,
}

impl fmt::Debug for OutgoingSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutgoingSnapshot")
            .field("index", &self.message.snapshot.metadata.index)
            .field("db_bytes", &self.db_bytes)
            .finish_non_exhaustive()
    }
}
