//! Writes, reads and deletes the snapshot files of backups, in an order that is safe against crashes.

use std::{
    io,
    path::{Path, PathBuf},
};

use disk::{Cursor, DiskFile, Open};

use super::{Store, names::PART};
use crate::{
    delta::Position,
    id::BackupId,
    manifest::{Manifest, PACKED, SCHEMA, SCHEMA_ENCRYPTED, SCHEMA_V2},
    packing::{check_stored, pack, unpack},
    scratch::Scratch,
    snapshot::has_writes,
};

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
}
