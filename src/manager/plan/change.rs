//! Plans membership changes, one at a time and only while the other voters are healthy (R5). The
//! order is: remove unhealthy members, replace lost ones, add learners, change peer URLs, and
//! remove healthy members, the leader last.

use std::collections::BTreeMap;

use spec::NodeSpec;

use crate::{
    action::{Action, Note, NoteKind, Rule},
    assessment::{Assessment, other_format},
    condition::DirState,
    forecast::Forecast,
    membership::{self, DroppedMember, change_waits, permitted},
    observation::Fact,
    peer_urls, preconditions, restart,
    table::{NodeDecision, WaitReason},
};

const AWAITED: &str = "the learner must be following the leader before it is promoted";

const EMPTY: &str =
    "its data directory is missing or empty; if its disk is only unmounted, mount it instead";
const DAMAGED: &str = "its data is damaged or outdated, and the other members are healthy";
const DIVERGENT: &str = "its data differs from that of the majority";
const BLOCKS_LEARNER: &str =
    "it must be replaced and holds up the learner; it rejoins once that is promoted or removed";
const RENEWED: &str = "the spec increments its incarnation, so the member is replaced";

/// Plans all membership changes, stopping at the first that must wait.
pub(crate) fn changes(assessment: &Assessment<'_>, forecast: &mut Forecast) {
    // A change that must wait has already added its note.
    let _: Option<()> = in_order(assessment, forecast);
}

fn in_order(assessment: &Assessment<'_>, forecast: &mut Forecast) -> Option<()> {
    preconditions::note_changes(assessment, forecast);
    if assessment.observation.members.known().is_none() {
        return unknown(assessment, forecast);
    }
    let dropped = membership::dropped(assessment);
    in_flight(assessment, forecast, &dropped)?;
    let finished = peer_urls::finish(assessment, forecast);
    let unlisted = dropped.iter().filter(|it| it.listed.is_none()).map(|it| it.node);
    for node in unlisted.chain(membership::dropped_after_recovery(assessment)) {
        archive_former_member(
            assessment,
            forecast,
            node,
            "it is no longer in the member list or the spec",
        );
    }
    let healthy = |forecast: &Forecast, it: &DroppedMember<'_>| forecast.is_healthy(it.node);
    // `in_flight` has already removed the learners.
    let votes = |it: &&DroppedMember<'_>| it.listed.is_some_and(|member| !member.learner);
    let mut leaving: Vec<&DroppedMember<'_>> = dropped.iter().filter(votes).collect();
    let leader = assessment.leader();
    leaving.sort_by_key(|it| (healthy(forecast, it), Some(it.node) == leader));
    let (ill, well): (Vec<_>, Vec<_>) = leaving.into_iter().partition(|it| !healthy(forecast, it));
    let mut replaced = assessment.with(|decision| decision == NodeDecision::Replace);
    let switched = replaced.extract_if(.., |node| switches_in_turn(assessment, node)).collect();
    let (mut renewed, lost): (Vec<_>, Vec<_>) = replaced
        .into_iter()
        .partition(|node| assessment.is_renewed(&node.name) && forecast.is_healthy(&node.name));
    let votes = |node: &&&NodeSpec| {
        membership::listed(assessment, &node.name).is_some_and(|member| !member.learner)
    };
    let behind = assessment.spec.nodes.iter().filter(|node| assessment.is_left_behind(node));
    let behind: Vec<&NodeSpec> = behind.collect();
    let abandoned = lost.iter().chain(&behind).filter(votes).map(|node| node.name.clone());
    forecast.leave_together(ill.iter().map(|it| it.node.to_owned()).chain(abandoned));
    for it in ill {
        remove(assessment, forecast, it)?;
    }
    for node in behind {
        leave_behind(assessment, forecast, node)?;
    }
    replace(assessment, forecast, &lost)?;
    for node in assessment.with(|decision| decision == NodeDecision::Rejoin) {
        preconditions::can_return(assessment, forecast, &node.name)?;
        archive(forecast, &node.name, "its data belongs to a member that has been removed");
        join(assessment, forecast, node)?;
    }
    // A node that reuses a departing member's peer URLs must wait for its removal.
    let (mut early, mut late): (Vec<_>, Vec<_>) = (Vec::new(), well);
    let joins = assessment.with(|decision| decision == NodeDecision::Join);
    for node in growth_order(assessment, joins) {
        let holds =
            |it: &&DroppedMember<'_>| it.listed.is_some_and(|member| shares_url(member, node));
        early.extend(late.extract_if(.., |it| holds(&&**it)));
        for it in early.drain(..) {
            remove(assessment, forecast, it)?;
        }
        join(assessment, forecast, node)?;
    }
    // Replace healthy members last and one at a time, so that each replacement has all the others
    // available.
    renewed.sort_by_key(|node| !forecast.without_data().contains(&node.name));
    for node in renewed {
        replace(assessment, forecast, &[node])?;
    }
    switch(assessment, forecast, switched)?;
    peer_urls::begin(assessment, forecast, finished)?;
    for it in late {
        not_below_the_spec(assessment, forecast, it)?;
        remove(assessment, forecast, it)?;
    }
    Some(())
}

