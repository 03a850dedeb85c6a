//! Promises that hold only without other faults. A life ends with one of these trials.

use backup::{BackupId, DeltaId, FileId, ListedLocation, Revisions, Store};
use base::limits::DISK_RESERVE;
use disk::Disk as _;
use host::problem::ProblemCode;
use ops::outcome::OK;
use rand::{RngExt as _, seq::IndexedRandom as _};
use tokio::time::{Duration, Instant, sleep};

use super::{
    audit::{NOTICED, audit},
    commands::stop_schedule,
    faults, gaps, hosts,
    restore::checked,
    workstation::{self, Options},
};
use crate::{
    operator::Operator,
    storage::settings::{DIRECTORY, Family, OffHost},
    world::{World, delay},
};

/// An agent does not report files that a host whose clock is a minute ahead may have pruned.
const OWED_MARGIN: Duration = Duration::from_secs(80);

/// An agent misses a file only if one of its listings has shown it, which takes up to this long.
const LISTED: Duration = Duration::from_secs(5);

/// The budget deletes nothing to gain less than 1 MiB, and the latest deltas may not be uploaded yet.
const COPIES_MAX: u64 = 5 << 18;

#[derive(Debug, Clone, Copy)]
enum Trial {
    RestoreOnFullDisks,
    RestoreBesideDryRun,
    LostRevision,
    Gaps,
    OutageAfterClockJump,
    ReplacedCorruptMember,
    LostLeaderAgent,
    BackupAcrossRestore,
    FullLeaderDisk,
}

const ON_THREE_HOSTS: [Trial; 5] = [
    Trial::OutageAfterClockJump,
    Trial::ReplacedCorruptMember,
    Trial::FullLeaderDisk,
    Trial::BackupAcrossRestore,
    Trial::LostLeaderAgent,
];

impl Trial {
    const fn needs_true_data(self) -> bool {
        matches!(self, Self::ReplacedCorruptMember | Self::FullLeaderDisk)
    }
}

/// Whether a corrupt member would rule out the trial whose turn it is.
pub(super) fn needs_true_data(world: &mut World) -> bool {
    let settings = world.storage().settings;
    let turn = usize::try_from(settings.turn).unwrap() % ON_THREE_HOSTS.len();
    settings.family == Family::Hosts && ON_THREE_HOSTS[turn].needs_true_data()
}

/// The trials of a family take turns. One that the settings or the faults rule out yields to the next.
fn choose(world: &mut World, hosts: usize) -> Trial {
    let (settings, is_corrupt) = (world.storage().settings, world.has_wrong_writes());
    let excuses = world.excuses();
    let is_undisturbed = excuses.damages.is_empty() && excuses.jumps.is_empty();
    let may_delete = settings.off_host != OffHost::LockedBucket;
    let keeps_long = settings.keep_deltas > OWED_MARGIN + LISTED && settings.max_bytes.is_none();
    let trials: &[_] = match settings.family {
        Family::SmallDisks => &[(Trial::RestoreOnFullDisks, settings.off_host == OffHost::Bucket)],
        Family::Hosts => &ON_THREE_HOSTS.map(|it| (it, !it.needs_true_data() || !is_corrupt)),
        _ if keeps_long && is_undisturbed && may_delete => &[(Trial::LostRevision, true)],
        Family::Mixed => &[
            (Trial::Gaps, may_delete && !is_corrupt),
            (Trial::Gaps, may_delete && !is_corrupt),
            (Trial::LostLeaderAgent, hosts > 1),
            (Trial::RestoreBesideDryRun, true),
        ],
    };
    let first = usize::try_from(settings.turn).unwrap() % trials.len();
    let possible = trials[first..].iter().find(|(_, is_possible)| *is_possible);
    possible.map_or(Trial::RestoreBesideDryRun, |it| it.0)
}

pub(super) async fn run(operator: &mut Operator) {
    let trial = choose(&mut operator.world.lock(), operator.size);
    operator.world.lock().note(format_args!("the life ends with the trial {trial:?}"));
    match trial {
        Trial::RestoreOnFullDisks => Box::pin(restore_on_full_disks(operator)).await,
        Trial::RestoreBesideDryRun => Box::pin(restore_beside_dry_run(operator)).await,
        Trial::LostRevision => lose_revision(operator).await,
        Trial::Gaps => Box::pin(gaps::run(operator)).await,
        Trial::OutageAfterClockJump => hosts::jump_before_outage(operator).await,
        Trial::ReplacedCorruptMember => Box::pin(hosts::replace_corrupt_member(operator)).await,
        Trial::LostLeaderAgent => hosts::lose_leader_agent(operator).await,
        Trial::BackupAcrossRestore => Box::pin(hosts::back_up_across_restore(operator)).await,
        Trial::FullLeaderDisk => Box::pin(hosts::fill_leader_disk(operator)).await,
    }
}

