//! Keeps the backend and snapshots readable by every etcd that may run at the cluster version. See
//! docs/etcd-node/node-versions.md.

use backend::{Backend, Bucket};
use base::{Index, versions::Release};

use super::Machine;
use crate::{
    error::StateError,
    membership::{self, Roster},
};

/// The meta row that holds the storage version, such as `3.6.0`. etcd 3.5 has no such row.
const STORAGE_VERSION: &[u8] = b"storageVersion";

/// The latest applied entries that some version of etcd cannot apply. Zero means none.
#[derive(Debug, Default)]
pub(super) struct Obsolete {
    /// An entry in the v2 format, on which etcd 3.7.0 to 3.7.3 panic.
    pub(super) v2: Index,
    /// An entry that lowered the cluster version from 3.6 or later. A member of the lower version
    /// panics on the earlier entry that raised it.
    pub(super) downgrade: Index,
}

pub(super) fn stored_version(backend: &Backend) -> Result<Option<Release>, StateError> {
    let Some(row) = backend.get(Bucket::Meta, STORAGE_VERSION)? else { return Ok(None) };
    let text = String::from_utf8_lossy(&row);
    let invalid = || StateError::Damaged(format!("meta row storageVersion is {text:?}"));
    Release::parse(&text).map(Some).ok_or_else(invalid)
}

impl Machine {
    /// Returns the index up to which the log must be replaced by a snapshot, because a member that
    /// may run in this cluster could not apply it. Zero means that the whole log is safe.
    #[must_use]
    pub fn obsolete_through(&self) -> Index {
        if self.roster.is_at_least(Release::V3_6) {
            self.obsolete.downgrade.max(self.obsolete.v2)
        } else {
            self.obsolete.downgrade
        }
    }

    /// Whether the state or the cluster version has changed since [`Machine::align_backend`].
    #[must_use]
    pub const fn needs_alignment(&self) -> bool {
        !self.is_aligned
    }

    /// Sets the storage version to the cluster version, and repairs the member rows. Each member
    /// does this on its own, outside the log. Must not be called while the log is being replayed.
    ///
    /// # Errors
    /// A backend error, after which the node must stop.
    pub fn align_backend(&mut self) -> Result<(), StateError> {
        self.is_aligned = true;
        let Some(cluster) = self.roster.release().filter(|it| *it >= Release::V3_5) else {
            return Ok(());
        };
        let batch = &mut self.writer.batch;
        let is_repaired = self.roster.repair_rows(&Roster::from_backend(&self.backend)?, batch);
        let desired = Some(cluster).filter(|it| *it >= Release::V3_6);
        if !is_repaired && desired == self.membership.storage_version() {
            return Ok(());
        }
        match desired {
            Some(release) => batch.put(Bucket::Meta, STORAGE_VERSION, format!("{release}.0")),
            None => batch.delete(Bucket::Meta, STORAGE_VERSION),
        }
        self.finish_batch()?;
        // An operator restarts this member as a lower version as soon as it reports that version.
        self.backend.flush()?;
        self.membership.publish_storage_version(desired);
        Ok(())
    }

    /// Like [`Machine::v2_snapshot`], for a follower. From cluster version 3.6 on, the result holds
    /// only the membership, because etcd 3.6 refuses any other content.
    ///
    /// # Errors
    /// `Snapshot`, or `Damaged`.
    pub fn v2_snapshot_to_send(&self) -> Result<Vec<u8>, StateError> {
        if self.roster.is_at_least(Release::V3_6) {
            membership::v2_store_of(&self.roster)?.save()
        } else {
            self.v2_snapshot()
        }
    }

    /// Whether [`Machine::v2_snapshot_to_send`] leaves out keys, users or roles of API v2.
    #[must_use]
    pub fn withholds_v2_content(&self) -> bool {
        self.roster.is_at_least(Release::V3_6) && !self.v2.read().content().is_empty()
    }

    /// From 3.6 on, etcd reads the cluster version from the backend. The v2 store of a restored
    /// snapshot has none, and a leader would not publish it again.
    pub(super) fn adopt_stored_version(&mut self) -> Result<(), StateError> {
        let is_missing =
            self.roster.version.is_none() && self.stored_roster.is_at_least(Release::V3_6);
        match self.stored_roster.version.clone().filter(|_| is_missing) {
            Some(version) => self.change(false, |it| it.set_version(version)),
            None => Ok(()),
        }
    }
}
