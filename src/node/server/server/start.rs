//! Starts the server: the raft owner thread, the apply thread, the transport and the background
//! tasks.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock, atomic::AtomicU64},
    thread,
    time::UNIX_EPOCH,
};

use arc_swap::ArcSwap;
use backend::Backend;
use base::{
    Clock, ClusterId, MemberId, limits,
    versions::{NodeVersion, Version},
};
use consensus::{Config, ConsensusError, Durable, Raft};
use crossbeam_channel::Receiver;
use disk::Disk;
use parking_lot::Mutex;
use peer::{
    Connector, SnapshotDirectory, Transport, TransportConfig, fetch::Fetcher, urls::PeerUrlError,
};
use port::admission::Turns;
use state::{Machine, quota::Quota};
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use wire::raftpb;

use super::{
    Metrics, Server, Settings,
    appends::Appends,
    applier::{Applier, Input},
    apply, auto_compact, backup, compact, corrupt, downgrade, first_election,
    heartbeats::Heartbeats,
    host::Outlets,
    ids::Ids,
    leader, leases,
    log_window::LogWindow,
    marks,
    peers::Events,
    propose, publish, read, scrub, stock_members, v2, version,
    waiters::Waiters,
    watchers::{self, Watches},
};
use crate::{
    auth::Accounts,
    expiry::Expiry,
    managed::{Forbidden, Managed},
};

/// The components that startup opened or created.
#[derive(Debug)]
pub struct Parts {
    /// The file system.
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    /// The member ID from the WAL metadata.
    pub member: MemberId,
    /// The cluster ID from the WAL metadata.
    pub cluster: ClusterId,
    /// The version that this member follows at the start.
    pub version: NodeVersion,
    /// `DATA/member/snap`.
    pub snap_dir: PathBuf,
    /// The opened store.
    pub backend: Backend,
    /// The state machine, restored from the newest `.snap`.
    pub machine: Machine,
    /// The log.
    pub durable: Durable,
    /// The raft configuration.
    pub raft: Config,
    /// IDs and peer URLs of members that a joining member must contact before its log lists them.
    pub remotes: Vec<(MemberId, Vec<String>)>,
    /// The member record, if the data directory is managed.
    pub managed: Option<Managed>,
    /// Updated by the WAL and the backend, and read by /metrics.
    pub metrics: Metrics,
}

