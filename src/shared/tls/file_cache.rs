//! Keeps parsed certificate files until they change. An agent checks the same few files several
//! times a second, and parsing them costs far more than comparing their metadata.

use std::{
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use disk::FactCache;
use rustls::pki_types::UnixTime;

use crate::error::TlsError;

pub(crate) struct FileCache<T>(FactCache<(), T>);

impl<T: Clone> FileCache<T> {
    pub(crate) const fn new() -> Self {
        Self(FactCache::new())
    }

    /// Returns the result of `parse`, which must depend only on `files`.
    pub(crate) fn get(
        &self,
        files: &[&Path],
        parse: impl FnOnce() -> Result<T, TlsError>,
    ) -> Result<T, TlsError> {
        let now = UNIX_EPOCH + Duration::from_secs(UnixTime::now().as_secs());
        self.0.get(files.iter().map(PathBuf::from).collect(), (), now, parse)
    }
}
