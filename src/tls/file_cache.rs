//! Keeps parsed certificate files until they change. An agent checks the same few files several
//! times a second, and parsing them costs far more than comparing their metadata.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustls::pki_types::UnixTime;

use crate::{
    error::TlsError,
    reload::{Stamp, stamps},
};

const ENTRIES_MAX: usize = 32;
/// Larger files are not kept, which bounds the memory.
const FILE_BYTES_MAX: u64 = 256 << 10;
/// File times are coarse, so a file that changed more recently could change again under the same stamp.
const SETTLED_S: u64 = 2;

/// Values by the files that they were parsed from, the oldest first. Errors are not kept.
pub(crate) struct FileCache<T>(Mutex<Vec<Entry<T>>>);

struct Entry<T> {
    files: Vec<PathBuf>,
    stamps: Vec<Stamp>,
    value: T,
}

impl<T: Clone> FileCache<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Returns the result of `parse`, which must depend only on `files`.
    pub(crate) fn get(
        &self,
        files: &[&Path],
        parse: impl FnOnce() -> Result<T, TlsError>,
    ) -> Result<T, TlsError> {
        self.get_at(files, UnixTime::now().as_secs(), parse)
    }

    fn get_at(
        &self,
        files: &[&Path],
        now_s: u64,
        parse: impl FnOnce() -> Result<T, TlsError>,
    ) -> Result<T, TlsError> {
        let files: Vec<PathBuf> = files.iter().map(PathBuf::from).collect();
        // Take the stamps first, so that a write during the read invalidates the value.
        let stamps = stamps(&files);
        if let Some(entry) =
            self.0.lock().iter().find(|it| it.stamps == stamps && it.files == files)
        {
            return Ok(entry.value.clone());
        }
        let parsed = parse();
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.files != files);
        let value = parsed?;
        if stamps.iter().all(|stamp| is_cacheable(stamp, now_s)) {
            if entries.len() == ENTRIES_MAX {
                entries.remove(0);
            }
            entries.push(Entry { files, stamps, value: value.clone() });
        }
        Ok(value)
    }
}

/// A pipe has no length, and its stamp does not describe its content.
fn is_cacheable(stamp: &Stamp, now_s: u64) -> bool {
    matches!(stamp, Stamp::Found { bytes: 1..=FILE_BYTES_MAX, changed, .. } if changed.0.unsigned_abs() + SETTLED_S < now_s)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test's file need not be durable")]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_an_unchanged_and_settled_file_is_not_parsed_again() {
        let (dir, cache) = (tempfile::tempdir().unwrap(), FileCache::new());
        let (file, start) = (dir.path().join("ca.pem"), UnixTime::now().as_secs());
        let get = |now_s, value| {
            cache.get_at(&[&file], now_s, || crate::pem::read(&file).map(|_| value)).ok()
        };
        fs::write(&file, "one").unwrap();
        assert_eq!([get(start, 1), get(start, 2)], [Some(1), Some(2)]);
        let later = start + 3600;
        assert_eq!([get(later, 3), get(later, 4)], [Some(3), Some(3)]);
        fs::write(&file, "another").unwrap();
        assert_eq!(get(later, 5), Some(5));
        fs::remove_file(&file).unwrap();
        assert_eq!(get(later, 6), None);
    }
}
