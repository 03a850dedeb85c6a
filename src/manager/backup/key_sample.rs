//! A small sample of a snapshot's keys, which shows whether two backups have one history. Unlike a
//! [`Position`](crate::Position), it survives compaction. See docs/on-disk.md.

use std::{collections::BTreeSet, io};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::live_keys::LiveKeys;

/// Part of the stored format.
const ENTRIES_MAX: usize = 32;

/// A key's last revision and one byte of its hash. Manifests are not encrypted, and a longer hash
/// would confirm a guessed value.
type Entry = (i64, u8);

/// Covers only the keys without a lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySample {
    pub keys: u64,
    /// The entries with the lowest ranks, so that all snapshots sample alike.
    entries: Vec<Entry>,
}

impl KeySample {
    pub fn of(mut keys: LiveKeys) -> io::Result<Self> {
        let all = std::iter::from_fn(|| keys.next_key().transpose());
        let unleased = all.filter(|key| !key.as_ref().is_ok_and(|it| it.is_leased));
        unleased.map(|key| key.map(|it| (it.revision, it.hash[0]))).collect()
    }

    /// Whether both have the same version of some key.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.entries.iter().any(|it| other.entries.contains(it))
    }

    /// Whether this sample has a key that `earlier`, taken at `revision`, should have but lacks.
    #[must_use]
    pub fn contradicts(&self, earlier: &Self, revision: i64) -> bool {
        let limit = earlier.entries.get(ENTRIES_MAX - 1).copied().map(rank);
        let mut older = self.entries.iter().filter(|it| it.0 <= revision);
        older.any(|it| limit.is_none_or(|limit| rank(*it) < limit) && !earlier.entries.contains(it))
    }
}

impl FromIterator<Entry> for KeySample {
    fn from_iter<T: IntoIterator<Item = Entry>>(all: T) -> Self {
        let (mut keys, mut lowest) = (0, BTreeSet::new());
        for entry in all {
            keys += 1;
            lowest.insert((rank(entry), entry));
            if lowest.len() > ENTRIES_MAX {
                lowest.pop_last();
            }
        }
        Self { keys, entries: lowest.into_iter().map(|it| it.1).collect() }
    }
}

fn rank((revision, byte): Entry) -> [u8; 32] {
    Sha256::new().chain_update(revision.to_be_bytes()).chain_update([byte]).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_writes_contradict_a_sample() {
        for count in [10, 32, 1000] {
            let earlier = KeySample::from_iter((0..count).map(|it| (it, 0)));
            let later = |byte| KeySample::from_iter((0..2 * count).step_by(2).map(|it| (it, byte)));
            assert!(later(0).overlaps(&earlier) && !later(0).contradicts(&earlier, count - 1));
            assert!(!later(1).overlaps(&earlier) && later(1).contradicts(&earlier, count - 1));
            let thinned = KeySample::from_iter((0..count).step_by(9).map(|it| (it, 0)));
            assert!(!thinned.contradicts(&earlier, count - 1));
        }
    }
}
