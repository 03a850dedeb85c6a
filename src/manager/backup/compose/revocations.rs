//! Infers from deltas which leases of a snapshot were revoked or have expired.
//!
//! A watch shows the end of a lease as one revision that deletes all its keys and does nothing
//! else. A client can write the same revision and keep the lease. That lease counts as revoked too:
//! every client must handle a lost lease, but a revived one lets it renew a lock that it has lost.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use wire::mvccpb::KeyValue;

/// Follows the keys of a snapshot's leases. Its memory is proportional to their number.
#[derive(Default)]
pub(super) struct Revocations {
    /// The number of keys of each lease in the snapshot.
    counts: BTreeMap<i64, u64>,
    attached: BTreeMap<Bytes, i64>,
    revision: i64,
    /// Set while the current revision has only deleted keys of this lease.
    candidate: Option<i64>,
    revoked: BTreeSet<i64>,
}

impl Revocations {
    pub(super) fn new(leases: impl IntoIterator<Item = i64>) -> Self {
        Self { counts: leases.into_iter().map(|id| (id, 0)).collect(), ..Self::default() }
    }

    pub(super) fn has_leases(&self) -> bool {
        !self.counts.is_empty()
    }

    /// Moves a key to a lease, or to none with 0. Returns its previous lease.
    pub(super) fn attach(&mut self, key: &Bytes, lease: i64) -> Option<i64> {
        let previous = self.attached.remove(key);
        if let Some(count) = previous.and_then(|id| self.counts.get_mut(&id)) {
            *count -= 1;
        }
        if let Some(count) = self.counts.get_mut(&lease) {
            *count += 1;
            self.attached.insert(key.clone(), lease);
            self.revoked.remove(&lease);
        }
        previous
    }

    /// Applies the next event of the deltas.
    pub(super) fn apply(&mut self, pair: &KeyValue, is_deletion: bool) {
        let is_first = pair.mod_revision != self.revision;
        if is_first {
            self.revoked.extend(self.emptied());
            self.revision = pair.mod_revision;
        }
        let previous = self.attach(&pair.key, if is_deletion { 0 } else { pair.lease });
        self.candidate =
            previous.filter(|_| is_deletion && (is_first || previous == self.candidate));
    }

    /// Whether the lease with this row key has ended. Valid at the end of a revision.
    pub(super) fn contains(&self, row: &[u8]) -> bool {
        let id = row.try_into().map(i64::from_be_bytes);
        id.is_ok_and(|id| self.revoked.contains(&id) || self.emptied() == Some(id))
    }

    fn emptied(&self) -> Option<i64> {
        self.candidate.filter(|id| self.counts.get(id) == Some(&0))
    }
}
