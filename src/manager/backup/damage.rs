//! Reads files, and takes the damaged ones out of use.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
};

use crate::{
    directory::ListedDirectory,
    inventory::{FileId, ListedLocation},
    keyring::NO_KEY,
    manifest::Verified,
    snapshot::damaged,
    store::if_found,
};

/// The result of reading some files.
#[derive(Debug, Default)]
pub struct ScrubReport {
    /// One sentence for each damaged file. Those files are out of use now.
    pub damage: Vec<String>,
    pub unreadable: BTreeMap<FileId, String>,
}

impl ScrubReport {
    /// The event about the damage in a location.
    #[must_use]
    pub fn event(&self, location: &str) -> Option<String> {
        Some(match &*self.damage {
            [] => return None,
            [only] => format!("{location}: {only}"),
            [first, more @ ..] => format!("{location}: {first} (and {} more)", more.len()),
        })
    }
}

impl ListedDirectory {
    /// Reads files, and takes the damaged ones out of use.
    #[must_use]
    pub fn scrub_all(&self, files: &[FileId], now_ms: u64) -> ScrubReport {
        let mut report = ScrubReport::default();
        for &file in files {
            match self.0.scrub(file, now_ms) {
                Ok(damage) => report.damage.extend(damage),
                // A missing key has its own warning.
                Err(error) if error.kind() == NO_KEY => {}
                Err(error) => {
                    report.unreadable.insert(file, format!("cannot read {file}: {error}"));
                }
            }
        }
        report
    }
}

impl ListedLocation {
    /// Reads a listed file and verifies its checksums.
    ///
    /// # Errors
    /// `InvalidData` if it is damaged, `InvalidInput` if its key is missing.
    pub fn check(&self, file: FileId) -> io::Result<()> {
        match file {
            FileId::Delta(id) => {
                self.store.time_spans(id).map(drop).map_err(|it| self.classify(file, it))
            }
            FileId::Backup(id) => {
                let backup = self.inventory.backups.iter().find(|backup| backup.id == id);
                let manifest = &backup.ok_or(ErrorKind::NotFound)?.manifest;
                self.store.check(manifest.as_ref().map_err(|why| damaged(why.clone()))?)
            }
        }
    }

    /// Reads a file, and takes it out of use if it is damaged. Returns the damage.
    pub(crate) fn scrub(&self, file: FileId, now_ms: u64) -> io::Result<Option<String>> {
        let damage = match if_found(self.check(file)) {
            Err(error) if error.kind() == ErrorKind::InvalidData => error.to_string(),
            other => return other.map(|_| None),
        };
        match file {
            FileId::Delta(id) => drop(if_found(self.store.quarantine_delta(id))?),
            FileId::Backup(id) if self.store.find(id)?.is_some() => {
                self.store.note_verified(id, &Verified::damaged(now_ms, damage.clone()))?;
            }
            // It was pruned while it was being read.
            FileId::Backup(_) => return Ok(None),
        }
        Ok(Some(damage))
    }
}
