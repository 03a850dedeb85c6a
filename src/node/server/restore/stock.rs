//! Writes the database of a stock etcd member (`etcd-node restore --for-etcd`). See
//! docs/internals/decisions/0036-stock-directories-are-written-directly.md.
//!
//! The log and the `.snap` file are the same as for `etcd-node`. Keys, leases, users and alarms have
//! one format from 3.3 to 3.7, so only the rows that describe the log and the versions differ.

use std::{fmt, path::Path, str::FromStr};

use backend::{Backend, Bucket, WriteBatch};
use base::versions::Release;
use datadir::{
    Layout, export,
    stock::{self, CLUSTER_VERSION},
};
use disk::{Disk, Open};
use state::StateError;

use super::{RestoreError, disk_error, version::DOWNGRADE};

/// A minor version of stock etcd, such as 3.5.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StockVersion(Release);

impl FromStr for StockVersion {
    type Err = String;

    /// Accepts `3.5` and `3.5.21`.
    fn from_str(text: &str) -> Result<Self, String> {
        let [oldest, .., newest] = Release::KNOWN;
        Release::parse(text).filter(|it| Release::KNOWN.contains(it)).map(Self).ok_or_else(|| {
            format!(
                "cannot write a data directory for etcd {text:?}: this build supports {oldest} to {newest}"
            )
        })
    }
}

impl fmt::Display for StockVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl StockVersion {
    #[must_use]
    pub const fn release(self) -> Release {
        self.0
    }

    /// The changes that make a restored store what this version would have written. The cluster
    /// version is left to the first leader, which knows the versions of all members.
    fn rows(self) -> WriteBatch {
        let mut batch = WriteBatch::default();
        batch.delete(Bucket::Cluster, CLUSTER_VERSION);
        batch.delete(Bucket::Cluster, DOWNGRADE);
        stock::set_schema(self.0, &mut batch);
        batch
    }

    /// Writes the content of `backend` to `member/snap/db`, and removes the backend's own file.
    /// `keys` is the snapshot whose key space the backend lacks.
    pub(super) fn convert(
        self,
        disk: &dyn Disk,
        backend: &Backend,
        keys: Option<&Path>,
        at: &Layout,
    ) -> Result<(), RestoreError> {
        backend.write(self.rows()).and_then(|()| backend.flush()).map_err(StateError::from)?;
        let view = backend.view().map_err(StateError::from)?;
        match keys {
            Some(keys) => export::to_file_with_keys_of(disk, keys, &view, &at.guard)?,
            None => export::to_file(disk, &view, &at.guard)?,
        }
        drop(view);
        backend.close().map_err(StateError::from)?;
        let synced = disk.open(&at.guard, Open::Write).and_then(|file| file.sync());
        synced.map_err(disk_error("sync", &at.guard))?;
        disk.remove_file(&at.store).map_err(disk_error("remove", &at.store))?;
        disk.remove_empty_dir(&at.kv).map_err(disk_error("remove", &at.kv))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_with_a_known_format_are_accepted() {
        for (text, shown) in [("3.3", "3.3"), ("3.5.21", "3.5"), ("3.7.0-rc.1", "3.7")] {
            assert_eq!(text.parse::<StockVersion>().unwrap().to_string(), shown);
        }
        for text in ["3.2", "3.8.0", "3.50", "4.5", "3", ""] {
            assert!(text.parse::<StockVersion>().is_err(), "{text}");
        }
    }
}
