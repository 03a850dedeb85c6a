//! The temporary plain copy of a compressed or archived snapshot.

use std::path::Path;

use bolt::Packing;
use disk::Disk;

use super::{RestoreError, Source, disk_error};
use crate::startup::UNFINISHED;

/// A snapshot that was unpacked into the new data directory. Dropping it removes the file.
pub(super) struct Unpacked<'a> {
    disk: &'a dyn Disk,
    source: Source,
    /// The data directory, if it did not exist before.
    created: Option<&'a Path>,
}

impl<'a> Unpacked<'a> {
    /// None if the source is not packed.
    pub(super) fn of(
        disk: &'a dyn Disk,
        source: &Source,
        data_dir: &'a Path,
    ) -> Result<Option<Self>, RestoreError> {
        let Source::Backup(path) = source else { return Ok(None) };
        let Some(packing) = Packing::of(disk, path).map_err(disk_error("open", path))? else {
            return Ok(None);
        };
        let exists = disk.exists(data_dir).map_err(disk_error("look for", data_dir))?;
        disk.create_dir_all(data_dir).map_err(disk_error("create", data_dir))?;
        let file = data_dir.join(format!("snapshot{UNFINISHED}"));
        let created = (!exists).then_some(data_dir);
        let unpacked = Self { disk, source: Source::Backup(file.clone()), created };
        let free = disk.free_bytes(data_dir).map_err(disk_error("measure", data_dir))?;
        packing
            .extract(disk, path, &file, free)
            .map_err(|error| RestoreError::Backup(format!("{}: {error}", path.display())))?;
        Ok(Some(unpacked))
    }

    pub(super) const fn source(&self) -> &Source {
        &self.source
    }
}

impl Drop for Unpacked<'_> {
    fn drop(&mut self) {
        if let Source::Backup(file) = &self.source {
            self.disk.remove_file(file).unwrap_or_default();
        }
        // This succeeds only if the source was refused, and nothing else was written.
        if let Some(data_dir) = self.created {
            self.disk.remove_empty_dir(data_dir).unwrap_or_default();
        }
    }
}
