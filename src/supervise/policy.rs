//! The interface through which a supervisor asks its owner whether, and how, a node may be restarted.

use crate::{exits::RestartLimits, record::ShimOrder};

/// The owner's reason for not restarting a node. The supervisor only reports it.
pub type RestartRefusal = Box<dyn std::error::Error + Send + Sync>;

/// What a supervisor may not decide for itself.
pub trait RestartPolicy: Send + Sync {
    /// The limits of restarts in force.
    fn limits(&self) -> RestartLimits;
    /// The order to restart a node with after an end that nobody asked for, made from the last one.
    ///
    /// # Errors
    /// Why it must not be restarted by itself.
    fn restart_order(&self, last: &ShimOrder) -> Result<ShimOrder, RestartRefusal>;
    /// Whether the node's data or log is missing, for example because its disk is not mounted yet.
    fn is_data_missing(&self, last: &ShimOrder) -> bool;
    /// Whether committed entries want this node to run.
    fn is_wanted(&self, node: &str) -> bool;
    /// Whether the cluster ran before the manager kept it: a process that somebody else has started on a node's data is its own.
    fn is_adopted(&self) -> bool;
}
