//! What is asked of an object store.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    io::{self, ErrorKind},
    ops::Range,
};

use bytes::Bytes;

/// The objects of a bucket, by their whole keys. All errors are made by [`StoreError::io`] or [`Refusal::io`]; `NotFound` is for a missing object or upload.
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
    /// Whether a write has shown that the bucket keeps deleted objects as old versions.
    fn is_versioned(&self) -> bool {
        false
    }
}

/// What is right below a prefix, by names without it.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// Objects, with their lengths.
    pub objects: BTreeMap<String, u64>,
    /// Further prefixes.
    pub folders: Vec<String>,
    /// Whole keys that the client cannot name, and has left out.
    pub unusable: Vec<String>,
}

impl Listing {
    /// A warning about the keys that were left out.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let first = self.unusable.first()?;
        let more = match self.unusable.len() - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Some(format!(
            "skipped the key {first:?}{more}: no backup has `//`, a `.` segment or a control character in its name. Move such objects out of this prefix"
        ))
    }
}

/// A refusal that repeating the call does not cure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// A permission is missing, or a retention policy protects the object.
    Denied,
    /// The object is in an archive tier.
    Archived,
    /// The request is not accepted in this form, for example without a checksum.
    InvalidRequest,
}

impl Refusal {
    /// The refusal behind an error of [`Objects`].
    #[must_use]
    pub fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref::<StoreError>()?.refusal
    }

    /// As an error of I/O.
    pub fn io(self, reason: impl Into<String>) -> io::Error {
        io::Error::other(StoreError { reason: reason.into(), refusal: Some(self) })
    }
}

/// A call that failed. It says nothing about whether an object is whole.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct StoreError {
    reason: String,
    refusal: Option<Refusal>,
}

impl StoreError {
    /// As an error of I/O.
    pub fn io(kind: ErrorKind, reason: impl Into<String>) -> io::Error {
        io::Error::new(kind, Self { reason: reason.into(), refusal: None })
    }

    /// Whether an error of I/O was made so.
    #[must_use]
    pub fn caused(error: &io::Error) -> bool {
        matches!(error.get_ref(), Some(inner) if inner.is::<Self>())
    }
}
