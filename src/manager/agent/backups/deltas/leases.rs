//! The granted TTLs of the leases in one delta. Watch events carry only lease IDs, so each TTL is looked up as soon as its first event
//! arrives. Nothing is cached from one delta to the next: a client may grant the same ID again with another TTL.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use backup::UNKNOWN_TTL;
use client::Client;
use futures::future::join_all;

/// The number of concurrent lookups.
const BATCH: usize = 64;
/// The deadline of a lookup. It is short because a follower forwards the call to a leader that may be gone.
const ANSWER_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct LeaseTable {
    ttls: BTreeMap<i64, i64>,
    /// Leases that have not been looked up successfully.
    pending: BTreeSet<i64>,
}

/// The result of a successful lookup.
pub(super) struct LeaseLookup {
    id: i64,
    /// `None` if the lease no longer exists.
    ttl: Option<i64>,
}

impl LeaseTable {
    /// Notes leases that keys are attached to. Returns whether any is new.
    pub(super) fn note(&mut self, ids: impl IntoIterator<Item = i64>) -> bool {
        let before = self.pending.len();
        self.pending.extend(ids.into_iter().filter(|id| !self.ttls.contains_key(id)));
        self.pending.len() > before
    }

    /// The leases to look up next.
    pub(super) fn next_batch(&self) -> Vec<i64> {
        self.pending.iter().copied().take(BATCH).collect()
    }

    pub(super) fn resolve(&mut self, answers: &[LeaseLookup]) {
        for LeaseLookup { id, ttl } in answers {
            if self.pending.remove(id) {
                // A lease that was granted the longest TTL must not pass for an unknown one.
                self.ttls.insert(*id, ttl.map_or(UNKNOWN_TTL, |it| it.min(UNKNOWN_TTL - 1)));
            }
        }
    }

    /// The granted TTL of a lease, or [`UNKNOWN_TTL`].
    pub(super) fn ttl(&self, id: i64) -> i64 {
        self.ttls.get(&id).copied().unwrap_or(UNKNOWN_TTL)
    }
}

/// Looks up leases concurrently. A lookup that fails has no answer.
pub(super) async fn look_up(client: Option<Client>, ids: &[i64]) -> Vec<LeaseLookup> {
    let Some(client) = client.map(|it| it.with_request_timeout(ANSWER_MAX)) else {
        return Vec::new();
    };
    let results = join_all(ids.iter().map(|id| client.lease_ttl(*id))).await;
    let answers = ids.iter().zip(results);
    answers.filter_map(|(id, ttl)| Some(LeaseLookup { id: *id, ttl: ttl.ok()? })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_is_gone_or_was_not_looked_up_gets_the_longest_ttl() {
        let mut table = LeaseTable::default();
        assert!(table.note([1, 1, 2, 3]));
        table.resolve(&[LeaseLookup { id: 1, ttl: Some(3600) }, LeaseLookup { id: 2, ttl: None }]);
        assert!(!table.note([1, 2, 3]));
        assert_eq!(table.next_batch(), [3]);
        assert_eq!([1, 2, 3].map(|id| table.ttl(id)), [3600, UNKNOWN_TTL, UNKNOWN_TTL]);
    }
}
