//! The identity of a data directory: its cluster, and the generation within that cluster.

use base::{ClusterId, Epoch};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Identifies one generation of a cluster. Stored in the data directory of every managed member,
/// and in the control log.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The same in all generations of the cluster.
    pub cluster: Uuid,
    /// Number of the generation, starting at 1. A recovery uses one that was never promised or used
    /// before.
    pub epoch: Epoch,
    /// The generation's `initial-cluster-token`, which keeps members of different generations from
    /// talking to each other (R9).
    pub token: String,
    /// etcd's cluster id, once the generation has formed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<ClusterId>,
}
