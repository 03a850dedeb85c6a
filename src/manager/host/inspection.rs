//! The states in the report of `etcd-node inspect --json` (docs/etcd-node/inspect-json.md), which may
//! come from another build.

use serde::Deserialize;

/// The log, the snapshots or the database.
#[derive(Debug, Deserialize)]
pub struct Part {
    pub integrity: Integrity,
}

#[derive(Debug, Deserialize)]
pub struct Integrity {
    pub state: Condition,
    /// A description of the damage.
    pub what: Option<String>,
}

base::open_enum! {
    pub enum Condition {
        Intact = "intact",
        Torn = "torn",
        Corrupt = "corrupt",
        Absent = "absent",
        Unreadable = "unreadable",
        Unchecked = "unchecked",
    }
}

impl Part {
    /// Whether it could be read, and no damage was found.
    pub(crate) fn is_readable(&self) -> bool {
        matches!(self.integrity.state, Condition::Intact | Condition::Unchecked)
    }
}

base::open_enum! {
    /// The contents of a data directory.
    pub enum DirectoryKind {
        Absent = "absent",
        Empty = "empty",
        EtcdNode = "etcd-node",
        GoEtcd = "go-etcd",
    }
}
