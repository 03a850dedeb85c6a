//! What a rescue found, as data.

use std::{collections::BTreeSet, path::PathBuf};

use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// The state at the reported revision, with no hole and no doubt.
    Complete,
    Partial,
    /// Nothing usable was found.
    Failed,
}

#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub verdict: Verdict,
    pub damage: Vec<Damage>,
    pub revision: i64,
    /// The highest revision that any source mentions, or `revision` if that is higher.
    pub highest_revision: i64,
    pub keys: u64,
    /// The number of values that no checksum and no second copy covers.
    pub unchecked_values: u64,
    pub leases: usize,
    pub users: usize,
    pub v2_keys: bool,
    /// Whether authentication is enabled in the snapshot.
    pub auth_enabled: bool,
    pub access: Access,
    /// Inclusive ranges of revisions whose changes may be missing.
    pub lost_revisions: Vec<(i64, i64)>,
    /// Sorted by the most serious reason, then by key.
    #[serde(skip)]
    pub doubtful: Vec<DoubtfulKey>,
    pub uncertain: BTreeSet<Uncertainty>,
    /// The number of replayed entries that are not known to be committed.
    pub uncommitted_entries: u64,
    pub later_writes: Later,
    /// The number of write requests that survive behind a gap in the log. They are part of the
    /// snapshot only with [`Uncertainty::Merged`].
    pub writes_after_gap: u64,
    /// The files that the result builds on, and that have no term to tie them to the log.
    pub files_without_term: Vec<String>,
    /// The cluster version, such as `3.5.0`.
    pub etcd_version: Option<String>,
    /// The name and peer URLs of each voter.
    pub voters: Vec<(String, Vec<String>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DoubtfulKey {
    pub key: Vec<u8>,
    /// Never empty.
    pub reasons: BTreeSet<Doubt>,
}

impl DoubtfulKey {
    /// The most serious reason.
    #[must_use]
    pub fn reason(&self) -> Doubt {
        *self.reasons.first().expect("a doubtful key has a reason")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Damage {
    pub path: String,
    #[serde(flatten)]
    pub kind: DamageKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum DamageKind {
    DatabaseMissing,
    /// No page of a database was found in the file.
    DatabaseUnreadable,
    /// etcd has created the database, and has stored nothing in it.
    DatabaseUnused,
    /// A snapshot or a store of `etcd-node` does not match its checksum.
    Checksum,
    /// At least one of the two meta pages is invalid.
    Header,
    Truncated {
        bytes: u64,
    },
    Pages {
        count: u64,
    },
    /// Values in the snapshot come from this file, and are [`Doubt::Damaged`].
    Values {
        count: u64,
    },
    /// The database has applied an entry of another term than the log has at that index.
    Diverged,
    /// The file contradicts itself, the log or another source.
    Inconsistent,
    /// The database lacks entries that the log records as applied.
    DatabaseOld {
        index: u64,
        expected: u64,
    },
    LogMissing,
    LogRecords {
        offset: u64,
    },
    /// The log ends before the entry that the database has applied.
    LogShort {
        index: u64,
        expected: u64,
    },
    SnapFile,
}

impl DamageKind {
    pub(crate) fn at(self, path: impl Into<PathBuf>) -> Damage {
        Damage { path: path.into().display().to_string(), kind: self }
    }
}

/// Why a key is doubtful. The most serious reason comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Doubt {
    /// The log names a revision of the key that is lost.
    Lost,
    /// The value has a zeroed or foreign block, or differs from the log or another copy.
    Damaged,
    /// The last request for the key is one that the users and roles of another moment forbid.
    Disputed,
    /// The log has a write whose outcome is unknown.
    Inferred,
    /// No current tree vouches for the row.
    MaybeDeleted,
    /// The key's lease was replaced with a new one.
    LeaseLost,
    /// The value spans blocks of a damaged file, and nothing confirms it.
    MaybeTorn,
    /// A lost revision may have changed or deleted the key.
    MaybeOutdated,
}

impl Doubt {
    /// Whether some evidence speaks against the key, as opposed to none speaking for it.
    #[must_use]
    pub const fn is_probable(self) -> bool {
        matches!(self, Self::Lost | Self::Damaged | Self::Disputed | Self::LeaseLost)
    }
}

/// A doubt that concerns no particular key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Uncertainty {
    /// An outdated page may go unnoticed among the compacted revisions.
    OldPages,
    /// The log and the surviving rows disagree.
    Replay,
    /// Leases and users may belong to another moment than the keys.
    End,
    /// The newest database has no known place in the log, and may be another cluster's.
    Unlinked,
    /// Another leader may have replaced the last entries.
    Uncommitted,
    Leases,
    V2Keys,
    /// The writes behind a gap in the log were applied, so keys are from different moments.
    Merged,
    /// Some inferred writes could not be checked against users and roles.
    Refused,
    /// No source shows the revision that the cluster had reached.
    Revision,
}

/// What is known about users, roles and authentication.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    Intact,
    /// Users and roles may be missing, but the cluster accepted anonymous writes.
    Unused,
    /// Recent changes may be missing.
    Outdated,
    /// Authentication is off in the snapshot, and may have been on in the cluster.
    Lost,
}

impl Access {
    /// Whether the snapshot may admit someone whom the cluster refused.
    #[must_use]
    pub const fn may_be_weaker(self) -> bool {
        matches!(self, Self::Outdated | Self::Lost)
    }
}

/// Whether the cluster went on after the reported revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Later {
    /// The log was replayed to its undamaged end.
    NoSign,
    /// The end of the log is missing or damaged.
    Possible,
    /// Voters whose logs were not read could have committed more.
    OnOtherMembers,
    /// The log goes on, but cannot be connected to the state.
    Lost,
}
