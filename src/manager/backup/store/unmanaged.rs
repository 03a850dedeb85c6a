//! The files that only backups of an unmanaged cluster have: the archive of `--include`, and the
//! record that an operator has accepted a loss.

use std::io;

use super::{Store, names::INCLUDED};
use crate::id::BackupId;

const ACCEPTED: &str = ".accepted";

impl Store {
    /// Stores an encrypted archive. It must precede the manifest.
    pub(crate) fn put_included(&self, id: BackupId, archive: &[u8]) -> io::Result<()> {
        self.write_once(&format!("{id}{INCLUDED}"), archive)
    }

    pub fn included(&self, id: BackupId) -> io::Result<Vec<u8>> {
        self.read_file(&format!("{id}{INCLUDED}"))
    }

    pub(crate) fn remove_included(&self, id: BackupId) -> io::Result<()> {
        self.remove_file(&format!("{id}{INCLUDED}"))
    }

    /// Accepts the state in a backup. The record outlives that backup.
    pub(crate) fn accept(&self, id: BackupId) -> io::Result<()> {
        self.write_once(&format!("{id}{ACCEPTED}"), b"{\"version\": 1}\n")
    }

    pub fn accepted(&self) -> io::Result<Vec<BackupId>> {
        Ok(self.files()?.keys().filter_map(|it| it.strip_suffix(ACCEPTED)?.parse().ok()).collect())
    }

    /// Can be repeated in a store that refuses overwrites.
    fn write_once(&self, name: &str, content: &[u8]) -> io::Result<()> {
        match self.replace_file(name, content.to_vec()) {
            Err(_) if !self.is_local() && self.read_file(name).is_ok_and(|it| it == content) => {
                Ok(())
            }
            written => written,
        }
    }
}
