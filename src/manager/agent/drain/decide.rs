//! Decides whether a host may be drained, when its nodes are needed back, and which steps wait for
//! it. Pure.

use std::collections::BTreeSet;

use control::{ControlState, Drain};
use plan::{Action, DataDir, Fact, Health, NodeObservation, Observation, Plan, Process};
use spec::{Goal, RecoveryMode};

use crate::quorum_loss::{lost_alongside_a_quorum, voters};

/// One observation, with the facts that the planner does not need.
#[derive(Debug)]
pub(crate) struct Survey {
    pub(crate) observation: Observation,
    /// The hosts whose agents answered.
    pub(crate) reachable: BTreeSet<String>,
    /// The nodes whose host fetched the member list during this observation. Their health alone is
    /// the result of an earlier probe.
    pub(crate) serving: BTreeSet<String>,
}

/// Why the rest of the cluster cannot do without a host now.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("the agent on {0} is unreachable")]
    Unreachable(String),
    #[error("{node} is not healthy: {why}")]
    Unhealthy { node: String, why: String },
    #[error("{0} runs without its data directory, and could not start again")]
    WithoutData(String),
    #[error("the member list differs from the members that the agents manage")]
    Members,
    #[error("{0}")]
    Unstable(plan::Instability),
}

/// Whether etcd or the control group has no quorum without the host, even if all others are healthy.
pub(crate) fn interrupts(state: &ControlState, drain: &Drain) -> bool {
    let voters = voters(state);
    let staying = voters.iter().filter(|node| !drain.nodes.contains(*node)).count();
    let agents = voting_hosts(state).filter(|host| **host != drain.host).count();
    staying <= voters.len() / 2 || agents <= state.group.voters.len() / 2
}

fn voting_hosts(state: &ControlState) -> impl Iterator<Item = &String> {
    state.group.voters.iter().filter_map(|id| Some(&state.group.agents.get(id)?.host))
}

/// R11: every voting agent must answer, and every voter on another host must be healthy and stable.
pub(crate) fn check(state: &ControlState, drain: &Drain, survey: &Survey) -> Result<(), Obstacle> {
    if let Some(host) = voting_hosts(state).find(|host| !survey.reachable.contains(*host)) {
        return Err(Obstacle::Unreachable(host.clone()));
    }
    let (voters, observation) = (voters(state), &survey.observation);
    if let Some(node) = observation.nodes.iter().find(|node| node.runs_without_data()) {
        return Err(Obstacle::WithoutData(node.name.clone()));
    }
    for node in voters.iter().filter(|node| !drain.nodes.contains(*node)) {
        check_health(state, node, survey)?;
    }
    let listed = observation.members.known().map(|all| all.iter().filter(|it| !it.learner).count());
    if listed.is_some_and(|listed| listed != voters.len()) {
        return Err(Obstacle::Members);
    }
    let mut all = observation.instabilities.iter();
    let remaining = all.find(|it| !drain.nodes.iter().any(|node| it.involves(node)));
    remaining.map_or(Ok(()), |it| Err(Obstacle::Unstable(it.clone())))
}

/// Checks that the nodes have caught up. Nodes that an operator has stopped are ignored.
pub(crate) fn check_returned(
    state: &ControlState,
    nodes: &BTreeSet<String>,
    survey: &Survey,
) -> Result<(), Obstacle> {
    nodes.difference(&state.stopped()).try_for_each(|node| check_health(state, node, survey))
}

fn check_health(state: &ControlState, node: &str, survey: &Survey) -> Result<(), Obstacle> {
    let is_voter = voters(state).iter().any(|voter| voter == node);
    let why = match survey.observation.node(node).map(|it| &it.health) {
        None => "its host does not report it",
        Some(Fact::Unknown(why) | Fact::Known(Health::Unhealthy(why))) => why.as_str(),
        Some(_) if state.divergence(node).is_some() => "its data differs from the majority's",
        Some(_) if is_voter && !survey.serving.contains(node) => {
            "it did not return the member list"
        }
        Some(Fact::Known(Health::Healthy)) => return Ok(()),
    };
    Err(Obstacle::Unhealthy { node: node.to_owned(), why: why.to_owned() })
}

