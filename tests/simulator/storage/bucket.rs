//! The bucket as an agent reaches it, with its faults.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, ErrorKind},
    ops::Range,
    sync::Arc,
};

use bucket::{Listing, Objects, Refusal, StoreError};
use bytes::Bytes;
use parking_lot::Mutex;

use super::{objects::Memory, referee::Referee, settings::OffHost};

#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// The share of calls that fail. Half of those take effect nevertheless.
    pub(crate) failing_percent: u64,
    pub(crate) is_down: bool,
    /// What listings show instead of the present objects.
    pub(crate) stale: Option<Memory>,
    /// By host.
    is_connected: Vec<bool>,
    /// Counts the steps of the world.
    step: u64,
}

impl Faults {
    pub(crate) fn step(&mut self, is_connected: Vec<bool>) {
        (self.is_connected, self.step) = (is_connected, self.step + 1);
    }
}

#[derive(Debug)]
pub(crate) struct SimBucket {
    pub(crate) host: usize,
    pub(crate) faults: Arc<Mutex<Faults>>,
    pub(crate) referee: Arc<Referee>,
}

impl SimBucket {
    /// A failure depends on the call and the time, and not on the order of calls from several threads.
    fn call<T>(
        &self,
        name: &str,
        key: &str,
        work: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let (faults, mut hasher) = (self.faults.lock(), DefaultHasher::new());
        // Only the length of a key is the same in every run.
        (name, key.len(), self.host, faults.step).hash(&mut hasher);
        let (draw, failing) = (hasher.finish() % 200, faults.failing_percent);
        let is_cut_off = faults.is_down || faults.is_connected.get(self.host) == Some(&false);
        drop(faults);
        if is_cut_off || draw < failing {
            return Err(StoreError::io(ErrorKind::Other, "the bucket is unavailable"));
        }
        let result = work();
        if draw < 2 * failing {
            Err(StoreError::io(ErrorKind::TimedOut, "the answer was lost"))
        } else {
            result
        }
    }
}

impl Objects for SimBucket {
    fn list(&self, prefix: &str) -> io::Result<Listing> {
        self.call("list", prefix, || {
            self.faults.lock().stale.as_ref().unwrap_or(&self.referee.bucket).list(prefix)
        })
    }

    fn size(&self, key: &str) -> io::Result<u64> {
        self.call("size", key, || self.referee.bucket.size(key))
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.call("get", key, || self.referee.bucket.get(key, range))
    }

    fn put(&self, key: &str, content: Bytes) -> io::Result<()> {
        self.call("put", key, || self.referee.bucket.put(key, content))
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        self.call("delete", key, || {
            if self.referee.settings.off_host == OffHost::LockedBucket {
                return Err(Refusal::Denied.io("deletion is denied"));
            }
            self.referee.bucket.size(key)?;
            let stale = self.faults.lock().stale.clone();
            self.referee.check_bucket_deletion(key, stale);
            self.referee.bucket.delete(key)
        })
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
