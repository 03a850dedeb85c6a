//! The work directory of a migration: a snapshot of the source, the deltas after it, and a state file.
//!
//! Files are replaced atomically, and the snapshot's revision is read from the snapshot itself, so the command can be killed at any time.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use agent::member_snapshot::Reception;
use backup::{
    Base, Catalog, Deletion, Directory, FileId, History, LiveKeys, PendingDelta, Position, Reason,
    Scratch, Store, UNKNOWN_TTL,
};
use base::{ClusterId, ErrorChain, v2::V2Keys};
use disk::{Disk, DiskLock, Open};
use serde::{Deserialize, Serialize};
use wire::leasepb::Lease;

use super::{
    activity::{Access, Observation},
    error::MigrateError,
    v2_digest::V2Digest,
};
use crate::{
    endpoints::reader::STALL_MAX,
    outcome::{Failure, REFUSED, USAGE},
};

const SCHEMA: u32 = 1;
const STATE: &str = "migration.state";
const LOCK: &str = "migration.lock";
const COPY: &str = "copy.db";
/// The next copy, until it is complete.
const PART: &str = "copy.part";
/// The same while API v2 keys are being added.
const V2_PART: &str = "copy.db.v2";
/// The source has no epochs, but the names of deltas need one.
const EPOCH: u64 = 1;
const WRITER: &str = "migrate";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct MigrationState {
    schema: u32,
    pub(super) source: ClusterId,
    /// The source's users and roles just before the snapshot. `None` while there is no usable copy.
    pub(super) access: Option<Access>,

    /// Recorded before the agents are asked to restore the copy.
    pub(super) opening: Option<Opening>,
}

/// A requested restore of the copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Opening {
    /// The uploaded snapshot, which identifies the restore.
    pub(super) path: String,
    pub(super) keys: u64,
    pub(super) source: Observation,
    /// `None` if the API v2 keys were discarded, or an earlier build wrote the state.
    pub(super) v2: Option<V2Digest>,
}

