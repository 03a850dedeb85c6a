//! Ends all faults and checks liveness (R19): first what the agents must do unattended, and then
//! that an operator's commands lead to a healthy cluster that matches the spec.

use control::GoalOutcome;
use tokio::time::{Duration, sleep, timeout};
use wire::agentpb::PauseRequest;

use super::{
    node::{BAD_SETTING, Node, setting},
    operator::{GOOD_SETTING, Operator, pause_request, recover_request, undrain},
    process::bring_up,
    world::{REPAIRS_PER_DAY, World},
};
use crate::requests::Call;

/// Longer than any time limit of the agents that applies while all hosts are up.
const OPERATION_MAX: Duration = Duration::from_secs(15 * 60);
/// How often the operator tries to repair the cluster.
const ATTEMPTS_MAX: usize = 4;

pub(super) async fn run(operator: &mut Operator) {
    let world = operator.world.clone();
    world.lock().note("all faults end");
    world.lock().log.churn_percent = 0;
    for index in 0..operator.incarnations.len() {
        bring_up(&world, index);
    }
    let have_finished = operator.wait_until(OPERATION_MAX, |world| world.patch_jobs == 0).await;
    assert!(have_finished, "R19: a drain request never ends");
    sleep(Duration::from_secs(5)).await;
    await_idle(operator).await;
    let is_repaired =
        operator.wait_until(OPERATION_MAX, |world| due_replacement(world).is_none()).await;
    assert!(
        is_repaired,
        "{} has lost its data and is not replaced automatically",
        due_replacement(&world.lock()).unwrap_or_default()
    );
    command(operator, Call::Pause(PauseRequest { resume: true, ..pause_request() })).await;
    if operator.setting == BAD_SETTING {
        operator.setting = GOOD_SETTING;
    }
    let holder = holder_to_undrain(&world.lock());
    if let Some(host) = holder {
        command(operator, undrain(&host)).await;
    }
    converge(operator).await;
    let is_released =
        operator.wait_until(OPERATION_MAX, |world| world.log.state().drain.is_none()).await;
    assert!(is_released, "R19: the drain lock is never released");
    let is_steered =
        operator.wait_until(OPERATION_MAX, |world| has_best_leader(world, operator.size)).await;
    assert!(is_steered, "leadership never moves to the preferred member");
}

/// The drained host, unless its reboot must end the drain.
fn holder_to_undrain(world: &World) -> Option<String> {
    let drain = world.log.state().drain.as_ref()?;
    let current = world.nodes[world.index_of(&drain.host)].boot_id();
    drain.boot_id.as_ref().is_none_or(|it| *it == current).then(|| drain.host.clone())
}

fn has_best_leader(world: &World, size: usize) -> bool {
    let best = world.nodes.iter().take(size).map(|it| it.preference).max();
    (0..size).any(|it| world.is_etcd_leader(it) && Some(world.nodes[it].preference) == best)
}

/// Applies the operator's spec, after a recovery if one is needed. Restores only if no voter has data.
pub(super) async fn converge(operator: &mut Operator) {
    let mut responses = Vec::new();
    for _ in 0..ATTEMPTS_MAX {
        responses.clear();
        let survivors = survivors_of_disaster(&operator.world.lock());
        if let Some(survivors) = survivors {
            let call =
                if survivors == 0 { operator.restore() } else { Call::Recover(recover_request()) };
            responses.push(command(operator, call).await);
        }
        let response = command(operator, operator.apply()).await;
        if response.starts_with("converged") {
            return check_converged(operator);
        }
        responses.push(response);
        // Outside a recovery, a stopped voter can be started only if the spec lists it.
        if needs_unlisted_voter(&operator.world.lock(), operator.size) {
            operator.size += 1;
        }
        sleep(Duration::from_secs(2)).await;
    }
    panic!("R19: the cluster does not converge: {responses:?} {:?}", operator.world.lock());
}

