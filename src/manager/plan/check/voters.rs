//! The safety rules about voters. They track the membership as the plan changes it, step by step.

use std::collections::BTreeSet;

use base::MemberId;

use crate::{
    action::{Action, Note},
    check::CheckInput,
    observation::{Fact, Member, NodeObservation, Role},
};

/// The membership at one point in a plan.
pub(crate) struct Voters<'a> {
    /// The healthy voters.
    pub(crate) healthy: BTreeSet<&'a str>,
    /// The total number of voters.
    pub(crate) count: usize,
    pub(crate) learners: BTreeSet<&'a str>,
    /// The members that earlier steps removed.
    pub(crate) removed: BTreeSet<MemberId>,
}

impl<'a> Voters<'a> {
    /// Uses the member list. Without one, counts every node of the spec that does not report itself
    /// as a learner.
    fn now(case: &CheckInput<'a>) -> Self {
        let (learners, count) = match case.observation.members.known() {
            Some(members) => listed(case, members),
            None => unlisted(case),
        };
        let votes = |name: &&str| match case.observation.members.known() {
            Some(members) => {
                let own = case.member_of(name);
                members.iter().any(|it| Some(it.id) == own && !it.learner)
            }
            None if learners.contains(name) => false,
            None if matches!(case.history.lineage, Fact::Known(Some(_))) => {
                case.member_of(name).is_some()
            }
            None => case.spec.node(name).is_some(),
        };
        let healthy = case.healthy().into_iter().filter(votes).collect();
        Self { healthy, count, learners, removed: BTreeSet::new() }
    }

    fn follow(&mut self, action: &'a Action) {
        match action {
            Action::AddLearner { node, .. } => {
                self.learners.insert(node);
            }
            Action::Promote { node } => {
                self.learners.remove(node.as_str());
                self.healthy.insert(node);
                self.count += 1;
            }
            Action::RemoveMember { node, member } => {
                self.healthy.remove(node.as_str());
                if !self.learners.remove(node.as_str()) {
                    self.count = self.count.saturating_sub(1);
                }
                self.removed.extend(member.parse::<MemberId>());
            }
            Action::StopNode { node } => {
                self.healthy.remove(node.as_str());
            }
            Action::ConvertStopped { nodes, .. } => {
                self.healthy.retain(|it| nodes.iter().all(|node| node != it));
            }
            Action::AwaitHealthy { nodes } => {
                let awaited = nodes.iter().map(String::as_str);
                let votes: Vec<_> = awaited.filter(|it| !self.learners.contains(it)).collect();
                self.healthy.extend(votes);
            }
            Action::RestartNode { node, .. }
            | Action::MoveData { node, .. }
            | Action::Convert { node, .. }
                if !self.learners.contains(node.as_str()) =>
            {
                self.healthy.insert(node);
            }
            _ => {}
        }
    }
}

/// The learners and the voter count from the member list.
fn listed<'a>(case: &CheckInput<'a>, members: &[Member]) -> (BTreeSet<&'a str>, usize) {
    let (learners, voters): (Vec<_>, Vec<_>) = members.iter().partition(|it| it.learner);
    let nodes = learners.into_iter().filter_map(|member| case.node_of(member.id));
    (nodes.collect(), voters.len())
}

/// The learners and the voter count from the spec and the nodes' own status.
fn unlisted<'a>(case: &CheckInput<'a>) -> (BTreeSet<&'a str>, usize) {
    let learns = |it: &&NodeObservation| {
        it.status.known().is_some_and(|status| status.role == Role::Learner)
    };
    let nodes = case.observation.nodes.iter().filter(learns);
    let learners: BTreeSet<&str> = nodes.map(|it| it.name.as_str()).collect();
    let nodes = case.spec.nodes.iter().map(|node| node.name.as_str());
    let count = nodes.filter(|name| !learners.contains(name)).count();
    (learners, count)
}

/// Calls `observe` with each action, its position, and the membership just before it.
fn walk<'a>(
    case: &CheckInput<'a>,
    mut observe: impl FnMut(usize, &'a Action, &Voters<'a>) -> Option<Note>,
) -> Vec<Note> {
    let mut voters = Voters::now(case);
    let mut notes = Vec::new();
    for (at, action) in case.actions().enumerate() {
        notes.extend(observe(at, action, &voters));
        voters.follow(action);
    }
    notes
}

/// R4: data that may still belong to a member is not archived.
pub(crate) fn r4_only_what_is_no_member_is_archived(case: &CheckInput<'_>) -> Vec<Note> {
    walk(case, |_, action, voters| {
        let Action::Archive { node } = action else { return None };
        let Some(members) = case.observation.members.known() else {
            return Some(CheckInput::refuse(
                4,
                Some(node),
                "its data would be archived without checking the member list",
            ));
        };
        let own = case.member_of(node)?;
        let listed = members.iter().any(|member| member.id == own);
        (listed && !voters.removed.contains(&own))
            .then(|| CheckInput::refuse(4, Some(node), "a current member's data would be archived"))
    })
}

