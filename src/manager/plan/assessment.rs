//! Assesses every node of the spec: its decision from the start table, the other facts that goals
//! need, and the notes for waiting or blocked nodes.

use std::collections::BTreeMap;

use base::MemberId;
use spec::{ClusterSpec, Launch, LaunchChange, Lineage, NodeSpec, Relocation};

use crate::{
    action::{Note, NoteKind, Rule},
    condition::{self, DirState, HealthState, Listed, NodeCondition},
    forecast::Forecast,
    observation::{
        DataDir, Fact, Health, History, MemberStatus, NodeObservation, Observation, Process, Role,
    },
    route,
    table::{self, BlockReason, NodeDecision, WaitReason},
};

const BINARY_BACK: &str = "set this node's `binary` back and apply, which starts it; switch once the cluster has a quorum";
const DIAGNOSE: &str = "if this persists, run `etcd-manager doctor`";

/// The inputs of a plan, with a decision for each node.
#[derive(Debug)]
pub(crate) struct Assessment<'a> {
    pub(crate) spec: &'a ClusterSpec,
    pub(crate) observation: &'a Observation,
    pub(crate) history: &'a History,
    nodes: BTreeMap<&'a str, AssessedNode>,
}

#[derive(Debug)]
struct AssessedNode {
    condition: NodeCondition,
    decision: NodeDecision,
    desired: Option<Launch>,
    /// Whether the spec has a higher incarnation than the record.
    is_renewed: bool,
    /// Set if the spec changes the node between stock etcd and `etcd-node`.
    switch: Option<Switch>,
}

/// How a node changes between stock etcd and `etcd-node`.
#[derive(Debug, PartialEq, Eq)]
enum Switch {
    Convert,
    /// The member is replaced, for this reason.
    Replace(String),
}

