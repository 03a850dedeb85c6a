//! The record that `etcd-manager readdress` leaves on each host, and the progress that follows from
//! it and the control state. See docs/internals/decisions/0041-addresses-change-through-a-recovery.md.

use std::{collections::BTreeMap, io, path::Path};

use base::Epoch;
use control::{Contact, Control, ControlError, ControlState};
use disk::Disk;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The record's path in the state directory. It is archived together with the control log.
const FILE: &str = "control/address-change";

pub(crate) const UNFINISHED: &str = "the change of addresses is unfinished, so this host's nodes stay stopped. If `etcd-manager readdress` has exited, run it again";

/// An operator's decision that the hosts have new addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressChange {
    pub cluster: Uuid,
    /// The cluster generation that has the old addresses.
    pub epoch: Epoch,
    /// The spec revision that has the old addresses.
    pub revision: u64,
    /// The new name of each host that has moved, by its old name.
    pub hosts: BTreeMap<String, String>,
    /// The new spec and its path.
    pub text: String,
    pub source: String,
}

impl AddressChange {
    /// Reads a host's latest record.
    ///
    /// # Errors
    /// It exists, but cannot be read (R13).
    pub fn read(disk: &dyn Disk, state_dir: &Path) -> Result<Option<Self>, ControlError> {
        let path = state_dir.join(FILE);
        let bytes = disk::read_checked(disk, &path).map_err(ControlError::Unreadable)?;
        let parsed = bytes.map(|bytes| serde_json::from_slice(&bytes)).transpose();
        parsed.map_err(|source| ControlError::NotUnderstood { path, source })
    }

    /// Writes the record durably. A running agent then restarts.
    pub fn write(&self, disk: &dyn Disk, state_dir: &Path) -> io::Result<()> {
        disk::replace_checked(disk, &state_dir.join(FILE), &serde_json::to_vec(self)?)
    }
}

/// The record with which this agent has started.
#[derive(Debug, Default)]
pub(crate) struct Readdressing(Option<(AddressChange, Control)>);

impl Readdressing {
    pub(crate) fn new(change: Option<AddressChange>, control: &Control) -> Self {
        Self(change.map(|change| (change, control.clone())))
    }

    pub(crate) fn record(&self) -> Option<&AddressChange> {
        self.0.as_ref().map(|(change, _)| change)
    }

    /// The change, until its spec is committed.
    pub(crate) fn uncommitted(&self, state: &ControlState) -> Option<&AddressChange> {
        self.record().filter(|change| state.spec_revision() <= change.revision)
    }

    /// Whether the cluster generation with the old addresses is still in force.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.0.as_ref().is_some_and(|(change, control)| {
            control
                .state()
                .lineage()
                .is_some_and(|it| it.uuid == change.cluster && it.epoch <= change.epoch)
        })
    }

    /// Whether the spec has the new addresses, but the members do not.
    pub(crate) fn awaits_recovery(&self) -> bool {
        self.is_unfinished()
            && self
                .0
                .as_ref()
                .is_some_and(|(_, control)| self.uncommitted(&control.state()).is_none())
    }

    /// Replaces the addresses that the control log has yet to learn.
    pub(crate) fn redirect(
        &self,
        state: &ControlState,
        mut contacts: Vec<Contact>,
    ) -> Vec<Contact> {
        let Some(change) = self.uncommitted(state) else { return contacts };
        for contact in &mut contacts {
            if let Some(host) = change.hosts.get(&contact.host) {
                contact.address = contact.address.replacen(&contact.host, host, 1);
                contact.host.clone_from(host);
            }
        }
        contacts
    }
}
