//! Leases, with their TTLs and attached keys. Written only by the applier.
//!
//! This module has no clock. The leader detects expiry and proposes a revoke entry.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, btree_map::Entry},
    sync::Arc,
};

use backend::{Backend, Bucket, WriteBatch};
use bytes::Bytes;
use parking_lot::RwLock;
use prost::Message;
use std::ops::{Bound, ControlFlow};
use wire::leasepb;

use crate::error::{ApiError, StateError};

/// The largest TTL that can be requested, in seconds.
const TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// The set of leases, shared with the handlers of lease requests.
#[derive(Debug, Default)]
pub struct Lessor {
    inner: RwLock<Leases>,
}

#[derive(Debug, Default)]
struct Leases {
    leases: BTreeMap<i64, Lease>,
    /// Maps each key to its lease. Building a tree from sorted keys at startup is several times
    /// faster than filling a hash table.
    by_key: BTreeMap<Arc<[u8]>, i64>,
}

#[derive(Debug, Default)]
struct Lease {
    terms: LeaseTerms,
    keys: BTreeSet<Arc<[u8]>>,
}

/// Keys in ascending order, each with the ID of its lease.
pub(crate) type Bindings = Vec<(Arc<[u8]>, i64)>;

/// A lease's granted and remaining TTL, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LeaseTerms {
    /// Time to live after each renewal.
    pub ttl: i64,
    /// Time left at the last checkpoint; zero if there was none.
    pub remaining_ttl: i64,
}

/// The effect of an entry on a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease was granted.
    Granted {
        id: i64,
        /// In seconds.
        ttl: i64,
    },
    /// The lease was revoked and its keys deleted.
    Revoked { id: i64 },
    /// The lease's remaining TTL was recorded.
    Checkpointed { id: i64 },
}

/// Lease settings. They must be equal on all members, or their states diverge.
#[derive(Debug, Clone, Copy)]
pub struct LeaseOptions {
    /// Smaller requests are raised to this: 1.5 election timeouts, rounded up to seconds.
    pub ttl_min_seconds: i64,
    /// Whether checkpoints survive a restart.
    pub persist_checkpoints: bool,
}

impl LeaseTerms {
    /// Returns the seconds to allow when the last renewal is unknown: the checkpointed time, or
    /// else the full TTL.
    #[must_use]
    pub const fn left(&self) -> i64 {
        if self.remaining_ttl > 0 { self.remaining_ttl } else { self.ttl }
    }
}

impl Default for LeaseOptions {
    fn default() -> Self {
        Self { ttl_min_seconds: 2, persist_checkpoints: false }
    }
}

impl Lessor {
    /// The terms of a lease, if it exists.
    #[must_use]
    pub fn lookup(&self, id: i64) -> Option<LeaseTerms> {
        self.inner.read().leases.get(&id).map(|lease| lease.terms)
    }

    /// All leases, by id.
    #[must_use]
    pub fn list(&self) -> Vec<(i64, LeaseTerms)> {
        self.inner.read().leases.iter().map(|(id, lease)| (*id, lease.terms)).collect()
    }

    /// Returns the keys attached to a lease, in order.
    #[must_use]
    pub fn keys(&self, id: i64) -> Vec<Bytes> {
        let inner = self.inner.read();
        let keys = inner.leases.get(&id).map(|lease| &lease.keys);
        keys.into_iter().flatten().map(|key| Bytes::copy_from_slice(key)).collect()
    }

    /// Returns the ID of the lease that `key` is attached to, or zero.
    #[must_use]
    pub fn of_key(&self, key: &[u8]) -> i64 {
        self.inner.read().by_key.get(key).copied().unwrap_or(0)
    }

