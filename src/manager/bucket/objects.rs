//! The interface to an object store, and its errors.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    io::{self, ErrorKind},
    ops::Range,
};

use bytes::Bytes;

/// The objects of a bucket, by full key. All errors are created with [`StoreError::io`] or
/// [`Refusal::io`]. `NotFound` means a missing object or upload.
pub trait Objects: Debug + Send + Sync {
    /// Lists the entries directly under a prefix. The result may lag behind other calls.
    fn list(&self, prefix: &str) -> io::Result<Listing>;
    fn size(&self, key: &str) -> io::Result<u64>;
    /// Reads an object, or a range of it.
    fn get(&self, key: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;
    /// Writes an object atomically.
    fn put(&self, key: &str, content: Bytes) -> io::Result<()>;
    fn delete(&self, key: &str) -> io::Result<()>;
    /// Starts a multipart upload, and returns its ID.
    fn begin_upload(&self, key: &str) -> io::Result<String>;
    /// Uploads a part, numbered from 0, and returns its ID.
    fn put_part(&self, key: &str, upload: &str, index: usize, content: Bytes)
    -> io::Result<String>;
    /// Assembles the object from these parts.
    fn complete_upload(&self, key: &str, upload: &str, parts: &[String]) -> io::Result<()>;
    /// Discards the uploaded parts.
    fn abort_upload(&self, key: &str, upload: &str) -> io::Result<()>;
    /// Whether a write has shown that the bucket keeps deleted objects as old versions.
    fn is_versioned(&self) -> bool {
        false
    }
}

/// The entries directly under a prefix, with names relative to it.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// Objects, with their lengths.
    pub objects: BTreeMap<String, u64>,
    /// The prefixes one level down.
    pub dirs: Vec<String>,
    /// Full keys that the client library cannot represent and has skipped.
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

/// An error that retrying the call cannot fix.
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

    /// Wraps the reason in an [`io::Error`].
    pub fn io(self, reason: impl Into<String>) -> io::Error {
        io::Error::other(StoreError {
            reason: reason.into(),
            refusal: Some(self),
            rejection: (self == Self::Denied).then_some(Rejection::Unspecific),
            is_transient: false,
        })
    }
}

/// An answer that may be due to the credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The store knows no active key with this ID.
    UnknownKey,
    /// The cause may also be the caller's network or clock.
    Unspecific,
}

impl Rejection {
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref::<StoreError>()?.rejection
    }

    #[cfg(feature = "cloud")]
    pub(crate) fn io(self, reason: String) -> io::Error {
        let rejection = Some(self);
        io::Error::other(StoreError { reason, refusal: None, rejection, is_transient: false })
    }
}

/// A failed call to an object store. It is no evidence that an object is damaged.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct StoreError {
    reason: String,
    refusal: Option<Refusal>,
    rejection: Option<Rejection>,
    is_transient: bool,
}

impl StoreError {
    /// Wraps the reason in an [`io::Error`].
    pub fn io(kind: ErrorKind, reason: impl Into<String>) -> io::Error {
        io::Error::new(
            kind,
            Self { reason: reason.into(), refusal: None, rejection: None, is_transient: true },
        )
    }

    /// Like [`Self::io`], for an error that lasts until the credentials or the URL are corrected.
    pub fn misconfigured(kind: ErrorKind, reason: impl Into<String>) -> io::Error {
        io::Error::new(
            kind,
            Self { reason: reason.into(), refusal: None, rejection: None, is_transient: false },
        )
    }

    /// Whether an I/O error came from an object store, and the same call may succeed later.
    #[must_use]
    pub fn is_transient(error: &io::Error) -> bool {
        error.get_ref().and_then(|it| it.downcast_ref::<Self>()).is_some_and(|it| it.is_transient)
    }

    /// Whether an I/O error came from an object store.
    #[must_use]
    pub fn caused(error: &io::Error) -> bool {
        matches!(error.get_ref(), Some(inner) if inner.is::<Self>())
    }
}
