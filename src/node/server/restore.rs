//! `etcd-node restore`: builds the data directory for one member of a new cluster. The source is a
//! backup (`etcdctl snapshot save`) or a stopped member's data directory, ours or a Go etcd's.
//! Keys of both APIs, leases, users and, by default, alarms are kept; the members, cluster ID and log are new. See
//! docs/internals/etcd-behaviour.md, "Hashes and snapshots". The directory is for `etcd-node` or stock etcd.
//!
//! Everything is built under temporary names, synced, and then renamed: first the log if it is in a
//! separate directory, then `member`. If the restore is interrupted before the last rename, a node
//! refuses to start and the next restore removes the remains (docs/on-disk.md).

mod alarms;
pub mod command;
mod file;
mod owner;
mod source;
mod staging;
mod stock;
#[cfg(test)]
mod tests;
mod unpacked;
mod v2_keys;
mod version;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use backend::{Backend, Bucket};
use base::{
    ClusterId, MemberId,
    versions::{NodeVersion, Release},
};
use datadir::{GUARD, Layout, UNFINISHED, image::ImageError};
use disk::Disk;
use prost::Message;
use state::{LeaseOptions, LoadedKeys, Machine, MachineOptions, StateError};
use wal::{Wal, WalConfig, WalError, snap::SnapDir};
use wire::{
    raftpb::{ConfChange, ConfState, Entry, Snapshot, SnapshotMetadata},
    walpb,
};

pub use self::alarms::Alarms;
use self::{file::Import, owner::Owner, source::Checked, staging::Staging, unpacked::Unpacked};
pub use self::{source::RestoreSource, stock::StockVersion};
use crate::{
    config::Config,
    startup::{NewCluster, StartupError},
};

