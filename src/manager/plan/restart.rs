//! Plans restarts: one node at a time, only while the others are healthy, and the leader last,
//! after a leadership transfer (R11).

use std::collections::BTreeMap;

use spec::{LaunchChange, NodeSpec};

use crate::{
    action::{Action, Note, NoteKind, Rule},
    assessment::Assessment,
    conversion, etcd_version,
    forecast::Forecast,
    membership,
    observation::NodeObservation,
    preconditions, relocate,
    table::NodeDecision,
};

/// Restarts every node whose settings differ from the spec. Nodes with new peer URLs are handled by
/// `peer_urls` instead.
pub(crate) fn rolling(assessment: &Assessment<'_>, forecast: &mut Forecast) {
    let done = |name: &String| {
        let mut actions = forecast.steps.iter().map(|step| &step.action);
        actions.any(|it| it.restarted() == Some(name.as_str()) || it.converted().contains(name))
    };
    let mut nodes = assessment.with(|decision| decision == NodeDecision::Restart);
    nodes.retain(|node| !done(&node.name) && !membership::has_outdated_peer_urls(assessment, node));
    restart_order(assessment, &mut nodes, |name| forecast.is_healthy(name));
    let soaked = soaked(assessment, &nodes).map(str::to_owned);
    for node in nodes {
        let changes = assessment.changes(&node.name);
        let reason = changes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            + &etcd_version::upgrade_remark(assessment, node).unwrap_or_default();
        let soak = assessment.spec.update.soak.filter(|_| soaked.as_ref() == Some(&node.name));
        let soak_ms = soak.map(base::millis);
        let step = RestartStep { changes, reason, soak_ms };
        if assessment.is_converted(&node.name) {
            if let Some((action, why)) =
                conversion::running(assessment, forecast, &node.name, soak_ms)
                && may_stop(assessment, forecast, node)
            {
                forecast.step(action, why);
            }
        } else if may_stop(assessment, forecast, node) {
            snapshot_first(assessment, forecast, &node.name);
            step.add(assessment, forecast, node);
        }
    }
}

/// Has a node take a snapshot if its WAL has requests that etcd 3.6 cannot replay. The count is just below
/// the number of entries that the node has after its restart, so the snapshot covers all of these.
fn snapshot_first(assessment: &Assessment<'_>, forecast: &mut Forecast, node: &str) {
    if let Some(found) = assessment.observed(node).and_then(NodeObservation::v2_requests_in_the_way)
    {
        let action = Action::TakeSnapshot { node: node.to_owned(), snapshot_count: found.entries };
        forecast.step(action, "its WAL holds API v2 requests, which etcd 3.6 cannot replay");
    }
}

