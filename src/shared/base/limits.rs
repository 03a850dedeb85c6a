//! Size limits for queues, messages and files, and time limits that depend on a size.

use std::time::Duration;

/// Largest client request etcd accepts by default (`--max-request-bytes`).
pub const REQUEST_BYTES_MAX_DEFAULT: usize = 1_572_864;
/// The allowance for gRPC framing on top of a request.
pub const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;
/// A proposal is refused with "too many requests" when this many committed entries wait to be applied.
pub const UNAPPLIED_ENTRIES_MAX: u64 = 5000;
/// The maximum size of the entries in one raft append message.
pub const APPEND_BYTES_MAX: u64 = 1024 * 1024;
/// Append messages in flight to one follower.
pub const APPENDS_INFLIGHT_MAX: usize = 512;
/// Inputs waiting for the raft owner.
pub const RAFT_INBOX_MAX: usize = 8192;
/// Batches of committed entries waiting for the apply thread.
pub const APPLY_QUEUE_MAX: usize = 64;
/// Messages waiting for one peer stream; more are dropped and reported unreachable.
pub const PEER_QUEUE_MAX: usize = 4096;
/// Largest framed raft message read from a peer.
pub const PEER_MESSAGE_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// Size of a WAL segment.
pub const WAL_SEGMENT_BYTES: u64 = 64_000_000;
/// Default space quota of the backend.
pub const QUOTA_BACKEND_BYTES_DEFAULT: i64 = 2 * 1024 * 1024 * 1024;
/// The largest gRPC response, as in etcd (2^31 - 1).
pub const GRPC_SEND_BYTES_MAX: usize = 2_147_483_647;
/// A leader rejects proposals while its uncommitted entries exceed this size.
pub const UNCOMMITTED_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Bytes of committed entries handed to the apply thread at a time.
pub const COMMITTED_BYTES_PER_BATCH_MAX: u64 = 16 * 1024 * 1024;
/// Responses queued on one watch stream. Beyond this, its watchers fall behind and catch up from
/// the history.
pub const WATCH_OUTBOX_BYTES: usize = 1024 * 1024;
/// Log entries that a node reserves ahead of its acknowledgements. This bounds the possible loss in
/// a recovery that lacks the node's log.
pub const RESERVED_ENTRIES: u64 = 10_000;

/// The time that a member with a slow disk may need to read a database of `bytes` once. It is added
/// to the timeout of a hash, a snapshot or a start.
#[must_use]
pub const fn scan_time(bytes: u64) -> Duration {
    const BYTES_PER_SECOND: u64 = 8 << 20;
    Duration::from_secs(bytes / BYTES_PER_SECOND)
}

/// The disk space that backups leave free, because a member's WAL may be on the same disk.
pub const DISK_RESERVE: u64 = 256 << 20;

/// The most disk space that building a member from a snapshot needs: the snapshot, the database, the
/// database's temporary growth, and a new WAL.
#[must_use]
pub const fn rebuild_bytes(snapshot_bytes: u64) -> u64 {
    snapshot_bytes.saturating_mul(3).saturating_add(192 << 20)
}
