//! The record of etcd's users and roles. It holds names only, never a password or its hash.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use spec::accounts::Declared;

use crate::entry::Entry;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountRecord {
    pub declared: Declared,
    /// While set, nodes start with their client port on loopback only.
    pub awaits_auth: bool,
    /// Whether the request that created such a cluster is still running. Backups wait for it.
    pub is_opening: bool,
    /// The nodes that have not been stopped since access was withdrawn. Stock etcd checks only new watches.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub open_watches: BTreeSet<String>,
}

impl AccountRecord {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn apply(&mut self, entry: &Entry) {
        match entry {
            Entry::Accounts { declared, open_watches } => {
                self.declared.clone_from(declared);
                self.open_watches.extend(open_watches.iter().cloned());
            }
            Entry::AuthAwaited { awaited } => {
                self.awaits_auth = *awaited;
                self.is_opening |= *awaited;
            }
            _ => {}
        }
    }
}
