//! The notes of `status`: differences from the spec, and obstacles to convergence. Pure.

use control::ControlState;
use host::problem::{Problem, ProblemCode, Subject};
use plan::{NoteKind, Plan};
use spec::{ClusterSpec, Goal, NodeSpec};

use crate::{
    group_membership::catch_up::StaleState,
    progress,
    status::{
        facts::{ClusterFacts, StatusFacts},
        recovery::recovery_note,
    },
};

pub(super) fn notes(facts: &StatusFacts, cluster: &ClusterFacts) -> Vec<Problem> {
    let (state, ClusterFacts { spec, observation, plan, stale, .. }) = (&facts.state, cluster);
    let mut notes =
        Vec::from_iter(recovery_note(state, spec, observation, base::unix_ms(facts.now)));
    notes.extend(stale.as_ref().and_then(|stale| {
        let code = match stale {
            StaleState::NoQuorum => return None,
            StaleState::Removed => ProblemCode::HostRemoved,
            StaleState::Behind(_) => ProblemCode::AgentBehind,
        };
        Some(Problem::new(code, Subject::Host(facts.agent.host.clone()), stale.to_string()))
    }));
    if matches!(state.goal.as_ref().or(state.deferred.as_ref()), Some(Goal::Converge(_))) {
        let waits = progress::waits(plan, observation, &spec.running.windows, facts.now);
        notes.extend(waits.map(|text| Problem::of_cluster(ProblemCode::ChangeWaiting, text)));
    }
    if state.awaits_restore {
        notes.push(Problem::of_cluster(ProblemCode::AwaitsRestore, progress::AWAITS_RESTORE));
    }
    notes.extend(of_plan(plan, plan::mixed::warning(observation), stale.is_none()));
    notes.extend(plan.steps.iter().map(|step| {
        Problem::of_cluster(ProblemCode::ChangePending, format!("{}: {}", step.action, step.reason))
    }));
    if stale.is_none() {
        notes.extend(leaving(state, spec));
    }
    notes
}

/// With a stale state, a recently added member would look like drift, and the operator might remove it.
/// The warning about `mixing` concerns what the spec asks for, and is thus no difference from it.
fn of_plan(
    plan: &Plan,
    mixing: Option<plan::Note>,
    is_current: bool,
) -> impl Iterator<Item = Problem> {
    let reliable = plan.notes.iter().filter(move |note| is_current || note.kind != NoteKind::Drift);
    reliable.filter(move |note| Some(*note) != mixing.as_ref()).map(|note| {
        let code = match note.kind {
            NoteKind::Refused => ProblemCode::ChangeRefused,
            NoteKind::Blocked => ProblemCode::ChangeBlocked,
            NoteKind::Wait => ProblemCode::ChangeWaiting,
            NoteKind::Drift => ProblemCode::Drift,
        };
        let problem = match &note.node {
            Some(node) => Problem::of_node(code, node, &note.text),
            None => Problem::of_cluster(code, &note.text),
        };
        if note.remedy.is_empty() { problem } else { problem.advising(&note.remedy) }
    })
}

/// Notes each removed host whose agent is still a voter, because one more failure could then cost
/// the agents their quorum. Renamed hosts are not affected.
fn leaving(state: &ControlState, spec: &ClusterSpec) -> Vec<Problem> {
    let is_kept = |node: &NodeSpec, host: &str| {
        let before = state.node(&node.name).and_then(|record| record.host.as_deref());
        node.host == host || before == Some(host) && !host::is_renewed(state, node)
    };
    let voters = state.group.voters.iter().filter_map(|member| state.group.agents.get(member));
    let hosts = voters.map(|agent| agent.host.as_str()).filter(|host| !host.is_empty());
    hosts
        .filter(|host| !spec.nodes.iter().any(|node| is_kept(node, host)))
        .map(|host| {
            let text = format!("the agent on {host} has not left the control group yet; keep all other hosts running until it has");
            Problem::new(ProblemCode::HostLeaving, Subject::Host(host.to_owned()), text)
        })
        .collect()
}
