//! The `HashKV` and `Hash` checksums with which members compare their states. They equal etcd's.
//! See docs/internals/etcd-behaviour.md, "Hashes and snapshots".

use std::{
    ops::{Bound, ControlFlow},
    sync::atomic::Ordering,
};

use backend::{Bucket, View};
use base::Revision;

use super::{Kv, Store, history::History, revision::Rev};
use crate::error::{ApiError, StateError};

/// Meta rows that `Hash` skips, because they differ even between consistent members.
const UNHASHED: [&[u8]; 3] = [b"consistent_index", b"term", b"storageVersion"];
/// Histories visited under one lock of the index.
const WALK_STEPS: usize = 4096;

/// A checksum of the key space's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C.
    pub hash: u32,
    /// The compacted revision at the time of the hash, or -1. Hashes are comparable only if this is
    /// equal.
    pub compact_revision: i64,
    /// The revision that was hashed.
    pub revision: i64,
    /// The store's current revision.
    pub current: Revision,
}

impl Kv {
    /// Hashes all readable history up to `revision`; zero means the current one.
    ///
    /// # Errors
    /// `FutureRevision`, `Compacted`; `Other` if the backend fails.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, ApiError> {
        self.store().hash_kv(revision)
    }

    /// Hashes everything the backend holds.
    ///
    /// # Errors
    /// `Other` if the backend fails.
    pub fn hash_all(&self) -> Result<u32, ApiError> {
        let view = self.store().backend.view().map_err(failure)?;
        let mut hash = 0;
        for bucket in Bucket::ALL {
            hash = crc32c::crc32c_append(hash, bucket.name().as_bytes());
            scan(&view, bucket, &mut |key, value| {
                if bucket != Bucket::Meta || !UNHASHED.contains(&key) {
                    hash = crc32c::crc32c_append(hash, key);
                    hash = crc32c::crc32c_append(hash, value);
                }
                ControlFlow::Continue(())
            })?;
        }
        Ok(hash)
    }
}

impl Store {
    fn hash_kv(&self, revision: i64) -> Result<HashKv, ApiError> {
        // The lock prevents rows from being deleted until the view is taken.
        let compaction = self.compaction.lock();
        let compact_revision = self.compacted.load(Ordering::Acquire);
        let current = self.published.load(Ordering::Acquire);
        if revision > 0 && revision < compact_revision {
            return Err(ApiError::Compacted);
        }
        if revision > current {
            return Err(ApiError::FutureRevision);
        }
        let revision = if revision <= 0 { current } else { revision };
        let mut kept = self.kept(revision, compact_revision).into_iter().peekable();
        let view = self.backend.view().map_err(failure)?;
        drop(compaction);
        let mut hash = crc32c::crc32c(Bucket::Key.name().as_bytes());
        let mut damaged = false;
        scan(&view, Bucket::Key, &mut |key, value| {
            let Some((rev, tombstone)) = Rev::decode(key) else {
                damaged = true;
                return ControlFlow::Break(());
            };
            if rev.main > revision {
                return ControlFlow::Break(());
            }
            // The rows ascend, as do the kept revisions.
            while kept.next_if(|it| *it < rev).is_some() {}
            // Skip compacted rows, because members delete them at different times.
            let removed = rev.main <= compact_revision && kept.peek() != Some(&rev);
            let skipped = removed || (tombstone && rev.main == compact_revision);
            if !skipped {
                hash = crc32c::crc32c_append(hash, key);
                hash = crc32c::crc32c_append(hash, value);
            }
            ControlFlow::Continue(())
        })?;
        if damaged {
            return Err(failure(StateError::Damaged("a key row has no revision".to_owned())));
        }
        let current = Revision::new(current);
        Ok(HashKv { hash, compact_revision, revision, current })
    }

    /// Returns the rows up to the compacted revision that the hash includes: those that a
    /// compaction at `revision` would keep.
    ///
    /// If that compaction would keep nothing, etcd hashes every row that it finds. Once its last
    /// compaction has finished, these are the rows that it kept. etcd overlooks a key that was
    /// recreated at `revision` when it decides this.
    fn kept(&self, revision: i64, compact_revision: i64) -> Vec<Rev> {
        let mut any = false;
        let mut kept = Vec::new();
        self.each_kept(revision, &mut |rev, history| {
            any = any || !history.is_recreated(revision);
            if rev.main <= compact_revision {
                kept.push(rev);
            }
        });
        if !any {
            self.each_kept(compact_revision, &mut |rev, _| kept.push(rev));
        }
        kept.sort_unstable();
        kept
    }

    fn each_kept(&self, at: i64, visit: &mut dyn FnMut(Rev, &History)) {
        let mut after: Option<Box<[u8]>> = None;
        loop {
            after = self.index.read().kept(at, after.as_deref(), WALK_STEPS, visit);
            if after.is_none() {
                return;
            }
        }
    }
}

/// Called with each row of a bucket.
type Visit<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

fn scan(view: &View, bucket: Bucket, visit: Visit<'_>) -> Result<(), ApiError> {
    view.scan(bucket, Bound::Unbounded, Bound::Unbounded, visit).map_err(failure)
}

fn failure(error: impl Into<StateError>) -> ApiError {
    ApiError::Other(base::ErrorChain(&error.into()).to_string())
}
