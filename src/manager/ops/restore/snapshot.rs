//! Turns the source of a restore into a snapshot file on this machine.

use std::{
    io,
    path::{Path, PathBuf},
};

use backup::{
    History, Leases, WatchedDisk, check_storage_version, copy_as_snapshot, seal_database,
    set_v2_keys, write_empty_snapshot,
};
use base::v2::V2Keys;
use disk::{Disk as _, Open};
use spec::Binary;
use supervise::child;
use tonic::Streaming;
use wire::agentpb::BuildSnapshotResponse;

use super::{
    Job,
    scratch::Temporary,
    source::{RestoreSource, v2_keys},
};
use crate::{
    catalog::restore_point::{RestorePoint, choose_and_read, fault_lines},
    outcome::{Failure, USAGE},
    reporter::Output,
    session::Session,
};

/// The plain snapshot that the agents restore.
pub(super) struct Snapshot {
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    pub(super) owner: Owner,
}

pub(crate) enum Owner {
    Operator,
    Command(Temporary),
    /// The file is on the agent's host, which keeps it while the call is open.
    Agent {
        sha256: String,
        _call: Box<Streaming<BuildSnapshotResponse>>,
    },
}

impl<'a> Job<'a> {
    /// Builds the snapshot, and adds what it learns to `source`.
    pub(super) fn read_here(
        self,
        source: &mut RestoreSource<'a>,
        session: &mut Session,
    ) -> Result<Snapshot, Failure> {
        let (arguments, disk) = (self.arguments, &*self.environment.disk);
        let discards = arguments.discard_v2_keys;
        let file = match source {
            RestoreSource::Backup(point) => self.replay(point, session)?,
            RestoreSource::File { file, facts, bytes, unpacked } => {
                let is_edited = arguments.skip_hash_check || discards && facts.v2.is_some();
                let copy = match unpacked.take() {
                    Some(unpacked) => unpacked,
                    None if is_edited => {
                        self.in_scratch(*bytes, |disk, to| disk::copy(disk, file, to))?
                    }
                    None => {
                        let (path, bytes) = (file.clone(), *bytes);
                        return Ok(Snapshot { path, bytes, owner: Owner::Operator });
                    }
                };
                if arguments.skip_hash_check {
                    seal_database(disk, &copy.path)?;
                }
                copy
            }
            RestoreSource::Dir { dir, saved, wal_dir, bytes, revision, .. } => {
                let file =
                    self.in_scratch(*bytes, |disk, to| match (saved.is_v2_only, saved.has_log) {
                        (true, _) => write_empty_snapshot(disk, to),
                        (_, true) => self.image(dir, wal_dir.as_deref(), to, disk),
                        _ => copy_as_snapshot(disk, &saved.database, to),
                    })?;
                if saved.has_log && !saved.is_v2_only {
                    *revision = Some(backup::read_snapshot(disk, &file.path)?.0.revision);
                } else if !saved.has_log && !discards {
                    let keys = v2_keys(dir, None, self.environment).map_err(|error| {
                        let cause = error.to_string();
                        Failure::failed(format!("nothing was changed: cannot read the API v2 keys: {}. Pass --discard-v2-keys to restore without them", cause.trim_end()))
                    })?;
                    set_v2_keys(disk, &file.path, &keys)?;
                }
                file
            }
        };
        check_storage_version(disk, &file.path).map_err(|error| {
            Failure::new(USAGE, format!("nothing was changed: cannot restore this state: {error}"))
        })?;
        if discards {
            set_v2_keys(disk, &file.path, &V2Keys::default()).map_err(|error| {
                Failure::failed(format!(
                    "nothing was changed: cannot edit {}: {error}. Check that there is space for a second copy of that file",
                    file.path.display()
                ))
            })?;
        }
        let (path, bytes) = (file.path.clone(), disk.open(&file.path, Open::Read)?.len()?);
        Ok(Snapshot { path, bytes, owner: Owner::Command(file) })
    }

    /// Reads a backup and its deltas, which may lead to other files or a refusal.
    fn replay(
        self,
        point: &mut RestorePoint<'a>,
        session: &mut Session,
    ) -> Result<Temporary, Failure> {
        let catalog = &self.backups.catalog;
        let (read, file) = choose_and_read(self.backups, self.request(), |point| {
            let (manifest, revision) = (point.manifest, point.state.revision);
            // Like the announcement, this goes to standard error even with `--output json`.
            session.start_progress(Output::Text);
            session.step(format!("Reading the backed-up state at revision {revision}"));
            let detail = || match catalog.replayed_revision() {
                Some(reached) => format!("deltas read up to revision {reached}"),
                None => "unpacking and checking files".to_owned(),
            };
            // The restore compacts all history anyway.
            let unpack = |disk: &WatchedDisk, to: &Path| {
                let leases = Leases::Recorded { unknown_ttl: self.arguments.unknown_lease_ttl };
                catalog.unpack_with_leases(disk, manifest, revision, History::Dropped, leases, to)
            };
            let file = session.during(detail, || self.in_scratch(manifest.snapshot.bytes, unpack));
            session.clear();
            Ok(file?)
        })?;
        for fault in fault_lines(catalog) {
            session.warning(&format!("used other files because of {fault}"));
        }
        let bytes = self.environment.disk.open(&file.path, Open::Read)?.len()?;
        *point = RestorePoint { bytes, ..read };
        Ok(file)
    }

    /// Runs `etcd-node image` to merge a data directory's database and WAL into a snapshot.
    fn image(
        self,
        dir: &Path,
        wal: Option<&Path>,
        file: &Path,
        disk: &WatchedDisk,
    ) -> io::Result<()> {
        let program = Binary::InTree.resolve(&self.environment.manager);
        let (from, to) =
            (format!("--data-dir={}", dir.display()), format!("--out={}", file.display()));
        let mut arguments = vec!["image".to_owned(), from, to];
        arguments.extend(wal.map(|path| format!("--wal-dir={}", path.display())));
        let parent = file.parent().unwrap_or(file);
        let made =
            child::tool_while(&program, &arguments, &|| disk.left_after(parent, 0).map(drop));
        if made.is_err() {
            // A killed command leaves its drafts.
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            for draft in disk.list(parent)?.iter().filter(|it| it.name.starts_with(&*name)) {
                disk.remove_file(&draft.path)?;
            }
        }
        made.map(drop)
    }
}
