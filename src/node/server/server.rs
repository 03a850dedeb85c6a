//! The core of a member. It receives client requests and peer messages, passes them through raft
//! and the state machine, and responds. Each component has its own module:
//!
//! ```text
//!   propose, read ──> consensus owner thread ──(host)──> apply thread ──> waiters
//!   peers ───────────>        │                             │
//!                             └──(host)──> transport        ├─> snapshot, compact
//!   publish, version, corrupt, auto_compact: background tasks that make proposals
//! ```

mod appends;
mod applier;
mod apply;
mod auth;
mod auto_compact;
mod backup;
mod catch_up;
mod compact;
mod conf;
mod corrupt;
mod defrag;
mod downgrade;
mod evaluate;
mod first_election;
mod heartbeats;
mod host;
mod ids;
mod leader;
mod leases;
mod log_window;
mod marks;
mod members;
mod metrics;
mod peers;
mod propose;
mod publish;
mod read;
mod scrub;
mod settings;
mod silence;
mod snapshot;
mod start;
mod stock_members;
mod stop;
mod tokens;
mod txn_ranges;
mod v2;
mod version;
mod waiters;
mod watchers;

use std::{
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use arc_swap::ArcSwap;
use backend::Backend;
use base::{Clock, ClusterId, Index, MemberId, versions::NodeVersion};
use consensus::{Raft, Status};
use crossbeam_channel::Sender;
use disk::Disk;
use parking_lot::Mutex;
use peer::{Transport, fetch::Fetcher};
use state::{Alarms, Kv, Lessor, Membership, quota::Quota};
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use wire::etcdserverpb::ResponseHeader;

pub use self::{
    corrupt::{InitialCheckError, check_initial_hash},
    members::{MemberKind, parse_peer_urls},
    metrics::{DiskHistogram, Metrics},
    settings::{AutoCompaction, Housekeeping, LeaseCheckpoints, Settings},
    start::{Parts, StartError},
    stop::StopReason,
};
use self::{ids::Ids, waiters::Waiters};
pub(crate) use self::{
    leases::{LeaseError, batch::RENEWALS_MAX, forward::Renewed},
    metrics::GrpcMetrics,
    start::connector,
};
use crate::{auth::Accounts, expiry::Expiry, watch::Hub};

/// A cluster member, shared by the listeners and its own background tasks.
pub struct Server {
    settings: Settings,
    member: MemberId,
    cluster: ClusterId,
    /// [`Parts::version`].
    initial_version: NodeVersion,
    /// Notified by the apply thread when the cluster version or the downgrade state changes.
    versions_changed: Notify,
    clock: Arc<dyn Clock>,
    disk: Arc<dyn Disk>,
    snap_dir: PathBuf,
    /// Replaced when a snapshot from the leader is installed.
    backend: ArcSwap<Backend>,
    kv: Arc<Kv>,
    membership: Arc<Membership>,
    alarms: Arc<Alarms>,
    lessor: Arc<Lessor>,
    v2: v2::V2,
    expiry: Expiry,
    accounts: Accounts,
    quota: Quota,
    raft: Raft,
    raft_status: watch::Receiver<Status>,
    /// Set once, right after the server is constructed.
    transport: Arc<OnceLock<Transport>>,
    fetcher: Fetcher,
    ids: Ids,
    waiters: Waiters,
    readers: Arc<read::Readers>,
    /// Lease renewals waiting to be forwarded to the leader.
    renewals: mpsc::Sender<leases::batch::Waiting>,
    /// The term and sender of the last heartbeat, which raft may not have processed yet.
    last_heartbeat: watch::Sender<Option<(u64, MemberId)>>,
    silence: silence::Silence,
    /// Limits unbatched lease requests to the leader.
    lease_requests: leases::forward::Turns,
    apply: Sender<applier::Input>,
    /// Written by the apply thread after each batch.
    applied: watch::Sender<u64>,
    /// Term of the last applied entry; written by the apply thread.
    applied_term: AtomicU64,
    /// Index of the last leader snapshot installed; written by the apply thread.
    snapshot_taken: watch::Sender<u64>,
    watches: watchers::Watches,
    compaction_desired: Sender<()>,
    /// Newest revision whose compaction is complete and durable.
    compaction_finished: watch::Sender<i64>,
    /// When this member first saw the current leader.
    leader_elected: Mutex<Option<Instant>>,
    raising_nospace: AtomicBool,
    /// Set while scrubs keep failing to finish.
    scrub_failure: Mutex<Option<String>>,
    /// Number of defragmentations in progress.
    defragmenting: watch::Sender<usize>,
    /// Followers that are being sent a snapshot.
    catch_ups: Arc<catch_up::CatchUps>,
    /// Limits concurrent `Maintenance.Snapshot` streams.
    backups: Arc<Semaphore>,
    /// Limits concurrent large reads.
    large_reads: Arc<port::admission::Turns>,
    /// Set once this member is published, after which the client port may open.
    ready: watch::Sender<bool>,
    stop: watch::Sender<Option<StopReason>>,
    metrics: Metrics,
    proposals_pending: AtomicU64,
    /// Byte budget for requests that are waiting for a leader.
    leaderless: Semaphore,
    runtime: tokio::runtime::Handle,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server")
            .field("member", &self.member)
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

impl Server {
    /// The settings that the server was started with.
    pub fn config(&self) -> &Settings {
        &self.settings
    }

    pub fn member_id(&self) -> MemberId {
        self.member
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.cluster
    }

    /// Whether a restore is about to replace the key space. Clients must not read or write it until
    /// then.
    pub fn awaits_restore(&self) -> bool {
        self.settings.awaits_restore == Some(self.cluster)
    }

    pub fn kv(&self) -> &Arc<Kv> {
        &self.kv
    }

    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Active alarms.
    pub fn alarms(&self) -> &Arc<Alarms> {
        &self.alarms
    }

    /// Leases and their attached keys.
    pub fn lessor(&self) -> &Arc<Lessor> {
        &self.lessor
    }

    pub(crate) fn watches(&self) -> &Hub {
        &self.watches.hub
    }

    /// The current backend. Installing a leader's snapshot replaces it.
    pub fn backend(&self) -> Arc<Backend> {
        self.backend.load_full()
    }

    /// Raft's view: term, leader, role, commit index.
    pub fn raft_status(&self) -> Status {
        self.raft_status.borrow().clone()
    }

    /// Index of the last committed entry.
    pub fn commit(&self) -> Index {
        self.raft.commit().max(self.applied())
    }

    /// Index of the last applied entry.
    pub fn applied(&self) -> Index {
        Index::new(*self.applied.borrow())
    }

    /// The raft transport, whose routes the peer port serves.
    pub fn transport(&self) -> Option<&Transport> {
        self.transport.get()
    }

    /// Turns true once this member is published through raft.
    pub fn ready(&self) -> watch::Receiver<bool> {
        self.ready.subscribe()
    }

    /// A response header with the current revision and term.
    pub fn header(&self) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster.get(),
            member_id: self.member.get(),
            revision: self.kv.revision(),
            raft_term: self.raft_status.borrow().term.get(),
        }
    }

    /// Completes a response header from the state machine, keeping the revision at which the
    /// request was applied.
    pub fn fill(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map(|header| header.revision);
        let mut filled = self.header();
        filled.revision = revision.unwrap_or(filled.revision);
        *header = Some(filled);
    }

    /// The version of etcd that this member reports and follows. Without `--etcd-version`, it rises
    /// with the cluster version, and falls only at a restart.
    pub fn version(&self) -> NodeVersion {
        self.settings.etcd_version.unwrap_or_else(|| {
            let cluster = self.membership.cluster_release().map(NodeVersion::nearest);
            cluster.map_or(self.initial_version, |cluster| cluster.max(self.initial_version))
        })
    }

    /// The schema of this member's snapshots, such as `3.6.0`. A store without a storage version
    /// counts as 3.5. `None` while a member of 3.6 or later waits for the first cluster version.
    pub fn storage_version(&self) -> Option<String> {
        let is_decided =
            self.version() == NodeVersion::V3_5 || self.membership.cluster_release().is_some();
        let stored = self.membership.storage_version();
        let release = stored.or_else(|| is_decided.then_some(NodeVersion::V3_5.release()))?;
        Some(format!("{release}.0"))
    }

    /// `{"etcdserver":"3.5.37","etcdcluster":"3.5.0","storage":"3.5.0"}`.
    pub fn version_json(&self) -> String {
        let cluster = self.membership.cluster_version();
        let cluster = cluster.unwrap_or_else(|| "not_decided".to_owned());
        let storage = self.storage_version().unwrap_or_else(|| "unknown".to_owned());
        let server = self.version().full();
        format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{storage}"}}"#)
    }

    pub fn is_leader(&self) -> bool {
        self.raft_status.borrow().leader == Some(self.member)
    }

    /// Counts a /health response.
    pub fn count_health(&self, ok: bool) {
        let counter = if ok { &self.metrics.health_success } else { &self.metrics.health_failures };
        counter.add(1);
    }

    /// The monotonic clock.
    pub(crate) fn now(&self) -> Instant {
        self.clock.now()
    }

    fn pending(&self) -> u64 {
        self.proposals_pending.load(Ordering::Relaxed)
    }
}
