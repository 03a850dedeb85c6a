//! The state that all tasks of an agent share.

pub(crate) mod backup_files;
mod cadence;
pub(crate) mod delta_state;
pub(crate) mod host_answer;
pub(crate) mod lane;
mod staged;
pub(crate) mod task_board;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use base::MemberId;
use control::{Control, ControlError, ControlState, Entry};
use disk::FactCache;
use host::{Host, HostSettings, InvalidSpec, OtherHosts};
use parking_lot::Mutex;
use spec::ClusterSpec;
use supervise::NodeEvent;
use tokio::{
    runtime::Handle,
    sync::{Notify, Semaphore, mpsc},
    time::{Duration, Instant},
};

use crate::{
    admission::{Blocked, LocalState, Operation, admit},
    audit::queue::AuditQueue,
    cluster::{
        cadence::{Cadence, SharedPoll},
        delta_state::DeltaState,
        host_answer::HostAnswer,
        task_board::TaskBoard,
    },
    group::{AgentGroup, clocks::Clocks, peers::Network},
    history::History,
};

/// The reconcile loop's name on the task board.
pub(crate) const RECONCILER: &str = "reconciler";
/// How long the reconcile loop may overrun its own deadline before it counts as stuck.
const GRACE: Duration = Duration::from_secs(60);

/// The shared state of an agent. Tasks hold it in an `Arc`.
#[derive(Debug)]
pub(crate) struct AgentContext {
    /// The nodes of this machine.
    pub(crate) host: Arc<Host>,
    pub(crate) control: Control,
    /// `None` for an embedded agent, which runs all nodes of its spec.
    pub(crate) group: Option<Arc<AgentGroup>>,
    pub(crate) tasks: TaskBoard,
    pub(crate) cadence: Cadence,
    /// The periodic tasks' poll of all hosts, by the applied index and this host's change count.
    pub(crate) routine_poll: SharedPoll<(u64, u64), Vec<HostAnswer>>,
    pub(crate) audit: AuditQueue,
    /// The Raft term in which this agent acts as leader, or 0.
    leader_term: AtomicU64,
    /// The number of the most recently interrupted goal.
    interrupted: AtomicU64,
    pub(crate) learners: Learners,
    pub(crate) clocks: Clocks,
    /// Held while this agent leads the preparation of a restore.
    pub(crate) preparing: tokio::sync::Mutex<()>,
    /// Receives the ID of a restore whenever its command reports that it is still running.
    pub(crate) restore_commands: tokio::sync::watch::Sender<u64>,
    pub(crate) links: Mutex<PeerLinks>,
    pub(crate) backups: Backups,
    pub(crate) space: Space,
    pub(crate) comparison: Comparisons,
    pub(crate) accounts: Mutex<Option<CachedAccounts>>,
    /// Recent samples of this host's nodes.
    pub(crate) history: Mutex<History>,
    /// The serial number of the issuer that an operator last sent to this host, and that operator.
    pub(crate) issuer_request: Mutex<Option<(String, String)>>,
    /// The latest panic in blocking work.
    pub(crate) panic_warning: Mutex<Option<String>>,
}

