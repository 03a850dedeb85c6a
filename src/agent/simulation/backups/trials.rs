//! Promises that hold only without other faults. A life ends with one of these trials.

use backup::Revisions;
use base::limits::DISK_RESERVE;
use disk::Disk as _;
use host::problem::ProblemCode;
use ops::outcome::OK;
use rand::{RngExt as _, seq::IndexedRandom as _};
use tokio::time::{Duration, Instant, sleep};

use super::{
    audit::{NOTICED, audit},
    restore::checked,
    workstation::{self, Options},
};
use crate::simulation::{
    operator::Operator,
    storage::settings::{DIRECTORY, OffHost},
    world::{World, delay},
};

/// An agent does not report files that a host whose clock is a minute ahead may have pruned.
const OWED_MARGIN: Duration = Duration::from_secs(80);

/// The budget deletes nothing to gain less than 1 MiB, and the latest deltas may not be uploaded yet.
const COPIES_MAX: u64 = 5 << 18;

pub(super) async fn run(operator: &Operator) {
    let (settings, kind) = {
        let mut world = operator.world.lock();
        (world.storage().settings, world.rng.random_range(0..3))
    };
    match kind {
        0 | 2 if settings.has_small_disks && settings.off_host == OffHost::Bucket => {
            restore_on_full_disks(operator).await;
        }
        1 if settings.keep_deltas > OWED_MARGIN && settings.off_host != OffHost::LockedBucket => {
            lose_revision(operator).await;
        }
        _ => restore_beside_dry_run(operator).await,
    }
}

/// The options for the latest state, which the retention keeps while the commands run.
async fn latest(operator: &Operator) -> (backup::BackupId, Options) {
    let agent = operator.world.lock().rng.random_range(0..operator.size);
    let options = Options { agent, ..Options::default() };
    let (backups, _) = workstation::list(operator, options).await.expect("the backups are listed");
    (backups.catalog.ranges().pop().expect("there is a backup").last, options)
}

/// A restore succeeds, although a colleague tries one at the same time.
async fn restore_beside_dry_run(operator: &Operator) {
    let (state, options) = latest(operator).await;
    // A restore beside it would hide the effects of a dry run.
    let printed = checked(operator, Some(state), Options { is_dry_run: true, ..options }).await;
    assert!(
        printed.status == OK || operator.world.lock().may_be_corrupt(state),
        "invariant 8: a dry run fails without a fault: {printed:?}"
    );
    let (state, options) = latest(operator).await;
    let dry_run = async {
        delay(&operator.world, 0..3000).await;
        let revision = Some(state.revision);
        workstation::restore(operator, Options { is_dry_run: true, revision, ..options }).await;
    };
    let (printed, ()) =
        futures::join!(Box::pin(checked(operator, Some(state), options)), Box::pin(dry_run));
    let mut world = operator.world.lock();
    assert!(
        printed.status == OK || world.may_be_corrupt(state),
        "invariant 8: a restore fails without a fault: {printed:?}"
    );
    world.coverage.insert("dry run beside a restore");
}

/// Other files take most of the room for a restore. Local copies must go before it is refused (invariant 10).
async fn restore_on_full_disks(operator: &Operator) {
    {
        let world = &mut *operator.world.lock();
        let snapshot = world.etcd().keys.snapshot().len() as u64;
        let free = DISK_RESERVE + world.rng.random_range(2 * snapshot..3 * snapshot);
        world.note(format_args!("the backup disks have {free} bytes free"));
        for disks in &world.storage().disks {
            disks.make_room();
            let room = disks.backups.free_bytes(DIRECTORY.as_ref()).unwrap();
            disks.take_room(room.saturating_sub(free));
        }
    }
    // The budget ignores a shortage that may be brief.
    sleep(Duration::from_secs(150)).await;
    let (state, options) = latest(operator).await;
    let dry_run = checked(operator, Some(state), Options { is_dry_run: true, ..options }).await;
    let printed = checked(operator, Some(state), options).await;
    let mut world = operator.world.lock();
    let bytes = largest_history(&world);
    assert!(
        printed.status == OK || dry_run.status != OK || bytes < COPIES_MAX,
        "invariant 10: a host keeps {bytes} bytes that the bucket has, but: {printed:?}"
    );
    world.coverage.insert("restore on full disks");
}

