//! Reads all backup files directly, including those of hosts that are down, to find out what can
//! really be restored.

use std::path::Path;

use backup::{Catalog, History, ListedLocation, Revisions, Route, Store};
use base::Epoch;
use disk::sim::SimDisk;

use crate::{
    storage::{
        keys::KeySpace,
        objects::{in_bucket, in_directory},
    },
    world::World,
};

impl World {
    /// Each host's directory, and then the bucket.
    pub(super) fn locations(&self) -> Vec<Store> {
        let (storage, uuid) =
            (self.storage.as_ref().unwrap(), self.log.state().lineage().unwrap().uuid);
        let name = uuid.simple().to_string();
        let directories = storage.disks.iter().map(|it| in_directory(it.backups.clone(), &name));
        let bucket =
            storage.settings.has_bucket().then(|| in_bucket(storage.referee.bucket.clone(), &name));
        directories.chain(bucket).map(|it| it.with_keyring(storage.keyring.clone())).collect()
    }

    pub(super) fn true_catalog(&mut self) -> Catalog {
        // A disk that has just lost power is unreadable until this step.
        while self.storage().disks.iter().any(|it| it.backups.is_off()) {
            self.step();
        }
        Catalog::new(
            self.locations().into_iter().map(|it| ListedLocation::list(it).unwrap()).collect(),
        )
    }

    /// The true listings, unless an agent may miss some of their files without knowing it.
    pub(crate) fn surely_listed(&mut self) -> Option<Vec<ListedLocation>> {
        let storage = self.storage();
        let is_off = storage.disks.iter().any(|it| it.backups.is_off());
        let is_sure = !is_off
            && !storage.referee.is_disturbed()
            && storage.bucket_faults.lock().stale.is_none();
        is_sure.then(|| self.true_catalog().sources().to_vec())
    }

    /// Reads every file.
    pub(super) fn truly_restorable(&mut self) -> Vec<Revisions> {
        let catalog = self.true_catalog();
        catalog.check_all();
        Revisions::restorable(&catalog)
    }

    /// How a restored member differs from the model.
    pub(super) fn difference(
        &self,
        epoch: u64,
        revision: i64,
        restored: &KeySpace,
    ) -> Option<String> {
        self.generations[&Epoch::new(epoch)].keys.difference(revision, restored)
    }
}

/// Restores the state at the end of a route.
pub(super) fn restored(catalog: &Catalog, route: &Route<'_>) -> std::io::Result<KeySpace> {
    let (disk, path) = (SimDisk::new(), Path::new("/restored"));
    catalog.unpack_at(&disk, route.manifest, route.state.revision, History::Dropped, path)?;
    KeySpace::read(&disk, path)
}
