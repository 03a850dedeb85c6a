//! An operator who asks a random agent for its status, and runs the next step that it names (R19).
//!
//! An idle cluster that has not converged must have advice, the advice must converge within a few
//! commands, and a refused command must not be advised again in the same state.

use agent::{StatusReport, assembly::Call};
use control::DrainPhase;
use host::problem::{AdvisedCommand, Precondition, Remedy};
use rand::RngExt as _;
use tokio::time::{Duration, Instant, sleep, timeout};
use wire::agentpb::{PauseRequest, RestartRequest, StartRequest};

use super::{
    node::setting,
    operator::{OPERATION_MAX, Operator, TIMEOUT_MS, pause_request, recover_request, undrain},
    world::World,
};

/// Marks a run that has failed for lack of advice.
pub(super) const DEAD_END: &str = "dead end";
const COMMANDS_MAX: usize = 10;
const POLL: Duration = Duration::from_secs(2);
/// A problem has lasted after this time, which exceeds the longest back-off of a node.
const LASTING: Duration = Duration::from_secs(40);
/// How long an idle cluster may lack advice that the operator can follow.
const PATIENCE: Duration = Duration::from_secs(120);

/// Returns once `status` reports a converged cluster without a pause or a drain.
pub(super) async fn follow(operator: &mut Operator) {
    let (mut commands, mut waited, mut refused) = (0, Duration::ZERO, Vec::new());
    let deadline = Instant::now() + 4 * OPERATION_MAX;
    loop {
        assert!(Instant::now() < deadline, "R19: the cluster never stays idle");
        sleep(POLL).await;
        operator.await_idle().await;
        let state = true_state(&operator.world.lock());
        let report = status(operator).await;
        let is_idle = operator.world.lock().is_idle();
        if !is_idle || state != true_state(&operator.world.lock()) {
            continue;
        }
        operator.reset_spec();
        if report.converged && report.paused.is_none() && report.drain.is_none() {
            return;
        }
        let next = report.next.filter(|it| !it.command.as_ref().is_some_and(operator.withheld));
        let Some(command) = next.and_then(|it| choose(operator, it, waited)) else {
            waited += POLL;
            if waited > PATIENCE {
                operator.world.lock().coverage.insert(DEAD_END);
                panic!("R19: the cluster is idle and has not converged, but no advice repairs it");
            }
            continue;
        };
        // The operator may have corrected the spec since a refusal.
        let attempt = (command.to_string(), state, operator.size);
        assert!(!refused.contains(&attempt), "R19: `{command}` was refused, but is advised again");
        assert!(commands < COMMANDS_MAX, "R19: {commands} advised commands do not converge");
        (commands, waited) = (commands + 1, Duration::ZERO);
        operator.world.lock().note_advice(format!("runs `{command}`"));
        if matches!(command, AdvisedCommand::Restore { .. })
            && operator.world.lock().storage.is_some()
        {
            super::backups::restore::after_loss(operator, commands % operator.size).await;
            continue;
        }
        let call = request(operator, command);
        let response = operator.command(call).await;
        operator.world.lock().note_advice(format!("gets: {}", response.text));
        refused.extend(response.was_refused.then_some(attempt));
    }
}

async fn status(operator: &Operator) -> StatusReport {
    let agent = {
        let world = &mut *operator.world.lock();
        let index = world.rng.random_range(0..operator.size);
        world.agents[&index].handle.clone()
    };
    let report = timeout(OPERATION_MAX, agent.status()).await.expect("status ends");
    let next = report.next.as_ref().map(|it| format!("{it} (only if {:?})", it.only_if));
    let mut world = operator.world.lock();
    world.note_advice(format!("reads: {}", next.as_deref().unwrap_or("no advice")));
    world.last_status = Some(report.clone());
    report
}

/// Everything that may make a refused command succeed, or a status outdated. A node that keeps
/// crashing does not change it.
fn true_state(world: &World) -> String {
    let nodes = Vec::from_iter(world.nodes.iter().enumerate().map(|(index, node)| {
        let member = node.disk.member.map(|it| (it.epoch, it.member));
        (member, world.serving(index).is_some(), node.launch.as_ref().map(setting))
    }));
    let state = world.log.state();
    let spec = state.spec.as_ref().map(|it| &it.text);
    let holds = (state.paused.is_some(), state.drain.as_ref().map(|it| it.phase), state.stopped());
    format!("{nodes:?} {:?} {spec:?} {holds:?}", world.etcd().members)
}

