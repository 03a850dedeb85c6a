//! Database space maintenance. The leader agent defragments members one at a time and clears the
//! NOSPACE alarm. A new leader waits for a running defragmentation, then starts from scratch.
//! Each host also keeps a [`ballast`] file.

pub(crate) mod ballast;
mod early;
mod error;
mod members;
mod record;
mod work;

use std::{collections::BTreeMap, sync::Arc};

use base::Revision;
use spec::{ClusterSpec, closed_until};
use tokio::time::{Duration, Instant};
use wire::agentpb::{DefragmentRequest, progress::Outcome};

use crate::{
    admission::{NO_CLUSTER, Operation},
    background::{BULK_LIMIT, Periodic, Round},
    cluster::AgentContext,
    hosts,
    maintenance::space::{
        error::{QuotaFull, SpaceError},
        members::Member,
        work::Work,
    },
    progress::{ProgressSender, ProgressStream, in_task},
};

/// The interval between rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The first and the longest pause after a failure. The pause doubles in between.
const RETRY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(10 * 60));
/// The interval at which keys are counted while they fill the quota.
const COUNT: Duration = Duration::from_secs(10);
/// The minimum time between two defragmentations of a member.
const REST: Duration = Duration::from_secs(60 * 60);

/// The leader agent's state between rounds.
#[derive(Debug, Default)]
pub(crate) struct SpaceTask {
    connections: members::Connections,
    early: early::EarlyCompaction,
    /// Members that were recently defragmented, or for which that failed.
    resting: BTreeMap<String, Rest>,
    /// The candidate of the previous round. A member must be selected twice in a row, because
    /// etcd's sizes fluctuate briefly.
    next: Option<String>,
    /// When clearing the alarm last failed, and the pause after it.
    failed: Option<(Instant, Duration)>,
    /// Set if the last attempt found that live keys fill the quota.
    full_of_keys: Option<FullOfKeys>,
}

#[derive(Debug)]
struct Rest {
    until: Instant,
    /// Why the defragmentation failed.
    why: Option<String>,
}

/// A quota that live keys fill. Maintenance is retried only after a change that may help.
#[derive(Debug)]
struct FullOfKeys {
    since: Instant,
    /// When the keys were last counted.
    counted: Instant,
    revision: Revision,
    keys: u64,
    quotas: Vec<Option<u64>>,
    cause: QuotaFull,
}

/// Returns the text to append to the last line of a successful `apply`. The planner ignores the
/// NOSPACE alarm, which outlasts a change of the quota.
pub(crate) async fn alarm_warning(cluster: &AgentContext, spec: &ClusterSpec) -> &'static str {
    let answers = hosts::ask_all_hosts(cluster, spec, None).await;
    let mut reports = answers.iter().flat_map(hosts::HostAnswer::reports);
    if reports.any(|report| host::reports_full_quota(&report.errors)) {
        "; warning: the NOSPACE alarm is raised, so the cluster rejects writes. For the next step, \
         run `etcd-manager status`"
    } else {
        ""
    }
}

impl Periodic for SpaceTask {
    const NAME: &'static str = "space";
    const PERIOD: Duration = POLL_INTERVAL;
    const LIMIT: Duration = BULK_LIMIT;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        if let Ok(_guard) = cluster.space.lock.try_lock() {
            record::await_abandoned(cluster).await;
        }
        let spec = cluster.spec().ok().flatten().filter(|spec| spec.space.auto);
        let Some(spec) = spec.filter(|_| cluster.leader_term().is_some()) else {
            *self = Self::default();
            return Round::Done;
        };
        if cluster.admit(Operation::EarlyCompaction).is_err() {
            return Round::Skipped;
        }
        let admitted = || cluster.admit(Operation::Defragmentation).map_err(|it| it.condition);
        let before = admitted();
        let warning = self.round(cluster, &spec).await;
        // An interruption by a request, drain or recovery is not a problem to report.
        if admitted() != before {
            return Round::Skipped;
        }
        if let Some(new) =
            warning.clone().filter(|_| warning != cluster.tasks.get(Self::NAME).warning())
        {
            work::note(cluster, None, new).await;
        }
        warning.into()
    }
}

impl SpaceTask {
    /// Runs one round of space maintenance. Returns the reason if it is blocked.
    async fn round(&mut self, cluster: &Arc<AgentContext>, spec: &ClusterSpec) -> Option<String> {
        let before = || cluster.tasks.get(Self::NAME).warning();
        let Ok(_guard) = cluster.space.lock.try_lock() else { return before() };
        let members = members::poll(cluster, spec, &self.connections).await;
        let (progress, term) = (ProgressSender::to_log(), cluster.leader_term());
        let work = Work { cluster, spec, progress: &progress, term };
        if members.iter().any(Member::is_full) {
            // `status` names the drain as the obstacle.
            cluster.admit(Operation::Defragmentation).ok()?;
            if self.failed.is_some_and(|(at, pause)| at.elapsed() < pause) {
                return before();
            }
            let error = self.clear_full_quota(&work, &members).await.err();
            return error.map(|why| format!("cannot clear the NOSPACE alarm: {why}"));
        }
        (self.failed, self.full_of_keys) = (None, None);
        let early = Box::pin(self.early.round(&work, &members)).await;
        let now = Instant::now();
        self.resting.retain(|_, rest| rest.until > now);
        if cluster.admit(Operation::Defragmentation).is_ok()
            && closed_until(&spec.running.windows, cluster.host.settings.clock.wall()).is_none()
        {
            self.defragment_next(&work, &members).await;
        }
        let whys = self.resting.values().filter_map(|rest| rest.why.clone()).chain(early);
        Some(whys.collect::<Vec<_>>().join("; ")).filter(|whys| !whys.is_empty())
    }