/// Why the drained nodes must run: another voter has failed, and either the quorum or its repair
/// (R5) depends on them.
pub(crate) fn why_needed(
    state: &ControlState,
    drain: &Drain,
    mode: RecoveryMode,
    observation: &Observation,
) -> Option<String> {
    // The operator may have unmounted the disk. That must never look like a loss.
    let has_data = |node: &String| {
        let dir = observation.node(node).and_then(|it| it.data_dir.known());
        matches!(dir, Some(DataDir::Formed { .. }))
    };
    if state.paused.is_some() || !drain.nodes.iter().all(has_data) {
        return None;
    }
    let runs = |it: &NodeObservation| {
        matches!(it.process, Fact::Known(Process::Running(_))) && !it.runs_without_data()
    };
    let (stopped, lost) = (state.stopped(), lost_alongside_a_quorum(observation));
    // A voter that hangs or is cut off still has a running process.
    if observation.members.known().is_none()
        && !drain.interrupts
        && voters(state).iter().all(|node| state.is_drained(node) || !stopped.contains(node))
    {
        return Some("the other voters have no quorum".to_owned());
    }
    let is_applying =
        matches!(state.goal.as_ref().or(state.deferred.as_ref()), Some(Goal::Converge(_)));
    voters(state).iter().filter(|node| !stopped.contains(*node)).find_map(|node| {
        let is_damaged = lost.contains(node) || state.divergence(node).is_some();
        if !is_damaged && observation.node(node).is_some_and(runs) {
            return None;
        }
        if observation.members.known().is_none() {
            return Some(format!("{node} has failed, and the cluster has no quorum"));
        }
        (is_applying || is_damaged && mode == RecoveryMode::Auto)
            .then(|| format!("{node} has failed, and its repair needs all other voters"))
    })
}

/// Whether the plan's next step waits for the lock. The holder may go down at any moment, even
/// while its nodes are healthy (R11). Repairs, and the removal of its own members, never wait.
pub(crate) fn delays(drain: &Drain, goal: &Goal, plan: &Plan, observation: &Observation) -> bool {
    if matches!(goal, Goal::Stop { .. } | Goal::Destroy { .. }) {
        return false;
    }
    let serves = |node: &str| {
        observation.node(node).is_some_and(|it| it.is_healthy() && !it.runs_without_data())
    };
    let mut actions = plan.steps.iter().map(|step| &step.action);
    match actions.find(|action| !matches!(action, Action::MoveLeader { .. })) {
        None | Some(Action::Archive { .. }) => false,
        Some(Action::RemoveMember { node, .. }) => !drain.nodes.contains(node) && serves(node),
        // This step would keep the reconcile loop from starting the drained nodes.
        Some(Action::AwaitHealthy { .. }) => drain.keeps_nodes_down(),
        Some(action) if !may_be_repair(drain, goal, action, observation) => true,
        Some(action) => {
            let is_down = |node: &str| drain.keeps_nodes_down() && drain.nodes.contains(node);
            action.is_disruptive(observation)
                || action.subject().is_some_and(|(_, node)| is_down(node))
                || action.converted().iter().any(|node| is_down(node))
        }
    }
}

/// Without a quorum every member is unhealthy, so that alone does not make its restart a repair.
fn may_be_repair(drain: &Drain, goal: &Goal, action: &Action, observation: &Observation) -> bool {
    let may_run = |node: &str| {
        observation.node(node).is_some_and(|it| it.process.known().is_none_or(Process::is_alive))
    };
    if action.converted().iter().any(|node| may_run(node)) {
        return false;
    }
    if observation.members.known().is_some() || matches!(action, Action::StartNode { .. }) {
        return true;
    }
    let is_running = action.subject().is_some_and(|(_, node)| may_run(node));
    !drain.keeps_nodes_down() && (!is_running || matches!(goal, Goal::Restart { .. }))
}

#[cfg(test)]
mod tests {
    use control::{AgentRecord, BootstrapPhase, DrainPhase, LineageRecord};
    use plan::fixture::{PlanFixture, steps};
    use spec::ApplyOptions;

    use super::*;

    /// Each host is named after its node, and n1 is drained.
    fn cluster(count: usize) -> (PlanFixture, ControlState, Drain) {
        let fixture = PlanFixture::healthy(count);
        let drain = Drain { host: "n1".into(), nodes: ["n1".into()].into(), ..Drain::default() };
        let lineage = LineageRecord { lineage: fixture.lineage(), phase: BootstrapPhase::Formed };
        let mut state = ControlState {
            lineage: Some(lineage),
            drain: Some(drain.clone()),
            ..Default::default()
        };
        for (id, host) in (1..).zip(fixture.names()) {
            state.group.voters.push(id);
            state.group.agents.insert(id, AgentRecord { host, ..AgentRecord::default() });
        }
        (fixture, state, drain)
    }

