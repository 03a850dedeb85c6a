//! The state to restore: a point in the backups, a snapshot file or a data directory.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use backup::{
    Manifest, Packing, SavedDir, SnapshotFacts, V2Facts, check_storage_version, inspect_dir,
    read_saved_file,
};
use base::{MemberId, v2::V2Keys};
use disk::{Disk, Open};
use rescue::RESCUE_ADVICE;
use spec::{Binary, ClusterSpec, DataPaths};

use super::{Job, scratch::Temporary};
use crate::{
    catalog::restore_point::RestorePoint,
    environment::Environment,
    outcome::{Failure, USAGE},
};

/// A file or directory saved by etcd's tools, or a state from the backups.
pub(super) enum RestoreSource<'a> {
    File {
        file: PathBuf,
        facts: SnapshotFacts,
        bytes: u64,
        /// The content of a compressed file or an archive, until it becomes the snapshot.
        unpacked: Option<Temporary>,
    },
    Dir {
        dir: PathBuf,
        saved: SavedDir,
        wal_dir: Option<PathBuf>,
        bytes: u64,
        v2: Option<V2Facts>,
        /// The revision of the database with its log applied, once that has been done.
        revision: Option<i64>,
    },
    Backup(RestorePoint<'a>),
}

impl Job<'_> {
    /// Reads and validates the path given to `--from-snapshot`.
    pub(super) fn saved<'a>(self, path: &Path) -> Result<RestoreSource<'a>, Failure> {
        let Self { arguments, spec, environment, .. } = self;
        let disk = &*environment.disk;
        let has_backups = || {
            backup::stores_in(&environment.disk, path, None)
                .is_ok_and(|all| all.iter().any(Result::is_ok))
        };
        let to_failure = |error: io::Error| {
            let advice = match error.kind() {
                io::ErrorKind::InvalidData if has_backups() => {
                    "\nIt has backups of etcd-manager. In place of --from-snapshot, pass `--from DIR`".to_owned()
                }
                io::ErrorKind::InvalidData => format!("\n{RESCUE_ADVICE}"),
                io::ErrorKind::NotFound if !path.exists() => {
                    "\nThe path is read on this machine. To restore an archive, run the command on its host".to_owned()
                }
                _ => String::new(),
            };
            Failure::new(USAGE, format!("{}: {error}{advice}", path.display()))
        };
        let path = fs::canonicalize(path).map_err(to_failure)?;
        if path.is_dir() {
            let saved = inspect_dir(disk, &path).map_err(to_failure)?;
            check_storage_version(disk, &saved.database).map_err(to_failure)?;
            let bytes = disk.open(&saved.database, Open::Read)?.len()?;
            let wal_dir = if saved.has_log { outside_wal(disk, &path, spec)? } else { None };
            let v2 = match v2_keys(&path, wal_dir.clone(), environment) {
                Err(error) if saved.is_v2_only => return Err(to_failure(error)),
                // An unreadable log is reported when the snapshot is built.
                keys => keys.ok(),
            };
            let v2 = v2.as_ref().and_then(V2Facts::of);
            return Ok(RestoreSource::Dir { dir: path, saved, wal_dir, bytes, v2, revision: None });
        }
        let unpack = |_| self.in_scratch(0, |disk, to| backup::unpacked(disk, &path, to).map(drop));
        let unpacked = Packing::of(disk, &path).map_err(to_failure)?.map(unpack);
        let unpacked = unpacked.transpose().map_err(to_failure)?;
        let plain = unpacked.as_ref().map_or(&path, |it| &it.path);
        check_storage_version(disk, plain).map_err(to_failure)?;
        let facts = read_saved_file(disk, plain, arguments.skip_hash_check).map_err(to_failure)?;
        let bytes = disk.open(plain, Open::Read)?.len()?;
        Ok(RestoreSource::File { file: path, facts, bytes, unpacked })
    }
}

