//! The planner's entry point: drafts a plan for a goal and adds the results of the safety checks.

use std::collections::BTreeSet;

use spec::{ClusterSpec, Goal};

use crate::{
    action::{Action, Note, NoteKind, Plan},
    assessment::Assessment,
    check, destroy, etcd_version, goals,
    observation::{AgentState, Fact, History, Observation, Process},
};

/// Returns the steps that reach the goal from the observed state, checked against the safety rules.
///
/// A goal that is limited to some nodes is planned for the whole cluster. The steps for other nodes
/// are then dropped before the check.
#[must_use]
pub fn plan(goal: &Goal, spec: &ClusterSpec, observation: &Observation, history: &History) -> Plan {
    let without_drift = without_drift(goal, spec, observation, history);
    let observation = &etcd_version::resolve(spec, without_drift.as_ref().unwrap_or(observation));
    let mut plan = draft(goal, spec, observation, history);
    crate::capabilities::add_notes(&mut plan, goal, spec, observation, history);
    if let Goal::Converge(options) = goal
        && !options.only.is_empty()
    {
        confine(&mut plan, &options.only);
    }
    plan.notes.extend(check::check(&plan, spec, observation, history));
    if matches!(goal, Goal::Converge(_)) {
        etcd_version::await_cluster_version(&mut plan, spec, observation);
    }
    // The steps that wait for a scan of API v2 data may be refused whatever it finds.
    if let Some(assumed) = observation.assuming_empty_v2_scans() {
        let mut later = self::plan(goal, spec, &assumed, history).notes;
        later.retain(|note| note.kind == NoteKind::Refused && !plan.notes.contains(note));
        plan.notes.splice(0..0, later);
    }
    plan
}

/// The plan before the safety checks.
pub(crate) fn draft(
    goal: &Goal,
    spec: &ClusterSpec,
    observation: &Observation,
    history: &History,
) -> Plan {
    let assessment = Assessment::new(spec, observation, history);
    let forecast = match goal {
        Goal::Converge(_) => goals::converge(&assessment),
        Goal::Stop { nodes } => goals::stop(&assessment, nodes),
        Goal::Start { nodes } => goals::start(&assessment, nodes),
        Goal::Destroy { .. } => destroy::destroy(&assessment),
        Goal::Restart { node, pid } => goals::restart(&assessment, node, *pid),
    };
    let mut plan = Plan { steps: forecast.steps, notes: forecast.notes };
    add_agent(&mut plan, observation, &assessment);
    plan.notes.sort_by_key(|note| note.kind);
    plan
}

/// For a repair that keeps the previous settings: the observation as if the nodes had the spec's.
fn without_drift(
    goal: &Goal,
    spec: &ClusterSpec,
    observation: &Observation,
    history: &History,
) -> Option<Observation> {
    let lineage = history.lineage.known()?.as_ref().filter(|_| goal.keeps_settings())?;
    let mut observation = observation.clone();
    for observed in &mut observation.nodes {
        let launch = match &mut observed.process {
            Fact::Known(Process::Starting(running) | Process::Running(running)) => {
                &mut running.launch
            }
            Fact::Known(Process::BackingOff { launch, .. } | Process::CrashLoop { launch, .. }) => {
                launch
            }
            _ => continue,
        };
        if let Some(node) = spec.node(&observed.name) {
            *launch = spec::launch(spec, node, lineage, &observation.manager);
        }
    }
    Some(observation)
}

/// Drops the steps and notes for all other nodes.
fn confine(plan: &mut Plan, only: &BTreeSet<String>) {
    let is_theirs = |node: &str| only.contains(node);
    plan.steps.retain(|step| match &step.action {
        Action::AwaitHealthy { nodes } => nodes.iter().all(|node| is_theirs(node)),
        action => action.subject().is_some_and(|(_, node)| is_theirs(node)),
    });
    plan.notes.retain(|note| note.node.as_deref().is_none_or(is_theirs));
}

/// Makes starting the agent the first step if none is running.
fn add_agent(plan: &mut Plan, observation: &Observation, assessment: &Assessment<'_>) {
    match &observation.agent {
        Fact::Known(AgentState::Running) => {}
        Fact::Known(AgentState::Absent) => {
            let mut forecast = assessment.forecast();
            forecast
                .step(Action::StartAgent, "no agent is running for this cluster on this machine");
            plan.steps.splice(0..0, forecast.steps);
        }
        Fact::Unknown(reason) => plan.notes.push(Note {
            kind: NoteKind::Wait,
            rule: None,
            node: None,
            text: format!("cannot determine whether an agent is running: {reason}"),
            remedy: "check that its socket answers".to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use spec::ApplyOptions;

    use super::*;
    use crate::fixture::{PlanFixture, spec};

    #[test]
    fn a_repair_that_keeps_the_settings_restarts_nothing() {
        let PlanFixture { observation, history, .. } = PlanFixture::healthy(3);
        let changed = spec(3, "[defaults.flags]\nmax-txn-ops = 256\n");
        for keeps_settings in [false, true] {
            let only = ["n3".to_owned()].into();
            let goal =
                Goal::Converge(ApplyOptions { only, keeps_settings, ..ApplyOptions::default() });
            assert_eq!(
                plan(&goal, &changed, &observation, &history).is_converged(),
                keeps_settings
            );
        }
    }
}
