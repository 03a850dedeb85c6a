//! Prepares a member to run: examines the data directory, then bootstraps a cluster, joins one or
//! restarts from the log. The directory of a stock etcd is converted first. Every possible check is done before anything is modified.
//!
//! | log | `--initial-cluster-state` | what happens |
//! |---|---|---|
//! | present | (ignored) | `restart`: ids and members come from the log |
//! | present, `--force-new-cluster` | (ignored) | `restart`, and `force` truncates the log and removes all other members |
//! | none | `new` | `bootstrap`: the log begins with all members of `--initial-cluster` |
//! | none | `existing` | `join`: ids come from the running members, the log from the leader |

mod bootstrap;
mod convert;
mod damage;
mod data_dir;
mod error;
mod force;
mod from_peer;
mod join;
mod log;
mod restart;
mod store;
mod v2_data;
mod verify;

use std::{borrow::Cow, sync::Arc};

use base::{Clock, ClusterId, Index, MemberId, Term, versions::NodeVersion};
use consensus::Durable;
use datadir::Layout;
use disk::{Disk, DiskLock};
use lineage::{EntryId, LogPosition};
use peer::fetch::Fetcher;
use wal::WalConfig;
use wire::raftpb;

pub(crate) use self::bootstrap::NewCluster;
use self::data_dir::DataDirState;
pub use self::{damage::note_clean_stop, error::StartupError, store::store_options};
use crate::{
    config::{Config, InitialState, MemberSource},
    discovery,
    managed::Managed,
    server::{Metrics, Parts},
};

/// The external dependencies of a start.
#[derive(Clone)]
pub struct Surroundings {
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    /// Sends requests to the other members.
    pub fetcher: Fetcher,
    /// Updated by the log and the store.
    pub metrics: Metrics,
    /// Called when the store has failed permanently.
    pub on_store_failure: backend::FailureHook,
}

impl std::fmt::Debug for Surroundings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Surroundings").field("disk", &self.disk).finish_non_exhaustive()
    }
}

/// A member that is ready to run.
#[derive(Debug)]
pub struct Started {
    pub parts: Parts,
    /// Must be held while the process may access the data directory.
    pub lock: Box<dyn DiskLock>,
}

/// The result of a bootstrap, join or restart.
struct Initialized {
    member: MemberId,
    cluster: ClusterId,
    /// The version that the member follows.
    version: NodeVersion,
    durable: Durable,
    opened: store::Opened,
    remotes: Vec<(MemberId, Vec<String>)>,
}

impl Initialized {
    fn position(&self) -> LogPosition {
        let Durable { snapshot, hard_state, entries, .. } = &self.durable;
        position((snapshot.term, snapshot.index), entries, hard_state)
    }
}

/// Returns the position of a log that starts after `snapshot`, given as term and index.
fn position(
    snapshot: (u64, u64),
    entries: &[raftpb::Entry],
    state: &raftpb::HardState,
) -> LogPosition {
    let last = entries.last().filter(|entry| entry.index > snapshot.1);
    let (term, index) = last.map_or(snapshot, |entry| (entry.term, entry.index));
    LogPosition {
        term: Term::new(state.term.max(term)),
        commit: Index::new(state.commit),
        last: EntryId { term: Term::new(term), index: Index::new(index) },
    }
}

/// The context shared by bootstrap, join and restart.
struct Start<'a> {
    config: &'a Config,
    layout: &'a Layout,
    around: &'a Surroundings,
}

