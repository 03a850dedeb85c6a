//! What all parts of an agent share: this machine's nodes, the group of agents, the term in which it decides, and how long the leader has
//! waited for each learner.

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
use host::{Host, HostSettings, InvalidSpec, OtherHosts};
use parking_lot::Mutex;
use spec::ClusterSpec;
use supervise::NodeEvent;
use tokio::{
    sync::{Notify, Semaphore, mpsc},
    time::{Duration, Instant},
};

use crate::{
    backups::delta_state::DeltaState,
    group::{AgentGroup, clocks::Clocks},
};

/// By how much the reconcile loop may miss the time it gave itself.
const GRACE: Duration = Duration::from_secs(60);

/// The shared part. One owner task (`reconcile`) changes things; the others read.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// This machine's nodes.
    pub(crate) host: Arc<Host>,
    pub(crate) control: Control,
    /// None for an embedded agent, which keeps all nodes of its spec.
    pub(crate) group: Option<Arc<AgentGroup>>,
    /// By when the reconcile loop comes round.
    pub(crate) watchdog: Watchdog,
    /// The raft term in which this agent decides; 0 while it does not.
    leader_term: AtomicU64,
    /// Number of the goal that was interrupted last.
    interrupted: AtomicU64,
    /// Since when this agent has counted on learners to keep up.
    pub(crate) learners: Learners,
    /// How the clocks of the other hosts go.
    pub(crate) clocks: Clocks,
    /// What this host does with backups.
    pub(crate) backups: Backups,
    /// What is done about the room that databases take.
    pub(crate) space: Space,
    /// The comparison of the members' data.
    pub(crate) comparison: Comparisons,
}

impl Cluster {
    /// The wall time in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        base::unix_ms(self.host.settings.clock.wall())
    }

    pub(crate) fn new(
        settings: HostSettings,
        control: Control,
        group: Option<Arc<AgentGroup>>,
        events: mpsc::Sender<NodeEvent>,
        variables: bucket::Variables,
    ) -> Arc<Self> {
        let others = group.clone().map(|group| (group.file.clone(), group as Arc<dyn OtherHosts>));
        Arc::new(Self {
            host: Host::new(settings, control.clone(), others, events),
            control,
            group,
            watchdog: Watchdog::default(),
            leader_term: AtomicU64::new(0),
            interrupted: AtomicU64::new(0),
            learners: Learners::default(),
            clocks: Clocks::default(),
            backups: Backups { variables, ..Backups::default() },
            space: Space::default(),
            comparison: Comparisons::default(),
        })
    }

    /// The wanted spec; none before the first apply.
    ///
    /// # Errors
    /// If this build does not accept the spec that an earlier one did.
    pub(crate) fn spec(&self) -> Result<Option<Arc<ClusterSpec>>, InvalidSpec> {
        self.host.spec()
    }

    /// All hosts with nodes, or that are to have some, each once, in the order of the spec.
    pub(crate) fn hosts(&self, spec: &ClusterSpec) -> Vec<String> {
        let state = self.control.state();
        let names = spec.nodes.iter().map(|node| &node.name).chain(state.nodes.keys());
        let mut hosts: Vec<String> = Vec::new();
        let coming = spec.nodes.iter().filter(|_| self.group.is_some());
        let coming = coming.map(|node| node.host.clone());
        for host in names.map(|name| self.host.host_of(name, Some(spec))).chain(coming) {
            // What has left is nobody's.
            let is_gone = host.is_empty() && self.group.is_some();
            if !is_gone && !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        hosts
    }

    /// The term in which this agent decides.
    pub(crate) fn leader_term(&self) -> Option<u64> {
        Some(self.leader_term.load(Ordering::Acquire)).filter(|term| *term > 0)
    }

    /// Only the reconcile loop sets it; none: this agent does not decide.
    pub(crate) fn set_leader_term(&self, term: Option<u64>) {
        self.leader_term.store(term.unwrap_or(0), Ordering::Release);
    }

    /// Commits a decision; it has no effect if another agent decides by then.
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

    /// Whose clock differs from what most say.
    pub(crate) fn clock_complaints(&self) -> Vec<String> {
        let own = self.host.name().unwrap_or_default();
        self.clocks.complaints(own, self.host.settings.clock.now())
    }

    /// Why this agent decides nothing any more: its cluster went on without it.
    pub(crate) fn superseded(&self) -> Option<String> {
        self.clone_refusal().or_else(|| self.group.as_ref()?.superseded.is_over())
    }

    /// Why this agent refuses all work: its machine is a clone.
    pub(crate) fn clone_refusal(&self) -> Option<String> {
        self.group.as_ref()?.clones.refusal()
    }

    /// Who asked for this goal wants it held.
    pub(crate) fn interrupt(&self, goal: u64) {
        self.interrupted.store(goal, Ordering::Release);
        self.host.touch();
    }

    /// Whether that is the goal that is pursued now.
    pub(crate) fn is_interrupted(&self) -> bool {
        let interrupted = self.interrupted.load(Ordering::Acquire);
        interrupted != 0 && interrupted == self.control.state().goal_number
    }
}

