//! Restores from the real backups (invariants 5 and 9). An agent builds the snapshot, and the agents
//! run their real protocol. The building and installation of data directories are faked.

use std::path::Path;

use backup::BackupId;
use control::recovery::Phase;
use rand::RngExt as _;
use tokio::{
    sync::oneshot,
    time::{Duration, Instant, sleep, timeout, timeout_at},
};
use tokio_stream::StreamExt as _;
use tonic::{Request, Status};
use wire::agentpb::{
    BuildSnapshotRequest, Progress, RecoverRequest, StoreListing,
    progress::{Kind, Outcome},
};

use crate::{
    backups::catalog,
    recovery::snapshot::{self, SnapshotRecipe},
    requests::{Call, RequestRouter},
    simulation::{
        node::Link,
        operator::{OPERATION_MAX, Operator, recover_request},
        process::bring_up,
        storage::keys::KeySpace,
        world::{SharedWorld, World},
    },
};

/// The longest time for which one failed host may keep the others stopped.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The command's `--timeout`.
const COMMAND_MAX: Duration = Duration::from_secs(120);

/// Restores a random state through the agent on a host. Returns the last line, unless that agent crashes.
pub(in crate::simulation) async fn run(operator: &Operator, index: usize) -> Option<Progress> {
    let end = timeout(OPERATION_MAX, start(&operator.world, index)).await;
    end.expect("R19: a restore never ends").ok()
}

fn start(shared: &SharedWorld, index: usize) -> oneshot::Receiver<Progress> {
    let ((sender, end), world) = (oneshot::channel(), shared.lock());
    let Some(agent) = world.agents.get(&index) else { return end };
    let (router, shared) = (agent.router.clone(), shared.clone());
    world.spawner.spawn(&agent.crashed, async move {
        let end = Box::pin(command(&shared, &router)).await;
        let end = end.unwrap_or_else(|it| Progress {
            text: it.message().to_owned(),
            outcome: Outcome::Refused.into(),
            ..Progress::default()
        });
        shared.lock().note(format_args!("restore: {:?}: {}", end.outcome(), end.text));
        drop(sender.send(end));
    });
    end
}

/// The calls that `etcd-manager restore` makes.
async fn command(world: &SharedWorld, router: &RequestRouter) -> Result<Progress, Status> {
    let cluster = &router.cluster;
    let found = Box::pin(catalog::gather(cluster, StoreListing::Fresh)).await.catalog;
    let range = found.ranges().pop().ok_or_else(|| Status::not_found("there is no backup"))?;
    let revision = world.lock().rng.random_range(range.first.revision..=range.last.revision);
    let route = found.route_to(range.first.epoch, revision).expect("a listed state has a route");
    let (backup, sha256) = (route.manifest.id, route.manifest.snapshot.sha256.clone());
    let host = cluster.host.name().unwrap_or_default().to_owned();
    world
        .lock()
        .note(format_args!("restore of revision {revision} from backup {backup}, through {host}"));
    let recipe = SnapshotRecipe {
        backup,
        sha256,
        revision,
        discards_v2_keys: false,
        unknown_lease_ttl: None,
    };
    let request = BuildSnapshotRequest {
        recipe: serde_json::to_string(&recipe).unwrap(),
        ..Default::default()
    };
    // The file exists for as long as this call is open.
    let mut built = Box::pin(snapshot::build(cluster.clone(), request)).await?;
    let snapshot = loop {
        let response = built.next().await.ok_or_else(|| Status::aborted("no snapshot"))??;
        if !response.path.is_empty() {
            break response.path;
        }
    };
    check_snapshot(&mut world.lock(), &*cluster.host.settings.disk, snapshot.as_ref(), route.state);
    let request = RecoverRequest {
        restores: true,
        snapshot,
        snapshot_host: host,
        timeout_ms: base::millis(COMMAND_MAX),
        ..recover_request()
    };
    let lines = Box::pin(router.submit(Request::new(request), Call::Recover)).await?.into_inner();
    let end = lines.filter_map(Result::ok).filter(|it| it.kind() == Kind::End).next().await;
    end.ok_or_else(|| Status::aborted("the stream has ended"))
}