/// The command to run now. `None` if it repairs nothing, or its precondition does not hold.
fn choose(operator: &mut Operator, next: Remedy, waited: Duration) -> Option<AdvisedCommand> {
    let world = operator.world.lock();
    let (has_no_data, holder) = (has_no_data(&world), holder_to_undrain(&world));
    // The agents do not know of the simulated backup, so they cannot advise its restore.
    if has_no_data && world.log.state().paused.is_none() {
        return Some(AdvisedCommand::Restore { snapshot: None });
    }
    let holds = match next.only_if {
        None | Some(Precondition::DiskIsMounted) => true,
        Some(Precondition::SpecIsCorrected) => {
            operator.size += usize::from(needs_unlisted_voter(&world, operator.size));
            true
        }
        Some(Precondition::ProblemLasts) => waited >= LASTING,
        // Every host is back, and no disk is merely unmounted.
        Some(_) => false,
    };
    let command = next.command.filter(|_| holds)?;
    match &command {
        AdvisedCommand::Doctor
        | AdvisedCommand::Logs { .. }
        | AdvisedCommand::FollowEvents
        | AdvisedCommand::Status { .. } => return None,
        AdvisedCommand::Undrain { .. } if holder.is_none() => return None,
        AdvisedCommand::Restore { .. } => {
            assert!(has_no_data, "R21: a restore is advised although a voter has data");
        }
        AdvisedCommand::Restart { node } | AdvisedCommand::ReplaceMember { node, .. } => {
            let serves = world.serving(position(&world, node)).is_some();
            assert!(!serves, "R21: `{command}` targets a member that serves");
        }
        _ => {}
    }
    Some(command)
}

fn request(operator: &mut Operator, command: AdvisedCommand) -> Call {
    let timeout_ms = TIMEOUT_MS;
    match command {
        AdvisedCommand::Apply { .. } => operator.apply(),
        AdvisedCommand::ReplaceMember { node, .. } => {
            let index = position(&operator.world.lock(), &node);
            operator.incarnations[index] += 1;
            operator.apply()
        }
        AdvisedCommand::Recover { lost } if lost.is_empty() => Call::Recover(recover_request()),
        AdvisedCommand::Restore { .. } => operator.restore(),
        AdvisedCommand::Restart { node } => Call::Restart(RestartRequest { node, timeout_ms }),
        AdvisedCommand::Resume => Call::Pause(PauseRequest { resume: true, ..pause_request() }),
        AdvisedCommand::Start { nodes } => Call::Start(StartRequest { nodes, timeout_ms }),
        AdvisedCommand::Undrain { host } => undrain(&host),
        other => panic!("no schedule should lead to the advice `{other}`"),
    }
}

fn position(world: &World, node: &str) -> usize {
    world.nodes.iter().position(|it| it.name == node).expect("a simulated node")
}

/// The drained host, unless its reboot must end the drain, or it is already returning.
fn holder_to_undrain(world: &World) -> Option<String> {
    let drain = world.log.state().drain.as_ref().filter(|it| it.phase != DrainPhase::Returning)?;
    let current = world.nodes[world.index_of(&drain.host)].boot_id();
    drain.boot_id.as_ref().is_none_or(|it| *it == current).then(|| drain.host.clone())
}

/// Outside a recovery, a stopped voter can be started only if the spec lists it. Without a quorum, the
/// operator cannot know whether etcd has already removed it.
fn needs_unlisted_voter(world: &World, size: usize) -> bool {
    world.nodes.get(size).is_some_and(|node| {
        !node.is_alive() && world.etcd().leader.is_none() && node.disk.member.is_some()
    })
}

/// Whether the voters with data are no quorum, and none of them has a member record.
fn has_no_data(world: &World) -> bool {
    let etcd = world.etcd();
    let mut recorded = world.nodes.iter().filter(|node| node.record.is_some());
    etcd.intact_voters(&world.nodes) < etcd.quorum()
        && !recorded.any(|node| etcd.voters().any(|it| node.holds(it.id)))
}
