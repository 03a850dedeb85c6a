//! Copies verification results to the object store.

use std::io;

use super::{Uploader, directories::Listed};
use crate::{
    manifest::{Manifest, Verified},
    store::was_tried,
};

impl Uploader {
    /// The uploaded snapshot was read back, so the local result applies to it.
    pub(super) fn send_verifications(&mut self, dirs: &[Listed<'_>], now_s: u64) -> io::Result<()> {
        for backup in self.backups.values_mut().filter(|it| it.verified.is_none()) {
            let Some(Manifest { id, snapshot, .. }) = backup.whole().cloned() else { continue };
            let tried = dirs.iter().filter(|(_, files)| was_tried(files, id));
            let mut copies: Vec<_> =
                tried.filter_map(|(it, _)| Some((it, self.directories.backup(it, id)?))).collect();
            copies
                .retain(|(_, copy)| copy.manifest.as_ref().is_ok_and(|it| it.snapshot == snapshot));
            if let Some(verified) = copies.iter().find_map(|(_, copy)| copy.verified.clone()) {
                self.store.note_verified(id, &verified)?;
                (backup.verified, self.has_changed) = (Some(verified), true);
            } else if let Some((dir, copy)) = copies.pop()
                && let (Ok(manifest), Some(fault)) = (copy.manifest, copy.fault)
                && !self.examined.contains(&id)
            {
                // Damage to the local file does not affect the copy in the store.
                let bytes = manifest.snapshot.bytes;
                if self.directories.call(dir, bytes, move |dir| dir.check(&manifest)).is_ok() {
                    let differs_from_cluster = copy.differs_from_cluster;
                    let damaged = Verified::damaged(now_s * 1000, fault.clone());
                    self.store.note_verified(id, &Verified { differs_from_cluster, ..damaged })?;
                    (backup.fault, backup.differs_from_cluster) =
                        (Some(fault), differs_from_cluster);
                }
                self.examined.extend((!self.directories.is_hung(dir)).then_some(id));
            }
        }
        Ok(())
    }
}
