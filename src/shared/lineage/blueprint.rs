//! The inputs from which a new generation's data directories are built. A restore builds them while
//! the old generation still serves, and uses them only if the fenced hosts' reports lead to the same inputs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::identity::Identity;

/// The number of revisions that clients can write during a preparation without making it useless.
pub const REVISION_MARGIN: i64 = 1_000_000_000;

/// Everything that must be the same in all new data directories of a generation (R23).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Blueprint {
    pub lineage: Identity,
    /// The digest of the image.
    pub sha256: String,
    /// The members, with their peer URLs.
    pub members: BTreeMap<String, Vec<String>>,
    pub revision_bump: u64,
    pub index_bump: Option<u64>,
    /// The version that `etcd-node` keeps.
    pub etcd_version: Option<String>,
    pub clears_alarms: bool,
}

/// The revision to prepare for, if the serving cluster is at `current`. It is rounded, so that the
/// next leader agent usually arrives at the same value.
#[must_use]
pub const fn revision_ceiling(current: i64) -> i64 {
    (current / REVISION_MARGIN + 2).saturating_mul(REVISION_MARGIN)
}

/// The revision that the new generation must exceed (R9). `fenced` is the highest one that the
/// stopped hosts reported.
#[must_use]
pub fn revision_to_exceed(ceiling: Option<i64>, fenced: i64) -> i64 {
    ceiling.map_or(fenced, |ceiling| ceiling.max(fenced))
}
