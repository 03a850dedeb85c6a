//! The temporary plain copy of a compressed or archived snapshot.

use std::path::Path;

use bolt::Packing;
use disk::Disk;

use super::{RestoreError, RestoreSource, disk_error, staging::unpacked_path};

/// A snapshot that was unpacked into the new data directory. Dropping it removes the file.
pub(super) struct Unpacked<'a> {
    disk: &'a dyn Disk,
    source: RestoreSource,
}

impl<'a> Unpacked<'a> {
    /// None if the source is not packed.
    pub(super) fn of(
        disk: &'a dyn Disk,
        source: &RestoreSource,
        data_dir: &Path,
    ) -> Result<Option<Self>, RestoreError> {
        let RestoreSource::Backup(path) = source else { return Ok(None) };
        let Some(packing) = Packing::of(disk, path).map_err(disk_error("open", path))? else {
            return Ok(None);
        };
        let file = unpacked_path(data_dir);
        let unpacked = Self { disk, source: RestoreSource::Backup(file.clone()) };
        let free =
            disk.free_bytes(data_dir).map_err(disk_error("check the free space in", data_dir))?;
        packing
            .extract(disk, path, &file, free)
            .map_err(|error| RestoreError::Backup(format!("{}: {error}", path.display())))?;
        Ok(Some(unpacked))
    }

    pub(super) const fn source(&self) -> &RestoreSource {
        &self.source
    }
}

impl Drop for Unpacked<'_> {
    fn drop(&mut self) {
        if let RestoreSource::Backup(file) = &self.source {
            self.disk.remove_file(file).unwrap_or_default();
        }
    }
}
