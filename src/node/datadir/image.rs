//! Builds a stopped member's complete state, including the uncommitted tail of its log. The result
//! is either a file in the format of `etcdctl snapshot save` (`etcd-node image`) or a store
//! (`etcd-node restore DIR`).
//!
//! All work happens on a copy of the store, so the data directory, ours or a Go etcd's, is not
//! modified. Configuration changes that the store has not applied are skipped, because the restore
//! defines the members. See docs/internals/decisions/0024-a-recovery-builds-one-image.md.

pub mod command;

use std::{
    ffi::OsString,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use backend::{Backend, BackendError, Bucket, Inspection, Options};
use base::{ErrorChain, v2::V2Keys, versions::Release};
use bolt::BoltError;
use disk::{Disk, DiskLock, Open};
use lineage::{Access, EntryId, Point, SeedState};
use prost::Message;
use state::{Machine, StateError};
use wal::WalError;
use wire::raftpb::{ConfChange, ConfState, Entry, EntryType};

use crate::{
    Layout, export,
    import::CONSISTENT_INDEX,
    import_snapshot_db,
    inspect::{self, InspectError},
    replayed_auth::ReplayedAuth,
    sparse, stock,
    stopped_log::StoppedLog,
    v2_keys,
};

/// The number of entries applied per write batch.
const BATCH_ENTRIES: usize = 1000;

/// Why an image could not be built. The data directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The directory is in use or cannot be read.
    #[error(transparent)]
    Dir(#[from] InspectError),
    /// The log does not end at the expected entry: this is the wrong directory, or it has changed
    /// since it was chosen.
    #[error("the log ends at {}/{}, not at {}/{}", found.term, found.index, desired.term, desired.index)]
    OtherEnd { found: EntryId, desired: EntryId },
    /// The directory is incomplete or inconsistent.
    #[error("{0}")]
    Damaged(String),
    /// This build cannot use the directory, or the requested revision is unreachable.
    #[error("{0}")]
    Unfit(String),
    #[error("read the log")]
    Log(#[from] WalError),
    /// The state cannot be read, or an entry cannot be applied.
    #[error("rebuild the state")]
    State(#[from] StateError),
    #[error("write the image")]
    File(#[from] BoltError),
    /// A file operation failed. `what` is its verb.
    #[error("{what} {}", path.display())]
    Disk {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl ImageError {
    /// Whether the member's files are at fault.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Damaged(_)
                | Self::State(StateError::Damaged(_))
                | Self::Log(
                    WalError::Corrupt { .. }
                        | WalError::MarkNotFound { .. }
                        | WalError::Missing { .. }
                )
        )
    }
}

impl From<BackendError> for ImageError {
    fn from(error: BackendError) -> Self {
        Self::State(error.into())
    }
}

fn disk_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ImageError {
    move |source| ImageError::Disk { what, path: path.to_owned(), source }
}

/// A description of a finished image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// SHA-256 of the whole file, hexadecimal.
    pub sha256: String,
    /// The length of the file.
    pub bytes: u64,
    /// The revision of the key space in the image.
    pub revision: i64,
    /// The committed state, and the state in the file.
    pub log: SeedState,
}

/// The part of the log to include in an image.
#[derive(Debug, Clone, Copy, Default)]
pub struct Extent {
    /// The entry at which the log must end.
    pub end: Option<EntryId>,
    /// Omits the first uncommitted entry that would exceed this revision, and all entries after it.
    pub until_revision: Option<i64>,
}

/// Writes the image of the stopped member at `layout` to `out`, replacing any existing file.
///
/// # Errors
/// See [`ImageError`].
pub fn image(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    extent: Extent,
    out: &Path,
) -> Result<Image, ImageError> {
    let Extent { end, until_revision } = extent;
    let source = StoppedMember::open(disk, layout)?;
    if let Some(desired) = end.filter(|end| *end != source.log.end()) {
        return Err(ImageError::OtherEnd { found: source.log.end(), desired });
    }
    let copy = with_suffix(out, ".store");
    let draft = with_suffix(out, ".unfinished");
    let made = source.make(disk, &copy, &draft, until_revision);
    let removed = remove(&**disk, &copy);
    let image = match made {
        Ok(image) => image,
        Err(error) => {
            // Report the original error. A retry reuses the same file names.
            drop(remove(&**disk, &draft));
            return Err(error);
        }
    };
    removed?;
    disk.rename(&draft, out).map_err(disk_error("rename the image to", out))?;
    Ok(image)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name: OsString = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}

fn remove(disk: &dyn Disk, path: &Path) -> Result<(), ImageError> {
    match disk.remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(disk_error("remove", path)(error)),
        _ => Ok(()),
    }
}

/// A stopped member's data directory. It holds locks that keep the member from starting.
#[derive(Debug)]
pub struct StoppedMember {
    layout: Layout,
    _locks: Vec<Box<dyn DiskLock>>,
    log: StoppedLog,
}

impl StoppedMember {
    /// Locks the directory and reads its log.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub fn open(disk: &Arc<dyn Disk>, layout: &Layout) -> Result<Self, ImageError> {
        let locks = inspect::lock(&**disk, layout)?;
        let guard = layout.guard(&**disk).map_err(disk_error("read", &layout.guard))?;
        if guard.is_none() {
            let text = format!(
                "{} is not a member's data directory: {} does not exist",
                layout.data.display(),
                layout.guard.display()
            );
            return Err(ImageError::Unfit(text));
        }
        if let Some(text) = stock::too_new(&**disk, &layout.guard) {
            return Err(ImageError::Unfit(text));
        }
        let log = StoppedLog::read(disk, layout)?;
        if let Some(text) = log.missing_entries(0) {
            return Err(ImageError::Damaged(text)); // R17
        }
        Ok(Self { layout: layout.clone(), _locks: locks, log })
    }

    /// Builds a store at `store` that holds the complete state. Returns its revision and the keys of
    /// API v2.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub fn make_store(
        &self,
        disk: &Arc<dyn Disk>,
        store: &Path,
        options: Options,
    ) -> Result<(i64, V2Keys), ImageError> {
        let backend = self.copy_store(disk, store, options)?;
        let (log, v2) = self.catch_up(&backend, usize::MAX)?;
        backend.close()?;
        Ok((log.end.revision, v2))
    }

    fn make(
        &self,
        disk: &Arc<dyn Disk>,
        copy: &Path,
        draft: &Path,
        until_revision: Option<i64>,
    ) -> Result<Image, ImageError> {
        // The copy is temporary, so it needs no syncs.
        let options = Options { sync: false, ..Options::default() };
        let mut tail_max = usize::MAX;
        if let Some(revision) = until_revision {
            // Applying an entry cannot be undone, so find the cut-off on a separate copy first.
            let backend = self.copy_store(disk, copy, options.clone())?;
            tail_max = self.tail_within(&backend, revision)?;
            backend.close()?;
        }
        let backend = self.copy_store(disk, copy, options)?;
        let (log, v2) = self.catch_up(&backend, tail_max)?;
        let mut writer = export::begin_file(&**disk, &backend.export_view()?, draft)?;
        if !v2.is_empty() {
            let index = backend.get(Bucket::Meta, CONSISTENT_INDEX)?.unwrap_or_default();
            let json =
                serde_json::to_vec(&v2).map_err(|it| StateError::Snapshot(it.to_string()))?;
            bolt::v2_bucket::write(&mut writer, &index, &json)?;
        }
        writer.finish()?;
        backend.close()?;
        let (sha256, bytes) = seal(&**disk, draft)?;
        Ok(Image { sha256, bytes, revision: log.end.revision, log })
    }

    /// Copies the store that a start would use to `copy`, and opens it. A store that fails its
    /// checksums is never used (R7): the result is then empty, for a log that is complete.
    fn copy_store(
        &self,
        disk: &Arc<dyn Disk>,
        copy: &Path,
        options: Options,
    ) -> Result<Backend, ImageError> {
        let layout = &self.layout;
        remove(&**disk, copy)?;
        let begins = self.log.begins();
        let received = layout.received(begins);
        let exists = |path: &Path| disk.exists(path).map_err(disk_error("look for", path));
        let is_of_go =
            layout.guard(&**disk).map_err(disk_error("read", &layout.guard))? == Some(false);
        let store = if is_of_go { &layout.guard } else { &layout.store };
        let has_store = exists(store)?;
        let damage = if has_store && !is_of_go { damage_of(&**disk, store)? } else { None };
        if has_store && damage.is_none() {
            if is_of_go {
                import_snapshot_db(disk, store, 0, copy, options.clone())?;
            } else {
                copy_file(&**disk, store, copy, &options).map_err(disk_error("copy", store))?;
            }
            let backend = Backend::open(Arc::clone(disk), copy, options.clone())?;
            if Machine::stored_index(&backend)?.get() >= begins {
                return Ok(backend);
            }
            backend.close()?;
        }
        // The member stopped while installing a leader's snapshot.
        if begins > 0 && exists(&received)? {
            import_snapshot_db(disk, &received, begins, copy, options.clone())?;
        } else if let Some(damage) = damage.filter(|_| begins > 0) {
            let text = format!(
                "the store {} is damaged ({damage}), and the log begins after entry {begins}. Use another member's data directory or a backup",
                store.display()
            );
            return Err(ImageError::Damaged(text));
        } else if begins > 0 {
            let text = format!(
                "the store {} lacks entries before {begins}, where the log begins",
                store.display()
            );
            return Err(ImageError::Damaged(text));
        }
        Ok(Backend::open(Arc::clone(disk), copy, options)?)
    }

    /// Applies the committed entries, and at most `tail_max` of the others. Also returns the keys of
    /// API v2 after the same entries.
    fn catch_up(
        &self,
        backend: &Backend,
        tail_max: usize,
    ) -> Result<(SeedState, V2Keys), ImageError> {
        let (mut machine, mut auth, tail) = self.apply_committed(backend)?;
        let committed = point(&machine);
        apply_all(&mut machine, &mut auth, &tail[..tail_max.min(tail.len())], 0)?;
        backend.flush()?;
        let v2 = if machine.membership.cluster_release() < Some(Release::V3_6) {
            v2_keys::replay(&self.log, machine.consistent_index().get())?
        } else {
            V2Keys::default()
        };
        Ok((SeedState { committed, end: point(&machine) }, v2))
    }

    /// Counts the uncommitted entries that can be applied without exceeding `revision`.
    fn tail_within(&self, backend: &Backend, revision: i64) -> Result<usize, ImageError> {
        let (mut machine, mut auth, tail) = self.apply_committed(backend)?;
        let committed = machine.kv.revision();
        if committed > revision {
            let text = format!(
                "cannot stop at revision {revision}: the log is committed up to revision {committed}"
            );
            return Err(ImageError::Unfit(text));
        }
        for (count, entry) in tail.iter().enumerate() {
            apply_all(&mut machine, &mut auth, std::slice::from_ref(entry), 0)?;
            if machine.kv.revision() > revision {
                return Ok(count);
            }
        }
        Ok(tail.len())
    }

    /// Applies the entries known to be committed, and returns the uncommitted tail, which the store
    /// has not applied.
    fn apply_committed(
        &self,
        backend: &Backend,
    ) -> Result<(Machine, ReplayedAuth, &[Entry]), ImageError> {
        let mut machine = self.log.machine(backend)?;
        let mut auth = ReplayedAuth::new(&machine);
        let consistent = machine.consistent_index().get();
        if let Some(text) = self.log.missing_entries(consistent) {
            return Err(ImageError::Damaged(text)); // R17
        }
        let StoppedLog { snapshot, replay, .. } = &self.log;
        if let Some(v2) = snapshot.as_ref().and_then(|snapshot| snapshot.data.as_deref()) {
            machine.restore(v2)?;
        }
        let (entries, commit) = (&replay.entries, replay.hard_state.commit.max(consistent));
        let (committed, tail) = entries.split_at(entries.partition_point(|it| it.index <= commit));
        apply_all(&mut machine, &mut auth, committed, consistent)?;
        Ok((machine, auth, tail))
    }
}

