//! Plans the steps that convert members' data between stock etcd and `etcd-node`. A member keeps its
//! ID and its log, so a conversion takes its turn in a rolling restart. Only a cluster of 3.3, which
//! cannot run alongside `etcd-node`, is stopped as a whole.

use base::versions::Release;
use spec::NodeSpec;

use crate::{
    action::{Action, Note, NoteKind, Rule},
    assessment::Assessment,
    forecast::Forecast,
    membership,
    observation::{DataFormat, Fact, NodeObservation},
    preconditions,
    release::note,
    table::NodeDecision,
};

const KEPT: &str = "its data is converted in place, and it keeps its member ID";
const OUTAGE: &str = "OUTAGE: etcd 3.3 cannot run alongside `etcd-node`, so the cluster serves no requests until all members are converted. A backup is taken first";

/// The step for a running node, or `None` with a note if it must wait.
pub(crate) fn running(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &str,
    soak_ms: Option<u64>,
) -> Option<(Action, String)> {
    if forecast.is_healthy(node) {
        can_compare(assessment, forecast)?;
    }
    let changes = assessment.changes(node);
    let listed: Vec<String> = changes.iter().map(ToString::to_string).collect();
    let reason = format!("{KEPT}; hashes are compared before and after; {}", listed.join(", "));
    let to = target(assessment, node);
    Some((Action::Convert { node: node.to_owned(), to, changes, soak_ms }, reason))
}

/// Converts the data of a node that is about to be started, if its binary needs that.
pub(crate) fn before_start(assessment: &Assessment<'_>, forecast: &mut Forecast, node: &str) {
    if assessment.is_converted(node) {
        let (nodes, to) = (vec![node.to_owned()], target(assessment, node));
        forecast.step(Action::ConvertStopped { nodes, to }, KEPT);
    }
}

/// Plans everything that must precede other steps. Returns `None` if no other step may be planned.
pub(crate) fn first(assessment: &Assessment<'_>, forecast: &mut Forecast) -> Option<()> {
    let mut converted = converted(assessment);
    if converted.clone().any(NodeObservation::has_3_3_data) {
        // A cluster that must wait has already added its note.
        let _: Option<()> = whole_cluster(assessment, forecast);
        return None;
    }
    // Such a node would be converted before the general wait for its scan.
    if converted.any(|node| !node.is_healthy() && matches!(node.v2(), Some(Fact::Unknown(_)))) {
        return preconditions::v2_is_known(assessment, forecast);
    }
    Some(())
}

/// The observations of the nodes whose data is still to be converted.
pub(crate) fn converted<'a>(
    assessment: &'a Assessment<'_>,
) -> impl Iterator<Item = &'a NodeObservation> + Clone {
    let nodes = assessment.spec.nodes.iter().filter(|node| assessment.is_converted(&node.name));
    nodes.filter_map(|node| assessment.observation.node(&node.name))
}

fn target(assessment: &Assessment<'_>, node: &str) -> String {
    let next = assessment.observed(node).and_then(NodeObservation::next_program);
    next.map_or_default(|program| program.to_string())
}

/// Hashes are compared among the voters of the member list.
fn can_compare(assessment: &Assessment<'_>, forecast: &mut Forecast) -> Option<()> {
    let what = "the members' hashes cannot be compared before a conversion";
    let Fact::Unknown(why) = &assessment.observation.members else { return Some(()) };
    let waits = || note(NoteKind::Wait, None, format!("{what}: {why}"), "");
    let note = preconditions::note(assessment, None, what).unwrap_or_else(waits);
    if !forecast.notes.contains(&note) {
        forecast.notes.push(note);
    }
    None
}

/// Stops all members, converts them and starts them again. No member starts before the last one is
/// converted, so a failure can still be rolled back to 3.3.
fn whole_cluster(assessment: &Assessment<'_>, forecast: &mut Forecast) -> Option<()> {
    if let Some(note) = refusal(assessment).or_else(|| obstacle(assessment)) {
        forecast.notes.push(note);
        return None;
    }
    if !is_interrupted(assessment) {
        can_compare(assessment, forecast)?;
    }
    preconditions::v2_is_known(assessment, forecast)?;
    let mut nodes: Vec<String> = converted(assessment).map(|node| node.name.clone()).collect();
    nodes.sort_by_key(|node| Some(node.as_str()) == assessment.leader());
    let to = target(assessment, nodes.first()?);
    forecast.step(Action::ConvertStopped { nodes, to }, OUTAGE);
    let nodes: Vec<String> = assessment.spec.nodes.iter().map(|node| node.name.clone()).collect();
    for node in &nodes {
        forecast.step(Action::StartNode { node: node.clone() }, "its data has been converted");
    }
    let reason = "this ends the outage; the hashes are then compared with those from before";
    forecast.step(Action::AwaitHealthy { nodes }, reason);
    Some(())
}

