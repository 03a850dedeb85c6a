//! The inspection report. docs/etcd-node/inspect-json.md describes every field.

use serde::Serialize;
use wal::Judgement;

/// The schema version of the JSON report.
pub const INSPECT_SCHEMA: u32 = 1;

/// The contents and integrity of a stopped member's data directory.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub schema: u32,
    pub data_dir: String,
    pub wal_dir: String,
    pub kind: Kind,
    /// The worst of `wal`, `snapshots`, `backend` and their contradictions.
    pub verdict: DataDirVerdict,
    /// From the WAL's metadata.
    pub member_id: Option<String>,
    /// From the WAL's metadata.
    pub cluster_id: Option<String>,
    /// The `member/managed` marker file, if a manager owns the directory.
    pub managed: Option<Managed>,
    /// The last entry in the log.
    pub last: Option<Position>,
    pub hard_state: Option<HardState>,
    /// Index up to which the backend has applied the log.
    pub applied: Option<u64>,
    /// The snapshot that a start would use.
    pub start: Option<Position>,
    /// Members at `applied`.
    pub membership: Option<Membership>,
    /// Every configuration since `start`, including uncommitted ones.
    pub configurations: Vec<Configuration>,
    /// Configuration changes above `applied`.
    pub pending: Vec<PendingChange>,
    pub wal: Log,
    pub snapshots: Snapshots,
    pub backend: Store,
    /// Inconsistencies and other notes for the operator.
    pub findings: Vec<String>,
}

/// The kind of directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The directory does not exist.
    Absent,
    /// No member ever ran here.
    Empty,
    /// Created by `etcd-node`.
    EtcdNode,
    /// Created by a Go etcd.
    GoEtcd,
    /// Created by a v2 proxy.
    Proxy,
    /// Has both `member/` and `proxy/`, so no etcd starts in it.
    Tombstone,
    /// Contains unrelated files.
    Unknown,
}

/// The overall integrity of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataDirVerdict {
    Intact,
    /// No damage was found, but the keys were not read.
    Unchecked,
    /// The last write to the log is incomplete. A start repairs it, and nothing acknowledged is
    /// lost.
    Torn,
    /// Acknowledged data may be missing.
    Damaged,
}

/// The marker file of a directory that a manager owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Managed {
    /// The directory of the member record.
    pub record: String,
    /// The ID that ties the data directory to its record.
    pub claim: String,
    pub cluster_uuid: String,
    /// The epoch of the cluster generation.
    pub epoch: u64,
    /// The initial cluster token of that generation.
    pub token: String,
}

/// A log position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

/// raft's hard state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HardState {
    pub term: u64,
    /// The member that received the vote in this term.
    pub vote: Option<String>,
    /// The highest index known to be committed.
    pub commit: u64,
}

/// The cluster's members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Membership {
    /// `backend`, or `log` if the backend cannot be read.
    pub source: &'static str,
    pub cluster_version: Option<String>,
    pub members: Vec<Member>,
    /// The IDs of removed members, which are never reused.
    pub removed: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Member {
    pub id: String,
    /// Empty until the member has started.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

/// The voters and learners from one log entry on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Configuration {
    pub term: u64,
    pub index: u64,
    /// `applied`, `committed` or `uncommitted`.
    pub state: &'static str,
    pub voters: Vec<String>,
    pub learners: Vec<String>,
}

/// A configuration change that was not applied yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PendingChange {
    pub term: u64,
    pub index: u64,
    /// Whether it is known to be committed.
    pub committed: bool,
    /// `add`, `add-learner`, `promote`, `remove`, `update` or `unknown`.
    pub change: &'static str,
    pub member_id: String,
    pub peer_urls: Vec<String>,
}

/// The integrity of one part: the log, a snapshot or the backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Integrity {
    pub state: Condition,
    /// The damaged file.
    pub path: Option<String>,
    /// The byte offset of the damage.
    pub offset: Option<u64>,
    /// For a torn tail, the bytes that a start would truncate.
    pub cut_bytes: Option<u64>,
    /// A description of the damage.
    pub what: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    Intact,
    Torn,
    Corrupt,
    Absent,
    Unreadable,
    /// Only the backend's metadata was read.
    Unchecked,
}

/// The storage engine of a backend: redb for `etcd-node`, bbolt for a Go etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Engine {
    Redb,
    Bbolt,
}