/// Whether the node is a running voter that is replaced only for the sake of its new binary.
fn switches_in_turn(assessment: &Assessment<'_>, node: &NodeSpec) -> bool {
    let name = &node.name;
    assessment.is_switched(name)
        && assessment.pid(name).is_some()
        && !assessment.is_renewed(name)
        && !assessment.history.divergent.contains(name)
        && membership::listed(assessment, name).is_some_and(|member| !member.learner)
}

/// Replaces members in the order of a rolling restart. Each waits until its predecessor is a voter
/// again.
fn switch(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    mut nodes: Vec<&NodeSpec>,
) -> Option<()> {
    restart::restart_order(assessment, &mut nodes, |name| forecast.is_healthy(name));
    let desired = i64::try_from(assessment.spec.nodes.len()).unwrap_or(i64::MAX);
    for node in nodes {
        if forecast.voters() < desired {
            let text = format!("its switch waits until all {desired} nodes of the spec are voters");
            forecast.notes.push(change_waits(Some(&node.name), text));
            return None;
        }
        replace(assessment, forecast, &[node])?;
    }
    Some(())
}

/// A healthy member is removed only if the cluster keeps the size that the spec asks for. Otherwise
/// a node that cannot join would reduce the failure tolerance.
fn not_below_the_spec(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    it: &DroppedMember<'_>,
) -> Option<()> {
    let desired = i64::try_from(assessment.spec.nodes.len()).unwrap_or(i64::MAX);
    if forecast.voters() > desired {
        return Some(());
    }
    let text = format!(
        "it will be removed once all {desired} nodes of the spec are voters; there are {} voters, including this one",
        forecast.voters()
    );
    forecast.notes.push(change_waits(Some(it.node), text));
    None
}

fn shares_url(member: &crate::observation::Member, node: &NodeSpec) -> bool {
    member.peer_urls.iter().any(|url| node.advertise_peer_urls.contains(url))
}

/// Without a member list from a quorum, nothing is changed. Adds a note only if a change is
/// pending.
fn unknown(assessment: &Assessment<'_>, forecast: &mut Forecast) -> Option<()> {
    if !membership::may_change_members(assessment) {
        return None;
    }
    let dropped = membership::dropped(assessment);
    if let Some(named) = dropped.first() {
        let text = "it is no longer in the spec, but cannot be removed without a quorum".to_owned();
        forecast.notes.push(change_waits(Some(named.node), text));
    }
    // Whether the replacement has started is unknown, so the goal is not reached.
    let mut renewed = assessment.spec.nodes.iter().filter(|node| assessment.is_renewed(&node.name));
    if let Some(node) = renewed.next() {
        let text = "it must be replaced, which is not possible without a quorum".to_owned();
        forecast.notes.push(change_waits(Some(&node.name), text));
    }
    None
}

