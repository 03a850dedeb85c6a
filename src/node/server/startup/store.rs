//! Opens the store and the state machine on it. Finishes installing a received snapshot if a crash
//! interrupted that.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use backend::{Backend, Inspection, Options};
use base::{ClusterId, ErrorChain, Index, MemberId};
use datadir::{import_snapshot_db, install_store, is_store, received_index};
use state::{LeaseOptions, LoadedKeys, Machine, MachineOptions, StateError};
use wire::raftpb;

use super::{Start, StartupError, Surroundings, verify::Verified};
use crate::config::Config;

#[derive(Debug)]
pub(super) struct Opened {
    pub(super) backend: Backend,
    pub(super) machine: Machine,
}

/// Returns the options for a member's store, with hooks for metrics and failure reports.
#[must_use]
pub fn store_options(config: &Config, around: &Surroundings) -> Options {
    let commits = Arc::clone(&around.metrics.backend_commit);
    Options {
        clock: Arc::clone(&around.clock),
        on_commit: Some(Arc::new(move |took| commits.observe(took))),
        on_failure: Some(Arc::clone(&around.on_store_failure)),
        ..config.settings.backend.clone()
    }
}

/// The state of the store's file.
enum DataDirState {
    Intact(Box<Opened>),
    /// `what` describes the damage. The file moves to `aside` once a replacement exists.
    Damaged {
        what: String,
        aside: PathBuf,
    },
    Nothing,
}

/// The key space cannot be rebuilt from the data directory.
pub(super) struct Lost {
    pub(super) why: String,
    /// Where a damaged store moves once a replacement exists.
    pub(super) aside: Option<PathBuf>,
}