/// Since when each learner has been waited for, by the leader's monotonic clock (R15): its limit goes on from one apply to the next; the
/// next leader counts anew.
#[derive(Debug, Default)]
pub(crate) struct Learners {
    since: Mutex<BTreeMap<u64, Instant>>,
}

impl Learners {
    /// Since when it has been waited for: from now on, if nobody has asked before.
    pub(crate) fn since(&self, member: MemberId, now: Instant) -> Instant {
        *self.since.lock().entry(member.get()).or_insert(now)
    }

    /// It votes, or is out.
    pub(crate) fn forget(&self, member: MemberId) {
        self.since.lock().remove(&member.get());
    }
}

/// What a host does with backups.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    /// One is taken, verified or fetched at a time.
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// Why this host takes none, or has no copy of the last one.
    pub(crate) trouble: Mutex<Option<String>>,
    /// What is under way in each folder.
    pub(crate) folders: Mutex<BTreeMap<PathBuf, Arc<Semaphore>>>,
    /// What is written between two of them.
    pub(crate) deltas: Mutex<DeltaState>,
    /// Asks for the next delta now.
    pub(crate) next_delta: Notify,
    /// What this agent knows of each object store.
    pub(crate) uploads: Mutex<BTreeMap<spec::StoreUrl, host::UploadReport>>,
    /// The files in each object store, while this agent uploads to it.
    pub(crate) store_listings: Mutex<BTreeMap<spec::StoreUrl, backup::Source>>,
    /// Counts the checks of the object stores. Each makes the uploaders list them again.
    pub(crate) store_checks: Mutex<u64>,
    /// Asks for the directories to be checked and refilled now.
    pub(crate) repair_now: Notify,
    /// Why files could not be checked or refilled.
    pub(crate) repair_warnings: Mutex<Vec<String>>,
    /// What its environment says of them.
    pub(crate) variables: bucket::Variables,
}

/// What is done about the room that databases take.
#[derive(Debug, Default)]
pub(crate) struct Space {
    /// One works on it at a time.
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// The member that is being defragmented: no other is stopped meanwhile.
    pub(crate) defragmenting: Mutex<Option<String>>,
    /// What is in the way.
    pub(crate) trouble: Mutex<Option<String>>,
    /// Why a disk of this host has no ballast.
    pub(crate) unballasted: Mutex<Option<String>>,
}

/// The shared state of the comparison of the members' data.
#[derive(Debug, Default)]
pub(crate) struct Comparisons {
    /// Set only while this agent leads.
    pub(crate) report: Mutex<Option<host::ComparisonReport>>,
    /// Set by a backup that saw differing hashes: the next comparison is due at once.
    pub(crate) is_requested: AtomicBool,
    /// Why an outvoted member of this host could not be examined.
    pub(crate) examination_failure: Mutex<Option<String>>,
}

/// When the reconcile loop is to begin its next round at the latest: one that hangs is told from one that waits.
#[derive(Debug, Default)]
pub(crate) struct Watchdog(Mutex<Option<Instant>>);

impl Watchdog {
    /// The loop runs, and begins another round within this time.
    pub(crate) fn expect_round(&self, within: Duration) {
        *self.0.lock() = Some(Instant::now() + within + GRACE);
    }

    /// This round may take so much longer.
    pub(crate) fn extend(&self, within: Duration) {
        let mut due = self.0.lock();
        *due = (*due).max(Some(Instant::now() + within + GRACE));
    }

    /// Whether the next round is not overdue. Nothing is overdue before the first.
    pub(crate) fn is_in_time(&self, now: Instant) -> bool {
        self.0.lock().is_none_or(|due| now <= due)
    }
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

    #[test]
    fn a_loop_that_misses_its_own_time_is_noticed() {
        let watchdog = Watchdog::default();
        assert!(watchdog.is_in_time(Instant::now()), "no round was begun yet");
        let later = Instant::now() + Duration::from_secs(10) + GRACE;
        watchdog.expect_round(Duration::from_secs(9));
        assert!(watchdog.is_in_time(later - Duration::from_secs(2)), "late, within the grace");
        assert!(!watchdog.is_in_time(later));
        watchdog.extend(Duration::from_secs(20));
        watchdog.extend(Duration::from_secs(1));
        assert!(watchdog.is_in_time(later));
    }
}