/// R5: completes a membership change in progress before any other starts.
fn in_flight(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    dropped: &[DroppedMember<'_>],
) -> Option<()> {
    if let Some(note) = membership::being_added(assessment) {
        forecast.notes.push(note);
        return None;
    }
    if assessment.observation.members.known()?.iter().any(|member| member.learner) {
        remove_lost_voters(assessment, forecast, dropped)?;
    }
    for it in dropped.iter().filter(|it| it.listed.is_some_and(|member| member.learner)) {
        remove(assessment, forecast, it)?;
    }
    for node in &assessment.spec.nodes {
        let Some(member) = membership::listed(assessment, &node.name) else { continue };
        let leaves = assessment.decision(&node.name) == Some(NodeDecision::Replace)
            || assessment.is_left_behind(node);
        if !member.learner || leaves {
            continue;
        }
        let runs = [
            NodeDecision::Keep,
            NodeDecision::Restart,
            NodeDecision::StartOwn,
            NodeDecision::StartJoin,
        ];
        let is_coming = assessment.decision(&node.name).is_some_and(|decision| {
            // The promotion step has its own time limit for a learner that lags.
            let pending = [WaitReason::Starting, WaitReason::NotHealthy, WaitReason::HealthUnknown];
            runs.contains(&decision) || pending.map(NodeDecision::Wait).contains(&decision)
        });
        if !is_coming {
            membership::note_nodes_behind(assessment, forecast, node);
            return None;
        }
        promote(assessment, forecast, node)?;
    }
    if let Some(node) = unrecorded_learner(assessment) {
        join(assessment, forecast, node)?;
        // The next plan continues with the other changes.
        return None;
    }
    Some(())
}

/// A node whose learner was added by a leader agent that could no longer record it.
fn unrecorded_learner<'a>(assessment: &'a Assessment<'_>) -> Option<&'a NodeSpec> {
    let members = assessment.observation.members.known()?;
    let learner = members.iter().find(|it| it.learner && it.client_urls.is_empty())?;
    let is_dropped = membership::dropped(assessment).iter().any(|it| it.id == learner.id);
    let mut joins = assessment.with(|decision| decision == NodeDecision::Join).into_iter();
    joins.find(|node| !is_dropped && shares_url(learner, node))
}

/// R19: a learner can neither be promoted nor removed while a voter is unhealthy, so voters that will
/// not recover leave first. Returns `None` if there are any; the next plan continues without them.
fn remove_lost_voters(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    dropped: &[DroppedMember<'_>],
) -> Option<()> {
    let is_down = |node: &str| {
        !forecast.is_healthy(node)
            && membership::listed(assessment, node).is_some_and(|it| !it.learner)
    };
    let dropped: Vec<_> = dropped.iter().filter(|it| is_down(it.node)).collect();
    let down = assessment.spec.nodes.iter().filter(|node| is_down(&node.name));
    let (moved, mut lost): (Vec<_>, Vec<_>) =
        down.partition(|node| assessment.is_left_behind(node));
    lost.retain(|node| {
        assessment.decision(&node.name) == Some(NodeDecision::Replace)
            && !switches_in_turn(assessment, node)
    });
    if dropped.is_empty() && moved.is_empty() && lost.is_empty() {
        return Some(());
    }
    let names = moved.iter().chain(&lost).map(|node| node.name.clone());
    forecast.leave_together(names.chain(dropped.iter().map(|it| it.node.to_owned())));
    dropped.iter().try_for_each(|it| remove(assessment, forecast, it))?;
    moved.iter().try_for_each(|node| leave_behind(assessment, forecast, node))?;
    for node in lost {
        let member = replaceable(assessment, forecast, node)?;
        leave(assessment, forecast, &member, BLOCKS_LEARNER)?;
    }
    None
}

fn promote(assessment: &Assessment<'_>, forecast: &mut Forecast, node: &NodeSpec) -> Option<()> {
    permitted(assessment, forecast, &node.name)?;
    forecast.step(
        Action::Promote { node: node.name.clone() },
        "a learner becomes a voter once it has caught up",
    );
    Some(())
}

/// Adds a node as a learner, starts it and promotes it.
fn join(assessment: &Assessment<'_>, forecast: &mut Forecast, node: &NodeSpec) -> Option<()> {
    permitted(assessment, forecast, &node.name)?;
    preconditions::can_join(assessment, forecast, &node.name)?;
    let name = node.name.clone();
    let peer_urls = node.advertise_peer_urls.clone();
    let action = Action::AddLearner { node: name.clone(), peer_urls };
    forecast.step(action, "it is in the spec but is not a member yet");
    forecast.step(
        Action::StartNode { node: name.clone() },
        "it has been added to the cluster and must start for the first time",
    );
    forecast.step(Action::AwaitHealthy { nodes: vec![name] }, AWAITED);
    promote(assessment, forecast, node)
}

/// R17: a member that lost acknowledged entries must not vote again under its ID. All such members
/// are removed before any rejoins, because an unhealthy voter blocks additions.
fn replace(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    nodes: &[&NodeSpec],
) -> Option<()> {
    let mut leaving = Vec::new();
    for node in nodes {
        leaving.push(replaceable(assessment, forecast, node)?);
    }
    for it in &leaving {
        let switched = format!(
            "{}, and {}, so the member is replaced; the members' hashes are compared before and after",
            other_format(assessment.observed(it.node)),
            assessment.why_not_converted(it.node).unwrap_or_default()
        );
        let (why, then) = if assessment.is_switched(it.node) {
            (switched.as_str(), "its old data is kept, and it rejoins empty")
        } else if assessment.is_renewed(it.node) {
            (RENEWED, "its old data is kept, and it rejoins empty")
        } else if assessment.history.divergent.contains(it.node) {
            (DIVERGENT, "its data is kept for examination, and it rejoins empty")
        } else {
            let dir = assessment.condition(it.node).map(|condition| condition.dir);
            let is_empty = matches!(dir, Some(DirState::Empty | DirState::Lost));
            (
                if is_empty { EMPTY } else { DAMAGED },
                "any remaining data is kept, and it rejoins empty",
            )
        };
        leave(assessment, forecast, it, why)?;
        archive(forecast, it.node, then);
    }
    nodes.iter().try_for_each(|node| join(assessment, forecast, node))
}

/// The node's current member, if a new one can replace it.
fn replaceable<'a>(
    assessment: &Assessment<'a>,
    forecast: &mut Forecast,
    node: &'a NodeSpec,
) -> Option<DroppedMember<'a>> {
    let Some(member) = membership::listed(assessment, &node.name) else {
        let text = "another member has its name or its peer URLs".to_owned();
        let remedy = "give it a unique name and URLs, or remove that member with `etcd-manager ctl member remove`";
        let note = change_waits(Some(&node.name), text);
        forecast.notes.push(Note { kind: NoteKind::Blocked, remedy: remedy.to_owned(), ..note });
        return None;
    };
    permitted(assessment, forecast, &node.name)?;
    preconditions::can_return(assessment, forecast, &node.name)?;
    Some(DroppedMember { node: &node.name, id: member.id, listed: Some(member) })
}

