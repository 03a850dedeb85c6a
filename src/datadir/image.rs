//! A stopped member's whole state, its log's uncommitted tail included: as one file in the format of `etcdctl snapshot save`
//! (`etcd-node image`), or as a store (`etcd-node restore DIR`). The data dir, ours or a Go etcd's, stays as it is: everything
//! is done on a copy of its store. Configuration changes behind the store are passed over; whoever restores names the members
//! (docs/decisions/0024-a-recovery-builds-one-image.md).

pub mod command;

use std::{
    ffi::OsString,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use aws_lc_rs::digest;
use backend::{Backend, BackendError, Options};
use base::{ClusterId, ErrorChain, MemberId};
use bolt::BoltError;
use disk::{Disk, DiskLock, Open};
use lineage::{Access, EntryId, Point, SeedState};
use prost::Message;
use state::{LeaseOptions, Machine, MachineOptions, StateError};
use wal::{Replay, WalError, snap::SnapDir};
use wire::{
    raftpb::{ConfChange, ConfState, Entry, EntryType, Snapshot},
    walpb,
};

use crate::{
    Layout, export, import_snapshot_db,
    inspect::{self, InspectError},
};

const CHUNK_BYTES: usize = 1024 * 1024;
/// Entries applied before the store is given what they changed.
const BATCH_ENTRIES: usize = 1000;
/// The default of `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;

/// Why there is no image. The data dir is as it was.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// A node runs on it, or the dir cannot be looked at.
    #[error(transparent)]
    Dir(#[from] InspectError),
    /// The log does not end where it was to end: the dir is not what was chosen, or has changed since.
    #[error("the log ends at {}/{}, not at {}/{}", found.term, found.index, wanted.term, wanted.index)]
    OtherEnd {
        /// Where it ends.
        found: EntryId,
        /// Where it was to end.
        wanted: EntryId,
    },
    /// The parts do not fit together, or something is missing.
    #[error("{0}")]
    Unfit(String),
    /// The log cannot be read.
    #[error("read the log")]
    Log(#[from] WalError),
    /// The state cannot be read, or an entry cannot be applied.
    #[error("make the state")]
    State(#[from] StateError),
    /// The file cannot be made.
    #[error("write the image")]
    File(#[from] BoltError),
    /// The file system failed.
    #[error("{what} {}", path.display())]
    Disk {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
}

impl From<BackendError> for ImageError {
    fn from(error: BackendError) -> Self {
        Self::State(error.into())
    }
}

fn disk_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ImageError {
    move |source| ImageError::Disk { what, path: path.to_owned(), source }
}

/// What was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// SHA-256 of the whole file, hexadecimal.
    pub sha256: String,
    /// Its length.
    pub bytes: u64,
    /// Revision of the key space in it.
    pub revision: i64,
    /// The committed state, and the state in the file.
    pub log: SeedState,
}

/// The part of a log that an image is made of.
#[derive(Debug, Clone, Copy, Default)]
pub struct Extent {
    /// The entry at which the log must end.
    pub end: Option<EntryId>,
    /// Leaves out the first uncommitted entry that leads beyond this revision, and all entries after it.
    pub until_revision: Option<i64>,
}

/// Makes the image of a stopped member's dir at `out`, which is replaced if it is there. `layout` says where the dir is.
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
    let source = Source::open(disk, layout)?;
    if let Some(wanted) = end.filter(|end| *end != source.end()) {
        return Err(ImageError::OtherEnd { found: source.end(), wanted });
    }
    let copy = beside(out, ".store");
    let draft = beside(out, ".unfinished");
    let made = source.make(disk, &copy, &draft, until_revision);
    let removed = remove(&**disk, &copy);
    let image = match made {
        Ok(image) => image,
        Err(error) => {
            // The first failure is what counts; the next try begins with the same names.
            drop(remove(&**disk, &draft));
            return Err(error);
        }
    };
    removed?;
    disk.rename(&draft, out).map_err(disk_error("give its name to", out))?;
    Ok(image)
}

fn beside(path: &Path, suffix: &str) -> PathBuf {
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

/// A stopped member's dir. While this lives the member does not start.
#[derive(Debug)]
pub struct Source {
    layout: Layout,
    _locks: Vec<Box<dyn DiskLock>>,
    snapshot: Option<Snapshot>,
    replay: Replay,
}

impl Source {
    /// Reads the log.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub fn open(disk: &Arc<dyn Disk>, layout: &Layout) -> Result<Self, ImageError> {
        let locks = inspect::lock(&**disk, layout)?;
        let guard = layout.guard(&**disk).map_err(disk_error("read", &layout.guard))?;
        if guard.is_none() {
            let text = format!(
                "{} is no data dir of a member: there is no {}",
                layout.data.display(),
                layout.guard.display()
            );
            return Err(ImageError::Unfit(text));
        }
        let marks = wal::snapshot_marks(&**disk, &layout.wal)?;
        let snapshot = newest(disk, layout, &marks)?;
        let from = snapshot.as_ref().map_or_else(walpb::Snapshot::default, |snapshot| {
            let (index, term) = (snapshot.metadata.index, snapshot.metadata.term);
            walpb::Snapshot { index, term, conf_state: None }
        });
        let replay = wal::read_behind(&**disk, &layout.wal, &from)?;
        let source = Self { layout: layout.clone(), _locks: locks, snapshot, replay };
        let (commit, last) = (source.replay.hard_state.commit, source.end().index.get());
        if commit > last {
            let text =
                format!("entry {commit} was known to be committed, but the log ends at {last}");
            return Err(ImageError::Unfit(text)); // R17
        }
        Ok(source)
    }

    fn begins(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.metadata.index)
    }

    fn end(&self) -> EntryId {
        let (term, index) = match (self.replay.entries.last(), &self.snapshot) {
            (Some(entry), _) => (entry.term, entry.index),
            (None, Some(snapshot)) => (snapshot.metadata.term, snapshot.metadata.index),
            (None, None) => (0, 0),
        };
        EntryId { term: term.into(), index: index.into() }
    }

    /// Makes a store that holds the whole state.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub fn make_store(
        &self,
        disk: &Arc<dyn Disk>,
        store: &Path,
        options: Options,
    ) -> Result<(), ImageError> {
        let backend = self.copy_store(disk, store, options)?;
        self.catch_up(&backend, usize::MAX)?;
        Ok(backend.close()?)
    }

    fn make(
        &self,
        disk: &Arc<dyn Disk>,
        copy: &Path,
        draft: &Path,
        until_revision: Option<i64>,
    ) -> Result<Image, ImageError> {
        // The copy is thrown away: nothing of it has to last.
        let options = Options { sync: false, ..Options::default() };
        let mut tail_max = usize::MAX;
        if let Some(revision) = until_revision {
            // An entry cannot be undone, so a first copy finds the place.
            let backend = self.copy_store(disk, copy, options.clone())?;
            tail_max = self.tail_within(&backend, revision)?;
            backend.close()?;
        }
        let backend = self.copy_store(disk, copy, options)?;
        let log = self.catch_up(&backend, tail_max)?;
        let mut writer = bolt::Writer::create(&**disk, draft)?;
        export::fill(&mut writer, &backend.view()?)?;
        writer.finish()?;
        backend.close()?;
        let (sha256, bytes) = seal(&**disk, draft)?;
        Ok(Image { sha256, bytes, revision: log.end.revision, log })
    }

    /// The store as a start would find it, elsewhere.
    fn copy_store(
        &self,
        disk: &Arc<dyn Disk>,
        copy: &Path,
        options: Options,
    ) -> Result<Backend, ImageError> {
        let layout = &self.layout;
        remove(&**disk, copy)?;
        let begins = self.begins();
        let received = layout.snap.join(format!("{begins:016x}.snap.db"));
        let exists = |path: &Path| disk.exists(path).map_err(disk_error("look for", path));
        let is_of_go =
            layout.guard(&**disk).map_err(disk_error("read", &layout.guard))? == Some(false);
        let store = if is_of_go { &layout.guard } else { &layout.store };
        let has_store = exists(store)?;
        if has_store {
            if is_of_go {
                import_snapshot_db(disk, store, 0, copy, options.clone())?;
            } else {
                disk::copy(&**disk, store, copy).map_err(disk_error("copy", store))?;
            }
            let backend = Backend::open(Arc::clone(disk), copy, options.clone())?;
            if Machine::stored_index(&backend)?.get() >= begins {
                return Ok(backend);
            }
            backend.close()?;
        }
        // A leader's snapshot was being taken.
        if begins > 0 && exists(&received)? {
            import_snapshot_db(disk, &received, begins, copy, options.clone())?;
        } else if has_store || begins > 0 {
            let text = format!(
                "the store {} lacks entries before {begins}, where the log begins",
                store.display()
            );
            return Err(ImageError::Unfit(text));
        }
        Ok(Backend::open(Arc::clone(disk), copy, options)?)
    }

    fn machine(&self, backend: &Backend) -> Result<Machine, ImageError> {
        let options = MachineOptions {
            member: MemberId::new(self.replay.metadata.node_id),
            cluster: ClusterId::new(self.replay.metadata.cluster_id),
            quota_bytes: -1,
            leases: LeaseOptions::default(),
            bcrypt_cost: BCRYPT_COST,
        };
        Ok(Machine::open(backend.clone(), options)?)
    }

    /// Applies the committed entries, and at most `tail_max` of the others.
    fn catch_up(&self, backend: &Backend, tail_max: usize) -> Result<SeedState, ImageError> {
        let (mut machine, tail) = self.apply_committed(backend)?;
        let committed = point(&machine);
        apply_all(&mut machine, &tail[..tail_max.min(tail.len())], 0)?;
        backend.flush()?;
        Ok(SeedState { committed, end: point(&machine) })
    }

    /// The number of uncommitted entries that do not lead beyond a revision.
    fn tail_within(&self, backend: &Backend, revision: i64) -> Result<usize, ImageError> {
        let (mut machine, tail) = self.apply_committed(backend)?;
        let committed = machine.kv.revision();
        if committed > revision {
            let text = format!(
                "cannot stop at revision {revision}: the log is committed up to revision {committed}"
            );
            return Err(ImageError::Unfit(text));
        }
        for (count, entry) in tail.iter().enumerate() {
            apply_all(&mut machine, std::slice::from_ref(entry), 0)?;
            if machine.kv.revision() > revision {
                return Ok(count);
            }
        }
        Ok(tail.len())
    }

    /// Applies the entries that are known to be committed, and returns the others. The store has applied none of those.
    fn apply_committed(&self, backend: &Backend) -> Result<(Machine, &[Entry]), ImageError> {
        let mut machine = self.machine(backend)?;
        let consistent = machine.consistent_index().get();
        let end = self.end().index.get();
        if consistent > end {
            let text = format!(
                "the store has applied entry {consistent} but the log ends at {end}: acknowledged entries are missing from it"
            );
            return Err(ImageError::Unfit(text)); // R17
        }
        if let Some(snapshot) = &self.snapshot {
            machine.restore(snapshot.data.as_deref().unwrap_or_default())?;
        }
        let (entries, commit) =
            (&self.replay.entries, self.replay.hard_state.commit.max(consistent));
        let (committed, tail) = entries.split_at(entries.partition_point(|it| it.index <= commit));
        apply_all(&mut machine, committed, consistent)?;
        Ok((machine, tail))
    }
}

fn point(machine: &Machine) -> Point {
    let access =
        Access { revision: Some(machine.auth.revision()), enabled: machine.auth.is_enabled() };
    Point { revision: machine.kv.revision(), access }
}

fn apply_all(machine: &mut Machine, entries: &[Entry], consistent: u64) -> Result<(), StateError> {
    for batch in entries.chunks(BATCH_ENTRIES) {
        for entry in batch {
            apply(machine, entry, consistent)?;
        }
        machine.finish_batch()?;
    }
    Ok(())
}

/// An entry that the store has seen only rebuilds the membership, so that later ones find it.
fn apply(machine: &mut Machine, entry: &Entry, consistent: u64) -> Result<(), StateError> {
    let kind = entry.r#type();
    if kind == EntryType::EntryNormal {
        return match machine.apply(entry, &|_| false) {
            Ok(_) => Ok(()),
            // What a member says of itself that was to join by a change that is passed over.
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

/// The newest snapshot that a start would take: it passes over damaged ones, and the log says whether it goes back so far.
fn newest(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    marks: &[walpb::Snapshot],
) -> Result<Option<Snapshot>, ImageError> {
    let is_marked = |term, index| marks.iter().any(|mark| (mark.term, mark.index) == (term, index));
    let reports = SnapDir::new(Arc::clone(disk), &layout.snap).examine()?;
    let marked = reports.into_iter().filter(|report| is_marked(report.term, report.index));
    Ok(marked.filter_map(|report| report.content.ok()).last())
}

/// Puts the hash of what was written behind it, as `etcdctl snapshot save` does, and makes the file durable. Returns the
/// hash of the whole, and its length.
fn seal(disk: &dyn Disk, path: &Path) -> Result<(String, u64), ImageError> {
    let file = disk.open(path, Open::Write).map_err(disk_error("open", path))?;
    let mut hash = digest::Context::new(&digest::SHA256);
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut offset = 0;
    loop {
        let count = file.read_at(&mut chunk, offset).map_err(disk_error("read", path))?;
        if count == 0 {
            break;
        }
        hash.update(&chunk[..count]);
        offset += u64::try_from(count).unwrap_or(u64::MAX);
    }
    let inner = hash.clone().finish();
    hash.update(inner.as_ref());
    file.write_at(inner.as_ref(), offset).map_err(disk_error("write", path))?;
    file.sync().map_err(disk_error("sync", path))?;
    let bytes = file.len().map_err(disk_error("measure", path))?;
    Ok((base::hex(hash.finish().as_ref()), bytes))
}
