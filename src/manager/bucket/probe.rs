//! Checks with a small test object that a bucket can hold backups, and that retired credentials fail.

use std::{fmt, io};

use bytes::Bytes;
use spec::StoreUrl;

use crate::{Bucket, Refusal, objects::Rejection};

/// A listing may lag behind a write for a moment.
const LISTINGS_MAX: usize = 3;

/// A property of a usable bucket that the operator must plan for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caveat {
    /// The credentials or a retention policy forbid deletion.
    DeletionDenied,
    /// A deletion only hides an object.
    Versioned,
}

impl Caveat {
    /// A line for a plan.
    #[must_use]
    pub fn note(self, url: &StoreUrl) -> String {
        format!("note: {url}: {self} (docs/backups/object-stores.md)\n")
    }
}

impl fmt::Display for Caveat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DeletionDenied => {
                "deletion is denied, so pruning is left to the bucket's lifecycle rules"
            }
            Self::Versioned => {
                "the bucket is versioned, so pruned backups and deltas take space until a lifecycle rule expires noncurrent versions"
            }
        })
    }
}

/// Why a bucket cannot hold backups.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// A call failed.
    #[error("cannot {0} objects: {1}")]
    Call(&'static str, io::Error),
    /// The content or the range is wrong.
    #[error(
        "the test object was read back with different content: the store must support range requests"
    )]
    ReadBack,
    /// Requests for objects and for the listing reach different places.
    #[error(
        "the test object does not appear in the bucket's listing: check that the endpoint names only the service, without a bucket or path"
    )]
    NotListed,
}

/// The answer of a store to credentials that should no longer work.
#[derive(Debug, PartialEq, Eq)]
pub enum Access {
    Accepted,
    Rejected,
    /// The store denies this machine, so no test from here proves anything.
    Unknown(String),
    /// The store gave no answer about the credentials. Another attempt may succeed.
    Failed(String),
}

impl Bucket {
    /// Lists the bucket. A store may deny every request from this machine, so a denial counts only if
    /// `successor`, the same bucket with the new credentials, can be listed.
    #[must_use]
    pub fn access(&self, successor: Option<&Self>) -> Access {
        let Err(error) = self.list() else { return Access::Accepted };
        match Rejection::of(&error) {
            Some(Rejection::UnknownKey) => Access::Rejected,
            Some(_) if successor.is_some_and(|it| it.list().is_ok()) => Access::Rejected,
            Some(_) => Access::Unknown(format!(
                "{error}. The new credentials do not work from this machine either, so the store may admit only the hosts"
            )),
            None => Access::Failed(error.to_string()),
        }
    }

    /// Puts an object, reads it back, finds it in a listing and tries to delete it. A denied
    /// deletion is a caveat, not an error.
    pub fn probe(&self) -> Result<Vec<Caveat>, ProbeError> {
        let name = format!("probe-{}", uuid::Uuid::new_v4());
        let (objects, key) = (self.objects(), self.key(&name));
        let content = Bytes::from(key.clone());
        // List first, to avoid writing to a misconfigured location.
        self.list().map_err(cannot("list"))?;
        objects.put(&key, content.clone()).map_err(cannot("put"))?;
        let found = self.find_again(&name, &content);
        let deleted = objects.delete(&key);
        found?;
        let mut caveats = Vec::new();
        match deleted {
            Err(error) if Refusal::of(&error) == Some(Refusal::Denied) => {
                caveats.push(Caveat::DeletionDenied);
            }
            deleted => deleted.map_err(cannot("delete"))?,
        }
        caveats.extend(objects.is_versioned().then_some(Caveat::Versioned));
        Ok(caveats)
    }

    fn find_again(&self, name: &str, content: &Bytes) -> Result<(), ProbeError> {
        // Backups are read with range requests, which some servers handle incorrectly.
        let read = self.objects().get(&self.key(name), Some(1..content.len() as u64));
        if read.map_err(cannot("get"))? != content.slice(1..) {
            return Err(ProbeError::ReadBack);
        }
        for _ in 0..LISTINGS_MAX {
            if self.list().map_err(cannot("list"))?.objects.contains_key(name) {
                return Ok(());
            }
        }
        Err(ProbeError::NotListed)
    }
}

fn cannot(call: &'static str) -> impl Fn(io::Error) -> ProbeError {
    move |error| ProbeError::Call(call, error)
}