impl Start<'_> {
    /// Opens or creates the store, and loads the state machine from it.
    pub(super) fn open_store(
        &self,
        member: MemberId,
        cluster: ClusterId,
    ) -> Result<Opened, StartupError> {
        self.open_store_with(member, cluster, None)
    }

    fn open_store_with(
        &self,
        member: MemberId,
        cluster: ClusterId,
        keys: Option<LoadedKeys>,
    ) -> Result<Opened, StartupError> {
        let disk = Arc::clone(&self.around.disk);
        let backend =
            Backend::open(disk, &self.layout.store, store_options(self.config, self.around))
                .map_err(StartupError::Store)?;
        tracing::info!(store_format = backend::FORMAT, "opened the store");
        self.defragment(&backend)?;
        let half_up = self.config.settings.election.as_millis() * 3;
        let ttl_min_seconds = i64::try_from(half_up.div_ceil(2000)).unwrap_or(i64::MAX);
        let persist_checkpoints = self.config.settings.lease_checkpoints.kept;
        let options = MachineOptions {
            member,
            cluster,
            quota_bytes: self.config.settings.quota_backend_bytes,
            leases: LeaseOptions { ttl_min_seconds, persist_checkpoints },
            bcrypt_cost: self.config.settings.auth.bcrypt_cost,
        };
        let machine = Machine::open_with(backend.clone(), options, keys)?;
        Ok(Opened { backend, machine })
    }

    /// `--experimental-bootstrap-defrag-threshold-megabytes`.
    fn defragment(&self, backend: &Backend) -> Result<(), StartupError> {
        let threshold = self.config.before.defrag_threshold_bytes;
        let sizes = backend.sizes();
        let free = sizes.total_bytes.saturating_sub(sizes.in_use_bytes);
        if threshold == 0 || free < threshold {
            return Ok(());
        }
        tracing::info!(free_bytes = free, "defragmenting the store before the start");
        backend.defragment().map_err(StartupError::Store)
    }

    /// Returns the path of the received snapshot with this index.
    fn received(&self, index: u64) -> PathBuf {
        self.layout.snap.join(format!("{index:016x}.snap.db"))
    }

    /// Opens the store that belongs to the newest snapshot. If the store is older, the snapshot's
    /// installation was interrupted, and its received database replaces the store.
    pub(super) fn recover_store(
        &self,
        member: MemberId,
        cluster: ClusterId,
        newest: Option<&raftpb::Snapshot>,
        verified: Verified,
    ) -> Result<Result<Opened, Lost>, StartupError> {
        let index = newest.map_or(0, |snapshot| snapshot.metadata.index);
        let store = self.layout.store.display();
        let (aside, why) = match self.check_store(member, cluster, verified)? {
            DataDirState::Intact(opened) => {
                let consistent = opened.machine.consistent_index();
                if consistent >= Index::new(index) {
                    return Ok(Ok(*opened));
                }
                opened.backend.close().map_err(StartupError::Store)?;
                let why = format!(
                    "the store {store} has entries up to {consistent} but the log begins after {index}: the entries in between are lost"
                );
                (None, why)
            }
            DataDirState::Damaged { what, aside } => {
                let why = format!(
                    "the store {store} is damaged ({what}), and the log begins after entry {index}"
                );
                (Some(aside), why)
            }
            DataDirState::Nothing => {
                let why = format!(
                    "database file ({store}) of the backend is missing, and the log begins after entry {index}"
                );
                (None, why)
            }
        };
        if index == 0 {
            if let Some(aside) = &aside {
                self.set_aside(aside)?;
            }
            tracing::warn!(%store, "the store is missing; it is rebuilt from the log, which is complete");
            return self.open_store(member, cluster).map(Ok);
        }
        let received = self.received(index);
        let exists = self.around.disk.exists(&received);
        if exists.map_err(StartupError::disk("look for", &received))? {
            match self.take_received(member, cluster, index, aside.as_deref()) {
                Err(StartupError::State(StateError::Damaged(what))) => {
                    tracing::error!(what, file = %received.display(), "the received snapshot is damaged");
                }
                taken => return taken.map(Ok),
            }
        }
        Ok(Err(Lost { why, aside }))
    }

    /// Opens the store if it exists and is intact.
    fn check_store(
        &self,
        member: MemberId,
        cluster: ClusterId,
        verified: Verified,
    ) -> Result<DataDirState, StartupError> {
        let store = &self.layout.store;
        if !self.around.disk.exists(store).map_err(StartupError::disk("look for", store))? {
            return Ok(DataDirState::Nothing);
        }
        if let Some(what) = verified.damage {
            return self.damaged(what);
        }
        self.begin_reading();
        let opened = self.open_store_with(member, cluster, verified.keys);
        self.end_reading();
        match opened {
            Ok(opened) => Ok(DataDirState::Intact(Box::new(opened))),
            Err(error) => self.damage().map_or(Err(error), |what| self.damaged(what)),
        }
    }

    /// Reports damage, and leaves the note so that the next start checks the store before reading
    /// it.
    fn damaged(&self, what: String) -> Result<DataDirState, StartupError> {
        tracing::error!(what, store = %self.layout.store.display(), "the key space is damaged");
        self.begin_reading();
        let aside = self.aside(&what)?;
        Ok(DataDirState::Damaged { what, aside })
    }

    /// Replaces the store with a received snapshot's database. A damaged store is moved aside
    /// first.
    pub(super) fn take_received(
        &self,
        member: MemberId,
        cluster: ClusterId,
        index: u64,
        aside: Option<&Path>,
    ) -> Result<Opened, StartupError> {
        let received = self.received(index);
        tracing::info!(from = %received.display(), "installing the received snapshot");
        let disk = &self.around.disk;
        let incoming = if is_store(&**disk, &received) {
            Inspection::open(&**disk, &received)
                .map_err(|error| StateError::Damaged(ErrorChain(&error).to_string()))?;
            received
        } else {
            let incoming = self.layout.store.with_extension("incoming");
            import_snapshot_db(
                disk,
                &received,
                index,
                &incoming,
                store_options(self.config, self.around),
            )?;
            incoming
        };
        if let Some(aside) = aside {
            self.set_aside(aside)?;
        }
        install_store(&**disk, &incoming, &self.layout.store)
            .map_err(StartupError::disk("rename the imported store to", &self.layout.store))?;
        self.open_store(member, cluster)
    }

    /// Removes the files of interrupted transfers, and received snapshots up to `newest`. Failures
    /// are only logged.
    pub(super) fn sweep(&self, newest: u64) {
        let Ok(items) = self.around.disk.list(&self.layout.snap) else { return };
        for item in items {
            let is_stale = received_index(&item.name).is_some_and(|index| index <= newest);
            let is_draft = item.name.starts_with("tmp") || item.name.ends_with(".snap.tmp");
            if item.is_dir || !(is_stale || is_draft) {
                continue;
            }
            match self.around.disk.remove_file(&item.path) {
                Ok(()) => {
                    tracing::info!(path = %item.path.display(), "removed an unfinished snapshot");
                }
                Err(error) => {
                    tracing::warn!(%error, path = %item.path.display(), "cannot remove an unfinished snapshot");
                }
            }
        }
    }
}