/// Removes the member of a node that is moving away from an unreachable host. Its replacement joins
/// once that host is no longer awaited. Until then the failure tolerance is reduced, so no other
/// member is changed.
fn leave_behind(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &NodeSpec,
) -> Option<()> {
    if let Some(member) = membership::listed(assessment, &node.name) {
        permitted(assessment, forecast, &node.name)?;
        preconditions::can_join(assessment, forecast, &node.name)?;
        let dropped = DroppedMember { node: &node.name, id: member.id, listed: Some(member) };
        leave(
            assessment,
            forecast,
            &dropped,
            "the spec moves it to another host, and its old host is unreachable; further steps then add it on the new host",
        )?;
    }
    archive_former_member(assessment, forecast, &node.name, "it is no longer a member");
    None
}

fn remove(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    it: &DroppedMember<'_>,
) -> Option<()> {
    permitted(assessment, forecast, it.node)?;
    if forecast.is_healthy(it.node) {
        preconditions::can_leave(assessment, forecast, it.node)?;
    }
    leave(assessment, forecast, it, "it is no longer in the spec")?;
    archive_former_member(assessment, forecast, it.node, "it is no longer a member");
    Some(())
}

/// Removes a member if the rest keep a quorum (R6). A leader transfers leadership first (R11).
fn leave(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    it: &DroppedMember<'_>,
    why: &str,
) -> Option<()> {
    let voter = it.listed.is_some_and(|member| !member.learner);
    let others = forecast.healthy().iter().filter(|name| name.as_str() != it.node).count();
    let left = forecast.voters() - i64::from(voter);
    if voter && i64::try_from(others).unwrap_or(0) < left / 2 + 1 {
        let text = format!("removing it would leave {left} voters, only {others} of them healthy");
        forecast.notes.push(Note { rule: Some(Rule(6)), ..change_waits(Some(it.node), text) });
        return None;
    }
    restart::hand_over(assessment, forecast, it.node, &|other| {
        other != it.node && assessment.spec.node(other).is_some()
    });
    lead_with_data(assessment, forecast);
    let (node, member) = (it.node.to_owned(), it.id.to_string());
    forecast.step(Action::RemoveMember { node, member }, why);
    Some(())
}

