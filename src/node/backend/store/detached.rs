//! A second, read-only redb handle on a file in use. A full scan through it reads ahead and leaves
//! the backend's page cache alone.
//!
//! The handle is opened between two commits, and a read transaction of the backend protects the
//! pages of its rows. redb's bookkeeping pages are not protected, so the handle loses access to the
//! file before it closes, when it would read them again.

use std::{
    io,
    sync::{Arc, Weak},
};

use disk::DiskFile;

use super::Stored;
use crate::{inspection, read_ahead::ReadAhead};

impl Stored {
    /// The latest commit through a second handle, or `None` if the file cannot be opened that way.
    pub(crate) fn detached(&self) -> Option<Self> {
        let _between_commits = self.storage.lock_commits();
        let pinned = Arc::new(self.latest().ok()?);
        let file = ReadAhead::new(self.storage.file());
        let file = Box::new(PinnedFile { file, pinned: Arc::downgrade(&pinned) });
        let database = Arc::new(inspection::open_unverified(file).ok()?);
        Some(Self { pinned: Some(pinned), ..Self::begin(&database, &self.storage).ok()? })
    }
}

/// The backend's file, readable for as long as the transaction exists.
#[derive(Debug)]
struct PinnedFile {
    file: ReadAhead,
    pinned: Weak<Stored>,
}

impl DiskFile for PinnedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.pinned.strong_count() == 0 {
            return Err(io::Error::other("the view was dropped"));
        }
        // redb reads only within the file's length, so a short read means truncation.
        let count = self.file.read_at(buffer, offset)?;
        if count < buffer.len() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(count) }
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn set_len(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