impl<'a> Assessment<'a> {
    pub(crate) fn new(
        spec: &'a ClusterSpec,
        observation: &'a Observation,
        history: &'a History,
    ) -> Self {
        let lineage = history.lineage.known().and_then(Option::as_ref);
        let observe = |node: &'a NodeSpec| {
            let desired =
                lineage.map(|lineage| spec::launch(spec, node, lineage, &observation.manager));
            let condition = NodeCondition::of(node, desired.as_ref(), observation, history);
            let recorded = lineage.and_then(|lineage| lineage.incarnation(&node.name));
            let is_renewed = recorded.is_some_and(|recorded| node.incarnation > recorded);
            // An adopted process is taken over before anything else happens to it.
            let is_switched = history.nodes.contains_key(&node.name)
                && condition.dir == DirState::Own
                && observation.node(&node.name).is_some_and(NodeObservation::changes_format);
            let is_replaced = is_renewed || history.divergent.contains(&node.name);
            let switch = is_switched.then(|| {
                if is_replaced || condition.listed == Listed::Out {
                    return Switch::Replace("it needs a new member in any case".to_owned());
                }
                let obstacle = route::obstacle(node, desired.as_ref(), observation, history);
                obstacle.map_or(Switch::Convert, Switch::Replace)
            });
            let decision = if history.drained.contains(&node.name) && !is_renewed {
                NodeDecision::Wait(WaitReason::Drained)
            } else if matches!(switch, Some(Switch::Replace(_))) {
                table::decision_switched(condition)
            } else if is_replaced {
                table::decision_renewed(condition)
            } else {
                table::decision_amid_move(&node.name, condition, history)
                    .unwrap_or_else(|| table::decision(condition))
            };
            (node.name.as_str(), AssessedNode { condition, decision, desired, is_renewed, switch })
        };
        Self { spec, observation, history, nodes: spec.nodes.iter().map(observe).collect() }
    }

    pub(crate) fn condition(&self, node: &str) -> Option<NodeCondition> {
        self.nodes.get(node).map(|node| node.condition)
    }

    pub(crate) fn decision(&self, node: &str) -> Option<NodeDecision> {
        self.nodes.get(node).map(|node| node.decision)
    }

    /// Whether the spec increments the node's incarnation, which replaces its member.
    pub(crate) fn is_renewed(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| node.is_renewed)
    }

    /// Whether the node's member is replaced because the spec's binary cannot open its data.
    pub(crate) fn is_switched(&self, node: &str) -> bool {
        self.why_not_converted(node).is_some()
    }

    /// Why the node switches between stock etcd and `etcd-node` by being replaced, if it does.
    pub(crate) fn why_not_converted(&self, node: &str) -> Option<&str> {
        match self.nodes.get(node)?.switch.as_ref()? {
            Switch::Replace(why) => Some(why),
            Switch::Convert => None,
        }
    }

    /// Whether the node's data must be converted before the spec's binary can start on it.
    pub(crate) fn is_converted(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| node.switch == Some(Switch::Convert))
    }

    /// Whether the node is being replaced on another host while its old host is unreachable.
    pub(crate) fn is_left_behind(&self, node: &NodeSpec) -> bool {
        let is_unreachable = self.observed(&node.name).is_some_and(|observed| {
            matches!((&observed.process, &observed.data_dir), (Fact::Unknown(_), Fact::Unknown(_)))
        });
        self.is_renewed(&node.name) && self.is_recorded_elsewhere(node) && is_unreachable
    }

    /// Whether the spec gives the node's machine a different name or address.
    pub(crate) fn has_new_host_name(&self, node: &NodeSpec) -> bool {
        !self.is_renewed(&node.name) && self.is_recorded_elsewhere(node)
    }

    fn is_recorded_elsewhere(&self, node: &NodeSpec) -> bool {
        let before = self.history.nodes.get(&node.name).and_then(|record| record.host.as_ref());
        before.is_some_and(|before| *before != node.host)
    }

    pub(crate) fn observed(&self, node: &str) -> Option<&'a NodeObservation> {
        self.observation.node(node)
    }

    /// The nodes whose decision matches, in spec order.
    pub(crate) fn with(&self, desired: impl Fn(NodeDecision) -> bool) -> Vec<&'a NodeSpec> {
        let is = |node: &&NodeSpec| self.decision(&node.name).is_some_and(&desired);
        self.spec.nodes.iter().filter(is).collect()
    }

    /// A forecast that starts from the current state.
    pub(crate) fn forecast(&self) -> Forecast {
        let health_state = |name: &str| match self.observed(name).map(|observed| &observed.health) {
            Some(Fact::Known(Health::Healthy)) => HealthState::Healthy,
            Some(Fact::Known(Health::Unhealthy(_))) => HealthState::Unhealthy,
            Some(Fact::Unknown(_)) | None => HealthState::Unknown,
        };
        Forecast::now(self.spec, self.observation, self.history, health_state)
    }

    /// Whether the node was adopted and this manager has not started it yet.
    pub(crate) fn is_newly_adopted(&self, node: &NodeSpec) -> bool {
        let lineage = self.history.lineage.known().and_then(Option::as_ref);
        lineage.is_some_and(|lineage| lineage.adopted.is_some())
            && !self.history.nodes.contains_key(&node.name)
    }

    /// The reason shown for starting a node.
    pub(crate) fn start_reason(&self, node: &NodeSpec) -> String {
        let ended = ended(self.observed(&node.name));
        match self.decision(&node.name) {
            Some(NodeDecision::StartNew) => {
                format!("it is an initial member and has no data yet ({ended})")
            }
            Some(NodeDecision::StartJoin) => {
                "it has been added to the cluster and must start for the first time".to_owned()
            }
            _ if self.is_newly_adopted(node) => {
                "the cluster is being adopted; a running process is kept and supervised".to_owned()
            }
            _ => format!("it is not running: {ended}"),
        }
    }

    /// The differences between the node's process and the spec.
    pub(crate) fn changes(&self, node: &str) -> Vec<LaunchChange> {
        let process = self.observed(node).and_then(|observed| observed.process.known());
        let desired = self.nodes.get(node).and_then(|node| node.desired.as_ref());
        match (process, desired) {
            (Some(Process::Running(running) | Process::Starting(running)), Some(desired)) => {
                let mut changes = running.launch.changes(desired);
                if running.is_binary_replaced && running.launch.binary == desired.binary {
                    changes.push(LaunchChange::replaced(&desired.binary));
                }
                if running.is_trust_replaced {
                    changes.push(LaunchChange::new_authorities());
                }
                changes
            }
            _ => Vec::new(),
        }
    }

    /// The pending move of the node's data, if any.
    pub(crate) fn relocation(&self, node: &NodeSpec) -> Option<Relocation> {
        table::desired_relocation(node, self.observed(&node.name), self.history)
    }

    /// The generation record, if it exists and is readable.
    pub(crate) fn lineage(&self) -> Option<&'a Lineage> {
        self.history.lineage.known().and_then(Option::as_ref)
    }

    pub(crate) fn member_id(&self, node: &str) -> Option<MemberId> {
        condition::own_member(node, self.lineage(), self.history).map(|(_, id)| id)
    }

    pub(crate) fn pid(&self, node: &str) -> Option<u32> {
        match self.observed(node)?.process.known()? {
            Process::Running(running) | Process::Starting(running) => Some(running.pid),
            _ => None,
        }
    }

    pub(crate) fn status(&self, node: &str) -> Option<&'a MemberStatus> {
        self.observed(node).and_then(|observed| observed.status.known())
    }

    /// The node that reports itself as leader in the highest term, or else the healthy node that
    /// others report as leader.
    pub(crate) fn leader(&self) -> Option<&'a str> {
        let statuses = || {
            let nodes = self.observation.nodes.iter();
            nodes.filter_map(|node| Some((node.name.as_str(), node.status.known()?)))
        };
        let own = statuses()
            .filter(|(_, status)| status.role == Role::Leader)
            .max_by_key(|(_, status)| status.term);
        let said = || {
            let leader = self.observation.leader()?;
            let mut healthy = self.observation.nodes.iter().filter(|node| node.is_healthy());
            let node = healthy.find(|node| self.member_id(&node.name) == Some(leader))?;
            Some(node.name.as_str())
        };
        own.map(|(name, _)| name).or_else(said)
    }
}

