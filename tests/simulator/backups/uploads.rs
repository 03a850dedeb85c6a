//! Compares what `status` reports as uploaded with what the bucket alone restores (invariant 12).

use agent::StatusReport;
use backup::{BackupId, Revisions};
use host::problem::ProblemCode;

use super::truth::Survey;
use crate::{
    node::Link,
    storage::{excuses::overlap, oracle::true_parts},
    world::World,
};

/// File names have whole seconds.
const ROUNDING_MS: u64 = 1000;
/// The time without faults within which the agents notice that their deltas disagree.
const COMPARED_MS: u64 = 90_000;

/// `asked_ms` is when the status was requested.
pub(super) fn check(world: &mut World, report: &StatusReport, survey: &Survey, asked_ms: u64) {
    let Some(upload) = report.backup.as_ref().and_then(|it| it.uploads.first()) else { return };
    let bucket = world.nodes.len();
    let [real, undamaged] =
        [u64::MAX, asked_ms].map(|at_ms| world.restorable_at(survey, bucket..=bucket, at_ms));
    // The retention may have replaced a state with a later one.
    let reaches =
        |ranges: &[Revisions], state| ranges.iter().any(|it| (it.epoch, it.last) >= state);
    for id in upload.backup.iter().chain(&upload.verified) {
        let BackupId { epoch, revision, .. } = id.parse().unwrap();
        let [is_there, was_there] = [&real, &undamaged].map(|it| reaches(it, (epoch, revision)));
        assert!(
            world.holds("uploaded backup", is_there, was_there),
            "invariant 12: backup {id} is reported as uploaded, but the bucket restores {real:?}"
        );
    }
    let Some(reported_ms) = upload.uploaded_ms else { return };
    let (now_ms, slack_ms) = (world.now_ms(), world.excuses().overstatement_ms(reported_ms, false));
    let ahead_ms = reported_ms.saturating_sub(now_ms + ROUNDING_MS);
    assert!(
        world.holds("uploaded time", ahead_ms == 0, ahead_ms <= slack_ms),
        "invariant 12: the writes until {ahead_ms} ms in the future are reported as uploaded"
    );
    let [claimed, owed] = [0, slack_ms].map(|it| world.last_write_before(reported_ms - it));
    assert!(
        world.holds(
            "uploaded writes",
            claimed.is_none_or(|it| reaches(&real, it)),
            owed.is_none_or(|it| reaches(&undamaged, it))
        ),
        "invariant 12: the writes up to {claimed:?} are reported as uploaded, but the bucket restores {real:?}"
    );
    world.coverage.insert("uploads checked");
}

/// The bucket's first delta with a wrong write for which a host has the true one.
pub(super) fn contradicted(world: &World, survey: &Survey) -> Option<(String, Revisions)> {
    let (hosts, bucket) = survey.split_at(world.nodes.len());
    let mut deltas = bucket.iter().flatten().filter(|it| !it.is_backup);
    deltas.find_map(|delta| {
        let is_known = |wrong: &&Revisions| {
            let mut parts = hosts.iter().flat_map(|it| true_parts(it));
            parts.any(|(is_backup, it)| !is_backup && overlap(it, **wrong))
        };
        Some((delta.name.clone(), *delta.wrong.iter().find(is_known)?))
    })
}

/// The bucket must not hold a wrong write for long, unless `status` warns of it.
pub(super) fn check_agreement(world: &mut World, report: &StatusReport, survey: &Survey) {
    let now_ms = world.now_ms();
    let is_up =
        |it: usize| world.agents.contains_key(&it) && world.nodes[it].link == Link::Connected;
    let is_calm = (0..world.nodes.len()).all(is_up) && world.excuses().faults_until_ms < now_ms;
    // The agents may wait for their comparison of the members.
    let is_over = world.nodes.iter().all(|it| !it.disk.is_corrupt());
    let is_silent = || {
        let codes = [ProblemCode::WritesNotRecorded, ProblemCode::BackupTaskFailing];
        world.agents.values().all(|it| !it.handle.backup_warnings().has_conflict)
            && report.problems().iter().all(|it| !codes.contains(&it.code))
    };
    let found = contradicted(world, survey).filter(|_| is_calm && is_over && is_silent());
    let since_ms = &mut world.storage().promises.contradicted_ms;
    *since_ms = found.is_some().then(|| since_ms.unwrap_or(now_ms));
    assert!(
        since_ms.is_none_or(|it| now_ms < it + COMPARED_MS),
        "invariant 12: the bucket has a write that the cluster never made, and `status` has no warning: {found:?}"
    );
}

impl World {
    /// The epoch and revision of the last write by a client before this time.
    fn last_write_before(&self, at_ms: u64) -> Option<(u64, i64)> {
        self.generations.iter().rev().find_map(|(epoch, generation)| {
            // The first revision of a recovered cluster is no write.
            let writes = generation.keys.written.iter().skip(usize::from(epoch.get() > 1));
            let last = writes.rev().find(|(_, at)| self.wall_ms(**at) < at_ms)?;
            Some((epoch.get(), *last.0))
        })
    }
}