/// Moves leadership from a voter without data to one with data. Every acknowledged write then
/// reaches a disk, even if the voters without data exit.
fn lead_with_data(assessment: &Assessment<'_>, forecast: &mut Forecast) {
    let without_data = forecast.without_data().clone();
    let has_moved = forecast.steps.iter().any(|it| matches!(it.action, Action::MoveLeader { .. }));
    if let Some(leader) = assessment.leader().filter(|it| !has_moved && without_data.contains(*it))
    {
        restart::hand_over(assessment, forecast, leader, &|other| !without_data.contains(other));
    }
}

/// Archives a former member's data. If its host is unreachable, this waits without blocking other
/// steps.
fn archive_former_member(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &str,
    why: &str,
) {
    let unknown = match assessment.observation.node(node).map(|observed| &observed.process) {
        Some(Fact::Known(_)) => {
            if preconditions::can_leave(assessment, forecast, node).is_some() {
                archive(forecast, node, why);
            }
            return;
        }
        Some(Fact::Unknown(reason)) => reason.as_str(),
        // A learner that was never started has no recorded host, and no data to wait for.
        None if !assessment.history.nodes.contains_key(node) => {
            return archive(forecast, node, why);
        }
        None => "its agent does not answer",
    };
    let text = format!(
        "giving its old host a moment to answer, then continuing without archiving its data ({unknown})"
    );
    let mut note = change_waits(Some(node), text);
    "wait. Without an answer, the data stays there and the node may keep running"
        .clone_into(&mut note.remedy);
    forecast.notes.push(note);
}

fn archive(forecast: &mut Forecast, node: &str, why: &str) {
    forecast.step(Action::Archive { node: node.to_owned() }, why);
}

/// Orders new nodes so that each joins the zone with the fewest members at that point. Ties follow
/// the spec's order.
fn growth_order<'a>(assessment: &Assessment<'_>, joins: Vec<&'a NodeSpec>) -> Vec<&'a NodeSpec> {
    let mut members: BTreeMap<&str, usize> = BTreeMap::new();
    for node in &assessment.spec.nodes {
        if let (Some(zone), Some(_)) = (&node.zone, membership::listed(assessment, &node.name)) {
            *members.entry(zone).or_default() += 1;
        }
    }
    let mut left = joins;
    let mut ordered = Vec::with_capacity(left.len());
    while !left.is_empty() {
        let crowd = |node: &NodeSpec| {
            node.zone.as_deref().and_then(|zone| members.get(zone)).copied().unwrap_or(0)
        };
        let at = (0..left.len()).min_by_key(|at| (crowd(left[*at]), *at)).unwrap_or(0);
        let next = left.remove(at);
        if let Some(zone) = &next.zone {
            *members.entry(zone).or_default() += 1;
        }
        ordered.push(next);
    }
    ordered
}