impl MigrationState {
    pub(super) const fn new(source: ClusterId) -> Self {
        Self { schema: SCHEMA, source, access: None, opening: None }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Workspace {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    deltas: Directory,
}

impl Workspace {
    pub(super) fn new(disk: Arc<dyn Disk>, directory: PathBuf) -> Self {
        let deltas = Directory::claim(Store::new(disk.clone(), &directory, "source", "deltas"));
        Self { disk, directory, deltas }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn copy(&self) -> PathBuf {
        self.directory.join(COPY)
    }

    pub(super) fn copy_bytes(&self) -> io::Result<u64> {
        self.disk.open(&self.copy(), Open::Read)?.len()
    }

    /// Returns `None` before the first run.
    pub(super) fn state(&self) -> Result<Option<MigrationState>, Failure> {
        let path = self.directory.join(STATE);
        let unusable = |cause: String| {
            Failure::failed(format!("cannot resume: {cause}. Start again with a new --work-dir"))
        };
        let content = disk::read_checked(&*self.disk, &path);
        let content = content.map_err(|error| unusable(ErrorChain(&error).to_string()))?;
        let parse = |content: Vec<u8>| match serde_json::from_slice::<MigrationState>(&content) {
            Ok(state) if state.schema == SCHEMA => Ok(state),
            _ => Err(unusable(format!("{} was written by another version", path.display()))),
        };
        content.map(parse).transpose()
    }

    pub(super) fn save(&self, state: &MigrationState) -> io::Result<()> {
        disk::replace_checked(&*self.disk, &self.directory.join(STATE), &serde_json::to_vec(state)?)
    }

    /// Checks, without creating anything, that the directory is free to use and has space for two snapshots of this size.
    pub(super) fn check(&self, bytes: u64) -> Result<(), MigrateError> {
        let (disk, directory) = (&*self.disk, &self.directory);
        if disk.exists(directory)?
            && !disk.exists(&directory.join(LOCK))?
            && !disk.list(directory)?.is_empty()
        {
            let text = format!(
                "{} holds other files. Name a new or empty directory with --work-dir",
                directory.display()
            );
            return Err(Failure::new(USAGE, text).into());
        }
        let existing = directory.ancestors().find(|it| it.exists()).unwrap_or(directory);
        let needed = (2 * bytes).saturating_sub(self.copy_bytes().unwrap_or_default());
        backup::require_free_space(disk, existing, needed).map_err(|error| {
            Failure::failed(format!("{error}. Name another directory with --work-dir")).into()
        })
    }

    /// Creates the directory, and keeps other runs out of it.
    pub(super) fn lock(&self) -> Result<Box<dyn DiskLock>, MigrateError> {
        self.disk.create_dir_all(&self.directory)?;
        pki::gitignore::add_if_near(&self.directory);
        let lock = self.disk.lock(&self.directory.join(LOCK)).map_err(|error| {
            if error.kind() != ErrorKind::WouldBlock {
                return MigrateError::Disk(error);
            }
            let directory = self.directory.display();
            let text = format!("another `migrate` is using {directory}. Interrupt it first");
            Failure::new(REFUSED, text).into()
        })?;
        self.deltas.create()?;
        Ok(lock)
    }

    /// Checks the copy. Returns its position, and that of the last delta.
    pub(super) fn load(&self) -> io::Result<(Position, Position)> {
        self.deltas.clear_deltas(WRITER)?;
        let base = self.position_of(&self.copy())?;
        let ends = self.deltas.ends()?.into_iter().map(|(_, position)| position);
        Ok((base, ends.filter(|end| end.revision > base.revision).max().unwrap_or(base)))
    }

    fn position_of(&self, snapshot: &Path) -> io::Result<Position> {
        let (facts, _) = backup::read_snapshot(&*self.disk, snapshot)?;
        Ok(Position { revision: facts.revision, puts: facts.puts.unwrap_or_default() })
    }

    /// The destination of a new snapshot.
    pub(super) fn reception(&self) -> Reception {
        let (disk, file) = (self.disk.clone(), self.directory.join(PART));
        Reception { disk, file, rate: None, stall: STALL_MAX }
    }

    /// Checks the new snapshot, and replaces the copy and its deltas with it.
    pub(super) fn finish(&self) -> io::Result<Position> {
        let part = self.directory.join(PART);
        let position = self.position_of(&part)?;
        self.disk.rename(&part, &self.copy())?;
        self.remove_deltas()?;
        Ok(position)
    }

    /// The delta needs no TTLs, because a merge replaces all leases.
    pub(super) fn add(&self, delta: PendingDelta) -> io::Result<()> {
        self.deltas.append_delta(
            delta.pack(EPOCH, |_| UNKNOWN_TTL)?,
            WRITER,
            &self.deltas.deltas()?,
        )
    }

    /// Merges the deltas up to `until` into the copy, which is at `position`, and replaces its leases.
    pub(super) fn merge(
        &self,
        position: Position,
        until: i64,
        leases: &[Lease],
    ) -> io::Result<Position> {
        let (disk, file, part) = (&*self.disk, self.copy(), self.directory.join(PART));
        disk.open(&part, Open::Create)?.set_len(0)?;
        backup::require_free_space(disk, &self.directory, self.copy_bytes()?)?;
        let deltas = backup::ListedLocation::list(self.deltas.store())?;
        let base = Base { file: &file, epoch: EPOCH, position };
        let catalog = Catalog::new(vec![deltas]);
        catalog.advance_with_leases(
            disk,
            base,
            until,
            History::Dropped,
            backup::Leases::Exactly(leases),
            &part,
        )?;
        self.finish()
    }

    /// Gives the copy exactly these API v2 keys, and returns its new size.
    pub(super) fn set_v2_keys(&self, keys: &V2Keys) -> io::Result<u64> {
        backup::set_v2_keys(&*self.disk, &self.copy(), keys)?;
        self.copy_bytes()
    }

    pub(super) fn keys(&self) -> io::Result<LiveKeys> {
        let scratch = Scratch::new(self.disk.clone(), self.directory.clone())?;
        LiveKeys::of(&*self.disk, &self.copy(), scratch)
    }

    fn remove_deltas(&self) -> io::Result<()> {
        let files = self.deltas.deltas()?.into_iter().map(|(id, _)| FileId::Delta(id));
        let files = files.map(|file| Deletion { file, reason: Reason::Temporary });
        self.deltas.delete(&Vec::from_iter(files), false, drop)
    }

    /// Removes the keys and values. The state file stays, so that a repeated command recognises the finished migration.
    pub(super) fn remove_copy(&self) -> io::Result<()> {
        for file in [COPY, PART, V2_PART].map(|name| self.directory.join(name)) {
            if self.disk.exists(&file)? {
                self.disk.remove_file(&file)?;
            }
        }
        self.remove_deltas()
    }

    /// Runs a long operation without blocking the runtime.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let workspace = self.clone();
        tokio::task::spawn_blocking(move || work(&workspace)).await.map_err(io::Error::other)?
    }
}
