//! Reduces the facts about one node to the states that the start table distinguishes.

use base::{ClusterId, MemberId};
use spec::{InitialState, Launch, Lineage, NodeSpec};

use crate::observation::{
    DataDir, Fact, Health, History, Member, NodeObservation, Observation, Process,
};

macro_rules! states {
    ($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum $name { $($(#[$about])* $variant),* }

        impl $name {
            /// Every state, for rows that match any value.
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),*];
        }
    };
}

states!(
    /// The generation record.
    LineageState {
        /// It cannot be read (R13).
        Unknown,
        /// No bootstrap has been prepared.
        Absent,
        /// A bootstrap is prepared: `new` is allowed.
        Prepared,
        /// The cluster is formed: `new` is never allowed again (R2).
        Formed,
    }
);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProcessState {
    Unknown,
    /// An unmanaged process holds its data directory or a port.
    Foreign,
    /// It exited because the cluster removed its member.
    Removed,
    /// It runs with the spec's settings and is not ready yet.
    Starting,
    /// It runs with the spec's settings.
    Current,
    /// It runs with other settings, whether ready or not.
    Changed,
    /// It is stopped, or its supervisor would restart it with outdated settings.
    Stopped,
    /// Its supervisor will restart it after a backoff.
    Pausing,
    /// It is in a crash loop, and its supervisor has stopped restarting it.
    Looping,
}

states!(DirState {
    Unknown,
    /// Empty, and never seen to hold a member.
    Empty,
    /// Empty, but it held a member before (R17).
    Lost,
    /// It holds this node's member of the current cluster generation.
    Own,
    /// It holds a member of another cluster or generation, or another member (R3).
    Other,
    /// It holds files that are not etcd's.
    Foreign,
    /// It holds a member with a damaged WAL.
    Damaged,
    /// It holds this node's member, but lacks acknowledged entries (R17).
    Stale,
    /// It is fenced by a recovery (R3).
    Fenced,
});

states!(
    /// The node's entry in the member list of a live quorum.
    Listed {
        Unknown,
        In,
        /// It has been added but has never started.
        Unstarted,
        Out,
    }
);

states!(
    /// The answer to a linearizable read.
    HealthState { Unknown, Healthy, Unhealthy }
);

/// The inputs of the start table for one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NodeCondition {
    pub(crate) record: LineageState,
    pub(crate) run: ProcessState,
    pub(crate) dir: DirState,
    pub(crate) listed: Listed,
    pub(crate) health_state: HealthState,
}

impl NodeCondition {
    pub(crate) fn of(
        node: &NodeSpec,
        desired: Option<&Launch>,
        observation: &Observation,
        history: &History,
    ) -> Self {
        let record = record(&history.lineage);
        let lineage = history.lineage.known().and_then(Option::as_ref);
        let own = own_member(&node.name, lineage, history);
        let Some(observed) = observation.node(&node.name) else {
            let (run, dir, health_state) =
                (ProcessState::Unknown, DirState::Unknown, HealthState::Unknown);
            let listed = listed(node, own, history, &observation.members);
            return Self { record, run, dir, listed, health_state };
        };
        let dir = dir(observed, own, formed_before(&node.name, history));
        // A learner may start with other settings than the spec's, and has yet to create its data.
        let is_joining = (record, dir) == (LineageState::Formed, DirState::Empty)
            && matches!(observed.process, Fact::Known(Process::Starting(_)));
        Self {
            record,
            run: if is_joining { ProcessState::Starting } else { run(observed, desired) },
            dir,
            listed: listed(node, own, history, &observation.members),
            health_state: health_state(&observed.health),
        }
    }
}

fn record(lineage: &Fact<Option<Lineage>>) -> LineageState {
    match lineage {
        Fact::Unknown(_) => LineageState::Unknown,
        Fact::Known(None) => LineageState::Absent,
        Fact::Known(Some(lineage)) => match lineage.initial_state {
            InitialState::New => LineageState::Prepared,
            InitialState::Existing => LineageState::Formed,
        },
    }
}

