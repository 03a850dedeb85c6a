//! [`Bucket`]: access by name to the objects under one URL.

use std::{
    io::{self, Read},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use spec::StoreUrl;

use crate::{
    credentials::{ConfigError, Credentials},
    objects::{Listing, Objects},
};

/// The part size for uploads and downloads. S3 allows 10,000 parts of at least 5 MiB.
pub const PART_BYTES: u64 = 8 << 20;

/// A prefix in a bucket.
#[derive(Debug, Clone)]
pub struct Bucket {
    url: StoreUrl,
    objects: Arc<dyn Objects>,
}

impl Bucket {
    /// Creates a client without sending any request.
    ///
    /// # Errors
    /// The credentials are invalid, or this build has no object store support.
    pub fn open(url: &StoreUrl, credentials: &Credentials) -> Result<Self, ConfigError> {
        #[cfg(feature = "cloud")]
        return Ok(Self::new(url.clone(), crate::cloud::connect(url, credentials)?));
        #[cfg(not(feature = "cloud"))]
        {
            let _ = (url, credentials);
            Err(ConfigError::NotBuiltIn)
        }
    }

    /// Wraps an existing client.
    #[must_use]
    pub fn new(url: StoreUrl, objects: Arc<dyn Objects>) -> Self {
        Self { url, objects }
    }

    #[must_use]
    pub const fn url(&self) -> &StoreUrl {
        &self.url
    }

    /// The prefix `name` under this one.
    #[must_use]
    pub fn join(&self, name: &str) -> Self {
        Self::new(self.url.join(name), self.objects.clone())
    }

    /// The client, for calls with a [`Bucket::key`].
    #[must_use]
    pub fn objects(&self) -> &dyn Objects {
        &*self.objects
    }

    /// The full object key of a name.
    #[must_use]
    pub fn key(&self, name: &str) -> String {
        format!("{}{name}", self.url.prefix)
    }

    /// Lists the objects and prefixes directly under this prefix.
    pub fn list(&self) -> io::Result<Listing> {
        self.objects.list(&self.url.prefix)
    }

    /// Opens an object of any size for streaming, with one part in memory at a time.
    pub fn reader(&self, name: &str) -> io::Result<impl Read + Send + use<>> {
        let key = self.key(name);
        let rest = 0..self.objects.size(&key)?;
        Ok(Download { objects: self.objects.clone(), key, rest, part: Bytes::new() })
    }
}

struct Download {
    objects: Arc<dyn Objects>,
    key: String,
    /// Not fetched yet.
    rest: Range<u64>,
    /// Fetched, and not read yet.
    part: Bytes,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.is_empty() && !self.rest.is_empty() {
            let end = self.rest.end.min(self.rest.start + PART_BYTES);
            self.part = self.objects.get(&self.key, Some(self.rest.start..end))?;
            self.rest.start = end;
        }
        let chunk = self.part.split_to(buffer.len().min(self.part.len()));
        buffer[..chunk.len()].copy_from_slice(&chunk);
        Ok(chunk.len())
    }
}
