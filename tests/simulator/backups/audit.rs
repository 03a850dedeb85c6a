//! Compares what `status` reports as protected with what the files restore (invariants 1, 2 and 4).

use agent::StatusReport;
use backup::{BackupId, Catalog, Deletion, FileId, Reason, Revisions, StillNeeded};
use base::Epoch;
use host::problem::ProblemCode;
use rand::RngExt as _;
use tokio::{sync::oneshot, time::Duration};

use super::{
    truth::{Survey, restored},
    uploads,
};
use crate::{
    storage::excuses::{Cause, Damage, NOTICED_MS, overlap},
    world::{SharedWorld, World, delay},
};

pub(super) const NOTICED: Duration = Duration::from_millis(NOTICED_MS);
/// File names have whole seconds, and a backup is named after the start of its transfer.
const TOLERANCE_MS: u64 = 3000;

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
        let (files, before) = (self.survey(), self.truly_restorable());
        harm(self);
        let cause = if is_hidden { Cause::Hidden } else { Cause::Visible };
        let until_ms = self.now_ms() + NOTICED_MS;
        for (location, (before, after)) in files.iter().zip(self.survey()).enumerate() {
            for file in before.iter().filter(|file| after.iter().all(|it| it.name != file.name)) {
                let (name, is_backup, revisions) =
                    (file.name.clone(), file.is_backup, file.revisions);
                let damage = Damage { cause, location, name, is_backup, revisions, until_ms };
                self.excuses().damages.push(damage);
            }
        }
        let lost = Revisions::without(&before, &self.truly_restorable());
        if !lost.is_empty() {
            self.coverage.insert("last copy destroyed");
            self.note(format_args!("that was the last copy of {}", backup::some_of(&lost)));
        }
        self.storage().promises.excused.extend(lost);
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
    let asked_ms = shared.lock().now_ms();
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
    let (catalog, survey) = (world.true_catalog(), world.survey());
    let is_undamaged = world.excuses().damages.is_empty();
    let [restorable, undamaged] =
        [u64::MAX, asked_ms].map(|at_ms| world.restorable_at(&survey, 0..=survey.len() - 1, at_ms));
    let backups = survey.iter().flatten().filter(|it| it.is_backup);
    world
        .storage()
        .promises
        .backups
        .extend(backups.map(|it| (it.revisions.epoch, it.revisions.last)));
    if let Some(range) = claim(world, &report) {
        let missing = Revisions::without(&[range], &restorable);
        let excused = &world.storage().promises.excused;
        let destroyed = Revisions::without(&missing, &Revisions::without(&missing, excused));
        assert!(
            world.holds(
                "reported range",
                destroyed.is_empty(),
                Revisions::without(&destroyed, &undamaged).is_empty()
            ),
            "invariant 6: {destroyed:?} is lost, but still reported"
        );
        // The agents cannot keep a promise that unnoticed damage has made false from the start.
        let unknown = Revisions::without(&missing, &Revisions::without(&missing, &undamaged));
        let reported = &mut world.storage().promises.reported;
        reported.extend(Revisions::without(&Revisions::without(&[range], &unknown), reported));
        check_contents(world, &catalog, range);
    }
    check_promises(world, &restorable, &undamaged);
    check_verified(world, &catalog, &survey);
    uploads::check(world, &report, &survey, asked_ms);
    uploads::check_agreement(world, &report, &survey);
    let problems = report.problems();
    let has_loss = problems.iter().any(|it| it.code == ProblemCode::HistoryLost);
    world.coverage.extend(has_loss.then_some("loss reported"));
    let guard = last_guard();
    let is_refused = problems.iter().any(|it| it.text.contains(&guard));
    let has_damage = world.excuses().active().next().is_some();
    assert!(
        world.holds("last guard", !is_refused, has_damage),
        "invariant 3: only the last guard has kept a file"
    );
    // A backup with a time in the past makes the retention prune early, which may be reported.
    let has_jumped = !world.excuses().jumps.is_empty();
    assert!(
        world.holds("reported loss", !has_loss || !is_undamaged, has_jumped),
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
    let next = keys.written.get(&(range.last + 1)).map(|at| world.wall_ms(*at));
    if let Some((next_ms, recorded_ms)) = next.zip(backup.recorded_ms) {
        let slack_ms = world.excuses().overstatement_ms(recorded_ms, true);
        assert!(
            world.holds("recorded time", next_ms >= recorded_ms, next_ms + slack_ms >= recorded_ms),
            "invariant 1: revision {} precedes the reported time, but is not restorable",
            range.last + 1
        );
    }
    Some(range)
}