fn run(observed: &NodeObservation, desired: Option<&Launch>) -> ProcessState {
    let same = |launch: &Launch| desired.is_none_or(|desired| launch.changes(desired).is_empty());
    match &observed.process {
        Fact::Unknown(_) => ProcessState::Unknown,
        Fact::Known(Process::Foreign { .. }) => ProcessState::Foreign,
        Fact::Known(Process::Removed) => ProcessState::Removed,
        Fact::Known(Process::Starting(running)) if same(&running.launch) => ProcessState::Starting,
        Fact::Known(Process::Running(running))
            if same(&running.launch)
                && !running.is_binary_replaced
                && !running.is_trust_replaced =>
        {
            ProcessState::Current
        }
        // A starting process may be crashing repeatedly, which the new settings may fix.
        Fact::Known(Process::Running(_) | Process::Starting(_)) => ProcessState::Changed,
        Fact::Known(Process::BackingOff { launch, .. }) if same(launch) => ProcessState::Pausing,
        Fact::Known(Process::CrashLoop { launch, .. }) if same(launch) => ProcessState::Looping,
        Fact::Known(
            Process::Stopped { .. } | Process::BackingOff { .. } | Process::CrashLoop { .. },
        ) => ProcessState::Stopped,
    }
}

/// The member that a node's data directory must hold: the one last seen there, or else the one in
/// the generation record.
pub(crate) fn own_member(
    name: &str,
    lineage: Option<&Lineage>,
    history: &History,
) -> Option<(ClusterId, MemberId)> {
    let lineage = lineage?;
    formed_before(name, history).or_else(|| lineage.member(name))
}

fn formed_before(name: &str, history: &History) -> Option<(ClusterId, MemberId)> {
    history.nodes.get(name).and_then(|record| record.formed)
}

fn dir(
    observed: &NodeObservation,
    own: Option<(ClusterId, MemberId)>,
    before: Option<(ClusterId, MemberId)>,
) -> DirState {
    match &observed.data_dir {
        Fact::Unknown(_) => DirState::Unknown,
        Fact::Known(DataDir::Empty) if before.is_some() => DirState::Lost,
        Fact::Known(DataDir::Emptied) => DirState::Lost,
        Fact::Known(DataDir::Empty) => DirState::Empty,
        Fact::Known(DataDir::Formed { cluster, member }) if own == Some((*cluster, *member)) => {
            DirState::Own
        }
        Fact::Known(DataDir::Formed { .. }) => DirState::Other,
        Fact::Known(DataDir::Foreign) => DirState::Foreign,
        Fact::Known(DataDir::Damaged) => DirState::Damaged,
        Fact::Known(DataDir::Stale) => DirState::Stale,
        Fact::Known(DataDir::Fenced) => DirState::Fenced,
    }
}

/// Finds the node in the member list, by ID if that is known. Otherwise a started member with the
/// same name or peer URLs counts as occupying its slot. An unstarted member does not, because
/// `AddLearner` reuses it. Neither does another node's member: after a rename, that member has the
/// same URLs and is removed first.
fn listed(
    node: &NodeSpec,
    own: Option<(ClusterId, MemberId)>,
    history: &History,
    members: &Fact<Vec<Member>>,
) -> Listed {
    let lineage = history.lineage.known().and_then(Option::as_ref);
    if lineage.is_some_and(|it| it.initial_state == InitialState::New) && own.is_none() {
        // R2: the prepared bootstrap does not include this node.
        return Listed::Out;
    }
    let Fact::Known(members) = members else { return Listed::Unknown };
    let alike =
        |member: &Member| member.name == node.name || member.peer_urls == node.advertise_peer_urls;
    let others: Vec<MemberId> = lineage
        .into_iter()
        .flat_map(Lineage::members)
        .filter(|other| *other != node.name)
        .filter_map(|other| own_member(other, lineage, history).map(|(_, id)| id))
        .collect();
    let found = members.iter().find(|member| match own {
        Some((_, id)) => member.id == id,
        None if others.contains(&member.id) => false,
        None if lineage.is_some() => alike(member) && !member.client_urls.is_empty(),
        None => alike(member),
    });
    match found {
        None => Listed::Out,
        Some(member) if member.client_urls.is_empty() => Listed::Unstarted,
        Some(_) => Listed::In,
    }
}

const fn health_state(health: &Fact<Health>) -> HealthState {
    match health {
        Fact::Unknown(_) => HealthState::Unknown,
        Fact::Known(Health::Healthy) => HealthState::Healthy,
        Fact::Known(Health::Unhealthy(_)) => HealthState::Unhealthy,
    }
}
