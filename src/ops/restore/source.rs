//! Turns the source of a restore into a snapshot file that the agent can read.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use backup::{
    History, Manifest, Packing, SavedDir, Scratch, SnapshotFacts, V2Facts, WatchedDisk,
    check_storage_version, copy_as_snapshot, free_space, inspect_dir, read_saved_file,
    seal_database, set_v2_keys, write_empty_snapshot,
};
use base::{MemberId, v2::V2Keys};
use disk::{Disk, Open};
use host::inspection::Condition;
use rescue::RESCUE_ADVICE;
use spec::{Binary, ClusterSpec, DataPaths};
use supervise::child;

use crate::{
    catalog::{
        discover::{ClusterBackups, is_workstation},
        read_keys::configured_scratch,
        restore_point::RestorePoint,
    },
    environment::Environment,
    outcome::{Failure, USAGE},
};

/// A file or directory saved by etcd's tools, or a state from the backups.
pub(super) enum RestoreSource<'a> {
    File {
        file: PathBuf,
        facts: SnapshotFacts,
        bytes: u64,
        form: Form,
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

/// How a file differs from the plain snapshot that the agent needs.
#[derive(Clone, Copy)]
pub(super) struct Form {
    packing: Option<Packing>,
    skip_hash_check: bool,
}

impl RestoreSource<'_> {
    /// Reads and validates the path given to `--from-snapshot`.
    pub(super) fn saved(
        path: &Path,
        skip_hash_check: bool,
        spec: &ClusterSpec,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let disk = &*environment.disk;
        let to_failure = |error: io::Error| {
            let advice = match error.kind() {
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
            return Ok(Self::Dir { dir: path, saved, wal_dir, bytes, v2, revision: None });
        }
        let read = |file: &Path| -> io::Result<_> {
            check_storage_version(disk, file)?;
            Ok((read_saved_file(disk, file, skip_hash_check)?, disk.open(file, Open::Read)?.len()?))
        };
        let packing = Packing::of(disk, &path).map_err(to_failure)?;
        let (facts, bytes) = if let Some(packing) = packing {
            // It is unpacked again after the confirmation, so that a refusal leaves no plaintext
            // copy behind.
            let plain = in_scratch(spec, 0, environment, |to| extract(disk, packing, &path, to))?;
            let found = read(&plain);
            disk.remove_file(&plain)?;
            found.map_err(to_failure)?
        } else {
            read(&path).map_err(to_failure)?
        };
        Ok(Self::File { file: path, facts, bytes, form: Form { packing, skip_hash_check } })
    }

    /// Returns a plain snapshot, written to a scratch directory if necessary.
    pub(super) fn as_file(
        &self,
        backups: &ClusterBackups,
        spec: &ClusterSpec,
        discards_v2: bool,
        environment: &Environment,
    ) -> Result<Readable, Failure> {
        let is_edited = discards_v2 && self.v2().is_some();
        let made = match self {
            Self::File { file, form: Form { packing: None, skip_hash_check: false }, .. }
                if !is_edited =>
            {
                return Ok(Readable { file: file.clone(), owner: None });
            }
            Self::File { file, bytes, form, .. } => in_scratch(spec, *bytes, environment, |to| {
                let disk = &*environment.disk;
                match form.packing {
                    Some(packing) => extract(disk, packing, file, to)?,
                    None => disk::copy(disk, file, to)?,
                }
                if form.skip_hash_check { Ok(seal_database(disk, to)?) } else { Ok(()) }
            }),
            Self::Dir { dir, saved, wal_dir, bytes, .. } => {
                in_scratch(spec, *bytes, environment, |file| {
                    if saved.is_v2_only {
                        return Ok(write_empty_snapshot(&*environment.disk, file)?);
                    }
                    if saved.has_log {
                        return image(
                            dir,
                            wal_dir.as_deref(),
                            file,
                            &watched_disk(spec, environment),
                            environment,
                        );
                    }
                    Ok(copy_as_snapshot(&*environment.disk, &saved.database, file)?)
                })
            }
            Self::Backup(point) => {
                build(point, backups, scratch(spec, environment), spec, environment)
            }
        };
        let made = Readable { file: made?, owner: Some(environment.disk.clone()) };
        check_storage_version(&*environment.disk, &made.file).map_err(|error| {
            Failure::new(USAGE, format!("nothing was changed: cannot restore this state: {error}"))
        })?;
        match self {
            _ if discards_v2 => set_v2_keys(&*environment.disk, &made.file, &V2Keys::default())?,
            Self::Dir { dir, saved: SavedDir { has_log: false, .. }, .. } => {
                let keys = v2_keys(dir, None, environment).map_err(|error| {
                    let cause = error.to_string();
                    Failure::failed(format!("nothing was changed: cannot read the API v2 keys: {}. Pass --discard-v2-keys to restore without them", cause.trim_end()))
                })?;
                set_v2_keys(&*environment.disk, &made.file, &keys)?;
            }
            _ => {}
        }
        Ok(made)
    }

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

    /// For a dry run: checks that no member runs on a source directory, and that its WAL is readable.
    pub(super) fn check_member(&self, environment: &Environment) -> Result<(), Failure> {
        let Self::Dir { dir, saved: SavedDir { has_log: true, .. }, wal_dir, .. } = self else {
            return Ok(());
        };
        let program = Binary::InTree.resolve(&environment.manager);
        let report = child::inspect(&program, dir, wal_dir.as_deref())?;
        let report: serde_json::Value = serde_json::from_slice(&report).map_err(io::Error::from)?;
        if report["wal"]["integrity"]["state"] != Condition::Corrupt.as_str() {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "cannot restore from {}: its WAL is corrupt. Run `etcd-node inspect` for details, and restore from another member or a backup. {RESCUE_ADVICE}",
            dir.display()
        )))
    }

    /// Whether the state's revision is known only after a log has been applied.
    pub(super) const fn has_v3_log(&self) -> bool {
        matches!(self, Self::Dir { saved: SavedDir { has_log: true, is_v2_only: false, .. }, .. })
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

fn extract(disk: &dyn Disk, packing: Packing, from: &Path, to: &Path) -> Result<(), Failure> {
    let free = free_space(disk, to.parent().unwrap_or(to))?;
    let extracted = packing.extract(disk, from, to, free);
    extracted.map_err(|error| Failure::new(USAGE, format!("{}: {error}", from.display())))
}

fn v2_keys(dir: &Path, wal_dir: Option<PathBuf>, environment: &Environment) -> io::Result<V2Keys> {
    let paths = DataPaths { data_dir: dir.to_owned(), wal_dir };
    host::v2_keys_in(&Binary::InTree.resolve(&environment.manager), &paths, None)
}

/// Runs `etcd-node image` to merge a data directory's database and WAL into a snapshot.
fn image(
    dir: &Path,
    wal: Option<&Path>,
    file: &Path,
    disk: &WatchedDisk,
    environment: &Environment,
) -> Result<(), Failure> {
    let program = Binary::InTree.resolve(&environment.manager);
    let (from, to) = (format!("--data-dir={}", dir.display()), format!("--out={}", file.display()));
    let mut arguments = vec!["image".to_owned(), from, to];
    arguments.extend(wal.map(|path| format!("--wal-dir={}", path.display())));
    let parent = file.parent().unwrap_or(file);
    let made = child::tool_while(&program, &arguments, &|| disk.left_after(parent, 0).map(drop));
    if made.is_err() {
        // A killed command leaves its drafts.
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        for draft in disk.list(parent)?.iter().filter(|it| it.name.starts_with(&*name)) {
            disk.remove_file(&draft.path)?;
        }
    }
    Ok(made.map(drop)?)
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

/// A snapshot that the agent reads.
pub(super) struct Readable {
    pub(super) file: PathBuf,
    /// Set if the file was made for this command. It is removed when this is dropped.
    owner: Option<Arc<dyn Disk>>,
}

impl Readable {
    pub(super) fn bytes(&self, environment: &Environment) -> Result<u64, Failure> {
        Ok(environment.disk.open(&self.file, Open::Read)?.len()?)
    }

    pub(super) const fn is_temporary(&self) -> bool {
        self.owner.is_some()
    }

    /// Copies the file if it is the operator's own.
    pub(super) fn into_editable(
        self,
        spec: &ClusterSpec,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        if self.owner.is_some() {
            return Ok(self);
        }
        let disk = &*environment.disk;
        let bytes = self.bytes(environment)?;
        let file =
            in_scratch(spec, 2 * bytes, environment, |to| Ok(disk::copy(disk, &self.file, to)?))?;
        Ok(Self { file, owner: Some(environment.disk.clone()) })
    }

    /// Leaves the file in place, and returns it if it was made for this command.
    pub(super) fn keep(mut self) -> Option<PathBuf> {
        self.owner.take().map(|_| self.file.clone())
    }
}

impl Drop for Readable {
    fn drop(&mut self) {
        // The next restore removes a file that remains.
        self.owner.iter().for_each(|disk| disk.remove_file(&self.file).unwrap_or_default());
    }
}

/// Builds the snapshot of a state in the first of these directories in which it fits.
fn build(
    point: &RestorePoint<'_>,
    backups: &ClusterBackups,
    dirs: Vec<PathBuf>,
    spec: &ClusterSpec,
    environment: &Environment,
) -> Result<PathBuf, Failure> {
    let (disk, mut full) = (watched_disk(spec, environment), Vec::new());
    let (manifest, revision) = (point.manifest, point.state.revision);
    // The restore compacts all history anyway.
    let unpack = |file: PathBuf| {
        backups.catalog.unpack_at(&disk, manifest, revision, History::Dropped, &file).map(|()| file)
    };
    for dir in dirs {
        match new_file(&disk, vec![dir], manifest.snapshot.bytes).map(unpack) {
            Ok(Err(error)) if error.kind() != io::ErrorKind::StorageFull => {
                return Err(error.into());
            }
            Ok(Err(error)) | Err(error) => full.push(error.to_string()),
            Ok(Ok(file)) => return Ok(file),
        }
    }
    Err(no_scratch(&full))
}

/// For a dry run: reads the files of a state, and returns the size of its snapshot. Deltas can grow
/// or shrink it, so it is built and deleted again. No directory is created.
pub(super) fn rehearse(
    point: &RestorePoint<'_>,
    backups: &ClusterBackups,
    spec: &ClusterSpec,
    environment: &Environment,
) -> Result<u64, Failure> {
    let mut existing = scratch(spec, environment);
    existing.retain(|dir| dir.exists() && disk::not_writable(dir).is_none());
    if existing.is_empty() {
        existing.push(std::env::temp_dir());
    }
    let file = build(point, backups, existing, spec, environment)?;
    Readable { file, owner: Some(environment.disk.clone()) }.bytes(environment)
}

fn watched_disk(spec: &ClusterSpec, environment: &Environment) -> WatchedDisk {
    /// No member of the cluster runs on a workstation.
    const WORKSTATION_RESERVE: u64 = 16 << 20;
    let reserve = if is_workstation(spec) { WORKSTATION_RESERVE } else { host::RECOVERY_RESERVE };
    WatchedDisk::new(environment.disk.clone(), reserve)
}

/// Returns this process's path in the first of `dirs` that has room for `bytes`.
fn new_file(disk: &WatchedDisk, dirs: Vec<PathBuf>, bytes: u64) -> io::Result<PathBuf> {
    // Other machines may share the directory.
    let start = format!("restore-{}-", nix::unistd::gethostname()?.display());
    let cleared = dirs.into_iter().inspect(|dir| remove_abandoned(disk, dir, &start));
    let scratch = Scratch::choose(disk, cleared, bytes, true)?;
    Ok(scratch.directory().join(format!("{start}{}.db", std::process::id())))
}

fn no_scratch(causes: &[String]) -> Failure {
    Failure::failed(format!(
        "nothing was changed: cannot write the snapshot to restore: {}. Free disk space. On a workstation, you can set TMPDIR to another directory",
        causes.join("; ")
    ))
}

/// The candidate directories for temporary snapshots, in order of preference.
fn scratch(spec: &ClusterSpec, environment: &Environment) -> Vec<PathBuf> {
    let configured = configured_scratch(spec, environment);
    let other = if is_workstation(spec) { std::env::temp_dir() } else { spec.dir.clone() };
    if configured.is_empty() { vec![other] } else { configured }
}

/// Calls `make` with a path in the first scratch directory that has `bytes` free.
fn in_scratch(
    spec: &ClusterSpec,
    bytes: u64,
    environment: &Environment,
    make: impl FnOnce(&Path) -> Result<(), Failure>,
) -> Result<PathBuf, Failure> {
    let file = new_file(&watched_disk(spec, environment), scratch(spec, environment), bytes);
    let file = file.map_err(|error| no_scratch(&[error.to_string()]))?;
    make(&file).map(|()| file)
}

/// Removes the files of this machine's restores whose process has exited.
fn remove_abandoned(disk: &dyn Disk, dir: &Path, start: &str) {
    for item in disk.list(dir).unwrap_or_default() {
        let pid = item.name.strip_prefix(start).and_then(|rest| Some(rest.split_once(".db")?.0));
        let pid = pid.and_then(|pid| pid.parse::<u32>().ok());
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists()) {
            // Another user's file stays.
            disk.remove_file(&item.path).unwrap_or_default();
        }
    }
}
