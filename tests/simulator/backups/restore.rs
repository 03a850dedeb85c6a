//! Runs the real `restore` beside faults, and checks what it prints and restores (invariants 5, 6
//! and 9). The building and installation of data directories are faked.

use std::cell::Cell;

use backup::{BackupId, Catalog};
use control::recovery::Phase;
use ops::outcome::{FAILED, HELD, OK, REFUSED, USAGE};
use rand::RngExt as _;
use tokio::time::{Duration, Instant, sleep};

use super::workstation::{self, COMMAND_MAX, LOST, Options, Printed};
use crate::{
    node::Link, operator::Operator, process::bring_up, storage::settings::BUCKET, world::World,
};

/// The longest time for which one failed host may keep the others stopped.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The latest state that the files of a verified backup lead to, if every listing must show it.
fn latest_verified(world: &mut World) -> Option<BackupId> {
    let catalog = Catalog::new(world.surely_listed()?);
    catalog.routes().into_iter().filter(|it| it.is_verified).map(|it| it.state).max()
}

/// Whether a warning names a location that has a state after this one.
fn names_holder(world: &mut World, warnings: &str, state: Option<(u64, i64)>) -> bool {
    let survey = world.survey();
    let names = world.nodes.iter().map(|it| it.host.as_str()).chain([BUCKET]);
    names.zip(survey).any(|(name, files)| {
        (warnings.contains(name) || name != BUCKET && warnings.contains("the other hosts"))
            && files.iter().any(|it| Some((it.revisions.epoch, it.revisions.last)) > state)
    })
}

/// Lists the backups, and chooses a state in the latest range.
pub(super) async fn choose(operator: &Operator, agent: usize) -> Option<BackupId> {
    let before = latest_verified(&mut operator.world.lock());
    let (backups, warnings) =
        workstation::list(operator, Options { agent, ..Options::default() }).await?;
    let (world, range) = (&mut *operator.world.lock(), backups.catalog.ranges().pop());
    let state = |it: BackupId| (it.epoch, it.revision);
    let is_complete =
        range.map(|it| state(it.last)) >= before.min(latest_verified(world)).map(state);
    assert!(
        is_complete || names_holder(world, &warnings, range.map(|it| state(it.last))),
        "invariant 6: a listing omits {before:?}, and no warning names its location: {warnings}"
    );
    world.coverage.extend((!warnings.is_empty()).then_some("incomplete listing"));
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
    check_image(world, state, epoch);
    if let Some(at_ms) = options.at_ms {
        check_time(world, state, at_ms);
    } else if let Some(latest) =
        latest.filter(|_| options.revision.is_none() && world.surely_listed().is_some())
    {
        let is_latest = state.revision >= latest.revision;
        assert!(
            is_latest
                || names_holder(world, &printed.warnings, Some((state.epoch, state.revision))),
            "invariant 6: a restore omits {latest}, and no warning names its location: {printed:?}"
        );
        world.coverage.insert("latest state restored");
    }
    printed
}

/// The restore that has opened this epoch has installed the true keys of a state.
fn check_image(world: &mut World, state: BackupId, epoch: base::Epoch) {
    let (is_excused, image) = (world.may_be_corrupt(state), world.storage().images[&epoch].clone());
    let difference = world.difference(state.epoch, state.revision, &image);
    assert!(
        world.holds("restored keys", difference.is_none(), is_excused),
        "invariant 5: the restored {state} is wrong: {difference:?}"
    );
}

/// A restore with `--at` has no write from after that time.
fn check_time(world: &mut World, state: BackupId, at_ms: u64) {
    let written =
        world.generations[&base::Epoch::new(state.epoch)].keys.written.get(&state.revision);
    let written_ms = written.map_or(0, |it| world.wall_ms(*it));
    let early_ms = world.excuses().early_expiry_ms(written_ms);
    // The time of a backup has whole seconds.
    let late_ms = written_ms.saturating_sub(at_ms + 1000);
    assert!(
        world.holds("restored time", late_ms == 0, late_ms <= early_ms),
        "invariant 5: the restored {state} was written {late_ms} ms after the time of `--at`"
    );
    world.coverage.insert("restore to a time");
}

/// Runs an interrupted command again. It must follow its restore to the end, with the same state.
async fn resume(operator: &Operator, state: BackupId, options: Options) {
    let before = operator.world.lock().last_restore();
    let printed = checked(operator, Some(state), Options { interrupt: None, ..options }).await;
    let world = &mut *operator.world.lock();
    if let Some(epoch) =
        world.last_restore().filter(|it| Some(*it) != before && printed.status == OK)
    {
        check_image(world, state, epoch);
        world.coverage.insert("restore resumed");
    }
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
        let interrupt = world.rng.random_ratio(1, 3).then_some(interrupt);
        Options { agent, is_dry_run: world.rng.random_ratio(1, 4), interrupt, ..Options::default() }
    };
    let at_ms = {
        let world = &mut *operator.world.lock();
        let written =
            world.generations[&base::Epoch::new(state.epoch)].keys.written.get(&state.revision);
        let at_ms = written.map(|it| world.wall_ms(*it).next_multiple_of(1000));
        at_ms.filter(|_| options.interrupt.is_none() && world.rng.random())
    };
    let chosen = at_ms.is_none().then_some(state);
    let printed = checked(operator, chosen, Options { at_ms, ..options }).await;
    if printed.status == HELD && options.interrupt.is_some() {
        operator.world.lock().coverage.insert("Ctrl-C in a restore");
        Box::pin(resume(operator, state, options)).await;
    }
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
/// With `is_early`, that is the host of the leader agent or of the snapshot, before any data is replaced.
pub(super) async fn interrupt(operator: &Operator, is_early: bool) {
    let world = &operator.world;
    let mut agent = world.lock().rng.random_range(0..operator.size);
    let (turn, leader) = {
        let mut world = world.lock();
        (world.storage().settings.turn, world.log.leader.filter(|_| is_early))
    };
    if leader == Some(agent) {
        agent = (agent + 1) % operator.size;
    }
    let early = leader.map(|leader| if turn % 4 == 1 { leader } else { agent });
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
        futures::join!(Box::pin(command), Box::pin(fail_host(operator, agent, early, &has_ended)));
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
    early: Option<usize>,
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
        let late = (commits, candidates[world.rng.random_range(0..3)]);
        early.map_or(late, |victim| (0, victim))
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