impl RestoreSource<'_> {
    /// The backup's manifest, if it is of a cluster with another name. The restore then makes a copy.
    pub(super) fn original(&self, spec: &ClusterSpec) -> Option<&Manifest> {
        match self {
            Self::Backup(point) if point.manifest.cluster != spec.name => Some(point.manifest),
            _ => None,
        }
    }

    /// The content of API v2, if there is any.
    pub(super) const fn v2(&self) -> Option<V2Facts> {
        match self {
            Self::File { facts, .. } => facts.v2,
            Self::Dir { v2, .. } => *v2,
            Self::Backup(point) => point.manifest.facts.v2,
        }
    }

    /// Unknown for a directory until its snapshot has been built.
    pub(super) const fn revision(&self) -> Option<i64> {
        match self {
            Self::File { facts, .. } => Some(facts.revision),
            Self::Dir { revision, .. } => *revision,
            Self::Backup(point) => Some(point.state.revision),
        }
    }

    /// The member that wrote a source directory's log.
    pub(super) fn member(&self, disk: &dyn Disk) -> Option<MemberId> {
        let Self::Dir { dir, wal_dir, .. } = self else { return None };
        let paths = DataPaths { data_dir: dir.clone(), wal_dir: wal_dir.clone() };
        host::archives::member_of(disk, &paths)
    }

    /// Identifies the source in the audit log.
    pub(super) fn name(&self) -> String {
        match self {
            Self::File { file: path, .. } | Self::Dir { dir: path, .. } => {
                path.display().to_string()
            }
            Self::Backup(point) => {
                format!("backup {}, revision {}", point.manifest.id, point.state.revision)
            }
        }
    }

    pub(super) const fn bytes(&self) -> u64 {
        match self {
            Self::File { bytes, .. } | Self::Dir { bytes, .. } => *bytes,
            Self::Backup(point) => point.bytes,
        }
    }
}

pub(super) fn v2_keys(
    dir: &Path,
    wal_dir: Option<PathBuf>,
    environment: &Environment,
) -> io::Result<V2Keys> {
    let paths = DataPaths { data_dir: dir.to_owned(), wal_dir };
    host::v2_keys_in(&Binary::InTree.resolve(&environment.manager), &paths, None)
}

/// Finds the WAL of a data directory that does not contain it: the `wal-dir` of the node that uses
/// the directory, or the archive that was made together with this one.
fn outside_wal(
    disk: &dyn Disk,
    dir: &Path,
    spec: &ClusterSpec,
) -> Result<Option<PathBuf>, Failure> {
    if has_wal(disk, &dir.join("member/wal"))? {
        return Ok(None);
    }
    let is_source = |path: &Path| fs::canonicalize(path).is_ok_and(|path| path == dir);
    let node = spec.nodes.iter().find(|node| is_source(&node.data_dir));
    let name = wal_archive(&dir.file_name().unwrap_or_default().to_string_lossy());
    let roots = dir.parent().map(Path::to_owned).into_iter();
    let archived = roots.chain(host::archives::dirs(spec)).map(|root| root.join(&name));
    let candidates: Vec<PathBuf> =
        node.map_or_else(|| archived.collect(), |node| node.wal_dir.iter().cloned().collect());
    let found = candidates.into_iter().find(|path| has_wal(disk, path).unwrap_or(false));
    found.map(Some).ok_or_else(|| {
        let text = format!(
            "{}: cannot find this member's WAL. If it is in another directory, run `etcd-node image --data-dir DIR --wal-dir WAL-DIR --out FILE`, and restore from FILE. {RESCUE_ADVICE}",
            dir.display()
        );
        Failure::new(USAGE, text)
    })
}

fn has_wal(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    let is_segment = |path: &Path| path.extension().is_some_and(|it| it == "wal");
    Ok(disk.exists(path)? && disk.list(path)?.iter().any(|item| is_segment(&item.path)))
}

/// The name of the WAL's archive, given that of the data directory's. A numeric suffix stays last.
fn wal_archive(name: &str) -> String {
    match name.rsplit_once('.') {
        Some((label, number)) if number.parse::<u32>().is_ok() => format!("{label}-wal.{number}"),
        _ => format!("{name}-wal"),
    }
}
