//! The methods of [`Host`] that a `Machine` answers instead, if one is attached.

use std::sync::OnceLock;

use base::{ClusterId, MemberId};
use supervise::{Phase, process::ProcessId};
use uuid::Uuid;

use super::Host;
use crate::storage::data_dir;

impl Host {
    /// The names of the supervised nodes.
    pub fn node_names(&self) -> Vec<String> {
        if let Some(machine) = self.machine.get() {
            return machine.node_names();
        }
        self.nodes.lock().keys().cloned().collect()
    }

    /// The cluster and member ID in a running node's WAL.
    pub fn running_member(&self, name: &str) -> Option<(ClusterId, MemberId)> {
        if let Some(machine) = self.machine.get() {
            return machine.running_member(name);
        }
        let paths = self.node(name)?.state.borrow().phase.running()?.paths();
        data_dir::held(&*self.settings.disk, &paths)
    }

    /// Ends the restart back-off of every node whose data is not known to be unusable.
    pub async fn reset_backoff(&self) {
        if let Some(machine) = self.machine.get() {
            return machine.reset_backoff();
        }
        for (name, node) in self.nodes() {
            // Another start would hide the finding from the plan that is about to replace the member.
            let is_pausing = matches!(node.state.borrow().phase, Phase::BackingOff { .. });
            if is_pausing
                && self.paths_of(&name).is_some_and(|it| self.inspections.has_finding(&name, &it))
            {
                continue;
            }
            if let Err(reason) = node.supervisor.retry_now().await {
                tracing::warn!("cannot reset the restart back-off of {name}: {reason}");
            }
        }
    }

    /// Identifies this boot, or is `None` if `/proc` cannot be read. It includes the start time of
    /// init, because a container can reboot without a change of the kernel's boot ID.
    pub fn boot_id(&self) -> Option<String> {
        // No process outlives its init.
        static KNOWN: OnceLock<String> = OnceLock::new();
        if let Some(machine) = self.machine.get() {
            return Some(machine.boot_id());
        }
        if let Some(known) = KNOWN.get() {
            return Some(known.clone());
        }
        match ProcessId::of(1).map_err(|error| error.kind()) {
            Ok(init) => {
                Some(KNOWN.get_or_init(|| format!("{}/{}", init.boot, init.start_ticks)).clone())
            }
            // `hidepid` hides init from an unprivileged agent.
            Err(std::io::ErrorKind::NotFound | std::io::ErrorKind::PermissionDenied) => {
                Some(ProcessId::of(i32::try_from(std::process::id()).ok()?).ok()?.boot)
            }
            Err(_) => None,
        }
    }

    /// A random UUID for a new cluster.
    pub fn new_uuid(&self) -> Uuid {
        if let Some(machine) = self.machine.get() {
            return machine.new_uuid();
        }
        Uuid::new_v4()
    }
}