/// Prepares a member to run.
///
/// # Errors
/// See [`StartupError`].
pub async fn start(config: &Config, around: &Surroundings) -> Result<Started, StartupError> {
    let layout = Layout::new(&config.data_dir, &config.wal_dir);
    let found = data_dir::examine(&layout, &*around.disk)?;
    let mut managed = Managed::open(&around.disk, &config.data_dir)?;
    if managed.is_some() && config.cluster.is_forced {
        return Err(config.refuse_to_force().into()); // R1
    }
    if data_dir::is_of_stock(&layout, &*around.disk)? {
        convert::convert(config, &layout, around, managed.as_ref()).await?;
    }
    if let (DataDirState::Nothing, Some(managed)) = (found, &managed) {
        managed.may_begin(&layout.wal)?;
    }
    if found == DataDirState::Nothing {
        data_dir::require_no_store(&layout, &*around.disk)?;
    }
    let config = &discovered(config, found, &layout, &around.disk).await?;
    let start = Start { config, layout: &layout, around };
    let (started, lock) = match (found, config.cluster.state) {
        (DataDirState::Formed, _) => {
            let lock = data_dir::acquire(&layout, &*around.disk)?;
            (restart::restart(&start, managed.as_ref()).await?, lock)
        }
        (DataDirState::Nothing, InitialState::New) => {
            let cluster = bootstrap::check(&start).await?;
            let lock = data_dir::acquire(&layout, &*around.disk)?;
            (bootstrap::form(&start, &cluster)?, lock)
        }
        (DataDirState::Nothing, InitialState::Existing) => {
            let joined = join::check(&start).await?;
            let lock = data_dir::acquire(&layout, &*around.disk)?;
            (join::begin(&start, joined)?, lock)
        }
    };
    if let Some(managed) = &mut managed {
        managed.compare(&started.position(), started.cluster)?;
        managed.formed()?;
    }
    start.note_running();
    tracing::info!(etcd_version = started.version.full(), "following this version of etcd");
    let parts = Parts {
        disk: Arc::clone(&around.disk),
        clock: Arc::clone(&around.clock),
        member: started.member,
        cluster: started.cluster,
        version: started.version,
        snap_dir: layout.snap.clone(),
        backend: started.opened.backend,
        machine: started.opened.machine,
        durable: started.durable,
        raft: raft_config(config, started.member, &around.clock),
        remotes: started.remotes,
        managed,
        metrics: around.metrics.clone(),
    };
    Ok(Started { parts, lock })
}

/// Returns the settings with the members found by discovery, if a new log needs them.
async fn discovered<'a>(
    config: &'a Config,
    found: DataDirState,
    layout: &Layout,
    disk: &Arc<dyn Disk>,
) -> Result<Cow<'a, Config>, StartupError> {
    let cluster = &config.cluster;
    let is_new = cluster.state == InitialState::New;
    // An interrupted first start has already registered with the discovery service.
    let is_cut_short = found == DataDirState::Formed && is_new && {
        let scanned = wal::scan(&**disk, &layout.wal);
        scanned.map_err(StartupError::log("read"))?.last_index == 0
    };
    let asks = match (&cluster.source, found) {
        (MemberSource::Named, _) => false,
        (_, DataDirState::Formed) => is_cut_short,
        (MemberSource::Srv { .. }, DataDirState::Nothing) => true,
        (MemberSource::Service { .. } | MemberSource::Registry(_), DataDirState::Nothing) => is_new,
    };
    if !asks {
        return Ok(Cow::Borrowed(config));
    }
    let (name, peer_urls) = (&config.settings.name, &config.settings.peer_urls);
    let alone = NewCluster::checked(config)?;
    let cluster = discovery::resolve(cluster, name, peer_urls, alone.member, is_cut_short).await?;
    Ok(Cow::Owned(Config { cluster, ..config.clone() }))
}

fn raft_config(config: &Config, member: MemberId, clock: &Arc<dyn Clock>) -> consensus::Config {
    let ticks = config.settings.election.as_millis() / config.settings.heartbeat.as_millis().max(1);
    consensus::Config {
        id: member,
        tick: config.settings.heartbeat,
        election_ticks: usize::try_from(ticks).unwrap_or(usize::MAX),
        heartbeat_ticks: 1,
        pre_vote: config.election.pre_vote,
        fast_forward_election: config.election.fast_first,
        max_wals: config.max_wals,
        max_snaps: config.settings.max_snapshots,
        clock: Arc::clone(clock),
    }
}

impl Start<'_> {
    fn wal_config(&self) -> WalConfig {
        let metrics = &self.around.metrics;
        let fsync = Arc::clone(&metrics.wal_fsync);
        let write = Arc::clone(&metrics.wal_write);
        let written = Arc::clone(&metrics.wal_written_bytes);
        WalConfig {
            sync: self.config.sync,
            clock: Arc::clone(&self.around.clock),
            on_sync: Some(Arc::new(move |took| fsync.observe(took))),
            on_write: Some(Arc::new(move |bytes, took| {
                written.add(bytes);
                write.observe(took);
            })),
            ..WalConfig::default()
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