    fn survey(fixture: &PlanFixture) -> Survey {
        let all = BTreeSet::from_iter(fixture.names());
        Survey { observation: fixture.observation.clone(), reachable: all.clone(), serving: all }
    }

    #[test]
    fn an_interruption_counts_every_node_of_the_host_and_the_agents() {
        for count in 1..=5 {
            let (_, mut state, mut drain) = cluster(count);
            assert_eq!(interrupts(&state, &drain), count < 3);
            drain.nodes.insert("n2".into());
            assert_eq!(interrupts(&state, &drain), count < 5);
            state.group.voters.truncate(2);
            assert!(interrupts(&state, &drain));
        }
    }

    #[test]
    fn a_drain_needs_fresh_health_of_all_other_voters_r11() {
        let (mut fixture, state, drain) = cluster(5);
        fixture.down("n1", "exit code 1");
        let mut stale = survey(&fixture);
        assert_eq!(check(&state, &drain, &stale), Ok(()));
        stale.serving.remove("n4");
        assert!(matches!(check(&state, &drain, &stale), Err(Obstacle::Unhealthy { .. })));
        stale.reachable.remove("n4");
        assert_eq!(check(&state, &drain, &stale), Err(Obstacle::Unreachable("n4".into())));
        fixture.make_unhealthy("n5", "2000 entries behind");
        check(&state, &drain, &survey(&fixture)).unwrap_err();
    }

    #[test]
    fn a_drain_waits_for_crashes_only_on_other_hosts() {
        let (mut fixture, state, drain) = cluster(3);
        for (node, waits) in [("n1", false), ("n2", true)] {
            fixture.observation.instabilities = vec![plan::Instability::Crashing(node.into())];
            assert_eq!(check(&state, &drain, &survey(&fixture)).is_err(), waits);
        }
    }

    #[test]
    fn drained_nodes_return_only_for_a_quorum_or_a_repair_r5() {
        let (mut fixture, state, drain) = cluster(5);
        let is_needed =
            |it: &PlanFixture, mode| why_needed(&state, &drain, mode, &it.observation).is_some();
        fixture.down("n1", "stopped");
        fixture.down("n2", "exit code 1");
        assert!(!is_needed(&fixture, RecoveryMode::Auto));
        fixture.observed_mut("n2").data_dir = Fact::Known(DataDir::Emptied);
        assert!(is_needed(&fixture, RecoveryMode::Auto) && !is_needed(&fixture, RecoveryMode::Ask));
        fixture.observation.members = Fact::Unknown("no quorum".into());
        assert!(is_needed(&fixture, RecoveryMode::Ask));
        fixture.observed_mut("n1").data_dir = Fact::Known(DataDir::Emptied);
        assert!(!is_needed(&fixture, RecoveryMode::Auto));
    }

    #[test]
    fn restarts_wait_even_while_the_holder_is_healthy_r11() {
        let (mut fixture, _, drain) = cluster(3);
        let drain = Drain { phase: DrainPhase::Suspended, ..drain };
        let goal = Goal::Converge(ApplyOptions::default());
        fixture.edit("max-txn-ops", "256");
        assert!(delays(&drain, &goal, &fixture.converge(), &fixture.observation));
        fixture.down("n2", "exit code 1");
        assert!(!delays(&drain, &goal, &fixture.converge(), &fixture.observation));
    }

    #[test]
    fn a_drained_member_is_replaced_only_on_request_r10() {
        let (mut fixture, state, drain) = cluster(3);
        fixture.lead("n2");
        fixture.down("n1", "stopped");
        fixture.observed_mut("n1").data_dir = Fact::Known(DataDir::Emptied);
        fixture.history.drained = state.drained();
        assert_eq!(steps(&fixture.converge()), Vec::<String>::new());
        fixture.spec.nodes[0].incarnation += 1;
        let (goal, plan) = (Goal::Converge(ApplyOptions::default()), fixture.converge());
        assert!(matches!(plan.steps[0].action, Action::RemoveMember { .. }));
        assert!(!delays(&drain, &goal, &plan, &fixture.observation));
    }
}