fn copy_file(disk: &dyn Disk, store: &Path, copy: &Path, options: &Options) -> io::Result<()> {
    let target = disk.open(copy, Open::CreateNew)?;
    sparse::append(&*disk.open(store, Open::Read)?, 0, &*target)?;
    if options.sync { target.sync() } else { Ok(()) }
}

/// Verifies every page of a store file, and describes the damage if there is any.
fn damage_of(disk: &dyn Disk, store: &Path) -> Result<Option<String>, ImageError> {
    match Inspection::open(disk, store) {
        Ok(_) | Err(backend::InspectError::Absent) => Ok(None),
        Err(backend::InspectError::Corrupt(what)) => Ok(Some(what)),
        Err(backend::InspectError::Unreadable(error)) => Err(disk_error("read", store)(error)),
    }
}

fn point(machine: &Machine) -> Point {
    let access =
        Access { revision: Some(machine.auth.revision()), enabled: machine.auth.is_enabled() };
    Point { revision: machine.kv.revision(), access }
}

fn apply_all(
    machine: &mut Machine,
    auth: &mut ReplayedAuth,
    entries: &[Entry],
    consistent: u64,
) -> Result<(), StateError> {
    for batch in entries.chunks(BATCH_ENTRIES) {
        for entry in batch {
            apply(machine, auth, entry, consistent)?;
        }
        machine.finish_batch()?;
    }
    Ok(())
}

