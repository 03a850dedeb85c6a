//! Defragmentation: copies all rows to a new file and renames it over the old one. Existing readers
//! keep using the old file, whose space is freed with the last of them.

use std::{
    io,
    ops::Bound,
    path::{Path, PathBuf},
};

use disk::{Disk, Open};
use redb::{Database, WriteTransaction};

use super::{NewFile, OpenFile, Store, Stored, StoredRows, begin, remove_if_there, table};
use crate::{Bucket, InspectError, Inspection, error::from_io, footprint::Footprint};

/// Rows are copied in transactions of about this size, to bound redb's memory.
const CHUNK_BYTES: usize = 8 << 20;
/// redb's cache for the copy, in addition to the cache of the live file.
const COPY_CACHE_BYTES: usize = 4 << 20;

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
        // The copy would give damaged rows valid checksums.
        Inspection::open(&*self.disk, &self.path).map_err(|error| match error {
            InspectError::Corrupt(what) => CompactFailure::Damaged(what),
            error => CompactFailure::Kept(from_io(io::Error::other(error))),
        })?;
        let copy_path = copy_path(&self.path);
        let copied = self.copy_to(&copy_path).and_then(|()| self.size_of(&copy_path));
        if !copied.as_ref().is_ok_and(|bytes| *bytes < self.sizes.total_bytes) {
            // Best effort: the next open removes it anyway.
            if let Err(error) = remove_leftover(&*self.disk, &self.path) {
                tracing::warn!(%error, "cannot remove the temporary file of a defragmentation");
            }
            return copied.map(drop).map_err(CompactFailure::Kept);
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

    fn size_of(&self, path: &Path) -> Result<u64, redb::Error> {
        let file = self.disk.open(path, Open::Read).map_err(from_io)?;
        let footprint = Footprint::of(&*file, self.file.usage.in_use_bytes);
        footprint.and_then(|it| it.bytes(&*file)).map_err(from_io)
    }

    fn copy_to(&self, path: &Path) -> Result<(), redb::Error> {
        remove_leftover(&*self.disk, &self.path)?;
        let cache_bytes = self.cache_bytes.min(COPY_CACHE_BYTES);
        let copy = NewFile::make(&*self.disk, path, cache_bytes, self.sync)?;
        let stored = self.stored()?;
        for bucket in Bucket::ALL {
            copy_bucket(&copy.0, &stored, bucket)?;
        }
        copy.finish(self.file.usage)
    }
}

fn copy_bucket(database: &Database, stored: &Stored, bucket: Bucket) -> Result<(), redb::Error> {
    let mut rows = stored.range(bucket, Bound::Unbounded, Bound::Unbounded)?;
    let mut more = true;
    while more {
        let transaction = begin(database)?;
        more = copy_chunk(&transaction, &mut rows, bucket)?;
        transaction.commit()?;
    }
    Ok(())
}

/// Copies up to one chunk of rows. Returns whether more may remain.
fn copy_chunk(
    transaction: &WriteTransaction,
    rows: &mut StoredRows,
    bucket: Bucket,
) -> Result<bool, redb::Error> {
    let mut table = transaction.open_table(table(bucket))?;
    let mut end = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    let mut copied = 0;
    while copied < CHUNK_BYTES {
        let Some(row) = rows.next_row()? else {
            end.close()?;
            return Ok(false);
        };
        end.insert_before(row.key(), row.value())?;
        copied += row.key().len() + row.value().len();
    }
    end.close()?;
    Ok(true)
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