impl AgentContext {
    /// The wall-clock time in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        base::unix_ms(self.host.settings.clock.wall())
    }

    pub(crate) fn new(
        settings: HostSettings,
        control: Control,
        group: Option<Arc<AgentGroup>>,
        events: mpsc::Sender<NodeEvent>,
        variables: bucket::Variables,
        supervision: Handle,
    ) -> Arc<Self> {
        let others = group.clone().map(|group| (group.file.clone(), group as Arc<dyn OtherHosts>));
        Arc::new(Self {
            host: Host::new(settings, control.clone(), others, events, supervision),
            control,
            group,
            tasks: TaskBoard::default(),
            cadence: Cadence::default(),
            routine_poll: SharedPoll::default(),
            audit: AuditQueue::default(),
            leader_term: AtomicU64::new(0),
            interrupted: AtomicU64::new(0),
            learners: Learners::default(),
            clocks: Clocks::default(),
            preparing: tokio::sync::Mutex::default(),
            restore_commands: Default::default(),
            links: Mutex::default(),
            backups: Backups { variables, ..Backups::default() },
            space: Space::default(),
            comparison: Comparisons::default(),
            accounts: Mutex::default(),
            history: Mutex::default(),
            issuer_request: Mutex::default(),
            panic_warning: Mutex::default(),
        })
    }

    /// The replacement for the real network, if this agent was given one.
    pub(crate) fn network(&self) -> Option<&dyn Network> {
        self.group.as_ref()?.peers.network.as_deref()
    }

    /// The committed spec, or `None` before the first apply.
    ///
    /// # Errors
    /// This version rejects a spec that another version committed.
    pub(crate) fn spec(&self) -> Result<Option<Arc<ClusterSpec>>, InvalidSpec> {
        self.host.spec()
    }

    /// Resolves once the committed state meets the condition.
    pub(crate) async fn until(&self, holds: impl Fn(&ControlState) -> bool) {
        let is_closed = self.control.watch().wait_for(|state| holds(state)).await.is_err();
        if is_closed {
            std::future::pending::<()>().await;
        }
    }

    /// Announces that the reconcile loop starts its next round within this time.
    pub(crate) fn expect_round(&self, within: Duration) {
        self.tasks.expect(RECONCILER, within + GRACE);
    }

    /// Gives the current round at least this much more time.
    pub(crate) fn extend_round(&self, within: Duration) {
        self.tasks.extend(RECONCILER, within + GRACE);
    }

    /// Whether this host has no node, and is not to get one.
    pub(crate) fn is_retired(&self) -> bool {
        let (Some(own), Ok(Some(spec))) = (self.host.name(), self.spec()) else { return false };
        self.group.is_some() && !self.hosts(&spec).iter().any(|host| host == own)
    }

    /// The hosts that have a node or are to get one, without duplicates, in spec order.
    pub(crate) fn hosts(&self, spec: &ClusterSpec) -> Vec<String> {
        let state = self.control.state();
        let names = spec.nodes.iter().map(|node| &node.name).chain(state.nodes.keys());
        let mut hosts: Vec<String> = Vec::new();
        let coming = spec.nodes.iter().filter(|_| self.group.is_some());
        let coming = coming.map(|node| node.host.clone());
        for host in names.map(|name| self.host.host_of(name, Some(spec))).chain(coming) {
            // A removed node has no host.
            let is_gone = host.is_empty() && self.group.is_some();
            if !is_gone && !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        hosts
    }

    /// The Raft term in which this agent acts as leader.
    pub(crate) fn leader_term(&self) -> Option<u64> {
        Some(self.leader_term.load(Ordering::Acquire)).filter(|term| *term > 0)
    }

    /// Called only by the reconcile loop. `None` means that this agent is not the leader.
    pub(crate) fn set_leader_term(&self, term: Option<u64>) {
        self.leader_term.store(term.unwrap_or(0), Ordering::Release);
    }

    /// Commits an entry that takes effect only if this agent's term is still current.
    ///
    /// # Errors
    /// As [`Control::commit`], and `NotLeading`.
    pub(crate) async fn commit_as_leader(
        &self,
        entry: Entry,
    ) -> Result<Arc<ControlState>, ControlError> {
        let term = self.leader_term().ok_or(ControlError::NotLeading)?;
        self.control.commit_in_term(Some(term), entry).await
    }

    /// One warning for each host whose clock differs from the median.
    pub(crate) fn clock_warnings(&self) -> Vec<String> {
        let own = self.host.name().unwrap_or_default();
        self.clocks.warnings(own, self.host.settings.clock.now())
    }

    /// The reason why this agent must not make decisions: it is a clone, or the cluster was
    /// recovered without it.
    pub(crate) fn superseded(&self) -> Option<String> {
        self.clone_refusal().or_else(|| self.group.as_ref()?.superseded.is_over())
    }

    /// The node that this agent or an earlier leader is defragmenting.
    pub(crate) fn defragmenting(&self) -> Option<String> {
        let own = self.space.defragmenting.lock().clone();
        own.or_else(|| Some(self.control.state().defragmentation.clone()?.node))
    }

    /// Checks that nothing keeps the operation from starting now.
    pub(crate) fn admit(&self, operation: Operation) -> Result<(), Blocked> {
        let local =
            LocalState { superseded: self.superseded(), defragmenting: self.defragmenting() };
        admit(operation, &self.control.state(), &local)
    }

    /// Why this agent refuses all work: its machine is a clone.
    pub(crate) fn clone_refusal(&self) -> Option<String> {
        self.group.as_ref()?.clones.refusal()
    }

    /// Records that the client has interrupted a goal, and wakes the reconcile loop.
    pub(crate) fn interrupt(&self, goal: u64) {
        self.interrupted.store(goal, Ordering::Release);
        self.host.touch();
    }

    /// Whether the current goal was interrupted.
    pub(crate) fn is_interrupted(&self) -> bool {
        let interrupted = self.interrupted.load(Ordering::Acquire);
        let state = self.control.state();
        interrupted != 0 && interrupted == state.goal_number && state.goal.is_some()
    }
}

/// The users and roles as they were last read, and the values for which that reading holds.
#[derive(Debug, Clone)]
pub(crate) struct CachedAccounts {
    pub(crate) state: plan::accounts::AccountState,
    pub(crate) read_at: Instant,
    /// The cluster's token, its auth revision and, without a revision, the latest event's number.
    pub(crate) version: (Option<String>, Option<client::AuthState>, Option<u64>),
    /// By user: the hash of the last password that was tested, and whether etcd accepted it.
    pub(crate) logins: BTreeMap<String, ([u8; 32], bool)>,
}