/// Whether the node's data and its binary are both `etcd-node`'s already.
fn is_done(node: &NodeObservation) -> bool {
    node.format() == Some(DataFormat::EtcdNode) && !node.changes_format()
}

/// Whether an earlier attempt has already stopped or converted members, after its backup.
fn is_interrupted(assessment: &Assessment<'_>) -> bool {
    let mut nodes = assessment.spec.nodes.iter().filter_map(|node| assessment.observed(&node.name));
    nodes.any(|node| {
        is_done(node) || assessment.history.is_started && assessment.pid(&node.name).is_none()
    })
}

fn refusal(assessment: &Assessment<'_>) -> Option<Note> {
    let refused = |node: Option<&str>, why: &str, remedy: &str| {
        let text = format!("cannot convert a cluster of etcd 3.3: {why}");
        Some(note(NoteKind::Refused, node, text, remedy))
    };
    if assessment.spec.backup.is_none() {
        let why = "a verified backup must be taken first, and backups are off";
        let note = refused(None, why, "turn them on under `[backup]`")?;
        return Some(Note { rule: Some(Rule(12)), ..note });
    }
    if membership::dropped(assessment).iter().any(|it| it.listed.is_some())
        || !membership::unknown_members(assessment).is_empty()
    {
        let remedy = "make the members match the spec on 3.3 first, then switch";
        return refused(None, "the members differ from the spec", remedy);
    }
    let stays = |node: &&NodeObservation| {
        node.format().is_some() && node.process.known().is_some() && !node.is_program_ours
    };
    let mut nodes = assessment.spec.nodes.iter().filter_map(|node| assessment.observed(&node.name));
    let node = nodes.find(|node| stays(node) && !is_done(node))?;
    let why = "all members are converted together, but this node's binary is not `etcd-node`";
    refused(Some(&node.name), why, "switch all nodes in one edit")
}

/// The first node that cannot take part.
fn obstacle(assessment: &Assessment<'_>) -> Option<Note> {
    let is_resumed = is_interrupted(assessment);
    let evaluate = |node: &NodeSpec| {
        let (name, observed) = (node.name.as_str(), assessment.observed(&node.name));
        let about = |kind, why: &str, remedy: &str| {
            let text = format!("all members of etcd 3.3 are converted together, but {why}");
            Some(note(kind, Some(name), text, remedy))
        };
        let is_known =
            |it: &&NodeObservation| it.process.known().zip(it.data_dir.known()).is_some();
        let Some(observed) = observed.filter(is_known) else {
            let remedy = "check that its host and agent are reachable";
            return about(NoteKind::Wait, "the state of this node is unknown", remedy);
        };
        let is_blocked = matches!(assessment.decision(name), Some(NodeDecision::Block(_)));
        if is_blocked || !assessment.is_converted(name) && !is_done(observed) {
            let remedy = "set `binary` back and apply until the cluster is converged; then change only `binary`";
            return about(NoteKind::Refused, "this node needs another change first", remedy);
        }
        if let Some(why) = observed.cannot_start() {
            return about(NoteKind::Refused, &format!("this node would not start: {why}"), "");
        }
        if is_resumed || observed.is_healthy() {
            return None;
        }
        if assessment.pid(name).is_some() {
            return about(NoteKind::Wait, "this node is not healthy", "");
        }
        let remedy = "set `binary` back and apply, which starts it; then switch";
        about(NoteKind::Refused, "a backup must be taken first, and this node is stopped", remedy)
    };
    assessment.spec.nodes.iter().find_map(evaluate)
}

impl NodeObservation {
    /// Whether its data is stock etcd's, and was last run by 3.3.
    pub(crate) fn has_3_3_data(&self) -> bool {
        self.format() == Some(DataFormat::Stock)
            && self.version().is_some_and(|last| last.release < Release::V3_4)
    }
}
