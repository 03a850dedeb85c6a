//! `etcd-node restore`: a data dir for one member of a new cluster, made of a backup (`etcdctl snapshot save`) or of a stopped
//! member's data dir, of a real etcd or ours. Keys, leases, users and alarms stay; members, cluster and log are new.
//! Facts: docs/etcd-behaviour.md, "Hashes and snapshots".
//!
//! All is made under other names, made durable, and renamed at the end: first the log if it lies elsewhere, then `member`.
//! Cut off before the last rename it leaves nothing that starts, a start reports that, and the next restore removes it
//! (docs/on-disk.md).

pub mod command;
mod file;
mod owner;
mod source;
mod staging;
#[cfg(test)]
mod tests;
mod unpacked;
mod version;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use backend::Backend;
use base::{ClusterId, MemberId};
use datadir::{GUARD, Layout, UNFINISHED, image::ImageError};
use disk::Disk;
use prost::Message;
use state::{LeaseOptions, Machine, MachineOptions, StateError};
use wal::{Wal, WalConfig, WalError, snap::SnapDir};
use wire::{
    raftpb::{ConfChange, ConfState, Snapshot, SnapshotMetadata},
    walpb,
};

pub use self::source::Source;
use self::{owner::Owner, source::Checked, staging::Staging, unpacked::Unpacked};
use crate::{
    config::Config,
    startup::{NewCluster, StartupError},
};

/// Why there is no data dir. Nothing that starts was left.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The settings do not make a cluster. Correct them.
    #[error(transparent)]
    Settings(#[from] StartupError),
    /// Something is where the data would go. Name another place; it was not touched.
    #[error("{0}")]
    Occupied(String),
    /// The backup is not what was saved. Take another one.
    #[error("{0}")]
    Backup(String),
    /// The stopped member's state cannot be had. Its dir is as it was.
    #[error("read the stopped member")]
    Member(#[from] ImageError),
    /// Its state cannot be read, or the store cannot be made.
    #[error("restore the state")]
    State(#[from] StateError),
    /// The log cannot be made.
    #[error("make the log")]
    Log(#[from] WalError),
    /// The file system failed.
    #[error("{what} {}", path.display())]
    Disk {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
}

fn disk_error(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> RestoreError {
    move |source| RestoreError::Disk { what, path: path.to_owned(), source }
}

/// How it is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    /// `--skip-hash-check`: the checksum behind it is not asked for, nor looked at.
    pub skip_hash_check: bool,
    /// `--bump-revision` with `--mark-compacted`.
    pub bump: Option<u64>,
}

/// What was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The member that the dir is of.
    pub member: MemberId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The revision that it begins with.
    pub revision: i64,
}

/// Makes the data dir that the settings name.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(
    disk: &Arc<dyn Disk>,
    source: &Source,
    config: &Config,
    terms: Terms,
) -> Result<Restored, RestoreError> {
    let new = NewCluster::checked(config)?;
    let layout = Layout::new(&config.data_dir, &config.wal_dir);
    let owner =
        Owner::find(&**disk, &layout).map_err(disk_error("look at the owner of", &layout.data))?;
    let staging = Staging::begin(&**disk, &layout)?;
    let unfinished = &staging.at;
    let give = |made: &[&Path]| {
        owner.give(&**disk, made).map_err(disk_error("change the owner of", &unfinished.member))
    };
    // A retry takes the owner from the data directory.
    give(&[])?;
    let unpacked = Unpacked::of(&**disk, source, &layout.data)?;
    let source = unpacked.as_ref().map_or(source, Unpacked::source);
    let source = source.check(disk, terms.skip_hash_check)?;

    for folder in [&unfinished.snap, &unfinished.kv] {
        disk.create_dir_all(folder).map_err(disk_error("make the folder", folder))?;
    }
    disk::replace(&**disk, &unfinished.guard, GUARD.as_bytes())
        .map_err(disk_error("write", &unfinished.guard))?;
    let work = Work { disk, new: &new, at: unfinished, config };
    let (snapshot, revision) = work.fill_store(&source, terms.bump)?;
    work.make_log(&snapshot)?;
    drop(source);
    drop(unpacked);

    let made = std::iter::once(unfinished.member.as_path()).chain(staging.outside_wal());
    give(&made.collect::<Vec<_>>())?;
    staging.commit()?;
    Ok(Restored { member: new.member, cluster: new.cluster, revision })
}

fn beside(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(UNFINISHED);
    path.with_file_name(name)
}

/// The making.
struct Work<'a> {
    disk: &'a Arc<dyn Disk>,
    new: &'a NewCluster,
    at: &'a Layout,
    config: &'a Config,
}

impl Work<'_> {
    /// Imports the keys, has the store forget its old cluster, and applies to it what the new log begins with. Returns the
    /// snapshot of that moment and the revision.
    fn fill_store(
        &self,
        source: &Checked<'_>,
        bump: Option<u64>,
    ) -> Result<(Snapshot, i64), RestoreError> {
        let options = self.config.settings.backend.clone();
        let store = &self.at.store;
        source.import(self.disk, store, options.clone())?;
        let open = || Backend::open(Arc::clone(self.disk), store, options);
        let backend = open().map_err(StateError::from)?;
        version::forget_newer(&backend)?;
        state::renew(&backend, bump)?;
        let mut machine = Machine::open(
            backend.clone(),
            MachineOptions {
                member: self.new.member,
                cluster: self.new.cluster,
                quota_bytes: -1,
                leases: LeaseOptions::default(),
                bcrypt_cost: self.config.settings.auth.bcrypt_cost,
            },
        )?;
        let mut metadata = SnapshotMetadata::default();
        for entry in self.new.first_entries().0 {
            let change = ConfChange::decode(entry.data.clone().unwrap_or_default());
            let change = change.map_err(|error| StateError::Damaged(error.to_string()))?;
            metadata.conf_state.voters.push(change.node_id);
            (metadata.index, metadata.term) = (entry.index, entry.term);
            machine.apply_conf_change(&entry, &change, &metadata.conf_state)?;
        }
        machine.finish_batch()?;
        let v2 = machine.v2_snapshot()?;
        let revision = machine.kv.revision();
        drop(machine);
        backend.close().map_err(StateError::from)?;
        Ok((Snapshot { data: Some(v2.into()), metadata }, revision))
    }

    /// A log that begins behind the first entries, so that whoever joins later is sent the state.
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
        Ok(())
    }
}

/// As with etcd all members have voted for the first of them in the term of the first entries.
fn voted(conf_state: &ConfState) -> u64 {
    conf_state.voters.first().copied().unwrap_or_default()
}
