//! The interface through which a supervisor asks its owner whether, and how, a node may be restarted.

use crate::{record::ShimConfig, restarts::RestartLimits};

/// The owner's reason for not restarting a node. The supervisor only reports it.
pub type RestartRefusal = Box<dyn std::error::Error + Send + Sync>;

/// The decisions that a supervisor leaves to its owner.
pub trait RestartPolicy: Send + Sync {
    /// The current backoff limits.
    fn limits(&self) -> RestartLimits;
    /// Derives the order for an automatic restart from the last one.
    ///
    /// # Errors
    /// The node must not be restarted automatically.
    fn restart_config(&self, last: &ShimConfig) -> Result<ShimConfig, RestartRefusal>;
    /// Whether the node's data or log is missing, for example because its disk is not mounted yet.
    fn is_data_missing(&self, last: &ShimConfig) -> bool;
    /// Whether the committed state wants this node to run.
    fn is_desired(&self, node: &str) -> bool;
    /// Whether the cluster was adopted. If so, a process that something else started on the node's
    /// data is taken over as the node.
    fn is_adopted(&self) -> bool;
}