/// Restores the last reported state and a random one.
fn check_contents(world: &mut World, catalog: &Catalog, range: Revisions) {
    for revision in [range.last, world.rng.random_range(range.first..=range.last)] {
        let attempt = || {
            let route = catalog.route_to(range.epoch, revision)?;
            Some((restored(catalog, &route).map_err(|it| it.to_string()), route))
        };
        // A check of all files is slow, and only damage needs it.
        let result = attempt().filter(|it| it.0.is_ok()).or_else(|| {
            catalog.check_all();
            attempt()
        });
        let Some((found, route)) = result else { continue };
        let fault = found.map_or_else(Some, |it| world.difference(range.epoch, revision, &it));
        let is_excused = fault.is_some() && world.may_be_corrupt(route.state);
        assert!(
            world.holds("restored keys", fault.is_none(), is_excused),
            "invariant 1: {} does not restore: {fault:?}",
            route.state
        );
        world.coverage.insert(if revision > route.manifest.id.revision {
            "state restored from deltas"
        } else {
            "backup restored"
        });
    }
}

/// A reported state stays restorable for `keep-deltas`, and the latest one until a later one replaces it.
fn check_promises(world: &mut World, restorable: &[Revisions], undamaged: &[Revisions]) {
    let promises = &world.storage().promises;
    let lost =
        Revisions::without(&Revisions::without(&promises.reported, &promises.excused), restorable);
    let latest = restorable.iter().chain(&promises.excused).map(|it| (it.epoch, it.last)).max();
    let kept_ms = base::millis(world.storage().settings.keep_deltas) - TOLERANCE_MS;
    world.holds("reported states", true, false);
    for range in &lost {
        let written = world.generations[&Epoch::new(range.epoch)].keys.written.get(&range.last);
        let written_ms = written.map_or(0, |it| world.wall_ms(*it));
        let (age_ms, excuses) = (world.now_ms() - written_ms, world.excuses());
        // The retention reads no deltas, so it prunes a backup that they seem to replace.
        let way = Revisions { first: 0, ..*range };
        let is_damaged = Revisions::without(&[*range], undamaged).is_empty()
            || excuses.may_be_corrupt(*range)
            || excuses.active().any(|it| it.cause == Cause::Hidden && overlap(it.revisions, way));
        let is_released = Revisions::without(&[*range], &excuses.released).is_empty();
        let has_expired_early = age_ms + excuses.early_expiry_ms(written_ms) >= kept_ms;
        drop(excuses);
        assert!(
            world.holds("reported states", latest > Some((range.epoch, range.last)), is_damaged),
            "invariant 1: {range} was reported, and nothing later is restorable"
        );
        // `keep-deltas` does not cover a backup that has no deltas.
        let is_backup = range.first == range.last
            && world.storage().promises.backups.contains(&(range.epoch, range.last));
        let may_go = age_ms >= kept_ms || is_backup || is_released;
        assert!(
            world.holds("`keep-deltas`", may_go, is_damaged || has_expired_early),
            "invariant 4: {range} was reported, and is gone after {age_ms} ms"
        );
    }
    // Each loss is checked once, while its excuse lasts.
    let reported = &mut world.storage().promises.reported;
    *reported = Revisions::without(reported, &lost);
    world.coverage.extend((!lost.is_empty()).then_some("reported state expired"));
}

/// Every verified backup has the keys that the cluster had, whichever member it came from.
fn check_verified(world: &mut World, catalog: &Catalog, survey: &Survey) {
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
            let name = route.manifest.file_name();
            let mut copies = survey.iter().flatten().filter(|it| it.name == name);
            let is_wrong = copies.next().is_some_and(|it| !it.wrong.is_empty());
            assert!(
                !is_wrong,
                "invariant 2: backup {id} is verified, but differs from the cluster"
            );
        }
    }
}
