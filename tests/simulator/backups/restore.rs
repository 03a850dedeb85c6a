//! Runs the real `restore` beside faults, and checks what it prints and restores (invariants 5, 6
//! and 9). The building and installation of data directories are faked.

use std::cell::Cell;

use backup::{BackupId, Catalog};
use control::recovery::Phase;
use ops::outcome::{FAILED, HELD, OK, REFUSED, USAGE};
use rand::RngExt as _;
use tokio::time::{Duration, Instant, sleep};

use super::workstation::{self, COMMAND_MAX, LOST, Options, Printed};
use crate::{node::Link, operator::Operator, process::bring_up, world::World};

/// The longest time for which one failed host may keep the others stopped.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The latest state that the files of a verified backup lead to, if every listing must show it.
fn latest_verified(world: &mut World) -> Option<BackupId> {
    let catalog = Catalog::new(world.surely_listed()?);
    catalog.routes().into_iter().filter(|it| it.is_verified).map(|it| it.state).max()
}

/// Lists the backups, and chooses a state in the latest range.
pub(super) async fn choose(operator: &Operator, agent: usize) -> Option<BackupId> {
    let before = latest_verified(&mut operator.world.lock());
    let (backups, has_warned) =
        workstation::list(operator, Options { agent, ..Options::default() }).await?;
    let (world, range) = (&mut *operator.world.lock(), backups.catalog.ranges().pop());
    let state = |it: BackupId| (it.epoch, it.revision);
    let is_complete =
        range.map(|it| state(it.last)) >= before.min(latest_verified(world)).map(state);
    assert!(is_complete || has_warned, "invariant 6: a listing omits {before:?} without a warning");
    world.coverage.extend(has_warned.then_some("incomplete listing"));
    let revision = world.rng.random_range(range?.first.revision..=range?.last.revision);
    Some(BackupId { revision, ..range?.first })
}

/// Restores a state, or without one the latest. Checks the result against the exit status.
pub(super) async fn checked(
    operator: &Operator,
    state: Option<BackupId>,
    options: Options,
) -> Printed {
    let (before, was_idle, latest) = {
        let mut world = operator.world.lock();
        (world.last_restore(), world.log.state().recovery.is_none(), latest_verified(&mut world))
    };
    let options = Options { revision: state.map(|it| it.revision), ..options };
    let printed = workstation::restore(operator, options).await;
    let world = &mut *operator.world.lock();
    let restored = world.last_restore().filter(|it| Some(*it) != before && was_idle);
    let is_unchanged = options.is_dry_run || [USAGE, REFUSED].contains(&printed.status);
    assert!(
        !is_unchanged || restored.is_none(),
        "invariant 9: the data is replaced, but: {printed:?}"
    );
    if printed.status != OK || options.is_dry_run || !was_idle {
        return printed;
    }
    let epoch = restored.expect("invariant 9: a restore succeeds without an effect");
    let image = world.storage().images[&epoch].clone();
    let is_of = |epoch: &u64| {
        world.generations[&base::Epoch::new(*epoch)].keys.written.contains_key(&image.revision)
    };
    let source = world.generations.keys().map(|it| it.get()).rfind(is_of).unwrap_or(1);
    let state = state.unwrap_or(BackupId { epoch: source, revision: image.revision, at_s: 0 });
    if !world.may_be_corrupt(state) {
        let difference = world.difference(state.epoch, state.revision, &image);
        assert!(difference.is_none(), "invariant 5: the restored {state} is wrong: {difference:?}");
    }
    if let Some(latest) =
        latest.filter(|_| options.revision.is_none() && world.surely_listed().is_some())
    {
        let is_latest = state.revision >= latest.revision;
        assert!(
            is_latest || printed.has_warned,
            "invariant 6: a restore omits {latest} without a warning"
        );
        world.coverage.insert("latest state restored");
    }
    printed
}

impl World {
    /// The epoch that the last restore has opened.
    fn last_restore(&self) -> Option<base::Epoch> {
        self.storage.as_ref()?.promises.restored
    }
}

/// Restores a random state through the agent on a host, sometimes with a dry run or a Ctrl-C.
pub(super) async fn run(operator: &Operator, agent: usize) {
    let Some(state) = choose(operator, agent).await else { return };
    let options = {
        let mut world = operator.world.lock();
        let interrupt = Instant::now() + world.duration(0..8000);
        let interrupt = world.rng.random_ratio(1, 4).then_some(interrupt);
        Options { agent, is_dry_run: world.rng.random_ratio(1, 4), interrupt, ..Options::default() }
    };
    let printed = checked(operator, Some(state), options).await;
    let is_interrupted = printed.status == HELD && options.interrupt.is_some();
    operator.world.lock().coverage.extend(is_interrupted.then_some("Ctrl-C in a restore"));
}

