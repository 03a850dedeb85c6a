//! The methods of [`Host`] that a simulated machine answers instead, if one is attached.

use base::{ClusterId, MemberId};
use supervise::process::ProcessId;
use uuid::Uuid;

use super::Host;
use crate::storage::data_dir;

impl Host {
    /// The names of the supervised nodes.
    pub fn node_names(&self) -> Vec<String> {
        #[cfg(feature = "simulation")]
        if let Some(machine) = self.machine.get() {
            return machine.node_names();
        }
        self.nodes.lock().keys().cloned().collect()
    }

    /// The cluster and member ID in a running node's WAL.
    pub fn running_member(&self, name: &str) -> Option<(ClusterId, MemberId)> {
        #[cfg(feature = "simulation")]
        if let Some(machine) = self.machine.get() {
            return machine.running_member(name);
        }
        let paths = self.node(name)?.state.borrow().phase.running()?.paths();
        data_dir::held(&*self.settings.disk, &paths)
    }

    /// Ends the restart back-off of every node.
    pub async fn reset_backoff(&self) {
        #[cfg(feature = "simulation")]
        if let Some(machine) = self.machine.get() {
            return machine.reset_backoff();
        }
        for (name, node) in self.nodes() {
            if let Err(reason) = node.supervisor.retry_now().await {
                tracing::warn!("cannot reset the restart back-off of {name}: {reason}");
            }
        }
    }

    /// The kernel's boot ID, or `None` if it cannot be read.
    pub fn boot_id(&self) -> Option<String> {
        #[cfg(feature = "simulation")]
        if let Some(machine) = self.machine.get() {
            return Some(machine.boot_id());
        }
        Some(ProcessId::of(i32::try_from(std::process::id()).ok()?).ok()?.boot)
    }

    /// A random UUID for a new cluster.
    pub fn new_uuid(&self) -> Uuid {
        #[cfg(feature = "simulation")]
        if let Some(machine) = self.machine.get() {
            return machine.new_uuid();
        }
        Uuid::new_v4()
    }
}
