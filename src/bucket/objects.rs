//! What is asked of an object store.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    io::{self, ErrorKind},
    ops::Range,
};

use bytes::Bytes;

/// The objects of a bucket, by their whole keys. All errors are made by [`StoreError::io`]; `NotFound` is for a missing object or upload.
pub trait Objects: Debug + Send + Sync {
    /// What is right below a prefix. It may lag behind what the other calls see.
    fn list(&self, prefix: &str) -> io::Result<Listing>;
    /// The length of an object.
    fn size(&self, key: &str) -> io::Result<u64>;
    /// An object, or a range of it.
    fn get(&self, key: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;
    /// Writes an object, whole or not at all.
    fn put(&self, key: &str, content: Bytes) -> io::Result<()>;
    /// Deletes an object.
    fn delete(&self, key: &str) -> io::Result<()>;
    /// Begins a multipart upload, and returns its id.
    fn begin_upload(&self, key: &str) -> io::Result<String>;
    /// Sends a part, counted from 0, and returns its id.
    fn put_part(&self, key: &str, upload: &str, index: usize, content: Bytes)
    -> io::Result<String>;
    /// Makes the object of these parts.
    fn complete_upload(&self, key: &str, upload: &str, parts: &[String]) -> io::Result<()>;
    /// Drops the parts that were sent.
    fn abort_upload(&self, key: &str, upload: &str) -> io::Result<()>;
}

/// What is right below a prefix, by names without it.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// Objects, with their lengths.
    pub objects: BTreeMap<String, u64>,
    /// Further prefixes.
    pub folders: Vec<String>,
}

/// A call that failed. It says nothing about whether an object is whole.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StoreError(String);

impl StoreError {
    /// As an error of I/O.
    pub fn io(kind: ErrorKind, reason: impl Into<String>) -> io::Error {
        io::Error::new(kind, Self(reason.into()))
    }

    /// Whether an error of I/O was made so.
    #[must_use]
    pub fn caused(error: &io::Error) -> bool {
        matches!(error.get_ref(), Some(inner) if inner.is::<Self>())
    }
}
