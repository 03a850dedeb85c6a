//! Compares what `status` reports as protected with what the files restore (invariants 1, 2 and 4).

use agent::StatusReport;
use backup::{BackupId, Catalog, Deletion, FileId, Reason, Revisions, Route, StillNeeded};
use base::Epoch;
use host::problem::ProblemCode;
use rand::RngExt as _;
use tokio::{
    sync::oneshot,
    time::{Duration, Instant},
};

use super::truth::restored;
use crate::{
    process::wall_ms,
    storage::Promises,
    world::{SharedWorld, World, delay},
};

/// The time within which the agents notice a missing file, also in the bucket.
pub(super) const NOTICED: Duration = Duration::from_secs(150);
/// File names have whole seconds, and a backup is named after the start of its transfer.
const TOLERANCE: Duration = Duration::from_secs(3);

/// The part of the error for a refused deletion that follows the file's name.
fn last_guard() -> String {
    let file = FileId::Backup(BackupId { epoch: 1, revision: 1, at_s: 1 });
    let deletion = Deletion { file, reason: Reason::Space };
    let error = StillNeeded(deletion).to_string();
    error.split_once(&deletion.to_string()).expect("the error names the file").1.to_owned()
}

impl World {
    /// Damages files. Only a read of all its content reveals damage that `is_hidden`.
    pub(super) fn harm(&mut self, is_hidden: bool, harm: impl FnOnce(&mut Self)) {
        let before = self.truly_restorable();
        harm(self);
        let lost = Revisions::without(&before, &self.truly_restorable());
        if !lost.is_empty() {
            self.coverage.insert("last copy destroyed");
            self.note(format_args!("that was the last copy of {}", backup::some_of(&lost)));
        }
        let storage = self.storage();
        storage.referee.note_disturbance();
        storage.promises.excused.extend(lost);
        let until = Instant::now() + if is_hidden { 1000 * NOTICED } else { NOTICED };
        storage.promises.unaware_until = storage.promises.unaware_until.max(Some(until));
    }
}

/// Never returns.
pub(super) async fn run(world: SharedWorld) {
    loop {
        delay(&world, 3000..20_000).await;
        audit(&world).await;
    }
}

/// Asks a random agent for its status, and checks it. Returns `None` if that agent is down.
pub(super) async fn audit(shared: &SharedWorld) -> Option<StatusReport> {
    let (sender, report) = oneshot::channel();
    let started = Instant::now();
    {
        let world = &mut *shared.lock();
        let agent = world.agents.get(&world.rng.random_range(0..world.nodes.len()))?;
        let handle = agent.handle.clone();
        world.spawner.spawn(&agent.crashed, async move {
            drop(sender.send(handle.status().await));
        });
    }
    let report = report.await.ok()?;
    let world = &mut *shared.lock();
    world.last_status = Some(report.clone());
    let catalog = world.true_catalog();
    let may_be_unaware = world.storage().promises.unaware_until > Some(started);
    if world.storage().referee.is_disturbed() {
        catalog.check_all();
    }
    let restorable = Revisions::restorable(&catalog);
    let listed = catalog.routes().into_iter().map(|it| FileId::Backup(it.manifest.id));
    world.storage().promises.backups.extend(listed.map(Revisions::of));
    if let Some(range) = claim(world, &report) {
        let unknown =
            if may_be_unaware { Revisions::without(&[range], &restorable) } else { Vec::new() };
        let reported = &mut world.storage().promises.reported;
        reported.extend(Revisions::without(&Revisions::without(&[range], &unknown), reported));
        let excused = &world.storage().promises.excused;
        let destroyed = Revisions::without(&[range], &Revisions::without(&[range], excused));
        let destroyed = Revisions::without(&destroyed, &restorable);
        assert!(
            may_be_unaware || destroyed.is_empty(),
            "invariant 6: {destroyed:?} is lost, but still reported"
        );
        check_contents(world, &catalog, range);
    }
    check_promises(world, &restorable);
    check_verified(world, &catalog);
    let has_loss = report.problems().iter().any(|it| it.code == ProblemCode::HistoryLost);
    world.coverage.extend(has_loss.then_some("loss reported"));
    let is_refused = report.problems().iter().any(|it| it.text.contains(&last_guard()));
    assert!(
        !is_refused || world.storage().referee.is_disturbed(),
        "invariant 3: only the last guard has kept a file"
    );
    // A backup with a time in the past makes the retention prune early, which may be reported.
    let has_skew = !world.storage().promises.skew.is_zero();
    assert!(
        !has_loss || has_skew || world.storage().referee.is_disturbed(),
        "a loss is reported although no file was harmed"
    );
    Some(report)
}

