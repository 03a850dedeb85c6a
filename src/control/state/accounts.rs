//! The record of etcd's users and roles. It holds names only, never a password or its hash.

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
}

impl AccountRecord {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn apply(&mut self, entry: &Entry) {
        match entry {
            Entry::Accounts { declared } => self.declared.clone_from(declared),
            Entry::AuthAwaited { awaited } => {
                self.awaits_auth = *awaited;
                self.is_opening |= *awaited;
            }
            _ => {}
        }
    }
}
