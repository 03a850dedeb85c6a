//! The users and roles that exist in etcd, and which of them the manager owns.

use std::collections::{BTreeMap, BTreeSet};

use spec::accounts::{Access, Accounts, DECLARED_MAX, Declared, Names};

use crate::account_change::KeyRange;

/// The most names of one kind on record. Only deleted ones are dropped.
const NAMES_MAX: usize = 5 * DECLARED_MAX;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccountState {
    pub enabled: bool,
    /// Each user's roles.
    pub users: BTreeMap<String, BTreeSet<String>>,
    pub roles: BTreeMap<String, BTreeMap<KeyRange, Access>>,
    /// The users for whom etcd rejects the password in their file. Empty without authentication.
    pub rejected: BTreeSet<String>,
}

impl AccountState {
    /// Brings the record of declared names up to date. `epoch` is the cluster's.
    #[must_use]
    pub fn declared(&self, earlier: &Declared, desired: &Accounts, epoch: u64) -> Declared {
        Declared {
            users: names(&earlier.users, &desired.users, &self.users, epoch),
            roles: names(&earlier.roles, &desired.roles, &self.roles, epoch),
        }
    }
}

fn names<D, E>(
    earlier: &Names,
    desired: &BTreeMap<String, D>,
    existing: &BTreeMap<String, E>,
    epoch: u64,
) -> Names {
    let kept = earlier.iter().filter_map(|(name, deleted)| match existing.get(name) {
        None => Some((name.clone(), Some(epoch))),
        // No restore has brought it back, so an operator has reused the name.
        Some(_) if *deleted == Some(epoch) => None,
        Some(_) => Some((name.clone(), *deleted)),
    });
    let all: Names = kept.chain(desired.keys().map(|name| (name.clone(), None))).collect();
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(_, deleted)| deleted.is_some());
    all.into_iter().take(NAMES_MAX).collect()
}