async fn command(operator: &Operator, call: Call) -> String {
    let response = timeout(OPERATION_MAX, operator.send(call)).await.expect("R19: a request ends");
    await_idle(operator).await;
    response.unwrap_or_default().text
}

pub(super) fn is_idle(world: &World) -> bool {
    let state = world.log.state();
    state.goal.is_none() && state.recovery.is_none()
}

async fn await_idle(operator: &Operator) {
    if !operator.wait_until(OPERATION_MAX, is_idle).await {
        let world = operator.world.lock();
        let state = world.log.state();
        let phase = state.recovery.as_ref().map(|it| it.phase);
        panic!("R19: an operation never ends: recovery {phase:?}, goal {:?}", state.goal);
    }
}

fn needs_unlisted_voter(world: &World, size: usize) -> bool {
    world.nodes.get(size).is_some_and(|node| {
        !node.is_alive()
            && world.etcd().leader.is_none()
            && world.etcd().voters().any(|it| node.holds(it.id))
    })
}

/// If the voters with data are no quorum, the number of them that also have a member record.
fn survivors_of_disaster(world: &World) -> Option<usize> {
    world.log.state().formed_lineage()?;
    let etcd = world.etcd();
    let seeds = world
        .nodes
        .iter()
        .filter(|node| node.record.is_some() && etcd.voters().any(|it| node.holds(it.id)));
    (etcd.intact_voters(&world.nodes) < etcd.quorum()).then(|| seeds.count())
}

/// A voter without data whose replacement needs no operator: all others serve or are drained, and at most a change of settings is pending.
fn due_replacement(world: &World) -> Option<&str> {
    let (state, etcd) = (world.log.state(), world.etcd());
    let is_available = |node: &Node| {
        let is_drained = state.is_drained(&node.name)
            && state.node(&node.name).is_some_and(|it| it.desired == Some(true));
        etcd.voters().any(|it| node.holds(it.id)) && (is_drained || node.active_member().is_some())
    };
    let mut down = (0..world.nodes.len())
        .filter(|it| world.serving(*it).is_none() && !is_available(&world.nodes[*it]));
    let (Some(index), None) = (down.next(), down.next()) else { return None };
    let node = &world.nodes[index];
    let is_lost = node.disk.member.is_none() && etcd.voters().any(|it| it.name == node.name);
    let is_suspended = state.paused.is_some()
        || state.deferred.is_some()
        || !state.is_desired(&node.name)
        || state.settled.as_ref().is_some_and(|it| it.outcome == GoalOutcome::Interrupted);
    let nodes_in = |text: &str| text.split_once("[[node]]").map(|(_, nodes)| nodes.to_owned());
    let desired = nodes_in(&state.spec.as_ref()?.text);
    let mut pending = state.earlier_specs.iter().filter(|it| it.revision >= state.reached_revision);
    let keeps_members = pending.all(|it| nodes_in(&it.text) == desired);
    let has_budget =
        state.replaced.iter().filter(|it| it.node == node.name).count() < REPAIRS_PER_DAY;
    // An apply that starts a stopped node has no rollback, so only a corrected spec helps.
    let can_start = node.launch.as_ref().map(setting) != Some(BAD_SETTING);
    (world.is_automatic && is_lost && can_start && !is_suspended && keeps_members && has_budget)
        .then_some(&node.name)
}

/// Checks the agents' claim against the true state.
fn check_converged(operator: &Operator) {
    let world = operator.world.lock();
    let sizes = (world.etcd().voters().count(), world.etcd().members.len());
    assert!(sizes == (operator.size, operator.size), "converged with {sizes:?} voters and members");
    for (index, node) in world.nodes.iter().enumerate().take(operator.size) {
        let is_current = node.launch.as_ref().map(setting) == Some(operator.setting);
        assert!(
            world.serving(index).is_some() && is_current,
            "converged, but {} differs from the spec",
            node.name
        );
    }
}