/// The note for a node whose host was confirmed lost.
pub(crate) fn lost_host_note(node: &NodeSpec) -> Note {
    let (name, host) = (&node.name, &node.host);
    Note {
        kind: NoteKind::Drift,
        rule: None,
        node: Some(name.clone()),
        text: format!("{host} was confirmed to be permanently lost"),
        remedy: format!(
            "run `etcd-manager member move {name} --host HOST` to replace it on another host (with `--ssh USER` if that is empty), or `etcd-manager member remove {name}`"
        ),
    }
}

/// The note for a waiting node.
pub(crate) fn wait_note(
    why: WaitReason,
    node: &NodeSpec,
    observed: Option<&NodeObservation>,
) -> Note {
    let reason = |fact: Option<&str>| fact.unwrap_or("it has not been checked yet").to_owned();
    // One cause for both facts means that the host gave no answer, which needs no introduction.
    let of_host = observed
        .and_then(|it| unknown(&it.process).filter(|why| unknown(&it.data_dir) == Some(*why)));
    let (text, remedy) = match why {
        WaitReason::ProcessUnknown if of_host.is_some() => (reason(of_host), DIAGNOSE),
        WaitReason::ProcessUnknown => {
            let why = reason(observed.and_then(|observed| unknown(&observed.process)));
            (format!("cannot determine whether it is running: {why}"), DIAGNOSE)
        }
        WaitReason::RecordUnknown => (
            "the cluster record cannot be read".to_owned(),
            "check that the agent's state directory is readable",
        ),
        WaitReason::DirUnknown => {
            let why = reason(observed.and_then(|observed| unknown(&observed.data_dir)));
            (
                format!("cannot inspect its data directory: {why}"),
                "check that its disk is mounted and that the agent can read the data directory",
            )
        }
        WaitReason::MembersUnknown => (
            "its data directory is empty, and its membership cannot be checked without a quorum"
                .to_owned(),
            "start the other nodes first",
        ),
        WaitReason::HealthUnknown => {
            let why = reason(observed.and_then(|observed| unknown(&observed.health)));
            (format!("its health is unknown: {why}"), "")
        }
        WaitReason::Drained => ("its host is drained".to_owned(), ""),
        WaitReason::Starting => ("it is starting and is not ready yet".to_owned(), ""),
        WaitReason::NotHealthy => {
            (format!("it is running but unhealthy: {}", make_unhealthy(observed)), "")
        }
        WaitReason::Pausing => {
            (format!("it exited and will be restarted: {}", ended(observed)), "")
        }
        WaitReason::Fenced => (
            "it is fenced by an unfinished recovery".to_owned(),
            "leave it stopped until the recovery finishes",
        ),
        WaitReason::SwitchWithoutQuorum => (
            format!(
                "{}, so the member is replaced once a quorum returns the member list",
                other_format(observed)
            ),
            "",
        ),
        WaitReason::Unforeseen => (
            "the planner does not handle this state, so it takes no action".to_owned(),
            "report this as a bug, with the output of `etcd-manager status`",
        ),
    };
    let rule = match why {
        WaitReason::RecordUnknown => Some(Rule(13)),
        WaitReason::MembersUnknown => Some(Rule(2)),
        WaitReason::Fenced => Some(Rule(3)),
        _ => None,
    };
    note(NoteKind::Wait, rule, node, text, remedy)
}

