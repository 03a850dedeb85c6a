//! The loss of a majority of the members, and of all hosts.

use agent::assembly::{BUILT, Call};
use backup::{Catalog, ListedLocation, Route};
use disk::Disk as _;
use ops::outcome::{HELD, OK};
use rand::RngExt as _;
use tokio::time::{Duration, Instant, sleep};

use super::{
    restore::is_healthy,
    workstation::{self, Options},
};
use crate::{
    node::Link,
    operator::{Operator, recover_request},
    process::bring_up,
    schedule::{self, Fault},
    world::{World, delay},
};

/// Two members lose their data, after the third has missed some writes.
pub(super) async fn lose_majority(operator: &Operator, survivor: usize) {
    let world = &operator.world;
    if !is_healthy(&world.lock()) {
        return;
    }
    world
        .lock()
        .note(format_args!("host {} is cut off, and will be the only one with data", survivor + 1));
    world.lock().nodes[survivor].link = Link::Isolated;
    delay(world, 0..25_000).await;
    for lost in (0..operator.size).filter(|it| *it != survivor) {
        schedule::inject(world, Fault::DiskLoss, lost);
    }
    bring_up(world, survivor);
    let serves = |world: &World| world.etcd().leader.is_some();
    if !operator.wait_until(Duration::from_secs(30), serves).await {
        drop(operator.send(Call::Recover(recover_request())).await);
    }
}

/// All hosts are lost at once. The operator restores the bucket's latest state onto new ones.
pub(super) async fn rebuild(operator: &Operator) {
    let world = &operator.world;
    let (latest, is_verified, may_be_corrupt) = {
        let world = &mut *world.lock();
        let Some(bucket) = world.locations().pop().filter(|it| !it.is_local()) else { return };
        let catalog = Catalog::new(vec![ListedLocation::list(bucket).unwrap()]);
        catalog.check_all();
        let (offered, real) =
            (catalog.ranges().pop().map(|it| it.last), world.restorable_from_bucket());
        let is_offered =
            offered.map(|it| (it.epoch, it.revision)) >= real.last().map(|it| (it.epoch, it.last));
        let is_excused = world.has_wrong_writes();
        assert!(
            world.holds("offered state", is_offered, is_excused),
            "invariant 12: the bucket restores {real:?}, but offers {offered:?}"
        );
        let Some(latest) = offered else { return };
        world.note("all hosts are lost");
        (0..world.nodes.len()).for_each(|it| world.power_off(it));
        let reaches =
            |it: &Route<'_>| (it.state.epoch, it.state.revision) == (latest.epoch, latest.revision);
        let is_verified = catalog.routes().iter().any(|it| it.is_verified && reaches(it));
        (latest, is_verified, world.may_be_corrupt(latest))
    };
    // The agents' last proposals may still be on their way.
    sleep(Duration::from_millis(100)).await;
    let lost = {
        let world = &mut *world.lock();
        (0..world.nodes.len()).for_each(|it| world.power_off(it));
        world.replace_hosts()
    };
    schedule::start_agents(operator).await;
    sleep(Duration::from_secs(2)).await;
    let agent = world.lock().rng.random_range(0..operator.size);
    let is_rebuild = workstation::prepare_rebuild(operator).await;
    let mut options =
        Options { agent, is_from_bucket: true, is_rebuild, is_dry_run: true, ..Options::default() };
    // Only `--revision` selects an unverified state, or one before writes that are known to be lost.
    if !is_verified || workstation::restore(operator, options).await.status != OK {
        options.revision = Some(latest.revision);
    }
    for is_dry_run in [true, false] {
        let options = Options { is_dry_run, ..options };
        if is_rebuild && !is_dry_run && Box::pin(interrupt_rebuild(operator, options)).await {
            break;
        }
        let printed = workstation::restore(operator, options).await;
        assert!(printed.status == OK, "invariant 1: {latest} cannot be rebuilt: {printed:?}");
    }
    let world = &mut *world.lock();
    let is_pending = world.storage().workstation.exists(workstation::PENDING.as_ref()).unwrap();
    assert!(!is_pending, "invariant 9: the rebuild has succeeded, but is still pending");
    assert_eq!(
        world.log.state().recoveries.iter().filter(|it| it.phase.has_opened()).count(),
        1,
        "invariant 5: restored twice"
    );
    world.coverage.extend(is_rebuild.then_some("rebuild from a kit"));
    let image = world.storage().images.values().next_back().unwrap();
    let difference = lost[&base::Epoch::new(latest.epoch)].keys.difference(latest.revision, image);
    assert!(
        world.holds("restored keys", difference.is_none(), may_be_corrupt),
        "invariant 5: the rebuilt {latest} is wrong: {difference:?}"
    );
    world.coverage.insert("rebuild from the bucket");
    let file = world.log.state().recoveries.last().and_then(|it| it.request.snapshot.clone());
    let is_built = file.is_some_and(|it| it.path.ends_with(BUILT));
    world.coverage.extend(is_built.then_some("rebuild reads the bucket on a host"));
    world.coverage.extend(options.revision.is_none().then_some("latest state restored"));
}

/// Presses Ctrl-C at a random time. Returns whether the command has finished before that.
async fn interrupt_rebuild(operator: &Operator, options: Options) -> bool {
    let interrupt = Some(Instant::now() + operator.world.lock().duration(0..8000));
    let printed = workstation::restore(operator, Options { interrupt, ..options }).await;
    assert!(matches!(printed.status, OK | HELD), "invariant 1: a rebuild fails: {printed:?}");
    delay(&operator.world, 0..3000).await;
    operator.world.lock().coverage.extend((printed.status == HELD).then_some("rebuild resumed"));
    printed.status == OK
}
