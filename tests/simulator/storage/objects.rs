//! The objects of a bucket in memory, and the stores in it and on the backup disks.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    ops::Range,
    sync::Arc,
};

use backup::Store;
use bucket::{Bucket, Listing, Objects, StoreError};
use bytes::Bytes;
use disk::{Disk, sim::SimDisk};
use parking_lot::Mutex;

use super::settings::{BUCKET, DIRECTORY};

/// No call fails, and none is checked.
#[derive(Debug, Default)]
pub(crate) struct Memory(pub(crate) Mutex<BTreeMap<String, Bytes>>);

impl Clone for Memory {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }
}

/// `name` ends with the digits of the cluster's UUID.
fn digits(name: &str) -> &str {
    name.trim_end_matches('/').rsplit('-').next().unwrap_or_default()
}

pub(crate) fn in_directory(disk: Arc<dyn Disk>, name: &str) -> Store {
    Store::new(disk, DIRECTORY.as_ref(), "c", digits(name))
}

pub(crate) fn in_bucket(objects: Arc<dyn Objects>, name: &str) -> Store {
    let bucket = Bucket::new(BUCKET.parse().unwrap(), objects);
    Store::remote(Arc::new(SimDisk::new()), &bucket, "c", digits(name))
}

impl Objects for Memory {
    fn list(&self, prefix: &str) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for (key, content) in &*self.0.lock() {
            let Some(name) = key.strip_prefix(prefix) else { continue };
            match name.split_once('/') {
                Some((dir, _)) => listing.dirs.push(dir.to_owned()),
                None => drop(listing.objects.insert(name.to_owned(), content.len() as u64)),
            }
        }
        listing.dirs.dedup();
        Ok(listing)
    }

    fn size(&self, key: &str) -> io::Result<u64> {
        Ok(self.get(key, None)?.len() as u64)
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let object = self.0.lock().get(key).cloned();
        let object = object.ok_or_else(|| StoreError::io(ErrorKind::NotFound, "no such object"))?;
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        let at = |at| usize::try_from(at).unwrap_or(usize::MAX).min(object.len());
        Ok(object.slice(at(start)..at(end)))
    }

    fn put(&self, key: &str, content: Bytes) -> io::Result<()> {
        self.0.lock().insert(key.to_owned(), content);
        Ok(())
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        self.0.lock().remove(key);
        Ok(())
    }

    fn begin_upload(&self, _: &str) -> io::Result<String> {
        unreachable!("no simulated backup has several parts")
    }

    fn put_part(&self, _: &str, _: &str, _: usize, _: Bytes) -> io::Result<String> {
        unreachable!("no upload has begun")
    }

    fn complete_upload(&self, _: &str, _: &str, _: &[String]) -> io::Result<()> {
        unreachable!("no upload has begun")
    }

    fn abort_upload(&self, _: &str, _: &str) -> io::Result<()> {
        unreachable!("no upload has begun")
    }
}
