//! Read-only access to a directory or object store through an agent.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    io::{self, Read},
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    catalog::{Digest, RevisionRange},
    delta::DeltaId,
    delta_stream::TimeSpan,
};

/// Files are transferred in pieces of this size. A shorter piece is the last one.
pub const CHUNK_BYTES: usize = 4 << 20;

/// Fetches the files of one cluster's directory. All errors must be created with
/// [`bucket::StoreError::io`], because they are no evidence of damage. `NotFound` means a missing
/// file.
pub trait RemoteFiles: Debug + Send + Sync {
    /// The host that has the directory; `None` for an object store.
    fn host(&self) -> Option<&str>;

    fn is_object_store(&self) -> bool;

    /// Lists the names and sizes of the deltas.
    fn list_deltas(&self) -> io::Result<BTreeMap<String, u64>>;

    /// See [`crate::Store::read_chunk`].
    fn read(&self, name: &str, offset: u64, length: usize) -> io::Result<Bytes>;

    /// The host's [`crate::Store::digest`]. After `None`, the caller reads the files itself.
    fn digest(&self, range: RevisionRange) -> Option<Digest>;

    /// The host's [`crate::Store::time_spans`]. After `None`, the caller reads the file itself.
    fn time_spans(&self, id: DeltaId) -> Option<Vec<TimeSpan>>;
}

pub(super) struct Download {
    files: Arc<dyn RemoteFiles>,
    name: String,
    /// The offset of the next piece, unless the last one has arrived.
    next: Option<u64>,
    chunk: Bytes,
}

impl Download {
    /// Fetches the first piece, so that a missing file fails here.
    pub(super) fn open(files: Arc<dyn RemoteFiles>, name: &str) -> io::Result<Self> {
        let mut download =
            Self { files, name: name.to_owned(), next: Some(0), chunk: Bytes::new() };
        download.fetch()?;
        Ok(download)
    }

    fn fetch(&mut self) -> io::Result<()> {
        if let Some(offset) = self.next {
            self.chunk = self.files.read(&self.name, offset, CHUNK_BYTES)?;
            self.next = (self.chunk.len() >= CHUNK_BYTES).then(|| offset + self.chunk.len() as u64);
        }
        Ok(())
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() {
            self.fetch()?;
        }
        let chunk = self.chunk.split_to(buffer.len().min(self.chunk.len()));
        buffer[..chunk.len()].copy_from_slice(&chunk);
        Ok(chunk.len())
    }
}