/// The node to watch for the soak time: the canary, or else the first node, unless another already
/// runs the new settings.
fn soaked<'a>(assessment: &Assessment<'_>, nodes: &[&'a NodeSpec]) -> Option<&'a str> {
    let canary = assessment.spec.update.canary.as_deref();
    let named = nodes.iter().find(|node| Some(node.name.as_str()) == canary);
    let is_first = assessment.with(|decision| decision == NodeDecision::Keep).is_empty();
    let first = nodes.first().filter(|_| is_first && assessment.spec.nodes.len() > 1);
    named.or(first).map(|node| node.name.as_str())
}

/// The details of one restart.
#[derive(Debug)]
pub(crate) struct RestartStep {
    pub(crate) changes: Vec<LaunchChange>,
    pub(crate) reason: String,
    pub(crate) soak_ms: Option<u64>,
}

impl RestartStep {
    fn add(self, assessment: &Assessment<'_>, forecast: &mut Forecast, node: &NodeSpec) {
        forecast.step(again(assessment, node, self.changes, self.soak_ms), self.reason);
    }
}

/// Plans one restart, or adds a note that explains why it must wait.
pub(crate) fn one(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &NodeSpec,
    step: RestartStep,
) {
    if may_stop(assessment, forecast, node) {
        step.add(assessment, forecast, node);
    }
}

/// Whether the node can be restarted now. Plans the leadership transfer if so, and adds a note if
/// not.
fn may_stop(assessment: &Assessment<'_>, forecast: &mut Forecast, node: &NodeSpec) -> bool {
    let name = &node.name;
    if relocate::is_hindered(assessment, forecast, node) || cannot_start(assessment, forecast, node)
    {
        return false;
    }
    if let Some(note) = blocker(assessment, forecast, node) {
        forecast.notes.push(note);
        return false;
    }
    hand_over(assessment, forecast, name, &|other| other != name);
    true
}

/// Refuses the whole spec if any node cannot use its new certificates and no node has them yet.
/// Otherwise only the other nodes would switch.
pub(crate) fn refused(assessment: &Assessment<'_>) -> Vec<Note> {
    let is_certificate = |change: &LaunchChange| {
        let what = change.what.to_lowercase().replace('_', "-");
        ["cert-file", "key-file", "ca-file"].iter().any(|file| what.ends_with(file))
    };
    let is_new = |node: &NodeSpec| assessment.changes(&node.name).iter().any(is_certificate);
    let restarted = assessment.with(|decision| decision == NodeDecision::Restart);
    let is_started = !assessment.with(|decision| decision == NodeDecision::Keep).is_empty();
    if is_started || !restarted.iter().all(|node| is_new(node)) {
        return Vec::new();
    }
    let note = |node: &NodeSpec| {
        let why = assessment.observed(&node.name)?.bad_certificates.as_ref()?;
        Some(Note {
            kind: NoteKind::Refused,
            rule: None,
            node: Some(node.name.clone()),
            text: format!("it would fail to restart: {why}"),
            remedy: String::new(),
        })
    };
    restarted.into_iter().filter_map(note).collect()
}

/// Whether the node cannot start with the spec's addresses or certificates. If so, adds a note.
pub(crate) fn cannot_start(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &NodeSpec,
) -> bool {
    let why = assessment.observed(&node.name).and_then(NodeObservation::cannot_start);
    forecast.notes.extend(why.map(|why| Note {
        kind: NoteKind::Blocked,
        rule: None,
        node: Some(node.name.clone()),
        text: format!("cannot apply its settings: {why}"),
        remedy: String::new(),
    }));
    why.is_some()
}

/// The action that restarts a node, including a data move if one is pending.
pub(crate) fn again(
    assessment: &Assessment<'_>,
    node: &NodeSpec,
    changes: Vec<LaunchChange>,
    soak_ms: Option<u64>,
) -> Action {
    let name = node.name.clone();
    match assessment.relocation(node) {
        Some(relocation) => Action::MoveData { node: name, relocation, changes, soak_ms },
        None => Action::RestartNode { node: name, changes, soak_ms },
    }
}

/// If `node` is the leader, transfers leadership to the most suitable healthy voter that keeps
/// running.
pub(crate) fn hand_over(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &str,
    stays: &dyn Fn(&str) -> bool,
) {
    if assessment.leader() != Some(node) {
        return;
    }
    // A node with unusable certificates may be unable to reach the next node that restarts.
    let is_fit = |other: &&str| {
        assessment.observed(other).is_none_or(|observed| observed.cannot_start().is_none())
    };
    let staying = forecast.healthy().iter().map(String::as_str).filter(|other| stays(other));
    let staying = staying.filter(is_fit);
    if let Some((to, quality)) = best_successor(assessment, &staying.collect::<Vec<_>>()) {
        let action = Action::MoveLeader { from: node.to_owned(), to: to.to_owned() };
        let reason = format!(
            "{node} is the leader, and {to} is the most {quality} voter that keeps running"
        );
        forecast.step(action, reason);
    }
}

/// Ranks voters by intact data, disk speed, preference, applied index and position in the spec.
/// Returns the best, and the quality that decided.
fn best_successor<'n>(
    assessment: &Assessment<'_>,
    candidates: &[&'n str],
) -> Option<(&'n str, &'static str)> {
    let has_data = |name: &str| assessment.observed(name).is_none_or(|it| !it.runs_without_data());
    let suitability = |name: &str| {
        let storage = assessment.observed(name).and_then(|it| it.storage.as_ref());
        let preference = assessment.spec.node(name).map_or_default(|it| it.leader);
        (storage.is_none_or(|it| !it.is_slow), preference)
    };
    let best = candidates.iter().copied().max_by_key(|&name| {
        let applied = assessment.status(name).map(|status| status.applied);
        let position = assessment.spec.nodes.iter().position(|node| node.name == name);
        (has_data(name), suitability(name), applied, std::cmp::Reverse(position))
    })?;
    let is_tie = candidates.iter().all(|&name| suitability(name) == suitability(best));
    Some((best, if is_tie { "up-to-date" } else { "suitable" }))
}

/// R5, R11: a healthy node is restarted only while all others are healthy. An unhealthy one is
/// restarted only if the others have a quorum or none of them is healthy.
fn blocker(assessment: &Assessment<'_>, forecast: &Forecast, node: &NodeSpec) -> Option<Note> {
    if let Some(note) = membership::needed_for_its_data(forecast, &node.name) {
        return Some(note);
    }
    let many = assessment.spec.nodes.len() > 1;
    let is_leader_desired = many && forecast.is_healthy(&node.name);
    let is_leader_unknown = is_leader_desired && assessment.leader().is_none();
    let unknown = "cannot restart it while the leader is unknown";
    let unseen =
        || preconditions::unseen(assessment, &node.name, unknown).filter(|_| is_leader_unknown);
    let unasked =
        || preconditions::cannot_hand_over(assessment, &node.name).filter(|_| is_leader_desired);
    if let Some(note) = unseen().or_else(unasked) {
        return Some(note);
    }
    // Do not wait for a node that is not a member yet, because it may be unable to join for a long
    // time. One that has left an unreachable host rejoins soon, and the quorum may need it.
    let may_be_member = |other: &NodeSpec| {
        assessment.observation.members.known().is_none()
            || membership::listed(assessment, &other.name).is_some()
            || assessment.is_left_behind(other)
    };
    let others = assessment.spec.nodes.iter().filter(|other| other.name != node.name);
    let ill: Vec<&str> = others
        .filter(|other| may_be_member(other) && !forecast.is_healthy(&other.name))
        .map(|other| other.name.as_str())
        .collect();
    let votes = i64::try_from(forecast.healthy().len()).unwrap_or(i64::MAX);
    let harmless = if forecast.is_healthy(&node.name) {
        ill.is_empty() && votes >= forecast.voters()
    } else {
        forecast.tolerance() >= 0 || forecast.healthy().is_empty()
    };
    let text = if !harmless {
        let why = ill.iter().find_map(|name| assessment.observed(name)?.cannot_start());
        let why = why.map_or_else(String::new, |why| format!(": {why}"));
        format!("its restart waits until {} healthy{why}", whose(&ill))
    } else if is_leader_unknown {
        "its restart waits until the leader is known".to_owned()
    } else {
        return None;
    };
    Some(Note {
        kind: NoteKind::Wait,
        rule: Some(Rule(11)),
        node: Some(node.name.clone()),
        text,
        remedy: String::new(),
    })
}

fn whose(ill: &[&str]) -> String {
    match ill {
        [] => "enough others are".to_owned(),
        [one] => format!("{one} is"),
        many => format!("{} are", many.join(", ")),
    }
}

/// Sorts restarts: unhealthy and unstable nodes first, then the canary, then zone by zone. The
/// leader's zone comes last, and the leader last within it.
pub(crate) fn restart_order(
    assessment: &Assessment<'_>,
    nodes: &mut [&NodeSpec],
    is_healthy: impl Fn(&str) -> bool,
) {
    let leader = assessment.leader();
    let leading = leader.and_then(|leader| assessment.spec.node(leader)).and_then(zone);
    // A zone that is partly restarted is finished first.
    let started = |node: &NodeSpec, waiting: &[&NodeSpec]| {
        let of_zone = |other: &NodeSpec| zone(other).is_some() && zone(other) == zone(node);
        let all = assessment.spec.nodes.iter().filter(|other| of_zone(other)).count();
        all > waiting.iter().filter(|other| of_zone(other)).count()
    };
    let first = |node: &NodeSpec| {
        zone(node)?;
        assessment.spec.nodes.iter().position(|other| zone(other) == zone(node))
    };
    let keys: BTreeMap<String, _> = nodes
        .iter()
        .map(|node| {
            let key = (
                is_healthy(&node.name),
                !assessment.observation.instabilities.iter().any(|it| it.involves(&node.name)),
                assessment.spec.update.canary.as_ref() != Some(&node.name),
                Some(node.name.as_str()) == leader,
                zone(node).is_some() && zone(node) == leading,
                !started(node, nodes),
                first(node),
            );
            (node.name.clone(), key)
        })
        .collect();
    nodes.sort_by_key(|node| keys[&node.name]);
}

fn zone(node: &NodeSpec) -> Option<&str> {
    node.zone.as_deref()
}

#[cfg(test)]
mod tests {
    use crate::{
        fixture::{PlanFixture, steps},
        observation::Fact,
    };

    #[test]
    fn restarts_wait_for_a_member_that_is_between_two_hosts() {
        let mut fixture = PlanFixture::healthy(3);
        fixture.edit("max-txn-ops", "256");
        fixture.observation.members = Fact::Known(fixture.member_list()[..2].to_vec());
        fixture.history.nodes.get_mut("n3").unwrap().host = Some("127.0.0.1".to_owned());
        fixture.spec.nodes[2].host = "127.0.0.4".to_owned();
        fixture.spec.nodes[2].incarnation = 2;
        let observed = fixture.observed_mut("n3");
        observed.process = Fact::Unknown("no answer".to_owned());
        observed.data_dir = Fact::Unknown("no answer".to_owned());
        observed.health = Fact::Unknown("no answer".to_owned());
        let plan = fixture.converge();
        assert!(steps(&plan).is_empty(), "{plan:?}");
        assert!(plan.notes.iter().any(|it| it.text == "its restart waits until n3 is healthy"));
    }
}
