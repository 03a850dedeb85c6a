//! Compacts before the quota is full, as `[space] compact-percent` asks, if that frees enough (R22).

mod decide;
mod estimate;

use tokio::time::{Duration, Instant, timeout};

use self::{
    decide::{Growth, Pressure, Target},
    estimate::{Samples, oldest_revision},
};
use super::{
    error::SpaceError,
    members::{self, Member},
    work::{CALL_MAX, Work},
};
use crate::{cluster::lane::LaneWork, hosts};

/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(10);
/// The interval between estimates, unless the quota is filling fast.
const REVIEW: Duration = Duration::from_secs(60);
/// The wait for short tasks in this host's backup directories.
const UPKEEP_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct EarlyCompaction {
    /// The epoch that the observed revisions belong to.
    epoch: u64,
    /// The difference between the members' sizes, last measured outside a backup.
    spread: u64,
    /// The lowest revision of the members, last seen outside a backup.
    before_backup: i64,
    growth: Growth,
    samples: Samples,
    /// When a compaction was last found to free too little.
    declined: Option<Instant>,
    failed: Option<(Instant, String)>,
}

impl EarlyCompaction {
    /// Compacts if that is due. Returns a warning if it failed.
    pub(super) async fn round(&mut self, work: &Work<'_>, members: &[Member]) -> Option<String> {
        let threshold = work.spec.space.compact_percent?;
        let epoch = work.cluster.control.state().lineage().map_or(0, |it| it.epoch.get());
        if epoch != self.epoch {
            *self = Self { epoch, ..Self::default() };
        }
        let fullest = members.iter().max_by_key(|it| it.percent_of_quota(it.in_use))?;
        let least = members.iter().map(|it| it.in_use).filter(|it| *it > 0).min()?;
        // Stock etcd counts the pages that a snapshot pins as in use, and no compaction frees them.
        if !work.cluster.backups.lane.is_backing_up() {
            self.spread = fullest.in_use.saturating_sub(least);
            self.before_backup = members.iter().filter_map(|it| it.revision).min().unwrap_or(0);
        }
        let in_use = fullest.in_use.min(least + self.spread);
        let percent = fullest.percent_of_quota(in_use)?;
        let revision = members.iter().filter_map(|it| it.revision).max()?;
        let grown = self.growth.observe(Instant::now(), revision, in_use, fullest.quota?);
        if let Some(grown) = grown
            && let Ok(client) = work.client(members.iter().filter(|it| it.is_healthy), CALL_MAX)
        {
            Box::pin(self.samples.add(&client, &grown)).await;
        }
        self.failed.take_if(|(at, _)| at.elapsed() >= RETRY);
        self.declined.take_if(|at| at.elapsed() >= REVIEW);
        if percent >= threshold
            && self.failed.is_none()
            && (self.declined.is_none() || self.growth.pressure() != Pressure::Low)
            && let Err(error) = Box::pin(self.compact(work, members, percent)).await
        {
            let text = format!("cannot free space before the quota is full: {error}");
            self.failed = Some((Instant::now(), text));
        }
        self.failed.as_ref().map(|(_, text)| text.clone())
    }

    async fn compact(
        &mut self,
        work: &Work<'_>,
        members: &[Member],
        percent: u64,
    ) -> Result<(), SpaceError> {
        // A compaction between a snapshot and its hash leaves nothing to verify the backup against.
        let (lane, may_wait) =
            (&work.cluster.backups.lane, self.growth.pressure() != Pressure::Critical);
        if may_wait && lane.is_backing_up() {
            return Ok(());
        }
        let Some((oldest, target)) = Box::pin(self.target(work, members)).await? else {
            self.declined = Some(Instant::now());
            return Ok(());
        };
        let limit = if may_wait { UPKEEP_MAX } else { Duration::ZERO };
        let no_backup = timeout(limit, lane.enter(LaneWork::Maintenance)).await;
        if may_wait
            && (no_backup.is_err() || members::reader(work.cluster, work.spec).await.is_some())
        {
            return Ok(());
        }
        let mut steps = vec![target.revision];
        // Only stock etcd needs steps.
        if members.iter().any(|it| !it.defragments_online) {
            steps = self.growth.steps(oldest, target.revision, work.keys(members).await?.1);
        }
        let event = |revision| event(oldest, Target { revision, ..target }, percent);
        work.compact_early(members, &steps, event).await?;
        drop(no_backup);
        self.growth.note_compaction();
        work.defragment_crowded().await
    }

    /// The oldest revision that the cluster has, and the compaction to run, if any is worthwhile.
    async fn target(
        &mut self,
        work: &Work<'_>,
        members: &[Member],
    ) -> Result<Option<(i64, Target)>, SpaceError> {
        // A recorder that makes no progress has its own warning.
        let Some(limit) = recorded(work, self.epoch).await else { return Ok(None) };
        let mut targets = self.growth.targets(limit);
        if work.cluster.backups.lane.is_backing_up() {
            targets.extend(self.growth.targets(limit.min(self.before_backup - 1)).pop());
            targets.sort_by_key(|it| it.revision);
        }
        if targets.is_empty() || !members.iter().any(|it| it.is_healthy) {
            return Ok(None);
        }
        let client = work.client(members.iter().filter(|it| it.is_healthy), CALL_MAX)?;
        let oldest = oldest_revision(&client).await?;
        self.samples.forget_compacted(&client, oldest).await?;
        targets.retain(|it| it.revision > oldest);
        for target in &mut targets {
            target.frees = self.samples.freed_at(&client, target.revision).await?;
        }
        let spared = work.cluster.backups.lane.is_backing_up().then_some(self.before_backup);
        Ok(self
            .growth
            .choose_sparing(spared, &targets, self.samples.bytes())
            .map(|it| (oldest, it)))
    }
}

/// The event names no keys, because readers see it.
fn event(oldest: i64, Target { revision, keeps, .. }: Target, percent: u64) -> String {
    let before = match keeps.as_secs() {
        0 => "now".to_owned(),
        seconds => format!("{} ago", humantime::format_duration(Duration::from_secs(seconds))),
    };
    format!(
        "compacted to revision {revision}, because {percent}% of the quota was in use. Clients can no longer read or watch revisions {oldest} to {}, the history until about {before}. `etcd-manager backup usage` shows which prefix grows",
        revision - 1
    )
}

/// The latest revision that the deltas allow to be compacted, if it is known.
async fn recorded(work: &Work<'_>, epoch: u64) -> Option<i64> {
    if work.spec.backup.as_ref().is_none_or(|backup| backup.deltas.is_none()) {
        return Some(i64::MAX);
    }
    let answers = Box::pin(hosts::ask_all_hosts(work.cluster, work.spec, None)).await;
    // An unreachable host refills its deltas from the others.
    let reachable = answers.iter().filter_map(|answer| answer.facts.as_ref().ok());
    recorded_by_all(reachable.filter(|it| !it.reports.is_empty()).map(|it| it.recorded), epoch)
}

/// Keeps the last recorded revision too, because a recorder resumes from it.
fn recorded_by_all(hosts: impl Iterator<Item = Option<(u64, i64)>>, epoch: u64) -> Option<i64> {
    let (oldest, revision) = hosts.min()??;
    (oldest == epoch).then_some(revision - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_revisions_that_every_host_has_recorded_are_compacted() {
        let with = |other| recorded_by_all([Some((2, 50)), other].into_iter(), 2);
        assert_eq!([Some((2, 40)), Some((1, 90)), None].map(with), [Some(39), None, None]);
    }
}
