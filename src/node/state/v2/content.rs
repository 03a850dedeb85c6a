//! Finds the keys, users and roles of API v2, which etcd 3.6 refuses.

use wire::raftpb::{Entry, EntryType};

use super::Store;
use crate::{entry::Command, error::StateError};

/// Each directory with such content, and the prefix under which its children are reported.
const DIRECTORIES: [(&str, &str); 3] =
    [("/1", "/"), ("/2/users", "users/"), ("/2/roles", "roles/")];

impl Store {
    /// Returns the top-level keys as `/NAME`, then `users/NAME` and `roles/NAME`.
    pub(crate) fn content(&self) -> Vec<String> {
        let mut names = Vec::new();
        for (directory, prefix) in DIRECTORIES {
            names.extend(self.list(directory).into_iter().map(|name| format!("{prefix}{name}")));
        }
        names
    }
}

/// Returns the names of the API v2 keys, users and roles that a member has once it has loaded the
/// data of its newest snapshot and applied the following entries up to `commit`.
///
/// # Errors
/// Fails if the snapshot does not hold a v2 store.
pub fn v2_content(
    snapshot: Option<&[u8]>,
    entries: &[Entry],
    commit: u64,
) -> Result<Vec<String>, StateError> {
    let mut store = snapshot.map_or_else(|| Ok(Store::default()), Store::recover)?;
    let is_applied = |it: &&Entry| it.index <= commit && it.r#type() == EntryType::EntryNormal;
    for entry in entries.iter().filter(is_applied) {
        // The state machine reports an undecodable entry. A rejected request changes nothing.
        if let Ok(Command::V2(request)) = Command::decode(entry) {
            drop(store.apply(&request));
        }
    }
    Ok(store.content())
}
