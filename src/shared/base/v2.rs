//! The content of an API v2 store without the membership, as backups and agents exchange it. The
//! JSON form is stored in backups; see docs/on-disk.md.

use serde::{Deserialize, Serialize};

/// All API v2 keys, users and roles of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct V2Keys {
    /// The store's index, which API v2 reports as `X-Etcd-Index`.
    pub index: u64,
    /// The last log entry that is included; 0 if the keys come from a listing.
    pub raft_index: u64,
    /// The keys and directories, including hidden ones. A directory precedes its content.
    pub nodes: Vec<V2Node>,
    /// The tree in which etcd keeps v2 users and roles. Empty if there are none.
    pub auth: Vec<V2Node>,
}

/// A key or directory of API v2.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct V2Node {
    /// The path below `/v2/keys`, such as `/service/leader`.
    pub key: String,
    /// `None` for a directory.
    pub value: Option<String>,
    pub created_index: u64,
    pub modified_index: u64,
    /// The node's own expiry time in nanoseconds since 1970. It also expires with its directory.
    pub expires_ns: Option<i64>,
}

impl V2Keys {
    /// Whether there are no keys, directories, users or roles.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.auth.is_empty()
    }
}
