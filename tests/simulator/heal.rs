//! Ends all faults and checks liveness (R19): first what the agents must do unattended, and then
//! that the advice of `status` leads to a healthy cluster that matches the spec.

use control::GoalOutcome;
use tokio::time::{Duration, sleep};

use super::{
    advice,
    node::{BAD_SETTING, Node, setting},
    operator::{OPERATION_MAX, Operator},
    process::bring_up,
    world::{REPAIRS_PER_DAY, World},
};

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
    operator.await_idle().await;
    let is_repaired =
        operator.wait_until(OPERATION_MAX, |world| due_replacement(world).is_none()).await;
    assert!(
        is_repaired,
        "{} has lost its data and is not replaced automatically",
        due_replacement(&world.lock()).unwrap_or_default()
    );
    Box::pin(advice::follow(operator)).await;
    check_converged(operator);
    let knows_voters = |world: &World| {
        agent::assembly::voters(world.log.state()).len() >= world.etcd().voters().count()
    };
    assert!(
        operator.wait_until(OPERATION_MAX, knows_voters).await,
        "a promotion is never recorded"
    );
    let is_steered =
        operator.wait_until(OPERATION_MAX, |world| has_best_leader(world, operator.size)).await;
    assert!(is_steered, "leadership never moves to the preferred member");
}

fn has_best_leader(world: &World, size: usize) -> bool {
    let best = world.nodes.iter().take(size).map(|it| it.preference).max();
    (0..size).any(|it| world.is_etcd_leader(it) && Some(world.nodes[it].preference) == best)
}

/// Creates the cluster. The first request may arrive before the leader agent is ready.
pub(super) async fn form(operator: &Operator) {
    for _ in 0..4 {
        if operator.command(operator.apply()).await.succeeded {
            return check_converged(operator);
        }
        sleep(Duration::from_secs(2)).await;
    }
    panic!("the cluster does not form");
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
    let is_lost = node.disk.member.is_none()
        && etcd.voters().count() > 1
        && etcd.voters().any(|it| it.name == node.name);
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
