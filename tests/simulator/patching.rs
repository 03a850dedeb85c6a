//! Patch jobs, which run `drain --until-reboot && reboot` on a host.

use agent::assembly::Call;
use tokio::time::{Duration, Instant, sleep};
use tokio_util::sync::CancellationToken;
use wire::agentpb::DrainRequest;

use super::{
    operator::{Operator, drain_request, send},
    process::bring_up,
    world::{SharedWorld, World, delay},
};

/// How long a job repeats its request among other faults.
pub(super) const JOB_TIMEOUT: Duration = Duration::from_secs(20);
/// Enough for all hosts to reboot in turn.
const ROLLOUT_MAX: Duration = Duration::from_secs(10 * 60);

/// Starts a job. Like the command, it repeats its request with each new leader agent.
pub(super) fn start_job(shared: &SharedWorld, index: usize, limit: Duration) {
    let mut world = shared.lock();
    world.patch_jobs += 1;
    let request = DrainRequest { until_reboot: true, ..drain_request(&world.nodes[index].host) };
    let (shared, deadline) = (shared.clone(), Instant::now() + limit);
    world.spawner.spawn(&CancellationToken::new(), async move {
        while Instant::now() < deadline {
            if send(&shared, Call::Drain(request.clone())).await.is_ok_and(|it| it.succeeded) {
                reboot(&shared, index).await;
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
        shared.lock().patch_jobs -= 1;
    });
}

/// Starts a job that drains a host and leaves it drained.
pub(super) fn start_drain(shared: &SharedWorld, host: &str) {
    let request = DrainRequest { allow_interruption: true, ..drain_request(host) };
    let response = send(shared, Call::Drain(request));
    let (mut world, shared) = (shared.lock(), shared.clone());
    world.patch_jobs += 1;
    world.spawner.spawn(&CancellationToken::new(), async move {
        drop(response.await);
        shared.lock().patch_jobs -= 1;
    });
}

async fn reboot(world: &SharedWorld, index: usize) {
    delay(world, 0..1000).await;
    world.lock().note(format_args!("host {} reboots", index + 1));
    world.lock().power_off(index);
    delay(world, 200..5000).await;
    bring_up(world, index);
}

/// Starts a job on every host of a healthy cluster. Only the leader agent changes meanwhile, so every
/// host must get its turn, and no two may ever be down.
pub(super) async fn patch_all(operator: &Operator) {
    let world = &operator.world;
    let configurations = world.lock().etcd().configurations.clone();
    (0..operator.size).for_each(|index| start_job(world, index, ROLLOUT_MAX));
    let has_finished = |world: &World| {
        let down = (0..operator.size).filter(|it| world.serving(*it).is_none()).count();
        assert!(down <= 1, "R11: {down} voters are down while the hosts are patched");
        down == 0 && world.patch_jobs == 0 && world.log.state().drain.is_none()
    };
    assert!(operator.wait_until(ROLLOUT_MAX, has_finished).await, "the patch jobs never finish");
    let mut world = world.lock();
    assert!(world.nodes.iter().all(|it| it.boots == 1), "a host did not get its turn");
    assert!(world.etcd().configurations == configurations, "R10: a drain changed the members");
    world.coverage.insert("reboot of all hosts");
}