/// The write-ahead log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Log {
    pub integrity: Integrity,
    pub first_index: Option<u64>,
    /// The snapshots recorded in the log.
    pub marks: Vec<Position>,
    /// Oldest first.
    pub segments: Vec<Segment>,
    pub other_files: Vec<OtherFile>,
}

/// A WAL segment file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Segment {
    pub name: String,
    /// The index in the file name.
    pub first_index: u64,
    pub bytes: Option<u64>,
    /// The end of the last valid record. Zeroes follow.
    pub used_bytes: u64,
    /// The number of valid records.
    pub records: u64,
    /// The rolling CRC-32C after the last valid record, in hexadecimal.
    pub crc: String,
}

/// A file that is not part of the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OtherFile {
    pub name: String,
    pub bytes: u64,
    /// A description of the file.
    pub what: &'static str,
}

/// The `.snap` files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Snapshots {
    /// The worst integrity among the snapshots that are marked in the log.
    pub integrity: Integrity,
    /// Oldest first.
    pub files: Vec<SnapFile>,
    pub other_files: Vec<OtherFile>,
}

/// A `.snap` file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SnapFile {
    pub name: String,
    pub term: u64,
    pub index: u64,
    pub bytes: u64,
    /// Whether the log has a committed mark for this snapshot.
    pub marked: bool,
    pub integrity: Integrity,
}

/// The backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Store {
    pub integrity: Integrity,
    pub engine: Engine,
    pub path: String,
    /// Length of the file.
    pub bytes: Option<u64>,
    /// The part of `bytes` that is in use.
    pub in_use_bytes: Option<u64>,
    /// Whether the next start must rebuild the page allocation state.
    pub needs_repair: Option<bool>,
    /// The index of the last applied entry.
    pub consistent_index: Option<u64>,
    /// The term of that entry.
    pub term: Option<u64>,
    /// Revision of the key space.
    pub revision: Option<i64>,
    pub compacted_revision: Option<i64>,
    /// HashKV at the revision of `--hash-at`, if it can be computed.
    pub hash: Option<u32>,
    /// Rows in the `key` bucket: versions of keys and deletions.
    pub key_rows: Option<u64>,
    pub leases: Option<u64>,
    pub alarms: Vec<Alarm>,
}

/// A raised alarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Alarm {
    /// The member that raised the alarm.
    pub member_id: String,
    /// `NOSPACE`, `CORRUPT`.
    pub kind: String,
}

impl Integrity {
    pub(super) const INTACT: Self =
        Self { state: Condition::Intact, path: None, offset: None, cut_bytes: None, what: None };
    pub(super) const ABSENT: Self = Self { state: Condition::Absent, ..Self::INTACT };
    pub(super) const UNCHECKED: Self = Self { state: Condition::Unchecked, ..Self::INTACT };

    pub(super) fn corrupt(path: &std::path::Path, what: String) -> Self {
        let path = Some(path.display().to_string());
        Self { state: Condition::Corrupt, path, what: Some(what), ..Self::INTACT }
    }

    pub(super) fn unreadable(what: String) -> Self {
        Self { state: Condition::Unreadable, what: Some(what), ..Self::INTACT }
    }

    pub(super) fn of(judgement: &Judgement) -> Self {
        match judgement {
            Judgement::Intact => Self::INTACT,
            Judgement::Absent => Self::ABSENT,
            Judgement::Torn { path, offset, cut_bytes } => Self {
                state: Condition::Torn,
                path: Some(path.display().to_string()),
                offset: Some(*offset),
                cut_bytes: Some(*cut_bytes),
                what: Some("the last write is incomplete; the next start truncates it".to_owned()),
            },
            Judgement::Corrupt { path, offset, what } => {
                Self { offset: *offset, ..Self::corrupt(path, what.clone()) }
            }
            Judgement::Unreadable { what } => Self::unreadable(what.clone()),
        }
    }

    pub(super) fn verdict(&self) -> DataDirVerdict {
        match self.state {
            Condition::Intact | Condition::Absent => DataDirVerdict::Intact,
            Condition::Unchecked => DataDirVerdict::Unchecked,
            Condition::Torn => DataDirVerdict::Torn,
            Condition::Corrupt | Condition::Unreadable => DataDirVerdict::Damaged,
        }
    }
}