/// The reported range. It must include every write before the reported time.
fn claim(world: &mut World, report: &StatusReport) -> Option<Revisions> {
    let backup = report.backup.as_ref()?;
    let found = backup.restorable.as_ref()?;
    let range =
        Revisions { epoch: found.epoch, first: found.first_revision, last: found.last_revision };
    world.note(format_args!("the status of {} reports {range}", report.agent.host));
    let keys = &world.generations[&Epoch::new(range.epoch)].keys;
    let next = keys.written.get(&(range.last + 1)).map(|at| wall_ms(*at - world.started));
    if let Some((next_ms, recorded_ms)) = next.zip(backup.recorded_ms)
        && world.storage().promises.skew.is_zero()
    {
        assert!(
            next_ms >= recorded_ms,
            "invariant 1: revision {} precedes the reported time, but is not restorable",
            range.last + 1
        );
    }
    Some(range)
}

/// Restores the last reported state and a random one.
fn check_contents(world: &mut World, catalog: &Catalog, range: Revisions) {
    for revision in [range.last, world.rng.random_range(range.first..=range.last)] {
        let Some(route) = catalog.route_to(range.epoch, revision) else { continue };
        if world.may_be_corrupt(route.state) {
            continue;
        }
        let found = restored(catalog, &route).map_err(|it| it.to_string());
        let fault = found.map_or_else(Some, |it| world.difference(range.epoch, revision, &it));
        assert!(fault.is_none(), "invariant 1: {} does not restore: {fault:?}", route.state);
        world.coverage.insert(if revision > route.manifest.id.revision {
            "state restored from deltas"
        } else {
            "backup restored"
        });
    }
}

impl World {
    pub(crate) fn may_be_corrupt(&mut self, state: BackupId) -> bool {
        self.storage()
            .promises
            .corrupt_since
            .is_some_and(|(epoch, revision)| state.epoch == epoch && state.revision >= revision)
    }
}

/// A reported state stays restorable for `keep-deltas`, and the latest one until a later one replaces it.
fn check_promises(world: &mut World, restorable: &[Revisions]) {
    let storage = world.storage.as_ref().unwrap();
    let Promises { reported, excused, skew, corrupt_since, backups, .. } = &storage.promises;
    let lost = Revisions::without(&Revisions::without(reported, excused), restorable);
    let latest = restorable.iter().map(|it| (it.epoch, it.last)).max();
    let kept = storage.settings.keep_deltas.saturating_sub(*skew + TOLERANCE);
    let may_trim = storage.settings.has_small_disks && !storage.settings.has_bucket();
    for range in lost.iter().filter(|it| {
        corrupt_since.is_none_or(|(epoch, since)| it.epoch != epoch || it.last < since)
    }) {
        let age = world.generations[&Epoch::new(range.epoch)]
            .keys
            .written
            .get(&range.last)
            .map(Instant::elapsed);
        assert!(
            latest > Some((range.epoch, range.last)) || !excused.is_empty(),
            "invariant 1: {range} was reported, and nothing later is restorable"
        );
        // `keep-deltas` does not cover a backup that has no deltas.
        let is_backup = backups.contains(range);
        // The retention reads no deltas, so it prunes a backup that they seem to replace.
        let follows_hidden_gap = storage.promises.unaware_until > Some(Instant::now() + NOTICED)
            && excused.iter().any(|it| it.epoch == range.epoch && it.last < range.first);
        assert!(
            may_trim || is_backup || follows_hidden_gap || age.is_none_or(|it| it >= kept),
            "invariant 4: {range} was reported, and is gone after {age:?}"
        );
    }
    world.coverage.extend((!lost.is_empty()).then_some("reported state expired"));
}

/// Every verified backup has the keys that the cluster had, whichever member it came from.
fn check_verified(world: &mut World, catalog: &Catalog) {
    for route in catalog.routes().into_iter().filter(|it| it.is_verified) {
        let id = route.manifest.id;
        if world.storage().promises.compared.insert((id, route.manifest.snapshot.sha256.clone())) {
            let is_confirmed =
                route.manifest.confirmed_by.as_ref().is_some_and(|it| !it.is_empty());
            let is_tested = world.storage().promises.tested.contains(&id.revision);
            assert!(
                is_confirmed && is_tested,
                "invariant 2: backup {id} is verified, but confirmed: {is_confirmed}, tested: {is_tested}"
            );
            let found =
                restored(catalog, &Route { state: id, ..route }).map_err(|it| it.to_string());
            let fault = found.map_or_else(Some, |it| world.difference(id.epoch, id.revision, &it));
            assert!(fault.is_none(), "invariant 2: backup {id} is verified, but {fault:?}");
        }
    }
}