    /// Reloads the leases from the backend. Keys are attached later, while the key space is loaded.
    pub(crate) fn load(&self, backend: &Backend) -> Result<(), StateError> {
        let mut leases = BTreeMap::new();
        let mut damaged = None;
        backend.scan(Bucket::Lease, Bound::Unbounded, Bound::Unbounded, &mut |key, value| {
            let id = key.try_into().map(i64::from_be_bytes);
            let (Ok(id), Ok(stored)) = (id, leasepb::Lease::decode(value)) else {
                damaged = Some(format!("lease row {key:02x?}"));
                return ControlFlow::Break(());
            };
            let terms = LeaseTerms { ttl: stored.ttl, remaining_ttl: stored.remaining_ttl };
            leases.insert(id, Lease { terms, keys: BTreeSet::new() });
            ControlFlow::Continue(())
        })?;
        if let Some(what) = damaged {
            return Err(StateError::Damaged(what));
        }
        *self.inner.write() = Leases { leases, by_key: BTreeMap::new() };
        Ok(())
    }

    pub(crate) fn grant(
        &self,
        id: i64,
        ttl_seconds: i64,
        options: &LeaseOptions,
        batch: &mut WriteBatch,
    ) -> Result<LeaseTerms, ApiError> {
        if id == 0 {
            return Err(ApiError::LeaseNotFound);
        }
        if ttl_seconds > TTL_SECONDS_MAX {
            return Err(ApiError::LeaseTtlTooLarge);
        }
        let mut inner = self.inner.write();
        if inner.leases.contains_key(&id) {
            return Err(ApiError::LeaseExists);
        }
        let ttl = ttl_seconds.max(options.ttl_min_seconds);
        let terms = LeaseTerms { ttl, remaining_ttl: 0 };
        inner.leases.insert(id, Lease { terms, keys: BTreeSet::new() });
        persist(id, terms, batch);
        Ok(terms)
    }

    /// Records a lease's remaining TTL. A lease that was revoked meanwhile is ignored.
    pub(crate) fn checkpoint(
        &self,
        id: i64,
        remaining_ttl: i64,
        options: &LeaseOptions,
        batch: &mut WriteBatch,
    ) {
        let mut inner = self.inner.write();
        let Some(lease) = inner.leases.get_mut(&id) else { return };
        lease.terms.remaining_ttl = remaining_ttl;
        if options.persist_checkpoints {
            persist(id, lease.terms, batch);
        }
    }

    /// Removes a lease. Its keys must already be deleted, which detaches them.
    pub(crate) fn remove(&self, id: i64, batch: &mut WriteBatch) {
        self.inner.write().leases.remove(&id);
        batch.delete(Bucket::Lease, row_key(id));
    }

    /// Attaches all keys after [`Self::load`]. As in [`Self::bind`], a lease that does not exist
    /// gets none.
    pub(crate) fn bind_all(&self, mut bindings: Bindings) {
        let mut by_lease: HashMap<i64, Vec<Arc<[u8]>>> =
            self.inner.read().leases.keys().map(|id| (*id, Vec::new())).collect();
        bindings.retain(|(key, id)| {
            let Some(keys) = by_lease.get_mut(id) else { return false };
            keys.push(Arc::clone(key));
            true
        });
        let by_key = bindings.into_iter().collect();
        let mut inner = self.inner.write();
        inner.by_key = by_key;
        for (id, lease) in &mut inner.leases {
            lease.keys = by_lease.remove(id).into_iter().flatten().collect();
        }
    }

