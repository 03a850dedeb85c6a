//! The trial of gaps in the deltas. Each must be reported once, and closed by a backup outside the
//! schedule (invariants 6 and 8).

use std::collections::BTreeSet;

use backup::{BackupId, Revisions};
use host::problem::ProblemCode;
use ops::outcome::USAGE;
use rand::seq::IndexedRandom as _;
use tokio::time::{Duration, Instant, sleep};

use super::{
    audit::{NOTICED, audit},
    commands::stop_schedule,
    faults,
    restore::checked,
    workstation::Options,
};
use crate::{operator::Operator, process::bring_up, world::World};

/// Within this time, a write or a backup reaches every location.
const STORED: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The cluster compacts writes that it made while all agents were down.
    Compaction,
    DeltaDeleted,
    DeltaDeletedWhileDown,
    ManifestsDeleted,
}

/// Each cause, the reason that the agents give for it, and the name of the situation.
const CAUSES: [(Cause, &str, &str); 4] = [
    (Cause::Compaction, "was compacted before it was recorded", "gap after a compaction"),
    (Cause::DeltaDeleted, "a backup or delta file is missing", "gap after a deletion"),
    (Cause::DeltaDeletedWhileDown, "no delta has the next revision", "gap found after a restart"),
    (Cause::ManifestsDeleted, "the backup files are missing", "gap without any backup"),
];

pub(super) async fn run(operator: &Operator) {
    stop_schedule(operator).await;
    let causes = Vec::from_iter(CAUSES.sample(&mut operator.world.lock().rng, 2).copied());
    for (cause, reason, situation) in causes {
        // The deltas must continue after the one that is deleted.
        for _ in 0..2 {
            await_writes(operator).await;
            sleep(STORED).await;
        }
        let seen = operator.world.lock().log.state().event_number;
        let lost = open(operator, cause).await;
        await_writes(operator).await;
        await_closed(operator).await;
        if !is_restorable(&mut operator.world.lock(), lost) {
            let reports = check_reports(operator, seen).await;
            check_refusal(operator, lost).await;
            let has_reason = reports.iter().any(|it| it.contains(reason));
            operator.world.lock().coverage.extend(has_reason.then_some(situation));
        }
    }
}

async fn await_writes(operator: &Operator) {
    let revision = operator.world.lock().etcd().keys.revision + 3;
    while operator.world.lock().etcd().keys.revision < revision {
        sleep(Duration::from_secs(1)).await;
    }
}

/// Returns a state that is lost, unless the cluster can send it again.
async fn open(operator: &Operator, cause: Cause) -> BackupId {
    let (shared, hosts) = (&operator.world, 0..operator.size);
    shared.lock().note(format_args!("a gap opens: {cause:?}"));
    if matches!(cause, Cause::Compaction | Cause::DeltaDeletedWhileDown) {
        hosts.clone().for_each(|it| shared.lock().crash_agent(it));
    }
    let catalog = shared.lock().true_catalog();
    let latest = catalog.routes().iter().map(|it| it.manifest.id).max().expect("there is a backup");
    let mut lost = BackupId { revision: latest.revision + 1, ..latest };
    match cause {
        Cause::Compaction => {
            lost.revision = shared.lock().etcd().keys.revision + 1;
            await_writes(operator).await;
            let mut world = shared.lock();
            let keys = &mut world.generations.values_mut().next_back().unwrap().keys;
            keys.compacted = keys.revision;
        }
        Cause::DeltaDeleted | Cause::DeltaDeletedWhileDown => {
            faults::delete_deltas(&mut shared.lock(), lost.epoch, lost.revision);
        }
        Cause::ManifestsDeleted => faults::delete_everywhere(&mut shared.lock(), |files| {
            files.backups.iter().map(|it| format!("{}.json", it.id)).collect()
        }),
    }
    hosts.for_each(|it| bring_up(shared, it));
    lost
}

fn is_restorable(world: &mut World, BackupId { epoch, revision, .. }: BackupId) -> bool {
    let state = Revisions { epoch, first: revision, last: revision };
    Revisions::without(&[state], &world.truly_restorable()).is_empty()
}

/// Waits until the files lead to the cluster's present state.
async fn await_closed(operator: &Operator) {
    let (deadline, shared) = (Instant::now() + NOTICED, &operator.world);
    let present = {
        let world = shared.lock();
        (world.etcd().epoch.get(), world.etcd().keys.revision)
    };
    while shared.lock().truly_restorable().iter().all(|it| (it.epoch, it.last) < present) {
        assert!(Instant::now() < deadline, "invariant 8: no backup closes the gap");
        sleep(Duration::from_secs(5)).await;
    }
    sleep(STORED).await;
}

/// Requires an event and a warning. Returns the descriptions of gaps in the events after `seen`.
async fn check_reports(operator: &Operator, seen: u64) -> Vec<String> {
    let problems = audit(&operator.world).await.expect("all agents run").problems();
    let state = operator.world.lock().log.state().clone();
    let events = state.events.iter().filter(|it| it.number > seen).map(|it| it.what.clone());
    let events = Vec::from_iter(events.filter(|it| it.starts_with("the deltas of host ")));
    assert_eq!(BTreeSet::from_iter(&events).len(), events.len(), "a gap has several events");
    let is_warning = |event: &String| {
        let reason = event.split_once(": ").map_or("", |it| it.1);
        problems
            .iter()
            .any(|it| it.code == ProblemCode::WritesNotRecorded && it.text.contains(reason))
    };
    assert!(
        events.iter().any(is_warning),
        "invariant 6: a gap lacks its event or warning: {events:?}"
    );
    events
}

/// A restore of a revision in the gap is refused, and offers the last one before it.
async fn check_refusal(operator: &Operator, lost: BackupId) {
    let options = Options { is_dry_run: true, ..Options::default() };
    let printed = checked(operator, Some(lost), options).await;
    let ranges = operator.world.lock().truly_restorable().into_iter();
    let before = ranges.filter(|it| it.epoch == lost.epoch && it.last < lost.revision);
    let offer = before.map(|it| it.last).max().map(|it| format!("{it}\n"));
    assert!(
        printed.status == USAGE && offer.is_none_or(|it| printed.last.contains(&it)),
        "invariant 6: {lost} is in a gap, but: {printed:?}"
    );
}
