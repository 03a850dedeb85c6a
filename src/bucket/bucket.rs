//! The objects below one URL, by their names.

use std::{
    io::{self, Read},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use spec::StoreUrl;

use crate::{
    credentials::Credentials,
    objects::{Listing, Objects},
};

/// So much of a large object is sent or fetched in one call. S3 takes 10,000 parts of 5 MiB or more.
pub const PART_BYTES: u64 = 8 << 20;

/// A prefix in a bucket.
#[derive(Debug, Clone)]
pub struct Bucket {
    url: StoreUrl,
    objects: Arc<dyn Objects>,
}

impl Bucket {
    /// Makes a client. Nothing is sent yet.
    ///
    /// # Errors
    /// What is wrong with the credentials, or that this build has no clients.
    pub fn open(url: &StoreUrl, credentials: &Credentials) -> Result<Self, String> {
        #[cfg(feature = "cloud")]
        return Ok(Self::new(url.clone(), crate::cloud::connect(url, credentials)?));
        #[cfg(not(feature = "cloud"))]
        {
            let _ = (url, credentials);
            Err("this build has no object stores: install a package, or use `cargo build --release`".to_owned())
        }
    }

    /// With any client.
    #[must_use]
    pub fn new(url: StoreUrl, objects: Arc<dyn Objects>) -> Self {
        Self { url, objects }
    }

    /// Where it is.
    #[must_use]
    pub const fn url(&self) -> &StoreUrl {
        &self.url
    }

    /// One level further down.
    #[must_use]
    pub fn join(&self, name: &str) -> Self {
        Self::new(self.url.join(name), self.objects.clone())
    }

    /// The client, for calls with a [`Bucket::key`].
    #[must_use]
    pub fn objects(&self) -> &dyn Objects {
        &*self.objects
    }

    /// The whole key of a name.
    #[must_use]
    pub fn key(&self, name: &str) -> String {
        format!("{}{name}", self.url.prefix)
    }

    /// What is there.
    ///
    /// # Errors
    /// The store's.
    pub fn list(&self) -> io::Result<Listing> {
        self.objects.list(&self.url.prefix)
    }

    /// Reads an object of any length, with one part in memory.
    ///
    /// # Errors
    /// The store's.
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
        let piece = self.part.split_to(buffer.len().min(self.part.len()));
        buffer[..piece.len()].copy_from_slice(&piece);
        Ok(piece.len())
    }
}