/// Why a member could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Raft rejected the state on disk.
    #[error("start raft")]
    Raft(#[source] ConsensusError),
    /// One of this member's peer URLs is invalid.
    #[error("start the peer transport")]
    Transport(#[source] PeerUrlError),
    /// The member record of a managed data directory is unusable.
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    /// No thread could be started.
    #[error("start a thread")]
    Thread(#[source] std::io::Error),
}

impl Server {
    /// Starts the member. The peer port may be served immediately, and the client port once
    /// [`Server::ready`].
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(settings: Settings, parts: Parts) -> Result<Arc<Self>, StartError> {
        let (apply, work) = crossbeam_channel::bounded(limits::APPLY_QUEUE_MAX);
        let (renewals, to_renew) = mpsc::channel(leases::batch::WAITING_MAX);
        let (compaction_desired, compactions) = crossbeam_channel::bounded(1);
        let outlets = outlets(&settings, &parts, apply.clone())?;
        let readers = Arc::clone(&outlets.readers);
        let (stop, transport) = (outlets.stop.clone(), Arc::clone(&outlets.transport));
        let v2 = v2::V2::new(&parts.machine.v2, outlets.appends.clone(), &parts.clock);
        let (snapshot, applied) = (parts.durable.snapshot.clone(), parts.durable.applied.get());
        let first_election = parts.raft.fast_forward_election.then_some(parts.raft.election_ticks);
        let (raft, _owner) =
            Raft::start(parts.raft, parts.durable, outlets).map_err(StartError::Raft)?;
        let machine = parts.machine.with_learners_max(settings.max_learners);
        let server = Arc::new(Self {
            fetcher: Fetcher::new(connector(&settings)),
            quota: Quota::new(settings.quota_backend_bytes),
            accounts: Accounts::new(&settings.auth, &machine.auth, settings.cores),
            large_reads: Turns::new(settings.cores),
            expiry: Expiry::new(&machine.lessor, settings.lease_checkpoints.made),
            lease_requests: leases::forward::Turns::new(settings.lease_requests),
            silence: super::silence::Silence::new(settings.election, settings.heartbeat),
            settings,
            ids: Ids::new(parts.member.get(), milliseconds(parts.clock.as_ref())),
            member: parts.member,
            cluster: parts.cluster,
            initial_version: parts.version,
            versions_changed: Notify::new(),
            clock: parts.clock,
            disk: parts.disk,
            snap_dir: parts.snap_dir,
            backend: ArcSwap::from_pointee(parts.backend),
            kv: Arc::clone(&machine.kv),
            membership: Arc::clone(&machine.membership),
            alarms: Arc::clone(&machine.alarms),
            lessor: Arc::clone(&machine.lessor),
            v2,
            raft_status: raft.status(),
            raft,
            transport,
            waiters: Waiters::new(),
            readers,
            renewals,
            last_heartbeat: watch::Sender::default(),
            apply,
            applied: watch::Sender::new(applied),
            applied_term: AtomicU64::new(0),
            snapshot_taken: watch::Sender::new(0),
            watches: Watches::new(&machine),
            compaction_desired,
            compaction_finished: watch::Sender::new(machine.kv.compaction_finished()),
            leader_elected: Mutex::new(None),
            raising_nospace: false.into(),
            scrub_failure: Mutex::default(),
            defragmenting: watch::Sender::new(0),
            catch_ups: Arc::default(),
            backups: Arc::new(Semaphore::new(backup::BACKUPS_MAX)),
            ready: watch::Sender::new(false),
            stop,
            metrics: parts.metrics,
            proposals_pending: AtomicU64::new(0),
            leaderless: Semaphore::new(propose::WAITING_BYTES_MAX),
            runtime: tokio::runtime::Handle::current(),
        });
        server.meet_peers(&parts.remotes)?;
        server.spawn_applier(machine, snapshot, applied, work)?;
        server.spawn_workers(compactions)?;
        server.spawn_tasks(to_renew);
        server.spawn_for_some(parts.managed.as_ref(), first_election);
        Ok(server)
    }

    /// Starts the apply thread. `snapshot` is the newest `.snap`. `applied` is its index, or the
    /// store's index if that is later.
    fn spawn_applier(
        self: &Arc<Self>,
        machine: Machine,
        snapshot: raftpb::SnapshotMetadata,
        applied: u64,
        work: Receiver<Input>,
    ) -> Result<(), StartError> {
        self.take_tokens(&machine);
        let applier = Applier {
            server: Arc::clone(self),
            machine: machine.with_stock_members(stock_members::Survey::new(self)),
            index: applied,
            term: snapshot.term,
            conf_state: snapshot.conf_state,
            snapshot_index: snapshot.index,
            snapshot_bytes: 0,
            replay_bytes: 0,
            log: LogWindow::new(snapshot.index, self.settings.catch_up_entries),
            compacted_revision: self.kv.compacted(),
            announced_version: None,
        };
        spawn_thread("apply", move || apply::run(applier, &work))
    }

    fn spawn_workers(self: &Arc<Self>, compactions: Receiver<()>) -> Result<(), StartError> {
        let compactor = Arc::clone(self);
        spawn_thread("compact", move || compact::run(&compactor, &compactions))?;
        let delivery = Arc::clone(self);
        spawn_thread("watch", move || watchers::run(&delivery))
    }

    fn meet_peers(self: &Arc<Self>, remotes: &[(MemberId, Vec<String>)]) -> Result<(), StartError> {
        let Version { release, patch } = self.version().version();
        let config = TransportConfig {
            member: self.member,
            cluster: self.cluster,
            urls: self.settings.peer_urls.clone(),
            server_version: semver::Version::new(
                release.major.into(),
                release.minor.into(),
                patch.into(),
            ),
            connector: connector(&self.settings),
            timeouts: self.settings.peer_timeouts,
            snapshots: SnapshotDirectory {
                path: self.snap_dir.clone(),
                disk: Arc::clone(&self.disk),
                clock: Arc::clone(&self.clock),
                times: Arc::clone(&self.metrics.received_files),
            },
            clock: Arc::clone(&self.clock),
        };
        let events = Arc::new(Events(Arc::clone(self)));
        let transport = Transport::new(config, events).map_err(StartError::Transport)?;
        for (id, urls) in remotes.iter().filter(|(id, _)| *id != self.member) {
            transport.add_remote(*id, urls);
        }
        for member in self.membership.members() {
            if member.id != self.member {
                transport.add_peer(member.id, &member.peer_urls);
            }
        }
        // This is the only writer, so it cannot fail.
        drop(self.transport.set(transport));
        Ok(())
    }

    fn spawn_tasks(self: &Arc<Self>, to_renew: mpsc::Receiver<leases::batch::Waiting>) {
        tokio::spawn(read::run(Arc::clone(self)));
        tokio::spawn(leader::watch(Arc::clone(self)));
        tokio::spawn(leases::watch_for_leadership(Arc::clone(self)));
        tokio::spawn(leases::run(Arc::clone(self)));
        tokio::spawn(leases::batch::run(Arc::clone(self), to_renew));
        tokio::spawn(watchers::watch_for_leader(Arc::clone(self)));
        tokio::spawn(publish::run(Arc::clone(self)));
        tokio::spawn(version::run(Arc::clone(self)));
        tokio::spawn(auto_compact::run(Arc::clone(self)));
        tokio::spawn(corrupt::run(Arc::clone(self)));
        tokio::spawn(scrub::run(Arc::clone(self)));
        tokio::spawn(downgrade::run(Arc::clone(self)));
        tokio::spawn(v2::expire_keys(Arc::clone(self)));
    }

    /// Starts the optional tasks: high-water marks for a managed data directory, and the fast first
    /// election.
    fn spawn_for_some(self: &Arc<Self>, managed: Option<&Managed>, first_election: Option<usize>) {
        if let Some(managed) = managed {
            tokio::spawn(marks::run(Arc::clone(self), managed.record()));
        }
        if let Some(ticks) = first_election {
            tokio::spawn(first_election::run(Arc::clone(self), ticks));
        }
    }

    /// The path of the store: `DATA/member/kv/state.redb`.
    pub(super) fn kv_path(&self) -> PathBuf {
        self.snap_dir.with_file_name("kv").join("state.redb")
    }
}

fn outlets(
    settings: &Settings,
    parts: &Parts,
    apply: crossbeam_channel::Sender<Input>,
) -> Result<Outlets, StartError> {
    Ok(Outlets {
        transport: Arc::new(OnceLock::new()),
        apply,
        readers: Arc::default(),
        stop: watch::Sender::new(None),
        heartbeats: Heartbeats::new(&parts.clock, &parts.metrics, settings.heartbeat),
        appends: settings.enable_v2.then(|| Appends::new(&parts.clock)),
        record_writer: parts.managed.as_ref().map(Managed::record_writer).transpose()?,
    })
}

/// Milliseconds since the Unix epoch.
fn milliseconds(clock: &dyn Clock) -> u64 {
    let since = clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(0)
}

/// Creates the peer connector, with etcd's dial timeout.
pub(crate) fn connector(settings: &Settings) -> Connector {
    let dial_timeout = std::time::Duration::from_secs(1) + settings.election;
    Connector::new(dial_timeout, settings.peer_tls.clone())
}

fn spawn_thread(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), StartError> {
    thread::Builder::new().name(name.to_owned()).spawn(run).map_err(StartError::Thread)?;
    Ok(())
}