/// The options for the latest state, which the retention keeps while the commands run.
async fn latest(operator: &Operator) -> (BackupId, Options) {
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
    let is_excused = operator.world.lock().may_be_corrupt(state);
    assert!(
        operator.world.lock().holds("command", printed.status == OK, is_excused),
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
    let is_excused = world.may_be_corrupt(state);
    assert!(
        world.holds("command", printed.status == OK, is_excused),
        "invariant 8: a restore fails without a fault: {printed:?}"
    );
    world.coverage.insert("dry run beside a restore");
}

/// Other files take most of the room for a restore. Local copies must go before it is refused (invariant 10).
async fn restore_on_full_disks(operator: &Operator) {
    // Without writes, the shortage stays the same, and so do the copies that could relieve it.
    if operator.world.lock().rng.random_ratio(2, 3) {
        for _ in 0..30 {
            if copied_history(&mut operator.world.lock()).iter().any(|it| *it >= COPIES_MAX) {
                break;
            }
            sleep(Duration::from_secs(5)).await;
        }
        operator.world.lock().storage().is_quiet = true;
        stop_schedule(operator).await;
    }
    {
        let world = &mut *operator.world.lock();
        let snapshot = world.etcd().keys.snapshot().len() as u64;
        let free = DISK_RESERVE + world.rng.random_range(snapshot..3 * snapshot);
        world.note(format_args!("the backup disks have {free} bytes free"));
        for disks in &world.storage().disks {
            disks.make_room();
            let room = disks.backups.free_bytes(DIRECTORY.as_ref()).unwrap();
            disks.take_room(room.saturating_sub(free));
        }
    }
    // The budget ignores a shortage that may be brief.
    sleep(Duration::from_secs(135)).await;
    // Deltas become history with each backup, and the budget needs one survey to notice that.
    let before = copied_history(&mut operator.world.lock());
    sleep(Duration::from_secs(15)).await;
    let (state, options) = latest(operator).await;
    let dry_run = checked(operator, Some(state), Options { is_dry_run: true, ..options }).await;
    let printed = checked(operator, Some(state), options).await;
    let mut world = operator.world.lock();
    let kept =
        copied_history(&mut world).into_iter().zip(before).map(|(now, before)| now.min(before));
    let bytes = kept.max().unwrap_or(0);
    let may_differ = world.has_wrong_writes();
    assert!(
        printed.status == OK || dry_run.status != OK || may_differ || bytes < COPIES_MAX,
        "invariant 10: a host keeps {bytes} bytes that the bucket has, but: {printed:?}"
    );
    world.coverage.insert("restore on full disks");
}

/// The bytes of deltas that each host has before its latest verified backup. Those between two backups
/// count only if the bucket has and restores them all.
fn copied_history(world: &mut World) -> Vec<u64> {
    let mut stores = world.locations();
    let bucket = ListedLocation::list(stores.pop().expect("there is a bucket")).unwrap();
    let revisions = |id: DeltaId| Revisions::of(FileId::Delta(id));
    let held = Vec::from_iter(
        bucket.inventory.deltas.iter().filter(|it| it.1 > 0).map(|it| revisions(it.0)),
    );
    let restorable = world.restorable_from_bucket();
    let is_copy = |id| {
        [&held, &restorable].iter().all(|it| Revisions::without(&[revisions(id)], it).is_empty())
    };
    let history = |store: &Store| {
        let (backups, deltas) = (store.list().unwrap(), store.deltas().unwrap());
        let backups =
            backups.iter().filter(|it| it.whole().is_some()).skip_while(|it| it.verified.is_none());
        let states = Vec::from_iter(backups.map(|it| (it.id.epoch, it.id.revision)));
        let between = |pair: &[(u64, i64)]| {
            let is_inside = |end: BackupId| {
                pair[1] < (end.epoch, end.revision) && (end.epoch, end.revision) <= pair[0]
            };
            let run = deltas.iter().filter(|it| is_inside(it.0.end));
            run.map(|(id, bytes)| is_copy(*id).then_some(*bytes)).sum::<Option<u64>>()
        };
        states.windows(2).filter_map(between).sum()
    };
    stores.iter().map(history).collect()
}

/// Someone deletes every delta with one revision. The operator must be told (invariant 6).
async fn lose_revision(operator: &Operator) {
    let world = &operator.world;
    let listed = world.lock().truly_restorable();
    sleep(LISTED).await;
    let Some(revision) = delete_revision(&mut world.lock(), &listed) else { return };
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

/// Chooses one of the `listed` revisions that the retention keeps until the agents have noticed.
fn delete_revision(world: &mut World, listed: &[Revisions]) -> Option<Revisions> {
    let (catalog, epoch) = (world.true_catalog(), world.etcd().epoch.get());
    let kept = world.storage().settings.keep_deltas - OWED_MARGIN;
    let is_owed = |(revision, at): (&i64, &Instant)| {
        let route =
            catalog.route_to(epoch, *revision).filter(|it| it.manifest.id.revision < *revision);
        route.filter(|_| at.elapsed() < kept).map(|_| *revision)
    };
    let last = listed.iter().filter(|it| it.epoch == epoch).map(|it| it.last).max()?;
    let owed = Vec::from_iter(world.etcd().keys.written.range(..=last).filter_map(is_owed));
    let revision = *owed.choose(&mut world.rng)?;
    faults::delete_deltas(world, epoch, revision);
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
