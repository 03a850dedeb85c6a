//! Ends all faults, and requires a new verified backup in every destination (invariant 8).

use std::{collections::BTreeMap, iter::repeat_n};

use agent::assembly::BackupWarnings;
use backup::{BackupId, FileId, Revisions};
use host::problem::{ProblemCode, Subject};
use tokio::time::{Duration, Instant, sleep};

use super::{
    audit::{NOTICED, audit},
    faults,
};
use crate::{heal, operator::Operator, world::World};

/// The longest back-off of a backup task is ten minutes.
const CALM_MAX: Duration = Duration::from_secs(15 * 60);
/// These describe the past or the settings, so they may remain.
const LASTING: [ProblemCode; 6] = [
    ProblemCode::HistoryLost,
    ProblemCode::MemberRestarted,
    ProblemCode::PossibleDataLoss,
    ProblemCode::RestoreAborted,
    ProblemCode::RetentionExceedsDisk,
    ProblemCode::DeltasTrimmed,
];

/// Returns false if neither a member's data nor a backup is left, so that the life is over.
pub(super) async fn run(operator: &mut Operator) -> bool {
    let world = operator.world.clone();
    world.lock().excuses().faults_until_ms = 0;
    world.lock().storage().disks.iter().for_each(|it| it.repair());
    world.lock().survey();
    for (fault, index) in faults::TEMPORARY
        .into_iter()
        .flat_map(|it| (0..operator.size).map(move |index| (it, index)))
    {
        faults::end(&world, fault, index);
    }
    // Only an operator may decide that a member is corrupt if the agents have not compared them yet.
    world.lock().nodes.iter_mut().filter(|it| it.disk.is_corrupt()).for_each(|node| {
        node.crash();
        node.disk = Default::default();
    });
    let has_data = world.lock().nodes.iter().any(|it| it.disk.member.is_some());
    if !has_data && world.lock().truly_restorable().is_empty() {
        return false;
    }
    Box::pin(heal::run(operator)).await;
    let (started, earlier) = (Instant::now(), verified(&world.lock()));
    let mut first_owed = BTreeMap::new();
    loop {
        sleep(Duration::from_secs(10)).await;
        let now = verified(&world.lock());
        let lacking = now.iter().position(|it| it.is_none() || earlier.contains(it));
        let lacking = lacking.or_else(|| lacks_kit(&mut world.lock()));
        let mut problems = Vec::new();
        if lacking.is_none() {
            problems = audit(&world).await.expect("all agents run").problems();
            problems.retain(|it| !LASTING.contains(&it.code));
            // Deltas are no copies if the bucket has other writes for their revisions.
            let may_differ = world.lock().has_wrong_writes();
            if may_differ || has_unsent_deltas(&mut world.lock()) {
                problems.retain(|it| it.code != ProblemCode::BackupSpaceLow);
            }
            for (code, host) in excused_warnings(&mut world.lock()) {
                let at = problems.iter().position(|it| it.code == code && it.subject == host);
                at.map(|at| problems.remove(at));
            }
        }
        let owed = world.lock().storage().referee.owed_event();
        if lacking.is_none() && problems.is_empty() {
            let Some(owed) = owed else { return true };
            let first = *first_owed.entry(owed.clone()).or_insert_with(Instant::now);
            assert!(first.elapsed() < NOTICED, "invariant 4: {owed}, and no event names it");
        }
        assert!(
            started.elapsed() < CALM_MAX,
            "invariants 4 and 8: location {lacking:?} lacks a new verified backup or its kit, or problems remain: {problems:?}"
        );
    }
}

/// Whether a host has revisions before the bucket's latest backup that the bucket lacks. It keeps
/// them even on a small disk (R22), and the leader agent may have no room to fetch and upload them.
fn has_unsent_deltas(world: &mut World) -> bool {
    let mut stores = world.locations();
    let Some(bucket) = stores.pop().filter(|it| !it.is_local()) else { return false };
    let revisions = |store: &backup::Store| {
        let deltas = store.deltas().unwrap_or_default().into_iter();
        Vec::from_iter(deltas.map(|it| Revisions::of(FileId::Delta(it.0))))
    };
    let latest = bucket.list().unwrap_or_default().first().map(|it| (it.id.epoch, it.id.revision));
    let unsent =
        stores.iter().flat_map(|it| Revisions::without(&revisions(it), &revisions(&bucket)));
    unsent.into_iter().any(|it| Some((it.epoch, it.last)) < latest)
}

/// The first location without a readable kit of this cluster, if backups are encrypted.
fn lacks_kit(world: &mut World) -> Option<usize> {
    let uuid = world.log.state().lineage()?.uuid.to_string();
    let lacks = |store: &backup::Store| {
        let history = store.kits().and_then(|it| it.history(Some(&uuid), 1));
        history.unwrap_or_default().kits.is_empty()
    };
    world.storage().settings.encrypts.then(|| world.locations().iter().position(lacks))?
}

/// One entry for each warning that a host may keep. A closed gap is reported for a while. Only an
/// operator removes a corrupt member's deltas from the bucket, or those of a compacted write.
fn excused_warnings(world: &mut World) -> Vec<(ProblemCode, Subject)> {
    let may_conflict = world.has_wrong_writes();
    let hosts = world.agents.iter().flat_map(|(index, agent)| {
        // A refill cannot choose between the versions either.
        let BackupWarnings { has_closed_gap, has_conflict, failed_refills } =
            agent.handle.backup_warnings();
        let of_recorder = usize::from(has_closed_gap) + usize::from(may_conflict && has_conflict);
        let codes = repeat_n(ProblemCode::WritesNotRecorded, of_recorder).chain(repeat_n(
            ProblemCode::BackupTaskFailing,
            if may_conflict { failed_refills } else { 0 },
        ));
        codes.map(|code| (code, Subject::Host(world.nodes[*index].host.clone())))
    });
    hosts.collect()
}

/// The latest verified backup in each location.
pub(super) fn verified(world: &World) -> Vec<Option<BackupId>> {
    let verifies = world.storage.as_ref().unwrap().settings.verifies;
    let latest = |store: backup::Store| {
        store.list().ok()?.into_iter().find(|it| it.is_trusted(verifies) && it.whole().is_some())
    };
    world.locations().into_iter().map(|store| Some(latest(store)?.id)).collect()
}