/// Describes a node whose data the spec's binary cannot open.
pub(crate) fn other_format(observed: Option<&NodeObservation>) -> String {
    let (stock, ours) = ("stock etcd", "`etcd-node`");
    let is_ours = observed.is_some_and(|observed| observed.is_program_ours);
    let (next, last) = if is_ours { (ours, stock) } else { (stock, ours) };
    format!("its data is in the format of {last}, but its binary is {next}")
}

/// The note for a node that needs an operator's help.
pub(crate) fn block_note(
    why: BlockReason,
    node: &NodeSpec,
    observed: Option<&NodeObservation>,
    history: &History,
) -> Note {
    let dir = node.data_dir.display();
    let (rule, text, remedy) = match why {
        BlockReason::HeldByOther => (
            None,
            format!("its data directory or one of its ports is in use by {}", owner(observed)),
            "stop that process, or change the node's data directory or ports".to_owned(),
        ),
        BlockReason::Removed => (
            Some(5),
            "this member was removed from the cluster, but is still in the spec".to_owned(),
            "remove its [[node]] from the spec, or start the other nodes and apply again to re-add it".to_owned(),
        ),
        BlockReason::NotAMember => (
            Some(5),
            "it is not in the cluster's member list".to_owned(),
            "remove its [[node]] from the spec, or stop it and apply again to re-add it".to_owned(),
        ),
        BlockReason::NoRecord => (
            Some(2),
            format!("it has a process or data in {dir}, but the manager has no record of its cluster"),
            "restore the agent's state directory, or use an empty data directory. To keep the data, run `etcd-manager adopt` (add `--stopped` if a member is down)".to_owned(),
        ),
        BlockReason::OtherDir => (
            Some(3),
            format!("{dir} contains {}, which is not this node's member", member(observed)),
            "correct `data-dir` in the spec, or move that directory away".to_owned(),
        ),
        BlockReason::ForeignDir => (
            Some(4),
            format!("{dir} contains files that are not etcd's"),
            "use a dedicated data directory, or move those files away".to_owned(),
        ),
        BlockReason::DirGone => (
            Some(17),
            format!("it is running, but {dir} has been removed or emptied"),
            format!("restore the data directory or, if it is lost, run `etcd-manager member replace {}`", node.name),
        ),
        BlockReason::Damaged => (
            Some(4),
            damaged_data(node),
            format!(
                "{}leave the data directory in place; once the other members have a quorum, `apply` archives it and re-adds the member",
                if node.wal_dir.is_some() { "check that the WAL disk is mounted; otherwise " } else { "" }
            ),
        ),
        BlockReason::Stale => (
            Some(17),
            format!("{dir} is outdated: either it missed a recovery or restore, or its disk was rolled back or swapped and lacks entries that this member acknowledged"),
            "if the wrong disk is attached, attach the correct one; otherwise, once the other members have a quorum, `apply` archives this directory and re-adds the member".to_owned(),
        ),
        BlockReason::LostDisk => (
            Some(17),
            lost_disk(node, history),
            "mount its disk or restore its data; otherwise start the other nodes, and `apply` replaces the member. If most members have lost their data, `etcd-manager status` shows how to recover".to_owned(),
        ),
        BlockReason::CrashLoop => (
            None,
            format!("it is in a crash loop: {}", ended(observed)),
            format!("fix the cause. The node is then restarted automatically, or immediately with `etcd-manager restart {}`", node.name),
        ),
        BlockReason::OtherFormat => (None, other_format(observed), BINARY_BACK.to_owned()),
        BlockReason::ClusterElsewhere => (
            Some(1),
            "an unmanaged cluster answers at its address".to_owned(),
            "use other addresses, stop that cluster, or take it over with `etcd-manager adopt`".to_owned(),
        ),
    };
    note(NoteKind::Blocked, rule.map(Rule), node, text, &remedy)
}

