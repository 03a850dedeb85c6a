//! The stored snapshot from which a backup is copied.

use std::io;

use bytes::Bytes;
use disk::DiskFile;

use crate::{
    manifest::{Content, Manifest},
    snapshot::damaged,
    store::Store,
};

#[derive(Debug)]
pub(super) struct Source {
    pub(super) store: Store,
    pub(super) manifest: Manifest,
    /// A local file is kept open, so that a slow upload finishes even if it is pruned.
    file: Option<Box<dyn DiskFile>>,
}

impl Source {
    pub(super) const fn new(store: Store, manifest: Manifest) -> Self {
        Self { store, manifest, file: None }
    }

    pub(super) fn open(&mut self) -> io::Result<()> {
        self.file = self.store.is_local().then(|| self.store.open(&self.manifest)).transpose()?;
        Ok(())
    }

    /// Reads the piece at an offset before the end. Only that of a local file has exactly `bytes`,
    /// or all that remain.
    pub(super) fn read(&self, at: u64, bytes: u64) -> io::Result<Bytes> {
        let left = self.manifest.stored.bytes - at;
        let length = usize::try_from(bytes.min(left)).map_err(io::Error::other)?;
        let Some(file) = &self.file else {
            let piece = self.store.read_chunk(&self.manifest.file_name(), at, length)?;
            return if piece.is_empty() { Err(self.damage()) } else { Ok(piece) };
        };
        let mut piece = vec![0; length];
        if file.read_at(&mut piece, at)? < length { Err(self.damage()) } else { Ok(piece.into()) }
    }

    /// Fails unless the bytes that were read are those in the manifest.
    pub(super) fn require(&self, read: &Content) -> io::Result<()> {
        if *read == self.manifest.stored { Ok(()) } else { Err(self.damage()) }
    }

    fn damage(&self) -> io::Error {
        damaged(format!(
            "{} is damaged: the file's checksum does not match its manifest",
            self.manifest.id
        ))
    }
}
