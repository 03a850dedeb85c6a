//! The errors of compaction, defragmentation and clearing the NOSPACE alarm.

use base::shown_bytes;
use client::ClientError;

/// Why space maintenance did not complete. The automatic loop retries every error with a back-off,
/// except [`SpaceError::QuotaFull`].
#[derive(Debug, thiserror::Error)]
pub(super) enum SpaceError {
    // Temporary conditions.
    /// A pause, a request or a recovery takes precedence.
    #[error("{0}")]
    Busy(crate::admission::Blocked),
    #[error("cannot record the start of the defragmentation: {0}")]
    NotRecorded(control::ControlError),
    #[error("this agent is no longer the leader; run the command again")]
    NotLeader,
    #[error("no member is reachable")]
    NoMembers,
    #[error("{0} is unreachable")]
    Unreachable(String),
    #[error("the quota of {0} is not known yet")]
    QuotaUnknown(String),
    #[error(
        "cannot check the database size of {0}: it is unreachable. Bring it back, move it or remove it first (docs/handbook/full-database.md)"
    )]
    UsageUnknown(String),
    #[error("cannot defragment {member}: host {host} is taking a backup")]
    BackupRunning { member: String, host: String },
    #[error(
        "cannot defragment {member}: it would stop serving during defragmentation, and {other} is not healthy. Bring {other} back first. If it is lost, move it to another host, or continue with one member fewer: `etcd-manager member remove {other}` (docs/handbook/full-database.md)"
    )]
    OtherUnhealthy { member: String, other: String },

    // Refusals that need the operator.
    #[error(
        "the CORRUPT alarm is raised and must be resolved first. `etcd-manager status` shows the member whose data differs"
    )]
    Corrupt,
    #[error(
        "cannot defragment {member}: it needs {} of temporary disk space, but only {} is free. Free disk space, or run `etcd-manager defrag --compact` to remove old revisions",
        shown_bytes(*needed), shown_bytes(*free)
    )]
    DiskFull { member: String, needed: u64, free: u64 },
    #[error(transparent)]
    QuotaFull(QuotaFull),

    // Failures.
    #[error(transparent)]
    NoClient(#[from] host::ConnectError),
    #[error(transparent)]
    Call(#[from] ClientError),
    #[error(
        "the compaction was not confirmed, but may still complete: {0}. It is safe to try again"
    )]
    Compact(Box<ClientError>),
    #[error("cannot defragment {member}: {cause}")]
    Defragment { member: String, cause: Box<ClientError> },
    #[error("{0} did not become healthy after defragmentation")]
    Unhealthy(String),
    #[error("a test write to {member} failed: {cause}")]
    Write { member: String, cause: Box<ClientError> },
    #[error("not all members were defragmented: {}", .0.join("; "))]
    Incomplete(Vec<String>),
}

/// A database that is still too large after defragmentation.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the database of {member} is {}, and `quota-backend-bytes` is {}. {} (docs/handbook/full-database.md)",
    shown_bytes(*bytes), shown_bytes(*quota), self.remedy()
)]
pub(super) struct QuotaFull {
    pub(super) member: String,
    pub(super) bytes: u64,
    pub(super) quota: u64,
    pub(super) is_compacted: bool,
}

impl QuotaFull {
    const fn remedy(&self) -> &'static str {
        if self.is_compacted {
            "Live keys fill the quota: delete unused keys, or raise the quota in the spec and apply it. `etcd-manager backup usage` lists the largest prefixes"
        } else {
            "Run `etcd-manager defrag --compact` to remove old revisions"
        }
    }
}