/// R4: a member is not removed if its data cannot be archived to make way for its replacement. An
/// unhealthy member that the spec drops has no replacement.
pub(crate) fn r4_what_leaves_can_be_put_away(case: &CheckInput<'_>) -> Vec<Note> {
    let healthy = case.healthy();
    let evaluate = |action: &Action| {
        let (Action::RemoveMember { node, .. } | Action::Archive { node }) = action else {
            return None;
        };
        let is_removed = matches!(action, Action::RemoveMember { .. });
        if is_removed && case.spec.node(node).is_none() && !healthy.contains(node.as_str()) {
            return None;
        }
        let storage = case.observation.node(node)?.storage.as_ref()?;
        let why = storage.blocker.as_ref()?;
        Some(CheckInput::refuse(4, Some(node), format!("its data cannot be archived: {why}")))
    };
    case.actions().filter_map(evaluate).collect()
}

/// R5: one change at a time, and only while all voters are healthy, except to remove an unhealthy
/// one.
pub(crate) fn r5_one_change_at_a_time_alongside_healthy_voters(case: &CheckInput<'_>) -> Vec<Note> {
    walk(case, |_, action, voters| {
        let (Action::AddLearner { node, .. }
        | Action::Promote { node }
        | Action::RemoveMember { node, .. }
        | Action::UpdateMember { node, .. }) = action
        else {
            return None;
        };
        let is_voter = !voters.learners.contains(node.as_str())
            && !matches!(action, Action::AddLearner { .. });
        let excused = usize::from(is_voter && !voters.healthy.contains(node.as_str()));
        if excused == 1 && matches!(action, Action::RemoveMember { .. }) {
            return None;
        }
        let pending = voters.learners.iter().any(|learner| learner != node);
        let text = if voters.count > voters.healthy.len() + excused {
            "the membership would change while another voter is unhealthy"
        } else if pending && matches!(action, Action::AddLearner { .. }) {
            "a second learner would be added before the first is promoted"
        } else {
            return None;
        };
        Some(CheckInput::refuse(5, Some(node), text))
    })
}

/// R6: the remaining healthy voters form a quorum of the new configuration.
pub(crate) fn r6_a_removal_leaves_a_quorum(case: &CheckInput<'_>) -> Vec<Note> {
    walk(case, |_, action, voters| {
        let Action::RemoveMember { node, .. } = action else { return None };
        if voters.learners.contains(node.as_str()) {
            return None;
        }
        let stay = voters.healthy.iter().filter(|other| *other != node).count();
        let quorum = voters.count.saturating_sub(1) / 2 + 1;
        (stay < quorum)
            .then(|| CheckInput::refuse(6, Some(node), "its removal would leave no healthy quorum"))
    })
}

/// R5: no healthy member is restarted while another is unhealthy.
pub(crate) fn r5_no_healthy_member_is_restarted_alongside_an_unhealthy_one(
    case: &CheckInput<'_>,
) -> Vec<Note> {
    walk(case, |_, action, voters| {
        let node = action.restarted()?;
        let healthy = &voters.healthy;
        let nodes = case.spec.nodes.iter().map(|node| node.name.as_str());
        let mut members = nodes.filter(|other| *other != node && may_be_member(case, other));
        let ill = members.find(|other| !healthy.contains(other));
        let alongside = match ill {
            Some(ill) => ill,
            None if voters.count > healthy.len() => "a member that is not in the spec",
            None => return None,
        };
        let text = format!("it would be restarted while {alongside} is not healthy");
        healthy.contains(node).then(|| CheckInput::refuse(5, Some(node), text))
    })
}

/// Restarts need not wait for a node that is known not to be a member yet.
fn may_be_member(case: &CheckInput<'_>, node: &str) -> bool {
    let Some(members) = case.observation.members.known() else { return true };
    let own = case.member_of(node);
    members.iter().any(|member| Some(member.id) == own)
}

/// R11: leadership is transferred before the leader stops, if another voter keeps running.
pub(crate) fn r11_a_leader_is_asked_to_hand_over_first(case: &CheckInput<'_>) -> Vec<Note> {
    let stopped: BTreeSet<&str> = case
        .actions()
        .filter_map(|action| match action {
            Action::StopNode { node } => Some(node.as_str()),
            _ => None,
        })
        .collect();
    walk(case, |at, action, voters| {
        let node = match action {
            Action::StopNode { node } => node.as_str(),
            other => other.restarted()?,
        };
        let stays = |other: &&str| *other != node && !stopped.contains(other);
        let requested = case
            .actions()
            .take(at)
            .any(|earlier| matches!(earlier, Action::MoveLeader { from, .. } if from == node));
        let other = voters.healthy.iter().copied().find(stays)?;
        (case.leads(node) && !requested).then(|| {
            CheckInput::refuse(
                11,
                Some(node),
                format!("the leader would be stopped without transferring leadership to {other}"),
            )
        })
    })
}

/// R11: a restart preserves an existing quorum in a cluster of three or more voters.
pub(crate) fn r11_a_restart_keeps_the_quorum(case: &CheckInput<'_>) -> Vec<Note> {
    walk(case, |_, action, voters| {
        let node = action.restarted()?;
        let quorum = voters.count / 2 + 1;
        let after = voters.healthy.iter().filter(|other| **other != node).count();
        (voters.count > 2 && voters.healthy.len() >= quorum && after < quorum)
            .then(|| CheckInput::refuse(11, Some(node), "its restart would cause a loss of quorum"))
    })
}
