//! The start table: one decision for every combination of a node's states. The rows here cover
//! nodes that are, or may be, running. For stopped nodes, an unfinished data move comes first, and
//! otherwise `lineage::start` decides. A test enumerates all combinations.

use lineage::start::{self, Bootstrap, Facts, Held, Spec};
use spec::{DataPaths, NodeSpec, Relocation};

use crate::{
    condition::{DirState, HealthState, LineageState, Listed, NodeCondition, ProcessState},
    observation::{History, NodeObservation, Process},
};

/// The decision for one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeDecision {
    /// It matches the spec.
    Keep,
    /// It runs with settings that differ from the spec.
    Restart,
    /// Start it on its existing data.
    StartOwn,
    /// It has never had data and is part of the prepared bootstrap: start it as `new`.
    StartNew,
    /// It has never had data and has been added to the cluster: start it as `existing`.
    StartJoin,
    /// It has no data and is not a member: add it as a learner.
    Join,
    /// Its data belongs to a removed member: archive the data, then add it as a learner.
    Rejoin,
    /// It is a member whose data is lost or damaged: remove it and add it again (R17).
    Replace,
    /// It has no data and no cluster exists: it can take part in the first bootstrap.
    Fresh,
    /// A temporary obstacle.
    Wait(WaitReason),
    /// It needs an operator's help.
    Block(BlockReason),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitReason {
    Drained,
    ProcessUnknown,
    RecordUnknown,
    DirUnknown,
    MembersUnknown,
    HealthUnknown,
    Starting,
    NotHealthy,
    Pausing,
    /// Fenced by a recovery (R3).
    Fenced,
    /// Its binary changes between stock etcd and `etcd-node`, which needs the member list.
    SwitchWithoutQuorum,
    /// No row of the table matches.
    Unforeseen,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockReason {
    HeldByOther,
    Removed,
    NotAMember,
    NoRecord,
    OtherDir,
    ForeignDir,
    DirGone,
    Damaged,
    Stale,
    LostDisk,
    CrashLoop,
    ClusterElsewhere,
    /// It is stopped, and the spec's binary cannot open its data.
    OtherFormat,
}

pub(crate) fn decision(condition: NodeCondition) -> NodeDecision {
    if let Some(decision) = resting_decision(condition) {
        return decision;
    }
    let row = ROWS.iter().find(|row| row.matches(condition));
    row.map_or(NodeDecision::Wait(WaitReason::Unforeseen), |row| row.decision)
}

/// The decision for a member that is being replaced. Falls back to [`decision`].
pub(crate) fn decision_renewed(condition: NodeCondition) -> NodeDecision {
    let row = RENEWED.iter().find(|row| row.matches(condition));
    row.map_or_else(|| decision(condition), |row| row.decision)
}

/// The decision for a member whose data the spec's binary cannot open: it is replaced, or else left
/// as it is.
pub(crate) fn decision_switched(condition: NodeCondition) -> NodeDecision {
    match decision_renewed(condition) {
        // The member list can be late just after the switch has removed the member.
        NodeDecision::Block(BlockReason::Removed) if condition.listed == Listed::Unknown => {
            wait(WaitReason::SwitchWithoutQuorum)
        }
        NodeDecision::Restart => wait(WaitReason::SwitchWithoutQuorum),
        NodeDecision::StartOwn => block(BlockReason::OtherFormat),
        other => other,
    }
}

/// One row. It matches if each state is among those listed.
#[derive(Debug)]
pub(crate) struct Row {
    record: &'static [LineageState],
    run: &'static [ProcessState],
    dir: &'static [DirState],
    listed: &'static [Listed],
    health_state: &'static [HealthState],
    decision: NodeDecision,
}

impl Row {
    pub(crate) fn matches(&self, condition: NodeCondition) -> bool {
        self.record.contains(&condition.record)
            && self.run.contains(&condition.run)
            && self.dir.contains(&condition.dir)
            && self.listed.contains(&condition.listed)
            && self.health_state.contains(&condition.health_state)
    }
}

const fn row(
    record: &'static [LineageState],
    run: &'static [ProcessState],
    dir: &'static [DirState],
    listed: &'static [Listed],
    health_state: &'static [HealthState],
    decision: NodeDecision,
) -> Row {
    Row { record, run, dir, listed, health_state, decision }
}

const fn wait(why: WaitReason) -> NodeDecision {
    NodeDecision::Wait(why)
}

const fn block(why: BlockReason) -> NodeDecision {
    NodeDecision::Block(why)
}

// Sets of states that rows share.
const ANY_RECORD: &[LineageState] = LineageState::ALL;
const PRESENT: &[LineageState] = &[LineageState::Prepared, LineageState::Formed];
const NOT_ABSENT: &[LineageState] =
    &[LineageState::Unknown, LineageState::Prepared, LineageState::Formed];
const NO_RECORD: &[LineageState] = &[LineageState::Absent];
const UNFORMED: &[LineageState] =
    &[LineageState::Unknown, LineageState::Absent, LineageState::Prepared];
const PREPARED: &[LineageState] = &[LineageState::Prepared];
const FORMED: &[LineageState] = &[LineageState::Formed];

const ALIVE: &[ProcessState] =
    &[ProcessState::Starting, ProcessState::Current, ProcessState::Changed];
const STARTING: &[ProcessState] = &[ProcessState::Starting];
const CURRENT: &[ProcessState] = &[ProcessState::Current];
const CHANGED: &[ProcessState] = &[ProcessState::Changed];
const REMOVED: &[ProcessState] = &[ProcessState::Removed];

const ANY_DIR: &[DirState] = DirState::ALL;
#[rustfmt::skip]
const NOT_ALIEN: &[DirState] =
    &[DirState::Unknown, DirState::Empty, DirState::Lost, DirState::Own, DirState::Damaged, DirState::Stale, DirState::Fenced];
#[rustfmt::skip]
const IN_PLACE: &[DirState] =
    &[DirState::Unknown, DirState::Empty, DirState::Own, DirState::Damaged, DirState::Stale, DirState::Fenced];
const SERVING: &[DirState] =
    &[DirState::Unknown, DirState::Own, DirState::Damaged, DirState::Stale, DirState::Fenced];
const ALIEN: &[DirState] =
    &[DirState::Unknown, DirState::Other, DirState::Foreign, DirState::Fenced];
const LEFTOVER: &[DirState] =
    &[DirState::Empty, DirState::Lost, DirState::Own, DirState::Damaged, DirState::Stale];
const EMPTY: &[DirState] = &[DirState::Empty];
const LOST: &[DirState] = &[DirState::Lost];
const OWN: &[DirState] = &[DirState::Own];
const UNREAD: &[DirState] = &[DirState::Unknown];
const DAMAGED: &[DirState] = &[DirState::Damaged];
const FOREIGN: &[DirState] = &[DirState::Foreign];
const OTHER: &[DirState] = &[DirState::Other];

const ANY_LISTED: &[Listed] = Listed::ALL;
const NOT_OUT: &[Listed] = &[Listed::Unknown, Listed::In, Listed::Unstarted];
const OUT: &[Listed] = &[Listed::Out];
const LISTED: &[Listed] = &[Listed::In, Listed::Unstarted];

const ANY_HEALTH: &[HealthState] = HealthState::ALL;
const HEALTHY: &[HealthState] = &[HealthState::Healthy];
const UNHEALTHY: &[HealthState] = &[HealthState::Unhealthy];
const UNASKED: &[HealthState] = &[HealthState::Unknown];
const NOT_HEALTHY: &[HealthState] = &[HealthState::Unknown, HealthState::Unhealthy];

#[rustfmt::skip]
pub(crate) const ROWS: &[Row] = &[
    // These take precedence over the other states.
    row(ANY_RECORD, &[ProcessState::Unknown], ANY_DIR, ANY_LISTED, ANY_HEALTH, wait(WaitReason::ProcessUnknown)),
    row(ANY_RECORD, &[ProcessState::Foreign], ANY_DIR, ANY_LISTED, ANY_HEALTH, block(BlockReason::HeldByOther)),
    row(UNFORMED, REMOVED, ANY_DIR, ANY_LISTED, ANY_HEALTH, block(BlockReason::Removed)),
    row(FORMED, REMOVED, ANY_DIR, NOT_OUT, ANY_HEALTH, block(BlockReason::Removed)),
    row(FORMED, REMOVED, ALIEN, OUT, ANY_HEALTH, block(BlockReason::Removed)),
    row(FORMED, REMOVED, LEFTOVER, OUT, ANY_HEALTH, NodeDecision::Rejoin),

    // The process is running.
    row(ANY_RECORD, ALIVE, OTHER, ANY_LISTED, ANY_HEALTH, block(BlockReason::OtherDir)), // R3
    row(ANY_RECORD, ALIVE, FOREIGN, ANY_LISTED, ANY_HEALTH, block(BlockReason::ForeignDir)),
    row(NO_RECORD, ALIVE, NOT_ALIEN, ANY_LISTED, ANY_HEALTH, block(BlockReason::NoRecord)),
    row(NOT_ABSENT, ALIVE, NOT_ALIEN, OUT, ANY_HEALTH, block(BlockReason::NotAMember)),
    row(NOT_ABSENT, STARTING, NOT_ALIEN, NOT_OUT, ANY_HEALTH, wait(WaitReason::Starting)),
    // R14: an unreadable record or directory is no reason to disturb a serving node.
    row(NOT_ABSENT, CURRENT, SERVING, NOT_OUT, HEALTHY, NodeDecision::Keep),
    row(NOT_ABSENT, CURRENT, LOST, NOT_OUT, ANY_HEALTH, block(BlockReason::DirGone)), // R17
    row(NOT_ABSENT, CURRENT, EMPTY, NOT_OUT, HEALTHY, block(BlockReason::DirGone)),
    row(NOT_ABSENT, CURRENT, IN_PLACE, NOT_OUT, UNHEALTHY, wait(WaitReason::NotHealthy)),
    row(NOT_ABSENT, CURRENT, IN_PLACE, NOT_OUT, UNASKED, wait(WaitReason::HealthUnknown)),
    row(&[LineageState::Unknown], CHANGED, NOT_ALIEN, NOT_OUT, ANY_HEALTH, wait(WaitReason::RecordUnknown)), // R13
    row(PRESENT, CHANGED, OWN, NOT_OUT, ANY_HEALTH, NodeDecision::Restart),
    row(PRESENT, CHANGED, UNREAD, NOT_OUT, ANY_HEALTH, wait(WaitReason::DirUnknown)),
    row(PRESENT, CHANGED, DAMAGED, NOT_OUT, ANY_HEALTH, block(BlockReason::Damaged)),
    row(PRESENT, CHANGED, &[DirState::Stale], NOT_OUT, ANY_HEALTH, block(BlockReason::Stale)), // R17
    row(PRESENT, CHANGED, &[DirState::Fenced], NOT_OUT, ANY_HEALTH, wait(WaitReason::Fenced)), // R3
    row(PRESENT, CHANGED, LOST, NOT_OUT, ANY_HEALTH, block(BlockReason::DirGone)), // R17
    row(PRESENT, CHANGED, EMPTY, NOT_OUT, HEALTHY, block(BlockReason::DirGone)),
    row(PREPARED, CHANGED, EMPTY, NOT_OUT, NOT_HEALTHY, NodeDecision::Restart),
    row(FORMED, CHANGED, EMPTY, NOT_OUT, NOT_HEALTHY, block(BlockReason::DirGone)),
];

/// The states in which no process runs, or the manager may stop it.
const OURS: &[ProcessState] = &[
    ProcessState::Starting,
    ProcessState::Current,
    ProcessState::Changed,
    ProcessState::Removed,
    ProcessState::Stopped,
    ProcessState::Pausing,
    ProcessState::Looping,
];

/// The rows for a member that is being replaced, whatever its health. They require a member list
/// from a quorum, and never match a foreign directory.
#[rustfmt::skip]
pub(crate) const RENEWED: &[Row] = &[
    row(FORMED, OURS, LEFTOVER, LISTED, ANY_HEALTH, NodeDecision::Replace),
    row(FORMED, OURS, LEFTOVER, OUT, ANY_HEALTH, NodeDecision::Rejoin),
];

/// The decision for a stopped node. `None` if the node is or may be running.
pub(crate) fn resting_decision(condition: NodeCondition) -> Option<NodeDecision> {
    match condition.run {
        ProcessState::Stopped | ProcessState::Pausing | ProcessState::Looping => {}
        ProcessState::Unknown
        | ProcessState::Foreign
        | ProcessState::Removed
        | ProcessState::Starting
        | ProcessState::Current
        | ProcessState::Changed => return None,
    }
    // A supervisor is restarting a node that has no record.
    if condition.record == LineageState::Absent
        && condition.dir == DirState::Empty
        && condition.run != ProcessState::Stopped
    {
        return Some(NodeDecision::Block(BlockReason::NoRecord));
    }
    Some(match start::action(facts(condition)) {
        start::Action::Start => start_unless_supervised(condition, NodeDecision::StartOwn),
        start::Action::StartNew => start_unless_supervised(condition, NodeDecision::StartNew),
        start::Action::Join => start_unless_supervised(condition, NodeDecision::StartJoin),
        start::Action::Prepare => NodeDecision::Fresh,
        start::Action::AddLearner | start::Action::Replace | start::Action::RepairOrReplace => {
            membership_change(condition)
        }
        start::Action::AttestLost | start::Action::WaitForHosts | start::Action::WaitForQuorum => {
            kept_as_evidence(condition.dir)
        }
        start::Action::WaitForRecovery => NodeDecision::Wait(WaitReason::Fenced), // R3
        start::Action::WaitForDir => NodeDecision::Wait(WaitReason::DirUnknown),
        start::Action::WaitForRecord => NodeDecision::Wait(WaitReason::RecordUnknown), // R13
        start::Action::AskToAdopt => NodeDecision::Block(match condition.dir {
            DirState::Damaged => BlockReason::Damaged,
            DirState::Lost => BlockReason::LostDisk,
            _ => BlockReason::NoRecord,
        }),
        start::Action::Alert if condition.dir == DirState::Other => {
            NodeDecision::Block(BlockReason::OtherDir)
        } // R3
        start::Action::Alert => NodeDecision::Block(BlockReason::ForeignDir),
        start::Action::Retire | start::Action::Idle | start::Action::Wait => {
            NodeDecision::Wait(WaitReason::Unforeseen)
        }
    })
}

/// Translates the states for `lineage::start`. The control group's record counts as the agreement
/// of all hosts.
fn facts(condition: NodeCondition) -> Facts {
    let (record, bootstrap) = match condition.record {
        LineageState::Unknown => (start::Record::Unreadable, Bootstrap::Silent),
        LineageState::Absent => (start::Record::Absent, Bootstrap::Unanimous),
        LineageState::Prepared => (start::Record::Prepared, Bootstrap::Unanimous),
        LineageState::Formed => (start::Record::Formed, Bootstrap::Formed),
    };
    Facts {
        record,
        dir: match condition.dir {
            DirState::Unknown => start::Dir::Unread,
            DirState::Empty => start::Dir::Empty,
            DirState::Lost => start::Dir::Lost,
            DirState::Own | DirState::Fenced => start::Dir::Own,
            DirState::Stale => start::Dir::Stale,
            DirState::Damaged => start::Dir::Corrupt,
            // Without a generation record, every member appears foreign. Treat it as a candidate for
            // `adopt`.
            DirState::Other if condition.record == LineageState::Absent => start::Dir::Own,
            DirState::Other | DirState::Foreign => start::Dir::Foreign,
        },
        listed: match condition.listed {
            Listed::Unknown => start::Listed::Unknown,
            Listed::In => start::Listed::In,
            Listed::Unstarted => start::Listed::Unstarted,
            Listed::Out => start::Listed::Out,
        },
        held: if condition.dir == DirState::Fenced { Held::Fenced } else { Held::Free },
        bootstrap,
        spec: Spec::Desired,
    }
}

/// Starts the node unless its supervisor is backing off or has detected a crash loop.
const fn start_unless_supervised(condition: NodeCondition, decision: NodeDecision) -> NodeDecision {
    match condition.run {
        ProcessState::Pausing => NodeDecision::Wait(WaitReason::Pausing),
        ProcessState::Looping => NodeDecision::Block(BlockReason::CrashLoop),
        _ => decision,
    }
}

/// A stopped node is removed or added only after the cluster is recorded as formed.
fn membership_change(condition: NodeCondition) -> NodeDecision {
    let is_listed = condition.listed != Listed::Out;
    match (condition.record, condition.dir) {
        (LineageState::Absent | LineageState::Unknown, _) => {
            NodeDecision::Block(BlockReason::ClusterElsewhere)
        } // R1
        (LineageState::Prepared, DirState::Damaged) => NodeDecision::Block(BlockReason::Damaged),
        (LineageState::Prepared, _) if !is_listed => NodeDecision::Block(BlockReason::NotAMember),
        (LineageState::Prepared, DirState::Stale) => NodeDecision::Block(BlockReason::Stale),
        (LineageState::Prepared, _) => NodeDecision::Block(BlockReason::LostDisk), // R17
        (LineageState::Formed, _) if is_listed => NodeDecision::Replace,           // R17
        (LineageState::Formed, DirState::Empty) => NodeDecision::Join,
        (LineageState::Formed, _) => NodeDecision::Rejoin,
    }
}

/// The node's membership is unknown, so its data is preserved as evidence for a recovery (R1).
const fn kept_as_evidence(dir: DirState) -> NodeDecision {
    match dir {
        DirState::Damaged => NodeDecision::Block(BlockReason::Damaged),
        DirState::Stale => NodeDecision::Block(BlockReason::Stale), // R17
        DirState::Lost => NodeDecision::Block(BlockReason::LostDisk),
        _ => NodeDecision::Wait(WaitReason::MembersUnknown),
    }
}

/// The pending move of a node's data: an unfinished one, or else one from its current directories
/// to the spec's.
pub(crate) fn desired_relocation(
    node: &NodeSpec,
    observed: Option<&NodeObservation>,
    history: &History,
) -> Option<Relocation> {
    let observed = observed?;
    let record = history.nodes.get(&node.name);
    let to = DataPaths::of(node);
    let from = match observed.process.known()? {
        Process::Starting(running) | Process::Running(running) => running.paths()?,
        Process::Foreign { .. } | Process::Removed => return None,
        Process::Stopped { .. } | Process::BackingOff { .. } | Process::CrashLoop { .. } => {
            let record = record?;
            if let Some(moving) = &record.moving {
                return Some(moving.clone());
            }
            // Without a target, an operator may already have moved the data.
            observed.target.as_ref()?;
            record.paths()
        }
    };
    (from != to).then_some(Relocation { from, to })
}

/// Whether a stopped node has an unfinished data move.
pub(crate) fn is_move_started(node: &str, run: ProcessState, history: &History) -> bool {
    let rests =
        [ProcessState::Stopped, ProcessState::Pausing, ProcessState::Looping].contains(&run);
    rests && history.nodes.get(node).is_some_and(|record| record.moving.is_some())
}

/// Resumes an unfinished move, because a half-moved directory is no evidence about the member. Not if
/// the state is unreadable (R13) or fenced (R3).
pub(crate) fn decision_amid_move(
    node: &str,
    condition: NodeCondition,
    history: &History,
) -> Option<NodeDecision> {
    let may = [LineageState::Prepared, LineageState::Formed].contains(&condition.record)
        && condition.listed != Listed::Out
        && ![DirState::Unknown, DirState::Fenced, DirState::Other].contains(&condition.dir);
    (may && is_move_started(node, condition.run, history)).then_some(NodeDecision::StartOwn)
}