/// Applies one entry. An entry that the store has already applied only rebuilds the membership,
/// which later entries need.
fn apply(
    machine: &mut Machine,
    auth: &mut ReplayedAuth,
    entry: &Entry,
    consistent: u64,
) -> Result<(), StateError> {
    let kind = entry.r#type();
    if kind == EntryType::EntryNormal {
        return match auth.apply(machine, entry) {
            Ok(()) => Ok(()),
            // The attributes of a member whose addition was skipped.
            Err(StateError::UnknownMember { .. }) => machine.pass_over(entry),
            Err(error) => Err(error),
        };
    }
    if entry.index > consistent || kind != EntryType::EntryConfChange {
        return machine.pass_over(entry);
    }
    let change = ConfChange::decode(entry.data.clone().unwrap_or_default());
    let change = change.map_err(|error| StateError::Entry {
        index: entry.index.into(),
        reason: ErrorChain(&error).to_string(),
    })?;
    machine.apply_conf_change(entry, &change, &ConfState::default()).map(drop)
}

/// Appends the SHA-256 of the content, as `etcdctl snapshot save` does, and syncs the file. Returns
/// the hash and length of the complete file.
pub fn seal(disk: &dyn Disk, path: &Path) -> Result<(String, u64), ImageError> {
    let file = disk.open(path, Open::Write).map_err(disk_error("open", path))?;
    let hash = bolt::checksum::append(&*file).map_err(disk_error("add the checksum to", path))?;
    let bytes = file.len().map_err(disk_error("get the size of", path))?;
    Ok((base::hex(&hash), bytes))
}
