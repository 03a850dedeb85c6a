//! Defragmentation: copies all rows to a new file and renames it over the old one. Existing readers
//! keep using the old file, whose space is freed with the last of them.

use std::{
    io,
    ops::ControlFlow,
    path::{Path, PathBuf},
    thread,
};

use disk::{Disk, Open};

use super::{Loader, OpenFile, Store, remove_if_there};
use crate::{
    Bucket, InspectError, Inspection, Visit, error::from_io, footprint::Footprint, inspection,
};

/// The state after a failed defragmentation.
pub(crate) enum CompactFailure {
    /// The old file is unchanged and still in use.
    Kept(redb::Error),
    /// The old file fails its checksums, as the text describes. It is still in use.
    Damaged(String),
    /// It is unknown which file has the name, so nothing more may be written.
    Unknown(redb::Error),
}

impl Store {
    /// Replaces the file with a compact copy of the committed rows. Keeps the old file if the copy
    /// is not smaller, which can happen without fragmentation.
    pub(crate) fn compact(&mut self) -> Result<(), CompactFailure> {
        let copy_path = copy_path(&self.path);
        let copied = self
            .verified_copy(&copy_path)
            .and_then(|in_use| self.size_of(&copy_path, in_use).map_err(CompactFailure::Kept));
        if !copied.as_ref().is_ok_and(|bytes| *bytes < self.sizes.total_bytes) {
            // Best effort: the next open removes it anyway.
            if let Err(error) = remove_leftover(&*self.disk, &self.path) {
                tracing::warn!(%error, "cannot remove the temporary file of a defragmentation");
            }
            return copied.map(drop);
        }
        self.disk
            .rename(&copy_path, &self.path)
            .map_err(|error| CompactFailure::Unknown(from_io(error)))?;
        let copy = OpenFile::open(&*self.disk, &self.path, self.cache_bytes, self.sync)
            .map_err(CompactFailure::Unknown)?;
        self.file.storage.seal();
        self.file = copy;
        self.measure();
        Ok(())
    }

    /// Copies the rows while another thread verifies the file. The copy gives damaged rows valid
    /// checksums, so it must not be used after an error.
    fn verified_copy(&self, path: &Path) -> Result<u64, CompactFailure> {
        let verify = || Inspection::open(&*self.disk, &self.path);
        let (copied, verified) = thread::scope(|scope| {
            let verifier = thread::Builder::new().name("backend-verify".to_owned());
            let verifier = verifier.spawn_scoped(scope, verify).ok();
            let copied = inspection::read_unverified(&*self.disk, &self.path, |source| {
                Ok(self.copy_to(path, |bucket, visit| inspection::scan(source, bucket, visit)))
            });
            (copied, verifier.and_then(|it| it.join().ok()).unwrap_or_else(verify))
        });
        let source = verified.map_err(|error| match error {
            InspectError::Corrupt(what) => CompactFailure::Damaged(what),
            error => CompactFailure::Kept(from_io(io::Error::other(error))),
        })?;
        // Only an inspection can read a file that needs repair.
        let copied = copied.unwrap_or_else(|_| {
            self.copy_to(path, |bucket, visit| {
                source.scan(bucket, visit).map_err(|error| from_io(io::Error::other(error)))
            })
        });
        copied.map_err(CompactFailure::Kept)
    }

    fn size_of(&self, path: &Path, in_use_bytes: u64) -> Result<u64, redb::Error> {
        let file = self.disk.open(path, Open::Read).map_err(from_io)?;
        let footprint = Footprint::of(&*file, in_use_bytes);
        footprint.and_then(|it| it.bytes(&*file)).map_err(from_io)
    }

    /// Returns the space that the rows need in the copy.
    fn copy_to(
        &self,
        path: &Path,
        scan: impl Fn(Bucket, &mut Visit<'_>) -> Result<(), redb::Error>,
    ) -> Result<u64, redb::Error> {
        remove_leftover(&*self.disk, &self.path)?;
        let mut copy = Loader::start(&*self.disk, path, self.sync)?;
        for bucket in Bucket::ALL {
            let mut written = Ok(());
            scan(bucket, &mut |key, value| {
                written = copy.push(bucket, key, value);
                if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            written?;
        }
        Ok(copy.complete()?.in_use_bytes)
    }
}

/// A store that is being imported beside `state.redb` must not remove that store's copy.
fn copy_path(path: &Path) -> PathBuf {
    match path.extension().filter(|it| *it != "redb") {
        Some(extension) => path.with_extension(format!("{}.defragment", extension.display())),
        None => path.with_extension("defragment"),
    }
}

/// Removes a partial copy left by a crash or failure.
pub(super) fn remove_leftover(disk: &dyn Disk, path: &Path) -> Result<(), redb::Error> {
    remove_if_there(disk, &copy_path(path))
}