fn check_snapshot(world: &mut World, disk: &dyn disk::Disk, file: &Path, state: BackupId) {
    // The disk may have failed since.
    let Some(keys) = KeySpace::read(disk, file).ok().filter(|_| !world.may_be_corrupt(state))
    else {
        return;
    };
    let difference = world.difference(state.epoch, state.revision, &keys);
    assert!(difference.is_none(), "invariant 5: the snapshot of {state} is wrong: {difference:?}");
}

/// Restores a healthy cluster of three, and cuts one host's power once the members are being stopped.
pub(super) async fn interrupt(operator: &Operator) {
    let world = &operator.world;
    let index = world.lock().rng.random_range(0..operator.size);
    let is_healthy = |world: &World| {
        let is_up = |it| {
            world.serving(it).is_some()
                && world.agents.contains_key(&it)
                && world.nodes[it].link == Link::Connected
        };
        world.is_idle() && world.etcd().voters().count() == 3 && (0..world.nodes.len()).all(is_up)
    };
    if !is_healthy(&world.lock()) {
        return;
    }
    let (before, asked) = (world.lock().etcd().epoch, Instant::now());
    let mut end = start(world, index);
    if !operator
        .wait_until(PAUSE_MAX, |it| it.log.state().recovery.is_some() || !end.is_empty())
        .await
        || !end.is_empty()
    {
        return;
    }
    let (commits, victim) = {
        let world = &mut *world.lock();
        let candidates = [index, world.log.leader.unwrap_or(0), world.rng.random_range(0..3)];
        (
            world.log.state().applied + world.rng.random_range(0..40),
            candidates[world.rng.random_range(0..3)],
        )
    };
    operator.wait_until(PAUSE_MAX, |it| it.log.state().applied >= commits || it.is_idle()).await;
    let (cut, boots) = (Instant::now(), cut_power(&mut world.lock(), victim, index));
    let serves = |world: &World| {
        world.etcd().leader.is_some()
            && world.log.state().recovery.as_ref().is_none_or(|it| it.phase.has_opened())
    };
    let has_served = operator.wait_until(PAUSE_MAX, serves).await;
    // An earlier fault may have taken a second host meanwhile.
    let is_only_fault =
        |world: &World| world.nodes.iter().map(|it| it.boots).eq(boots.iter().copied());
    assert!(
        has_served || !is_only_fault(&world.lock()),
        "invariant 9: two hosts do not serve {:?} after the third has failed",
        cut.elapsed()
    );
    // A command that times out reports no result.
    if let Ok(Ok(end)) = timeout_at(asked + COMMAND_MAX, &mut end).await {
        sleep(Duration::from_secs(5)).await;
        let world = world.lock();
        let (is_restored, says_so) = (
            world.etcd().epoch != before,
            [Outcome::Converged, Outcome::Held].contains(&end.outcome()),
        );
        assert!(
            is_restored == says_so || !is_only_fault(&world),
            "invariant 9: restored: {is_restored}, but the command says: {}",
            end.text
        );
    }
    bring_up(world, victim);
}

/// Returns the number of boots of each host.
fn cut_power(world: &mut World, victim: usize, snapshot_host: usize) -> Vec<u32> {
    let phase = world.log.state().recovery.as_ref().map(|it| it.phase);
    world.note(format_args!("host {} loses power in phase {phase:?}", victim + 1));
    if phase.is_some_and(|it| it <= Phase::Chosen) {
        world
            .coverage
            .extend((victim == snapshot_host).then_some("restore loses the snapshot's host"));
        let is_other_leader = victim != snapshot_host && world.log.leader == Some(victim);
        world.coverage.extend(is_other_leader.then_some("restore loses the leader agent"));
    }
    world.power_off(victim);
    world.nodes.iter().map(|it| it.boots).collect()
}
