//! The source of a restore: a backup file or a data directory.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use backend::Options;
use base::v2::V2Keys;
use datadir::{Layout, image, import_checked, v2_keys};
use disk::Disk;

use super::{RestoreError, file, version};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreSource {
    /// A file, as `etcdctl snapshot save` writes it.
    Backup(PathBuf),
    /// The data dir of a stopped member: its store, and its log to the last entry.
    Member(Layout),
}

/// A [`RestoreSource`] that has passed its checks.
pub(super) enum Checked<'a> {
    /// The import verifies the checksum.
    Backup(&'a Path, Option<file::Trailer>),
    /// The output of `etcdctl backup` 3.4 or earlier.
    Etcdctl(&'a Layout),
    Member(Box<image::StoppedMember>),
}

impl RestoreSource {
    pub(super) fn check(
        &self,
        disk: &Arc<dyn Disk>,
        skip_hash_check: bool,
    ) -> Result<Checked<'_>, RestoreError> {
        match self {
            Self::Backup(path) => version::check(&**disk, path)?,
            Self::Member(layout) => version::check(&**disk, &layout.guard)?,
        }
        match self {
            Self::Backup(path) => {
                Ok(Checked::Backup(path, file::trailer(&**disk, path, skip_hash_check)?))
            }
            Self::Member(layout) if is_of_etcdctl(&**disk, layout)? => Ok(Checked::Etcdctl(layout)),
            Self::Member(layout) => {
                Ok(Checked::Member(Box::new(image::StoppedMember::open(disk, layout)?)))
            }
        }
    }
}

/// Whether the directory was created by `etcdctl backup` 3.4 or earlier. That command removes the
/// members from the database and renumbers the log, so it is unknown which entries the database has
/// applied. It has all of them unless the member was killed just before.
///
/// # Errors
/// `Backup` if the directory has no v3 keys.
fn is_of_etcdctl(disk: &dyn Disk, layout: &Layout) -> Result<bool, RestoreError> {
    // In our own directories this file is not a database. Other faults are reported when it is
    // read.
    let buckets = bolt::Reader::open(disk, &layout.guard).and_then(|reader| reader.buckets());
    let Ok(buckets) = buckets else { return Ok(false) };
    let has = |desired: &[u8]| buckets.iter().any(|name| name == desired);
    if !has(b"key") {
        let text = format!(
            "{} has only the keys of etcd's API v2: `etcdctl backup` includes the v3 keys only with --with-v3",
            layout.data.display()
        );
        return Err(RestoreError::Backup(text));
    }
    Ok(!has(b"members"))
}

impl Checked<'_> {
    /// The source, if it is a bbolt file.
    pub(super) fn snapshot(&self, disk: &dyn Disk) -> Option<&Path> {
        match self {
            Self::Backup(path, _) if !datadir::is_store(disk, path) => Some(path),
            _ => None,
        }
    }

    /// Builds a store from the source, and validates its key space. Returns the revision that its
    /// rows reach, and the keys of API v2.
    pub(super) fn import(
        &self,
        disk: &Arc<dyn Disk>,
        store: &Path,
        options: Options,
        mode: file::Import<'_>,
        discards_v2_keys: bool,
    ) -> Result<(i64, V2Keys), RestoreError> {
        Ok(match self {
            Self::Backup(path, trailer) => {
                let revision = file::import(disk, path, *trailer, mode, store, options)?;
                (revision, v2_keys::in_snapshot(&**disk, path)?.unwrap_or_default())
            }
            Self::Etcdctl(layout) => {
                let revision = import_checked(disk, &layout.guard, store, options)?;
                match v2_keys::read(disk, layout, None) {
                    Err(_) if discards_v2_keys => (revision, V2Keys::default()),
                    keys => (revision, keys?),
                }
            }
            Self::Member(member) => member.make_store(disk, store, options)?,
        })
    }
}