    /// Attaches a key to lease `id`, detaching it from any other. Zero only detaches it.
    pub(crate) fn bind(&self, key: &[u8], id: i64) {
        if id == 0 && self.inner.read().by_key.is_empty() {
            return;
        }
        let mut inner = self.inner.write();
        let Leases { leases, by_key } = &mut *inner;
        // A restored store may refer to a lease that no longer exists. etcd only logs this.
        let (old, attached) = if leases.contains_key(&id) {
            match by_key.entry(Arc::from(key)) {
                Entry::Occupied(entry) if *entry.get() == id => return,
                Entry::Occupied(mut entry) => {
                    (Some(entry.insert(id)), Some(Arc::clone(entry.key())))
                }
                Entry::Vacant(entry) => {
                    let key = Arc::clone(entry.key());
                    entry.insert(id);
                    (None, Some(key))
                }
            }
        } else {
            (by_key.remove(key), None)
        };
        if let Some(lease) = old.and_then(|old| leases.get_mut(&old)) {
            lease.keys.remove(key);
        }
        if let Some(lease) = leases.get_mut(&id) {
            lease.keys.extend(attached);
        }
    }
}

fn row_key(id: i64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

fn persist(id: i64, terms: LeaseTerms, batch: &mut WriteBatch) {
    let stored = leasepb::Lease { id, ttl: terms.ttl, remaining_ttl: terms.remaining_ttl };
    batch.put(Bucket::Lease, row_key(id), Bytes::from(stored.encode_to_vec()));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(ids: &[i64]) -> (Lessor, WriteBatch) {
        let (lessor, mut batch) = (Lessor::default(), WriteBatch::default());
        for id in ids {
            lessor.grant(*id, 60, &LeaseOptions::default(), &mut batch).unwrap();
        }
        (lessor, batch)
    }

    #[test]
    fn short_and_negative_times_are_raised_and_huge_ones_refused() {
        let (lessor, mut batch) = granted(&[]);
        let options = LeaseOptions::default();
        let mut grant = |id, ttl| lessor.grant(id, ttl, &options, &mut batch);
        assert_eq!(grant(1, 0).unwrap().ttl, 2);
        assert_eq!(grant(2, -5).unwrap().ttl, 2);
        assert_eq!(grant(3, 9_000_000_000).unwrap().ttl, 9_000_000_000);
        assert_eq!(grant(4, 9_000_000_001), Err(ApiError::LeaseTtlTooLarge));
        assert_eq!(grant(1, 10), Err(ApiError::LeaseExists));
        assert_eq!(grant(0, 10), Err(ApiError::LeaseNotFound));
        assert_eq!(lessor.list().len(), 3);
    }

    #[test]
    fn a_key_is_attached_only_to_its_latest_lease() {
        let (lessor, _batch) = granted(&[1, 2]);
        lessor.bind(b"k", 1);
        lessor.bind(b"j", 1);
        assert_eq!(lessor.keys(1), [Bytes::from_static(b"j"), Bytes::from_static(b"k")]);
        lessor.bind(b"k", 2);
        assert_eq!((lessor.of_key(b"k"), lessor.keys(1).len()), (2, 1));
        lessor.bind(b"k", 0);
        assert_eq!((lessor.of_key(b"k"), lessor.keys(2).len()), (0, 0));
        lessor.bind(b"k", 77);
        assert_eq!(lessor.of_key(b"k"), 0, "an unknown lease holds nothing");
    }

    #[test]
    fn loaded_keys_are_attached_only_to_existing_leases() {
        let (lessor, _batch) = granted(&[1]);
        lessor.bind_all(vec![(Arc::from(&b"j"[..]), 77), (Arc::from(&b"k"[..]), 1)]);
        assert_eq!((lessor.of_key(b"j"), lessor.of_key(b"k")), (0, 1));
        assert_eq!(lessor.keys(1), [Bytes::from_static(b"k")]);
    }

    #[test]
    fn checkpoints_of_unknown_leases_are_ignored() {
        let (lessor, mut batch) = granted(&[1]);
        let options = LeaseOptions { persist_checkpoints: true, ..LeaseOptions::default() };
        lessor.checkpoint(1, 30, &options, &mut batch);
        assert_eq!(lessor.lookup(1), Some(LeaseTerms { ttl: 60, remaining_ttl: 30 }));
        lessor.checkpoint(9, 30, &options, &mut batch);
        assert_eq!(lessor.lookup(9), None);
    }
}
