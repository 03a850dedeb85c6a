//! The world's part in a life with backups: faults of the disks and the bucket, and the keys that a
//! recovery carries over.

use std::{io, path::Path};

use backup::BackupId;
use base::Epoch;
use control::recovery::Recovery;
use host::ImageFacts;
use lineage::{Choice, Loss};

use super::World;
use crate::{
    node::Link,
    storage::{Storage, keys::KeySpace},
};

impl World {
    pub(crate) fn storage(&mut self) -> &mut Storage {
        self.storage.as_mut().expect("the cluster has backups")
    }

    pub(super) fn step_storage(&mut self) {
        let Some(storage) = &self.storage else { return };
        storage
            .bucket_faults
            .lock()
            .step(self.nodes.iter().map(|it| it.link == Link::Connected).collect());
        let cut = storage.disks.iter().position(|it| it.backups.is_off());
        let findings = storage.referee.take_findings();
        findings.notes.into_iter().for_each(|it| self.note(it));
        self.coverage.extend(findings.coverage);
        assert!(findings.violations.is_empty(), "{}", findings.violations[0]);
        if let Some(index) = cut {
            self.coverage.insert("power cut between two disk operations");
            self.note(format_args!("host {} loses power within a disk operation", index + 1));
            self.power_off(index);
        }
    }

    /// A run without backups has no files, and its images have revision 1.
    pub(crate) fn image_facts(&self, index: usize, file: &Path) -> ImageFacts {
        let keys =
            self.storage.as_ref().and_then(|it| KeySpace::read(&*it.disks[index], file).ok());
        let revision = keys.map_or(1, |it| it.revision);
        ImageFacts { sha256: String::new(), bytes: 20_480, revision, is_unverified: false }
    }

    /// Keeps the keys of a restore's image.
    pub(crate) fn take_image(&mut self, index: usize, choice: &Choice) -> io::Result<()> {
        let file = self.log.state().recovery.as_ref().and_then(|it| it.request.snapshot.as_ref());
        if let Some((storage, file)) =
            self.storage.as_mut().zip(file).filter(|_| choice.is_of_snapshot())
        {
            let keys = KeySpace::read(&*storage.disks[index], file.path.as_ref())?;
            storage.images.insert(choice.lineage.epoch, keys);
        }
        Ok(())
    }

    /// A recovered cluster has the true keys of the reported revision, and the reported loss covers
    /// the real one (invariants 5 and 6).
    pub(super) fn check_salvage(&mut self, recovery: &Recovery, new: Epoch) {
        let Some(salvage) = recovery.salvage.as_ref().filter(|_| self.storage.is_some()) else {
            return;
        };
        let (epoch, revision) = (self.etcd().epoch.get(), salvage.revision);
        if !self.may_be_corrupt(BackupId { epoch, revision, at_s: 0 }) {
            let image = &self.storage.as_ref().unwrap().images[&new];
            let difference = self.etcd().keys.difference(revision, image);
            assert!(
                difference.is_none(),
                "invariant 5: the recovered keys are wrong: {difference:?}"
            );
        }
        let lost = (self.etcd().keys.revision - revision).unsigned_abs();
        let is_covered = match salvage.remaining(recovery.chosen.as_ref().unwrap().loss) {
            Loss::None => lost == 0,
            Loss::AtMost { entries, .. } => lost <= entries,
            Loss::Unknown => true,
        };
        assert!(is_covered, "invariant 6: {lost} revisions are lost, which is more than reported");
        self.coverage
            .extend((revision > salvage.log_revision).then_some("log extended by backups"));
    }

    /// The keys with which a recovered cluster starts.
    pub(crate) fn keys_of_image(&self, epoch: Epoch) -> Option<KeySpace> {
        let image = self.storage.as_ref()?.images.get(&epoch)?;
        let mut staged = self.nodes.iter().filter_map(|it| it.disk.staged.as_ref());
        let bump = staged.find(|it| it.lineage.epoch == epoch)?.revision_bump;
        Some(image.restarted(image.revision, bump.try_into().unwrap()))
    }
}