/// When the leader started to wait for each learner, by its monotonic clock (R15). The
/// `learner-limit` spans several applies, but restarts with a new leader.
#[derive(Debug, Default)]
pub(crate) struct Learners {
    since: Mutex<BTreeMap<u64, Instant>>,
}

impl Learners {
    /// When the wait for a learner started. The first call starts it.
    pub(crate) fn since(&self, member: MemberId, now: Instant) -> Instant {
        *self.since.lock().entry(member.get()).or_insert(now)
    }

    /// Called when the learner is promoted or removed.
    pub(crate) fn forget(&self, member: MemberId) {
        self.since.lock().remove(&member.get());
    }
}

type AllowedDirs = FactCache<(u64, Option<PathBuf>), ()>;

/// The shared state of this host's backup tasks.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    pub(crate) lane: lane::Lane,
    pub(crate) files: backup_files::BackupFiles,
    directories: Mutex<BTreeMap<PathBuf, DirectoryAccess>>,
    /// The directories that `agent.toml` allows, by applied index and resolved path.
    pub(crate) allowed: Arc<AllowedDirs>,
    pub(crate) staged: Arc<staged::Staged>,
    /// The state of the delta recorder.
    pub(crate) deltas: Mutex<DeltaState>,
    /// Wakes the recorder to store a delta now.
    pub(crate) next_delta: Notify,
    /// The state of the rebuild kit in each destination.
    pub(crate) kits: Mutex<BTreeMap<String, host::KitReport>>,
    /// Why the key file could not be used when it was last read.
    pub(crate) key_error: Mutex<Option<String>>,
    /// Object store settings from the agent's environment.
    pub(crate) variables: bucket::Variables,
}

/// The most concurrent operations on a path, which limits the threads that a hanging one can occupy.
const SLOTS: usize = 3;

/// What all readers of one directory share.
#[derive(Debug, Clone)]
pub(crate) struct DirectoryAccess {
    pub(crate) slots: Arc<Semaphore>,
    pub(crate) polled: Arc<Mutex<backup::PolledDirectory>>,
}

impl Backups {
    pub(crate) fn directory(&self, path: &std::path::Path) -> DirectoryAccess {
        let new =
            || DirectoryAccess { slots: Arc::new(Semaphore::new(SLOTS)), polled: Arc::default() };
        self.directories.lock().entry(path.to_owned()).or_insert_with(new).clone()
    }

    /// Lists one of this cluster's directories. In a large one, only the changed files are examined. Blocks.
    pub(crate) fn list(
        &self,
        store: backup::Store,
        host: &Host,
    ) -> std::io::Result<backup::ListedLocation> {
        let polled = self.directory(store.dir()).polled;
        Ok(polled.lock().poll(store, host.settings.clock.now())?.0)
    }
}

/// The shared state of the link probes.
#[derive(Debug, Default)]
pub(crate) struct PeerLinks {
    /// The last member list that this host has seen.
    pub(crate) members: Vec<plan::Member>,
    /// By local node, then by remote node.
    pub(crate) results: BTreeMap<String, BTreeMap<String, host::Link>>,
    /// When `status` last reached the client ports on all other hosts.
    pub(crate) client_ports_open_at: Option<Instant>,
}

impl PeerLinks {
    /// Takes the member list from the facts, and adds the links to them.
    pub(crate) fn exchange(&mut self, facts: &mut host::HostFacts) {
        if let Some(members) = facts.members.known() {
            self.members.clone_from(members);
        }
        for (node, vitals) in &mut facts.vitals {
            vitals.links = self.results.get(node).cloned().unwrap_or_default();
        }
    }
}

/// The shared state of disk space maintenance.
#[derive(Debug, Default)]
pub(crate) struct Space {
    /// Held during a round of maintenance.
    pub(crate) lock: tokio::sync::Mutex<()>,
    /// The member being defragmented. No other member is stopped meanwhile.
    pub(crate) defragmenting: Mutex<Option<String>>,
}

/// The shared state of the comparison of the members' data.
#[derive(Debug, Default)]
pub(crate) struct Comparisons {
    /// Set only while this agent leads.
    pub(crate) report: Mutex<Option<host::ComparisonReport>>,
    /// Set by a backup that saw differing hashes: the next comparison is due at once.
    pub(crate) is_requested: AtomicBool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_has_one_limit_however_often_it_is_tried() {
        let learners = Learners::default();
        let (one, other) = (MemberId::from(1), MemberId::from(2));
        let first = Instant::now();
        let later = first + Duration::from_secs(60);
        assert_eq!(learners.since(one, first), first);
        assert_eq!(learners.since(one, later), first);
        assert_eq!(learners.since(other, later), later);
        learners.forget(one);
        assert_eq!(learners.since(one, later), later);
    }
}
