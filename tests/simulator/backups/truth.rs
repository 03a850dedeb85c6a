//! Reads all backup files directly, including those of hosts that are down, to find out what can
//! really be restored.

use std::{ops::RangeInclusive, path::Path, sync::Arc};

use backup::{BackupId, Catalog, History, ListedLocation, Revisions, Route, Store};
use base::Epoch;
use disk::{Disk as _, sim::SimDisk};
use tokio::time::{Duration, Instant};

use crate::{
    storage::{
        excuses::{Cause, Damage, NOTICED_MS},
        keys::KeySpace,
        objects::{in_bucket, in_directory},
        oracle::{Decoded, Files, restorable, true_parts},
    },
    world::World,
};

/// The readable files of each location.
pub(super) type Survey = Vec<Vec<Arc<Decoded>>>;

/// A recorder looks a lease up within this time, also after a fault.
const LOOKUP: Duration = Duration::from_secs(5);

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
            && storage.referee.excuses.lock().active().next().is_none()
            && storage.bucket_faults.lock().stale.is_none();
        is_sure.then(|| self.true_catalog().sources().to_vec())
    }

    /// `None` for a disk without power.
    fn files(&self, location: usize, store: &Store) -> Option<Files> {
        let storage = self.storage.as_ref()?;
        if let Some(bucket) = store.bucket() {
            let (objects, prefix) = (storage.referee.bucket.0.lock(), bucket.key(""));
            let files = objects.iter().filter_map(|(key, content)| {
                Some((key.strip_prefix(&prefix)?.to_owned(), content.clone()))
            });
            return Some(files.collect());
        }
        let disk = Some(&*storage.disks[location].backups).filter(|it| !it.is_off())?;
        let items = disk.list(store.dir()).unwrap_or_default().into_iter();
        Some(
            items
                .filter_map(|it| Some((it.name, disk::read(disk, &it.path).ok()?.into())))
                .collect(),
        )
    }

    /// Reads every file, and brings the excuses up to date.
    pub(super) fn survey(&mut self) -> Survey {
        for (location, store) in self.locations().iter().enumerate() {
            let Some(files) = self.files(location, store) else { continue };
            let storage = self.storage.as_mut().unwrap();
            let decoded = storage.oracle.read(&files, &storage.keyring, &self.generations);
            self.renew_excuses(location, &files, &decoded);
            self.storage().surveyed[location] = decoded;
        }
        self.check_ttls();
        self.storage().surveyed.clone()
    }

    /// Extends the excuse for each damage in a location that the agents cannot have noticed.
    fn renew_excuses(&self, location: usize, files: &Files, decoded: &[Arc<Decoded>]) {
        let excuses = &mut *self.excuses();
        let (now_ms, until_ms) = (excuses.now_ms, excuses.now_ms + NOTICED_MS);
        for file in decoded.iter().filter(|it| !it.wrong.is_empty()) {
            let (cause, name) = (Cause::WrongFile, file.name.clone());
            let is_explained = excuses.damages.iter().any(|it| {
                it.cause == Cause::CorruptMember
                    && it.revisions.epoch == file.revisions.epoch
                    && it.revisions.first <= file.wrong[0].first
            });
            assert!(
                is_explained,
                "invariant 1: {name} differs from the cluster in {}",
                file.wrong[0]
            );
            excuses
                .damages
                .retain(|it| (it.cause, it.location, &it.name) != (cause, location, &name));
            let Decoded { is_backup, revisions, .. } = **file;
            excuses.damages.push(Damage { cause, location, name, is_backup, revisions, until_ms });
        }
        let is_unreachable = location == self.nodes.len() && excuses.faults_until_ms > now_ms;
        for damage in excuses.damages.iter_mut().filter(|it| it.location == location) {
            let lasts = match damage.cause {
                Cause::Visible | Cause::WrongFile => is_unreachable && damage.until_ms >= now_ms,
                Cause::Hidden => {
                    files.contains_key(&damage.name)
                        && decoded.iter().all(|it| it.name != damage.name)
                }
                Cause::CorruptMember => self.nodes[location].disk.is_corrupt(),
            };
            if lasts {
                damage.until_ms = until_ms;
            }
        }
    }

    /// A delta may lack the TTL of a lease that has ended, or of one that a fault has hidden.
    fn check_ttls(&mut self) {
        let faults = self.nodes.iter().flat_map(|it| [it.last_fault, it.last_unhealthy]);
        let last_fault = faults.max().flatten();
        for (epoch, revision, lease) in std::mem::take(&mut self.storage().oracle.lacking_ttls) {
            let keys = &mut self.generations.get_mut(&Epoch::new(epoch)).unwrap().keys;
            let written = keys.written.get(&revision).copied().unwrap_or_else(Instant::now);
            let is_known = !keys.unknown_ttls.insert(lease);
            let has_ended = !keys.leases.contains_key(&lease);
            let is_excused = is_known || last_fault.is_some_and(|it| it + LOOKUP >= written);
            assert!(
                self.holds("TTL of a lease", has_ended, is_excused),
                "invariant 1: revision {revision} is recorded without the TTL of lease {lease}"
            );
        }
    }

    /// The states that some locations would restore without the damage that is excused at a time.
    pub(super) fn restorable_at(
        &self,
        survey: &Survey,
        locations: RangeInclusive<usize>,
        at_ms: u64,
    ) -> Vec<Revisions> {
        let excuses = self.excuses();
        let damaged = excuses.damages.iter().filter(|it| {
            it.until_ms >= at_ms
                && it.cause != Cause::CorruptMember
                && locations.contains(&it.location)
        });
        let files = survey[locations.clone()].iter().flat_map(|it| true_parts(it));
        restorable(files.chain(damaged.map(|it| (it.is_backup, it.revisions))))
    }

    pub(super) fn truly_restorable(&mut self) -> Vec<Revisions> {
        restorable(self.survey().iter().flat_map(|it| true_parts(it)))
    }

    pub(super) fn restorable_from_bucket(&mut self) -> Vec<Revisions> {
        restorable(true_parts(&self.survey()[self.nodes.len()]))
    }

    pub(crate) fn may_be_corrupt(&mut self, BackupId { epoch, revision, .. }: BackupId) -> bool {
        self.survey();
        self.excuses().may_be_corrupt(Revisions { epoch, first: revision, last: revision })
    }

    /// Whether a member or a file has wrong writes, or has had them until recently.
    pub(super) fn has_wrong_writes(&mut self) -> bool {
        self.survey();
        self.excuses().active().any(Damage::is_corruption)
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
