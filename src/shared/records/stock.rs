//! The record that an agent keeps on behalf of a stock etcd, which writes none itself.

use std::path::PathBuf;

use base::{ClusterId, Epoch, MemberId};
use lineage::HighWater;
use serde::{Deserialize, Serialize};

use crate::record::Part;

/// The agent's observations of a stock etcd member. It takes the place of the header, the marker
/// and the high-water mark of an `etcd-node`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StockRecord {
    /// The cluster generation in which the node was last allowed to run.
    pub epoch: Epoch,
    /// That generation's cluster ID, which identifies its WALs.
    pub cluster: ClusterId,
    pub data_dir: PathBuf,
    /// Set if the WAL is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    pub mark: Option<MemberMark>,
    /// The name and modification time of the last segment of a WAL that was found to be older than
    /// the mark (R17).
    pub rolled_back: Option<String>,
    /// Whether the data directory has been guarded since this generation was replaced.
    pub is_guarded: bool,
}

/// A position that a member has reported and is known to have stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberMark {
    pub member: MemberId,
    pub reached: HighWater,
}

impl StockRecord {
    /// The high-water mark, unless it belongs to an earlier member of this node.
    #[must_use]
    pub fn mark_of(&self, member: MemberId) -> Option<HighWater> {
        self.mark.filter(|mark| mark.member == member).map(|mark| mark.reached)
    }
}

impl Part for StockRecord {
    const FILE: &'static str = "stock";
}
