//! Writes, reads and deletes the snapshot files of backups, in an order that is safe against crashes.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use disk::{Cursor, DiskFile, Open};

use super::{
    Store,
    names::{MANIFEST, PART, VERIFIED, id_of},
};
use crate::{
    delta::Position,
    id::BackupId,
    keyring::ENCRYPTED,
    manifest::{Manifest, PACKED, SCHEMA, SCHEMA_ENCRYPTED, SCHEMA_V2},
    packing::{check_stored, pack, unpack},
    scratch::Scratch,
    snapshot::has_writes,
};

/// Files left by a crash are deleted once they are this much older than the newest backup.
pub(super) const LEFT_OVER_S: u64 = 24 * 60 * 60;

impl Store {
    /// Compresses a snapshot file into the directory, reads it back and writes its manifest.
    /// `draft` is the manifest without the details of the stored file. `host` distinguishes the
    /// temporary files of several writers. After an error, the backup does not exist.
    pub(crate) fn put(&self, snapshot: &Path, draft: Manifest, host: &str) -> io::Result<Manifest> {
        let part = self.begin(draft.id, host)?;
        let packed = || -> io::Result<Manifest> {
            let from = Cursor::new(self.disk.open(snapshot, Open::Read)?);
            let from = self.meter.reading("compressing", draft.snapshot.bytes, from);
            let stored = pack(from, self.disk.open(&part, Open::Create)?, &self.keyring)?;
            let schema = match draft.facts.v2 {
                Some(_) => SCHEMA_V2,
                None if self.keyring.encrypts() => SCHEMA_ENCRYPTED,
                None => SCHEMA,
            };
            let recipients = self.keyring.recipients().to_vec();
            let manifest = Manifest { schema, stored, recipients, ..draft };
            let written = Cursor::new(self.disk.open(&part, Open::Read)?);
            let written = self.meter.reading("reading back", manifest.stored.bytes, written);
            if self.keyring.encrypts() && self.keyring.public_keys().is_empty() {
                check_stored(written, &manifest)?;
            } else {
                unpack(written, &manifest, &self.keyring, None)?;
            }
            Ok(manifest)
        };
        let packed = packed();
        if packed.is_err() {
            // The partial file may have filled the disk.
            self.disk.remove_file(&part).unwrap_or_default();
        }
        let manifest = packed?;
        self.finish(&part, &manifest)?;
        Ok(manifest)
    }

    /// Whether a backup may be copied here. One taken before encryption was enabled must not spread.
    #[must_use]
    pub const fn accepts_copy(&self, manifest: &Manifest) -> bool {
        !self.keyring.encrypts() || !manifest.recipients.is_empty()
    }

    /// Returns the temporary path for a new backup, after removing this host's earlier unfinished
    /// files.
    pub(crate) fn begin(&self, id: BackupId, host: &str) -> io::Result<PathBuf> {
        self.create()?;
        let own = format!("{PART}{host}");
        for name in self.names()?.into_keys().filter(|name| name.ends_with(&own)) {
            self.remove_file(&name)?;
        }
        self.path(&format!("{id}{PACKED}{own}"))
    }

    /// Renames a complete temporary file and writes its manifest. After an error, the backup does
    /// not exist.
    pub(crate) fn finish(&self, part: &Path, manifest: &Manifest) -> io::Result<()> {
        self.disk.rename(part, &self.path(&manifest.file_name())?)?;
        self.publish(manifest)
    }

    /// Opens a backup's stored snapshot file.
    pub fn open(&self, manifest: &Manifest) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open(&self.path(&manifest.file_name())?, Open::Read)
    }

    pub(crate) fn snapshot_reader(&self, manifest: &Manifest) -> io::Result<impl io::Read> {
        Ok(self.meter.reading(
            "snapshot",
            manifest.stored.bytes,
            self.reader(&manifest.file_name())?,
        ))
    }

    /// Writes a backup's snapshot to a new file and verifies its checksums.
    ///
    /// # Errors
    /// `AlreadyExists` if `to` exists, `InvalidData` if the backup is damaged. A partial output
    /// file is removed.
    pub fn unpack(&self, manifest: &Manifest, to: &Path) -> io::Result<()> {
        let packed = self.snapshot_reader(manifest)?;
        let file = self.disk.open(to, Open::CreateNew)?;
        let written =
            unpack(packed, manifest, &self.keyring, Some(&*file)).and_then(|()| file.sync());
        drop(file);
        if written.is_err() {
            self.disk.remove_file(to)?;
        }
        written
    }

    /// Reads a backup and verifies its checksums.
    ///
    /// # Errors
    /// `InvalidData` if the backup is damaged.
    pub fn check(&self, manifest: &Manifest) -> io::Result<()> {
        unpack(self.snapshot_reader(manifest)?, manifest, &self.keyring, None)
    }

    /// Applies [`has_writes`] to a backup's snapshot.
    pub fn has_writes(
        &self,
        manifest: &Manifest,
        positions: &[Position],
        scratch: &Scratch,
    ) -> io::Result<Vec<Option<bool>>> {
        let file = scratch.file()?;
        unpack(self.snapshot_reader(manifest)?, manifest, &self.keyring, Some(&*file))?;
        has_writes(file, positions)
    }

    /// Deletes a backup. The manifest goes first, so a crash cannot leave a backup without data.
    pub(crate) fn remove(&self, id: BackupId) -> io::Result<()> {
        let endings = [MANIFEST, VERIFIED, PACKED, &format!("{PACKED}{ENCRYPTED}")];
        endings.iter().try_for_each(|ending| self.remove_file(&format!("{id}{ending}")))
    }

    /// Removes files that a crash left behind while a backup was being written or deleted.
    pub(crate) fn clear(&self) -> io::Result<()> {
        self.clear_among(&self.names()?)
    }

    /// Like [`Store::clear`], with an earlier listing.
    pub(crate) fn clear_among(&self, names: &BTreeMap<String, u64>) -> io::Result<()> {
        let whole = |id: BackupId| names.contains_key(&format!("{id}{MANIFEST}"));
        let ids = names.keys().filter_map(|name| id_of(name));
        let newest = ids.filter(|id| whole(*id)).map(|id| id.at_s).max().unwrap_or_default();
        for (id, name) in names.keys().filter_map(|name| Some((id_of(name)?, name))) {
            // The listing may be stale, so check for the manifest directly.
            let is_left = id.at_s + LEFT_OVER_S < newest
                && (name.contains(PART)
                    || !whole(id) && self.file_size(&format!("{id}{MANIFEST}"))?.is_none());
            if is_left {
                self.remove_file(name)?;
            }
        }
        Ok(())
    }
}