/// The most bytes of deltas that a host has before its latest verified backup.
fn largest_history(world: &World) -> u64 {
    let history = |store: backup::Store| {
        let verified = store.list().unwrap().into_iter().find(|it| it.verified.is_some());
        let deltas = store.deltas().unwrap().into_iter();
        deltas.filter(|it| Some(it.0.end) < verified.as_ref().map(|it| it.id)).map(|it| it.1).sum()
    };
    world.locations().into_iter().filter(backup::Store::is_local).map(history).max().unwrap_or(0)
}

/// Someone deletes every delta with one revision. The operator must be told (invariant 6).
async fn lose_revision(operator: &Operator) {
    let world = &operator.world;
    let Some(revision) = delete_revision(&mut world.lock()) else { return };
    let deadline = Instant::now() + NOTICED;
    loop {
        sleep(Duration::from_secs(5)).await;
        let problems = audit(world).await.expect("all agents run").problems();
        let mut losses = problems.iter().filter(|it| it.code == ProblemCode::HistoryLost);
        let is_back = Revisions::without(&[revision], &world.lock().truly_restorable()).is_empty();
        if is_back || losses.any(|it| names(&it.text, revision.first)) {
            world.lock().coverage.extend((!is_back).then_some("lost revision named"));
            return;
        }
        assert!(Instant::now() < deadline, "invariant 6: nothing reports the loss of {revision}");
    }
}

/// Chooses a revision that the retention keeps until the agents have noticed.
fn delete_revision(world: &mut World) -> Option<Revisions> {
    world.surely_listed().filter(|_| world.storage().promises.skew.is_zero())?;
    let (catalog, epoch) = (world.true_catalog(), world.etcd().epoch.get());
    let kept = world.storage().settings.keep_deltas - OWED_MARGIN;
    let is_owed = |(revision, at): (&i64, &Instant)| {
        let route =
            catalog.route_to(epoch, *revision).filter(|it| it.manifest.id.revision < *revision);
        route.filter(|_| at.elapsed() < kept).map(|_| *revision)
    };
    let owed = Vec::from_iter(world.etcd().keys.written.iter().filter_map(is_owed));
    let revision = *owed.choose(&mut world.rng)?;
    world.note(format_args!("every delta with revision {revision} is deleted"));
    world.harm(false, |world| {
        for (index, source) in catalog.sources().iter().enumerate() {
            for (id, _) in
                source.inventory.deltas.iter().filter(|it| it.0.contains(epoch, revision))
            {
                match source.store.bucket() {
                    Some(bucket) => drop(
                        world
                            .storage()
                            .referee
                            .bucket
                            .0
                            .lock()
                            .remove(&bucket.key(&id.to_string())),
                    ),
                    None => world.storage().disks[index]
                        .backups
                        .remove_file(&source.store.dir().join(id.to_string()))
                        .unwrap(),
                }
            }
        }
    });
    Some(Revisions { epoch, first: revision, last: revision })
}

/// Whether a text has `revision N` or `revisions N to M` with this revision.
fn names(text: &str, revision: i64) -> bool {
    let words = Vec::from_iter(text.split(' '));
    words.windows(4).any(|words| match *words {
        ["revision", only, ..] => only.parse() == Ok(revision),
        ["revisions", first, "to", last] => {
            first.parse().is_ok_and(|it: i64| it <= revision)
                && last.parse().is_ok_and(|it: i64| it >= revision)
        }
        _ => false,
    })
}