fn note(kind: NoteKind, rule: Option<Rule>, node: &NodeSpec, text: String, remedy: &str) -> Note {
    Note { kind, rule, node: Some(node.name.clone()), text, remedy: remedy.to_owned() }
}

fn unknown<T>(fact: &Fact<T>) -> Option<&str> {
    match fact {
        Fact::Unknown(reason) => Some(reason),
        Fact::Known(_) => None,
    }
}

fn make_unhealthy(observed: Option<&NodeObservation>) -> &str {
    match observed.map(|observed| &observed.health) {
        Some(Fact::Known(Health::Unhealthy(reason))) => reason,
        _ => "it does not answer",
    }
}

/// Describes how the node's last process exited.
pub(crate) fn ended(observed: Option<&NodeObservation>) -> &str {
    match observed.and_then(|observed| observed.process.known()) {
        Some(Process::BackingOff { ended, .. } | Process::CrashLoop { ended, .. }) => ended,
        Some(Process::Stopped { ended: Some(ended) }) => ended,
        _ => "it was never started",
    }
}

fn owner(observed: Option<&NodeObservation>) -> &str {
    match observed.and_then(|observed| observed.process.known()) {
        Some(Process::Foreign { owner }) => owner,
        _ => "another process",
    }
}

fn member(observed: Option<&NodeObservation>) -> String {
    match observed.and_then(|observed| observed.data_dir.known()) {
        Some(DataDir::Formed { cluster, member }) => {
            format!("member {member} of cluster {cluster}")
        }
        _ => "a member".to_owned(),
    }
}

fn damaged_data(node: &NodeSpec) -> String {
    match &node.wal_dir {
        None => format!("the WAL or the database in {} is damaged", node.data_dir.display()),
        Some(log) => format!(
            "its WAL in {} or its database in {} is damaged or missing",
            log.display(),
            node.data_dir.display()
        ),
    }
}

fn lost_disk(node: &NodeSpec, history: &History) -> String {
    let dir = node.data_dir.display();
    match &node.wal_dir {
        None => format!("it was a member, but {dir} is empty{}", elsewhere(node, history)),
        Some(log) => {
            format!("it was a member, but {dir} or its WAL directory {} is empty", log.display())
        }
    }
}

/// Names the previous data directory if it differs from the spec's.
fn elsewhere(node: &NodeSpec, history: &History) -> String {
    match history.nodes.get(&node.name) {
        Some(record) if record.data_dir != node.data_dir => {
            format!("; its previous data directory was {}", record.data_dir.display())
        }
        _ => String::new(),
    }
}
