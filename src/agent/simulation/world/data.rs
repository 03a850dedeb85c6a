//! The world's part in a life with backups: faults of the disks and the bucket, and the keys that a
//! recovery carries over.

use std::io;

use base::Epoch;
use lineage::Choice;

use super::World;
use crate::simulation::{
    node::Link,
    storage::{Storage, keys::KeySpace},
};

impl World {
    pub(in crate::simulation) fn storage(&mut self) -> &mut Storage {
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

    /// Keeps the keys of a recovery's image: those of the snapshot file, or else those of the seed.
    pub(in crate::simulation) fn take_image(
        &mut self,
        index: usize,
        choice: &Choice,
    ) -> io::Result<()> {
        let Some(storage) = &self.storage else { return Ok(()) };
        let file = self.log.state().recovery.as_ref().and_then(|it| it.request.snapshot.as_ref());
        let keys = if let Some(file) = file.filter(|_| choice.is_of_snapshot()) {
            KeySpace::read(&*storage.disks[index], file.path.as_ref())?
        } else {
            let keys = &self.etcd().keys;
            keys.restarted(self.nodes[index].revision.clamp(1, keys.revision), 0)
        };
        self.storage().images.insert(choice.lineage.epoch, keys);
        Ok(())
    }

    /// The keys with which a recovered cluster starts.
    pub(in crate::simulation) fn keys_of_image(&self, epoch: Epoch) -> Option<KeySpace> {
        let image = self.storage.as_ref()?.images.get(&epoch)?;
        let mut staged = self.nodes.iter().filter_map(|it| it.disk.staged.as_ref());
        let bump = staged.find(|it| it.lineage.epoch == epoch)?.revision_bump;
        Some(image.restarted(image.revision, bump.try_into().unwrap()))
    }
}
