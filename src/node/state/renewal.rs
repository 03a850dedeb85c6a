//! Prepares a backup's store to start a new cluster, by removing the old members and log position.
//! Keys, leases, users and alarms are kept. See docs/internals/etcd-behaviour.md, "Hashes and snapshots", and
//! etcdutl 3.6.

use std::ops::{Bound, ControlFlow};

use backend::{Backend, Bucket, WriteBatch};

use crate::{
    error::StateError,
    kv::{FINISHED_COMPACTION, Rev, SCHEDULED_COMPACTION, stored_revision},
};

/// The meta rows that describe the old log and raft configuration.
const OF_THE_LOG: [&str; 3] = ["consistent_index", "term", "confState"];
/// The buckets that describe the old members.
const OF_THE_MEMBERS: [Bucket; 2] = [Bucket::Members, Bucket::MembersRemoved];

/// Prepares a store to start a new cluster. `bump` raises the revision by that amount and marks
/// everything before it as compacted. Watchers of the old cluster then get a compaction error, and
/// revisions never decrease.
///
/// # Errors
/// A backend error, or `Damaged` if a revision cannot be read or the bump overflows.
pub fn renew(backend: &Backend, bump: Option<u64>) -> Result<(), StateError> {
    let mut batch = WriteBatch::default();
    for name in OF_THE_LOG {
        batch.delete(Bucket::Meta, name.as_bytes());
    }
    for bucket in OF_THE_MEMBERS {
        backend.scan(bucket, Bound::Unbounded, Bound::Unbounded, &mut |key, _| {
            batch.delete(bucket, key.to_vec());
            ControlFlow::Continue(())
        })?;
    }
    if let Some(bump) = bump.filter(|bump| *bump > 0) {
        let latest = latest(backend)?;
        let bumped = i64::try_from(bump).ok().and_then(|bump| latest.checked_add(bump));
        let too_much =
            || StateError::Damaged(format!("revision {latest} is too high to increase by {bump}"));
        let rev = Rev::new(bumped.filter(|rev| *rev < i64::MAX).ok_or_else(too_much)?, 0);
        // Write an empty row, as etcdutl does, because the current revision is read from the last
        // row.
        batch.put(Bucket::Key, rev.encode().to_vec(), Vec::new());
        batch.put(Bucket::Meta, SCHEDULED_COMPACTION, rev.encode().to_vec());
    }
    backend.write(batch)?;
    backend.flush()?;
    Ok(())
}

/// Turns authentication off in a store that starts a new cluster. Users and roles stay.
///
/// # Errors
/// A backend error.
pub fn disable_auth(backend: &Backend) -> Result<(), StateError> {
    let mut batch = WriteBatch::default();
    crate::auth::write_enabled(false, &mut batch);
    backend.write(batch)?;
    backend.flush()?;
    Ok(())
}

/// Returns the current revision: that of the last row or the last compaction, whichever is higher.
fn latest(backend: &Backend) -> Result<i64, StateError> {
    // The backend scans only forwards. Bisection takes at most 63 seeks instead of a pass over all rows.
    let (mut latest, mut most) = (1, i64::MAX);
    while latest < most {
        let middle = most - (most - latest) / 2;
        match first_revision_from(backend, middle)? {
            Some(found) => latest = found,
            None => most = middle - 1,
        }
    }
    for name in [SCHEDULED_COMPACTION, FINISHED_COMPACTION] {
        latest = latest.max(stored_revision(backend, name)?.unwrap_or(latest));
    }
    Ok(latest)
}

/// The revision of the first row at or after a revision.
fn first_revision_from(backend: &Backend, revision: i64) -> Result<Option<i64>, StateError> {
    let (from, mut first) = (Rev::new(revision, 0).encode(), None);
    backend.scan(Bucket::Key, Bound::Included(&from[..]), Bound::Unbounded, &mut |key, _| {
        first = Some(key.to_vec());
        ControlFlow::Break(())
    })?;
    let decode = |key: Vec<u8>| {
        let found = Rev::decode(&key).map(|(rev, _)| rev.main).filter(|main| *main >= revision);
        found.ok_or_else(|| StateError::Damaged(format!("key row {key:02x?}")))
    };
    first.map(decode).transpose()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::Options;
    use disk::sim::SimDisk;

    use super::*;

    #[test]
    fn the_latest_revision_is_that_of_the_last_row() {
        let backend =
            Backend::open(Arc::new(SimDisk::new()), "/store".as_ref(), Options::default()).unwrap();
        assert_eq!(latest(&backend).unwrap(), 1);
        for revision in [2, 3, 4, 255, 256, 2_000_000_000, 2_000_000_001, i64::MAX] {
            let mut batch = WriteBatch::default();
            batch.put(Bucket::Key, Rev::new(revision, 3).encode().to_vec(), Vec::new());
            backend.write(batch).unwrap();
            assert_eq!(latest(&backend).unwrap(), revision);
        }
    }
}