/// Why a restore failed. It leaves nothing that a node would start from.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The settings do not describe a valid cluster.
    #[error(transparent)]
    Settings(#[from] StartupError),
    /// The destination is not empty, or another restore is using it. It was not modified.
    #[error("{0}")]
    Occupied(String),
    /// The backup is damaged or unusable.
    #[error("{0}")]
    Backup(String),
    #[error(
        "a CORRUPT alarm names member {member}, the source of this data. Restore a backup with `etcd-manager restore`. To use this data anyway, stop the member and pass its data directory to `etcd-manager restore --from-snapshot`"
    )]
    CorruptSource { member: MemberId },
    #[error(
        "the source has keys, users or roles of API v2, which etcd {0} does not support. Restore it as 3.5 and run `etcd-manager migrate-v2` before you upgrade, or add --discard-v2-keys to restore only the v3 data"
    )]
    V2Unsupported(Release),
    #[error("cannot read the keys of API v2 (--discard-v2-keys restores without them)")]
    V2Keys(#[from] datadir::v2_keys::V2KeysError),
    /// The stopped member's state cannot be read. Its directory is unchanged.
    #[error("read the stopped member")]
    Member(#[from] ImageError),
    /// The state cannot be read, or the store cannot be written.
    #[error("restore the state")]
    State(#[from] StateError),
    #[error("write the database")]
    Database(#[from] bolt::BoltError),
    #[error("create the log")]
    Log(#[from] WalError),
    /// A file operation failed. `what` is its verb.
    #[error("{what} {}", path.display())]
    Disk {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

impl RestoreError {
    const fn is_damage(&self) -> bool {
        match self {
            Self::Member(error) => error.is_damage(),
            error => matches!(error, Self::State(StateError::Damaged(_))),
        }
    }
}

fn disk_error(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> RestoreError {
    move |source| RestoreError::Disk { what, path: path.to_owned(), source }
}

/// How many entries the source's cluster is assumed to have added, at most, after the source was
/// made.
const INDEX_MARGIN: u64 = 1_000_000_000_000;

/// Options of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub struct RestoreOptions {
    /// `--skip-hash-check`: neither requires nor verifies the trailing checksum.
    pub skip_hash_check: bool,
    /// `--bump-revision` with `--mark-compacted`.
    pub bump: Option<u64>,
    /// `--for-etcd`: the stock etcd that will run on the directory, instead of `etcd-node`.
    pub stock: Option<StockVersion>,
    /// `--etcd-version`: the version of the new cluster.
    pub version: Option<NodeVersion>,
    /// `--bump-index`: the minimum number of raft indexes to skip after the first entries. Unless
    /// it is 0, the log also starts well above the source's index.
    pub index_bump: u64,
    /// `--clear-alarms` and `--source-member`.
    pub alarms: Alarms,
    /// `--discard-v2-keys`.
    pub discard_v2_keys: bool,
    /// `--disable-auth`.
    pub disable_auth: bool,
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// Notes for the operator, one line each.
    pub notes: Vec<String>,
    pub member: MemberId,
    pub cluster: ClusterId,
    /// The revision of the restored key space.
    pub revision: i64,
}

/// Restores `source` into the data directory named in `config`. `cache` is `--import-cache`.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(
    disk: &Arc<dyn Disk>,
    source: &RestoreSource,
    config: &Config,
    options: RestoreOptions,
    cache: Option<&Path>,
) -> Result<Restored, RestoreError> {
    let new = NewCluster::checked(config)?;
    let layout = Layout::new(&config.data_dir, &config.wal_dir);
    let owner =
        Owner::find(&**disk, &layout).map_err(disk_error("find the owner of", &layout.data))?;
    let staging = Staging::begin(&**disk, &layout)?;
    let unfinished = &staging.at;
    let give = |made: &[&Path]| {
        owner.give(&**disk, made).map_err(disk_error("change the owner of", &unfinished.member))
    };
    // A retry takes the owner from the data directory.
    give(&[])?;
    let unpacked = Unpacked::of(&**disk, source, &layout.data)?;
    let source = unpacked.as_ref().map_or(source, Unpacked::source);
    let source = source.check(disk, options.skip_hash_check)?;

    for directory in [&unfinished.snap, &unfinished.kv] {
        disk.create_dir_all(directory).map_err(disk_error("create the directory", directory))?;
    }
    if options.stock.is_none() {
        disk::replace(&**disk, &unfinished.guard, GUARD.as_bytes())
            .map_err(disk_error("write", &unfinished.guard))?;
    }
    let work = Work { disk, new: &new, at: unfinished, config, cache };
    let (snapshot, revision, notes) = work.fill_store(&source, options)?;
    work.make_log(&snapshot)?;
    drop(source);
    drop(unpacked);

    let made = std::iter::once(unfinished.member.as_path()).chain(staging.outside_wal());
    give(&made.collect::<Vec<_>>())?;
    staging.commit()?;
    Ok(Restored { notes, member: new.member, cluster: new.cluster, revision })
}

fn unfinished_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(UNFINISHED);
    path.with_file_name(name)
}

/// The inputs for building the store and the log in the staging directory.
struct Work<'a> {
    disk: &'a Arc<dyn Disk>,
    new: &'a NewCluster,
    at: &'a Layout,
    config: &'a Config,
    cache: Option<&'a Path>,
}

impl Work<'_> {
    /// Imports the keys, removes the old cluster's membership, and applies the new log's first
    /// entries. Returns the resulting snapshot, the revision and notes for the operator.
    fn fill_store(
        &self,
        source: &Checked<'_>,
        desired: RestoreOptions,
    ) -> Result<(Snapshot, i64, Vec<String>), RestoreError> {
        let RestoreOptions { bump, stock, version: chosen, index_bump, alarms, .. } = desired;
        let mut options = self.config.settings.backend.clone();
        // For stock etcd the store is temporary.
        options.sync &= stock.is_none();
        let store = &self.at.store;
        // The keys then go straight from a snapshot to the database, which saves a copy of them.
        let keys = source.snapshot(&**self.disk).filter(|_| stock.is_some());
        let mode = if keys.is_some() { Import::WithoutKeys } else { Import::Whole(self.cache) };
        let (imported, v2_keys) =
            source.import(self.disk, store, options.clone(), mode, desired.discard_v2_keys)?;
        self.disk.sync_dir(&self.at.kv).map_err(disk_error("sync", &self.at.kv))?;
        let v2_note = v2_keys::check(&v2_keys, desired)?;
        let open = || Backend::open(Arc::clone(self.disk), store, options);
        let backend = open().map_err(StateError::from)?;
        match chosen {
            Some(chosen) => version::record(&backend, chosen)?,
            None => version::forget_newer(&backend)?,
        }
        let mut notes = alarms.apply(&backend)?;
        notes.extend(v2_note);
        let source_index = applied_index(&backend)?;
        state::renew(&backend, bump)?;
        if desired.disable_auth {
            state::disable_auth(&backend)?;
        }
        // The first entries only add members, so the keys need no index.
        let no_keys = LoadedKeys::read(|_| Ok(()))?;
        let mut machine = Machine::open_with(
            backend.clone(),
            MachineOptions {
                member: self.new.member,
                cluster: self.new.cluster,
                quota_bytes: -1,
                leases: LeaseOptions::default(),
                bcrypt_cost: self.config.settings.auth.bcrypt_cost,
            },
            Some(no_keys),
        )?;
        let mut metadata = SnapshotMetadata::default();
        for entry in self.new.first_entries().0 {
            let change = ConfChange::decode(entry.data.clone().unwrap_or_default());
            let change = change.map_err(|error| StateError::Damaged(error.to_string()))?;
            metadata.conf_state.voters.push(change.node_id);
            (metadata.index, metadata.term) = (entry.index, entry.term);
            machine.apply_conf_change(&entry, &change, &metadata.conf_state)?;
        }
        if index_bump > 0 {
            metadata.index += index_bump.max(source_index + INDEX_MARGIN);
            let (index, term) = (metadata.index, metadata.term);
            machine.pass_over(&Entry { index, term, ..Entry::default() })?;
        }
        machine.finish_batch()?;
        let revision = machine.kv.revision().max(imported);
        let v2 = v2_keys::add(machine.v2_snapshot()?, &v2_keys, revision, desired)?;
        drop(machine);
        match stock {
            Some(stock) => stock.convert(&**self.disk, &backend, keys, self.at)?,
            None => backend.close().map_err(StateError::from)?,
        }
        Ok((Snapshot { data: Some(v2.into()), metadata }, revision, notes))
    }

    /// Creates a log with a snapshot after its first entries, so that members who join later
    /// receive the state.
    fn make_log(&self, snapshot: &Snapshot) -> Result<(), RestoreError> {
        let SnapshotMetadata { conf_state, index, term } = &snapshot.metadata;
        let ids =
            walpb::Metadata { node_id: self.new.member.get(), cluster_id: self.new.cluster.get() };
        let config = WalConfig { sync: self.config.sync, ..WalConfig::default() };
        let mut wal = Wal::create(Arc::clone(self.disk), &self.at.wal, ids, config)?;
        let (entries, mut hard_state) = self.new.first_entries();
        hard_state.vote = voted(conf_state);
        wal.append(&entries, Some(&hard_state), true)?;
        SnapDir::new(Arc::clone(self.disk), &self.at.snap).save(snapshot)?;
        let mark =
            walpb::Snapshot { index: *index, term: *term, conf_state: Some(conf_state.clone()) };
        wal.mark_snapshot(&mark)?;
        // After skipped indexes, the log looks as if a leader had sent the snapshot.
        hard_state.commit = *index;
        wal.append(&[], Some(&hard_state), true)?;
        Ok(())
    }
}

/// The index of the last entry that the source's cluster applied to the store, or 0 if it has none.
fn applied_index(backend: &Backend) -> Result<u64, StateError> {
    let row = backend.get(Bucket::Meta, b"consistent_index")?;
    let index = row.and_then(|bytes| Some(i64::from_be_bytes(*bytes.first_chunk()?)));
    Ok(index.and_then(|index| u64::try_from(index).ok()).unwrap_or(0))
}

/// As in etcd, every member has voted for the first one in the term of the first entries.
fn voted(conf_state: &ConfState) -> u64 {
    conf_state.voters.first().copied().unwrap_or_default()
}
