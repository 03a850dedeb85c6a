//! The world's part in a life with backups: faults of the disks and the bucket, and the keys that a
//! recovery carries over.

use std::{io, path::Path};

use backup::BackupId;
use base::Epoch;
use control::recovery::Recovery;
use host::ImageFacts;
use lineage::{Choice, Loss};
use parking_lot::MutexGuard;
use tokio::time::Instant;

use super::World;
use crate::{
    node::Link,
    process::wall_ms,
    storage::{Storage, excuses::Excuses, keys::KeySpace},
};

impl World {
    pub(crate) fn storage(&mut self) -> &mut Storage {
        self.storage.as_mut().expect("the cluster has backups")
    }

    pub(crate) fn excuses(&self) -> MutexGuard<'_, Excuses> {
        let mut excuses = self.storage.as_ref().unwrap().referee.excuses.lock();
        excuses.now_ms = self.now_ms();
        excuses
    }

    /// Counts an assertion that has an excuse, and returns whether it passes.
    #[expect(clippy::fn_params_excessive_bools, reason = "every assertion has these two parts")]
    pub(crate) fn holds(&mut self, kind: &'static str, is_true: bool, is_excused: bool) -> bool {
        let (due, excused) = self.tally.entry(kind).or_default();
        *due += 1;
        *excused += u32::from(!is_true && is_excused);
        is_true || is_excused
    }

    pub(crate) fn wall_ms(&self, at: Instant) -> u64 {
        wall_ms(at - self.started)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.wall_ms(Instant::now())
    }

    pub(super) fn step_storage(&mut self) {
        let Some(storage) = &self.storage else { return };
        storage
            .bucket_faults
            .lock()
            .step(self.nodes.iter().map(|it| it.link == Link::Connected).collect());
        storage.referee.excuses.lock().now_ms = self.now_ms();
        let cut = storage.disks.iter().position(|it| it.backups.is_off());
        let findings = storage.referee.take_findings();
        findings.notes.into_iter().for_each(|it| self.note(it));
        self.coverage.extend(findings.coverage);
        for (kind, is_excused) in findings.checks {
            self.holds(kind, !is_excused, true);
        }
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
        let is_excused = self.may_be_corrupt(BackupId { epoch, revision, at_s: 0 });
        let image = &self.storage.as_ref().unwrap().images[&new];
        let difference = self.etcd().keys.difference(revision, image);
        assert!(
            self.holds("restored keys", difference.is_none(), is_excused),
            "invariant 5: the recovered keys are wrong: {difference:?}"
        );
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
