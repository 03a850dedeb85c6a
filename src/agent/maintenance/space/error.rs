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
    Busy(String),
    #[error("this agent does not lead any more: ask again")]
    NotLeader,
    #[error("no member answers")]
    NoMembers,
    #[error("{0} does not answer")]
    Unreachable(String),
    #[error("the quota of {0} is not known yet")]
    QuotaUnknown(String),
    #[error("whether {0} has room is not known: it does not answer")]
    UsageUnknown(String),
    #[error("{member} is not defragmented: {host} takes a backup")]
    BackupRunning { member: String, host: String },
    #[error("{member} is not defragmented: it stands still meanwhile, and {other} is not healthy")]
    OtherUnhealthy { member: String, other: String },

    // Refusals that need the operator.
    #[error(
        "the alarm CORRUPT is raised: resolve that first; `etcd-manager status` names the member whose data differs"
    )]
    Corrupt,
    #[error(
        "{member} is not defragmented: that takes {} of its disk for a while, and {} are free; make room, or drop old revisions with `etcd-manager defrag --compact`",
        shown_bytes(*needed), shown_bytes(*free)
    )]
    DiskFull { member: String, needed: u64, free: u64 },
    #[error(transparent)]
    QuotaFull(QuotaFull),

    // Failures.
    #[error("{0}")]
    NoClient(String),
    #[error(transparent)]
    Call(#[from] ClientError),
    #[error("{member}: {cause}")]
    Defragment { member: String, cause: Box<ClientError> },
    #[error("{0} is not healthy since it was defragmented")]
    Unhealthy(String),
    #[error("{member} takes no write: {cause}")]
    Write { member: String, cause: Box<ClientError> },
    #[error("not all members are defragmented: {}", .0.join("; "))]
    Incomplete(Vec<String>),
}

/// A database that is still too large after defragmentation.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the database of {member} has {}, and `quota-backend-bytes` is {}; {} (docs/operations/full-quota.md)",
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
            "keys alone fill it: delete those that nobody needs, or raise that limit in the spec and apply it"
        } else {
            "old revisions may fill it, which `etcd-manager defrag --compact` drops"
        }
    }
}