    async fn defragment_next(&mut self, work: &Work<'_>, members: &[Member]) {
        let is_rested = |member: &&Member| !self.resting.contains_key(&member.name);
        let next = members::next(members.iter().filter(is_rested), &work.spec.space);
        let next = next.map(|member| member.name.clone());
        let before = std::mem::replace(&mut self.next, next.clone());
        let Some(next) = next.filter(|next| before.as_ref() == Some(next)) else { return };
        // Waiting here for a backup would suspend early compaction.
        if work.spec.space.compact_percent.is_some() && work.is_backing_up().await {
            return;
        }
        let why = work.defragment(&next).await.err().map(|error| error.to_string());
        // A member that fails must not block the others.
        let pause = if why.is_some() { RETRY.1 } else { REST };
        self.resting.insert(next, Rest { until: Instant::now() + pause, why });
    }

    async fn clear_full_quota(
        &mut self,
        work: &Work<'_>,
        members: &[Member],
    ) -> Result<(), SpaceError> {
        let quotas: Vec<Option<u64>> = members.iter().map(|member| member.quota).collect();
        if let Some(known) = &mut self.full_of_keys
            && !known.may_be_over(work, members, &quotas).await?
        {
            return Err(SpaceError::QuotaFull(known.cause.clone()));
        }
        self.full_of_keys = None;
        let Err(error) = work.clear_full_quota(members).await else { return Ok(()) };
        if let SpaceError::QuotaFull(cause) = &error {
            let (revision, keys) = work.keys(members).await?;
            let (since, cause) = (Instant::now(), cause.clone());
            self.full_of_keys =
                Some(FullOfKeys { since, counted: since, revision, keys, quotas, cause });
            self.failed = None;
        } else {
            let pause =
                base::Backoff::new(RETRY.0, RETRY.1).after(self.failed.map(|(_, pause)| pause));
            self.failed = Some((Instant::now(), pause));
        }
        Err(error)
    }
}

impl FullOfKeys {
    /// Whether a quota has changed or enough keys were deleted.
    async fn may_be_over(
        &mut self,
        work: &Work<'_>,
        members: &[Member],
        quotas: &[Option<u64>],
    ) -> Result<bool, SpaceError> {
        if self.quotas != quotas {
            return Ok(true);
        }
        if self.counted.elapsed() < COUNT {
            return Ok(false);
        }
        self.counted = Instant::now();
        let (revision, keys) = work.keys(members).await?;
        Ok(self.has_shrunk(revision, keys, self.counted))
    }

    /// Whether a tenth of the keys was deleted, or any key if the last attempt was long ago. With a
    /// full quota, only deletions raise the revision.
    fn has_shrunk(&self, revision: Revision, keys: u64, now: Instant) -> bool {
        let is_late = now.duration_since(self.since) > RETRY.1;
        revision != self.revision && (is_late || keys < self.keys - self.keys / 10)
    }
}

/// Runs `etcd-manager defrag` on the leader agent, and streams its progress.
pub(crate) fn begin(cluster: &Arc<AgentContext>, request: DefragmentRequest) -> ProgressStream {
    let cluster = cluster.clone();
    in_task(move |progress| async move {
        if let Err(blocked) = cluster.admit(Operation::Defragmentation) {
            return progress.end(Outcome::Refused, blocked.to_string()).await;
        }
        let spec = match cluster.spec() {
            Ok(Some(spec)) => spec,
            Ok(None) => return progress.end(Outcome::Refused, NO_CLUSTER.to_owned()).await,
            Err(error) => return progress.end(Outcome::Failed, error.to_string()).await,
        };
        let term = cluster.leader_term();
        if cluster.space.lock.try_lock().is_err() {
            progress.note("waiting for another defragmentation to finish".to_owned()).await;
        }
        let lock = async {
            let lock = cluster.space.lock.lock().await;
            record::await_abandoned(&cluster).await;
            lock
        };
        let _guard = tokio::select! {
            lock = Box::pin(lock) => lock,
            node = Box::pin(record::until_unobservable(&cluster, &spec)) => {
                let text = format!("cannot tell whether {node} is still being defragmented, because its agent does not report it. Run `etcd-manager status` for the next step");
                return progress.end(Outcome::Failed, text).await;
            }
        };
        let work = Work { cluster: &cluster, spec: &spec, progress: &progress, term };
        match work.defragment_all(request.compact).await {
            Ok(text) => progress.end(Outcome::Converged, text).await,
            Err(error) => {
                work::note(&cluster, None, format!("`defrag` failed: {error}")).await;
                progress.end(Outcome::Failed, error.to_string()).await;
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_full_of_keys_is_retried_only_after_deletions() {
        let (since, revision, later) = (Instant::now(), Revision::new(7), Revision::new(8));
        let cause = QuotaFull { member: String::new(), bytes: 9, quota: 9, is_compacted: true };
        let full =
            FullOfKeys { since, counted: since, revision, keys: 100, quotas: Vec::new(), cause };
        assert!(!full.has_shrunk(revision, 100, since + REST), "nothing was deleted");
        assert!(!full.has_shrunk(later, 99, since + COUNT));
        assert!(full.has_shrunk(later, 99, since + REST));
        assert!(full.has_shrunk(later, 89, since + COUNT));
    }
}
