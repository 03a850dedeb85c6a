//! Writes a bbolt file in one pass from sorted rows. Memory use is the write buffer plus two nodes
//! per tree level.

mod pages;
mod target;
mod tree;

use std::path::{Path, PathBuf};

use disk::{Disk, Open};

pub use self::target::Sink;
use self::{
    pages::{Pages, encode_metas},
    target::Target,
    tree::Tree,
};
use crate::{
    BoltError,
    format::{
        BUCKET_BYTES, ELEMENT_BUCKET, FLAG_FREELIST, KEY_BYTES_MAX, Meta, PAGE_BYTES,
        VALUE_BYTES_MAX,
    },
};

/// The largest bucket that is stored inline in its parent instead of on its own pages.
const INLINE_BYTES_MAX: usize = PAGE_BYTES / 4;

/// A file's size and meta pages. A stream needs these in advance, because the first two pages refer
/// to the last ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    metas: [Meta; 2],
    bytes: u64,
}

impl Layout {
    /// Length of the file.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// A bbolt file being written. The file is not valid until [`Writer::finish`] returns.
#[derive(Debug)]
pub struct Writer {
    path: PathBuf,
    pages: Pages,
    /// For a stream, the layout that its meta pages have already announced.
    promised: Option<Layout>,
    /// The tree of buckets.
    root: Tree,
    /// The bucket being filled.
    open: Option<OpenBucket>,
}

#[derive(Debug)]
struct OpenBucket {
    name: Vec<u8>,
    tree: Tree,
}

impl Writer {
    /// Creates the file, overwriting any existing one.
    ///
    /// # Errors
    /// `Write`.
    pub fn create(disk: &dyn Disk, path: &Path) -> Result<Self, BoltError> {
        let failed = |source| BoltError::Write { path: path.to_owned(), source };
        let file = disk.open(path, Open::Create).map_err(failed)?;
        file.set_len(0).map_err(failed)?;
        Ok(Self::to(path, Target::File(file)))
    }

    /// Creates a writer that discards its output, so that [`Writer::finish`] only computes the
    /// layout.
    #[must_use]
    pub fn measure() -> Self {
        Self::to(Path::new("(measured)"), Target::Nowhere)
    }

    /// Creates a writer that sends the file to `sink` sequentially. The rows must be exactly those
    /// that `layout` was measured with.
    ///
    /// # Errors
    /// `Write` if the sink fails.
    pub fn stream(layout: Layout, mut sink: Sink) -> Result<Self, BoltError> {
        let path = Path::new("(stream)");
        sink(&encode_metas(layout.metas)).map_err(|source| failed_write(path, source))?;
        let writer = Self::to(path, Target::Stream(sink));
        Ok(Self { promised: Some(layout), ..writer })
    }

    fn to(path: &Path, target: Target) -> Self {
        let root = Tree::new(ELEMENT_BUCKET);
        Self { path: path.to_owned(), pages: Pages::new(target), promised: None, root, open: None }
    }

    /// Finishes the current bucket and starts a new one. Names must ascend.
    ///
    /// # Errors
    /// `Order`, `Write`.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), BoltError> {
        self.close_bucket()?;
        if !self.root.takes(name) || !is_legal_key(name) {
            return Err(order("bucket", name));
        }
        self.open = Some(OpenBucket { name: name.to_vec(), tree: Tree::new(0) });
        Ok(())
    }

    /// Appends a row to the current bucket. Keys must ascend.
    ///
    /// # Errors
    /// `Order`, also if no bucket was started, or `Write`.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), BoltError> {
        let open =
            self.open.as_mut().ok_or_else(|| order("a row outside any bucket, with key", key))?;
        if !open.tree.takes(key) || !is_legal_key(key) || value.len() > VALUE_BYTES_MAX {
            return Err(order("key", key));
        }
        let written = open.tree.put(key, value, &mut self.pages);
        written.map_err(|source| failed_write(&self.path, source))
    }

    /// Completes the file, syncs it and returns its layout.
    ///
    /// # Errors
    /// `Order`, also if a stream's rows differ from the measured ones, or `Write`.
    pub fn finish(mut self) -> Result<Layout, BoltError> {
        self.close_bucket()?;
        let Self { path, mut pages, promised, root, .. } = self;
        let end = || {
            let root = root.finish(&mut pages)?;
            let freelist = pages.write_node(FLAG_FREELIST, 0, [&[], &[]])?;
            let high_water = pages.next_page();
            let metas = [0, 1].map(|transaction| Meta {
                page_bytes: PAGE_BYTES,
                root,
                freelist,
                high_water,
                transaction,
            });
            pages.finish(metas).map(|bytes| Layout { metas, bytes })
        };
        let layout = end().map_err(|source| failed_write(&path, source))?;
        if promised.is_some_and(|promised| promised != layout) {
            return Err(order("a stream that differs from its measured layout", &[]));
        }
        Ok(layout)
    }

    fn close_bucket(&mut self) -> Result<(), BoltError> {
        let Some(OpenBucket { name, tree }) = self.open.take() else { return Ok(()) };
        let close = || {
            let mut value = Vec::with_capacity(BUCKET_BYTES);
            if let Some(image) = tree.image(INLINE_BYTES_MAX) {
                value.resize(BUCKET_BYTES, 0);
                value.extend_from_slice(&image);
            } else {
                value.extend_from_slice(&tree.finish(&mut self.pages)?.to_le_bytes());
                value.resize(BUCKET_BYTES, 0);
            }
            self.root.put(&name, &value, &mut self.pages)
        };
        close().map_err(|source| failed_write(&self.path, source))
    }
}

fn is_legal_key(key: &[u8]) -> bool {
    !key.is_empty() && key.len() <= KEY_BYTES_MAX
}

fn order(kind: &str, key: &[u8]) -> BoltError {
    BoltError::Order { what: format!("{kind} \"{}\"", key.escape_ascii()) }
}

fn failed_write(path: &Path, source: std::io::Error) -> BoltError {
    BoltError::Write { path: path.to_owned(), source }
}