/// Follows the advice for a cluster that has lost all its data: the latest state, or else any.
pub(crate) async fn after_loss(operator: &Operator, agent: usize) {
    let options = Options { agent, ..Options::default() };
    if checked(operator, None, options).await.status != OK
        && let Some(state) = choose(operator, agent).await
    {
        checked(operator, Some(state), options).await;
    }
}

/// Whether three voters and their agents are up and idle.
pub(super) fn is_healthy(world: &World) -> bool {
    let is_up = |it| {
        world.serving(it).is_some()
            && world.agents.contains_key(&it)
            && world.nodes[it].link == Link::Connected
            && !world.nodes[it].disk.is_corrupt()
    };
    world.is_idle() && world.etcd().voters().count() == 3 && (0..world.nodes.len()).all(is_up)
}

/// Restores a healthy cluster of three, and cuts one host's power once the members are being stopped.
pub(super) async fn interrupt(operator: &Operator) {
    let world = &operator.world;
    let agent = world.lock().rng.random_range(0..operator.size);
    let Some(state) = choose(operator, agent).await.filter(|_| is_healthy(&world.lock())) else {
        return;
    };
    let (before, asked, has_ended) =
        (world.lock().last_restore(), Instant::now(), Cell::new(false));
    let command = async {
        let printed = checked(operator, Some(state), Options { agent, ..Options::default() }).await;
        has_ended.set(true);
        // A command that times out or loses its own agent reports no result.
        Some(printed).filter(|it| asked.elapsed() < COMMAND_MAX && it.last != LOST)
    };
    let (printed, cut) =
        futures::join!(Box::pin(command), Box::pin(fail_host(operator, agent, &has_ended)));
    let Some((victim, boots)) = cut else { return };
    if let Some(printed) = printed {
        sleep(Duration::from_secs(5)).await;
        let world = world.lock();
        let (is_restored, says_so) =
            (world.last_restore() != before, [OK, HELD].contains(&printed.status));
        let has_lost_agent = victim == agent && printed.status == FAILED;
        assert!(
            is_restored == says_so || has_lost_agent || !world.has_boots(&boots),
            "invariant 9: restored: {is_restored}, but: {printed:?}"
        );
    }
    bring_up(world, victim);
}

/// Cuts the power of a host during the restore, and waits for the others to serve. Returns that host,
/// and the number of boots of each.
async fn fail_host(
    operator: &Operator,
    agent: usize,
    has_ended: &Cell<bool>,
) -> Option<(usize, Vec<u32>)> {
    let world = &operator.world;
    let has_begun = |world: &World| world.log.state().recovery.is_some() || has_ended.get();
    if !operator.wait_until(PAUSE_MAX, has_begun).await || has_ended.get() {
        return None;
    }
    let (commits, victim) = {
        let world = &mut *world.lock();
        let candidates = [agent, world.log.leader.unwrap_or(0), world.rng.random_range(0..3)];
        let commits = world.log.state().applied + world.rng.random_range(0..40);
        (commits, candidates[world.rng.random_range(0..3)])
    };
    operator.wait_until(PAUSE_MAX, |it| it.log.state().applied >= commits || it.is_idle()).await;
    // An earlier fault may have taken a host since the restore began.
    if world.lock().agents.len() < operator.size {
        return None;
    }
    let boots = cut_power(&mut world.lock(), victim, agent);
    let serves = |world: &World| {
        world.etcd().leader.is_some()
            && world.log.state().recovery.as_ref().is_none_or(|it| it.phase.has_opened())
    };
    let has_served = operator.wait_until(PAUSE_MAX, serves).await;
    // A host that was away during the fencing is no member of the restored cluster.
    if world.lock().log.state().lineage().is_some_and(|it| it.members().count() < operator.size)
        && !has_served
    {
        bring_up(world, victim);
        return None;
    }
    assert!(
        has_served || !world.lock().has_boots(&boots),
        "invariant 9: two hosts do not serve a minute after the third has failed"
    );
    Some((victim, boots))
}

impl World {
    /// False if an earlier fault has taken a second host meanwhile.
    fn has_boots(&self, boots: &[u32]) -> bool {
        self.nodes.iter().map(|it| it.boots).eq(boots.iter().copied())
    }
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
