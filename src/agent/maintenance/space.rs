//! The room that databases take, looked after by the agent that leads: members are defragmented one after another, and a full space quota
//! is cured. It keeps to itself what it does: the next agent that leads looks anew. Each host has a ballast besides (`ballast`).

pub(crate) mod ballast;
mod error;
mod members;
mod work;

use std::{collections::BTreeMap, sync::Arc};

use base::Revision;
use control::ControlState;
use spec::{ClusterSpec, Goal, closed_until};
use tokio::time::{Duration, Instant};
use wire::agentpb::{DefragmentRequest, progress::Outcome};

use crate::{
    cluster::Cluster,
    maintenance::space::{
        error::{QuotaFull, SpaceError},
        members::Member,
        work::Work,
    },
    progress::{AWAITS_RESTORE, ProgressSender, ProgressStream, in_task},
};

/// Between two looks.
const PACE: Duration = Duration::from_secs(2);
/// Pause after something went wrong; it doubles each time, up to the second.
const RETRY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(10 * 60));
/// So often is looked whether keys that fill the quota were deleted.
const COUNT: Duration = Duration::from_secs(10);
/// A member is not defragmented again within this time, however little that gave.
const REST: Duration = Duration::from_secs(60 * 60);

/// What the agent that leads remembers.
#[derive(Debug, Default)]
struct Memory {
    /// Members that were defragmented, or could not be.
    resting: BTreeMap<String, Rest>,
    /// Which one was to be next at the last look: what is so only once is a moment between two of etcd's own steps.
    next: Option<String>,
    /// When a cure was last cut short, and the pause after it.
    failed: Option<(Instant, Duration)>,
    /// The last cure that found the quota full of keys.
    full_of_keys: Option<FullOfKeys>,
}

#[derive(Debug)]
struct Rest {
    until: Instant,
    /// Why it is as it was.
    why: Option<String>,
}

/// A quota that is full of keys. The same is only done again where it may help by now.
#[derive(Debug)]
struct FullOfKeys {
    since: Instant,
    /// When the keys were counted last.
    counted: Instant,
    revision: Revision,
    keys: u64,
    quotas: Vec<Option<u64>>,
    cause: QuotaFull,
}

/// Does what is due, for the agent's life.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut memory = Memory::default();
    loop {
        tokio::time::sleep(PACE).await;
        let spec = cluster.spec().ok().flatten().filter(|spec| spec.space.auto);
        let Some(spec) = spec.filter(|_| cluster.leader_term().is_some()) else {
            (memory, *cluster.space.trouble.lock()) = (Memory::default(), None);
            continue;
        };
        if busy(&cluster).is_some() {
            continue;
        }
        let trouble = memory.round(&cluster, &spec).await;
        // Whoever took over meanwhile is no trouble.
        if busy(&cluster).is_some() {
            continue;
        }
        let before = std::mem::replace(&mut *cluster.space.trouble.lock(), trouble.clone());
        if let Some(trouble) = trouble.filter(|trouble| before.as_ref() != Some(trouble)) {
            tracing::warn!("{trouble}");
            work::note(&cluster, None, trouble).await;
        }
    }
}

impl Memory {
    /// Returns what is in the way.
    async fn round(&mut self, cluster: &Arc<Cluster>, spec: &ClusterSpec) -> Option<String> {
        let before = || cluster.space.trouble.lock().clone();
        let Ok(_turn) = cluster.space.turn.try_lock() else { return before() };
        let members = members::observe(cluster, spec).await;
        let (progress, term) = (ProgressSender::to_log(), cluster.leader_term());
        let work = Work { cluster, spec, progress: &progress, term };
        if members.iter().any(Member::is_full) {
            if self.failed.is_some_and(|(at, pause)| at.elapsed() < pause) {
                return before();
            }
            let error = self.clear_full_quota(&work, &members).await.err();
            return error.map(|why| format!("cannot clear the NOSPACE alarm: {why}"));
        }
        (self.failed, self.full_of_keys) = (None, None);
        let now = Instant::now();
        self.resting.retain(|_, rest| rest.until > now);
        if closed_until(&spec.running.windows, cluster.host.settings.clock.wall()).is_none() {
            self.defragment_next(&work, &members).await;
        }
        let whys = self.resting.values().filter_map(|rest| rest.why.clone());
        Some(whys.collect::<Vec<_>>().join("; ")).filter(|whys| !whys.is_empty())
    }

    async fn defragment_next(&mut self, work: &Work<'_>, members: &[Member]) {
        let is_rested = |member: &&Member| !self.resting.contains_key(&member.name);
        let next = members::next(members.iter().filter(is_rested), &work.spec.space);
        let next = next.map(|member| member.name.clone());
        let before = std::mem::replace(&mut self.next, next.clone());
        let Some(next) = next.filter(|next| before.as_ref() == Some(next)) else { return };
        let why = work.defragment(&next).await.err().map(|error| error.to_string());
        // One that cannot be done keeps no other waiting.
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
            let pause = self.failed.map_or(RETRY.0, |(_, pause)| (pause * 2).min(RETRY.1));
            self.failed = Some((Instant::now(), pause));
        }
        Err(error)
    }
}

impl FullOfKeys {
    /// Whether a quota is another, or enough keys were deleted.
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

    /// A tenth of the keys were deleted, or any of them and the last try is long ago. Nothing else counts the revision up on a full quota.
    fn has_shrunk(&self, revision: Revision, keys: u64, now: Instant) -> bool {
        let is_late = now.duration_since(self.since) > RETRY.1;
        revision != self.revision && (is_late || keys < self.keys - self.keys / 10)
    }
}

/// Carries out `etcd-manager defrag`, here where the leading agent is, and tells how it goes.
pub(crate) fn begin(cluster: &Arc<Cluster>, request: DefragmentRequest) -> ProgressStream {
    let cluster = cluster.clone();
    in_task(move |progress| async move {
        if let Some(why) = busy(&cluster) {
            return progress.end(Outcome::Refused, why).await;
        }
        let spec = match cluster.spec() {
            Ok(Some(spec)) => spec,
            Ok(None) => return progress.end(Outcome::Refused, NO_CLUSTER.to_owned()).await,
            Err(reason) => return progress.end(Outcome::Failed, reason).await,
        };
        let term = cluster.leader_term();
        if cluster.space.turn.try_lock().is_err() {
            progress.note("waiting for another defragmentation to finish".to_owned()).await;
        }
        let _turn = cluster.space.turn.lock().await;
        let work = Work { cluster: &cluster, spec: &spec, progress: &progress, term };
        match work.defragment_all(request.compact).await {
            Ok(text) => progress.end(Outcome::Converged, text).await,
            Err(error) => progress.end(Outcome::Failed, error.to_string()).await,
        }
    })
}

const NO_CLUSTER: &str = "there is no cluster yet. Run `etcd-manager apply cluster.toml`";

/// Why nothing is done to members now.
pub(crate) fn busy(cluster: &Cluster) -> Option<String> {
    let state = cluster.control.state();
    cluster.superseded().or_else(|| engaged(&state))
}

fn engaged(state: &ControlState) -> Option<String> {
    if state.formed_lineage().is_none() {
        return Some(NO_CLUSTER.to_owned());
    }
    if state.awaits_restore {
        return Some(AWAITS_RESTORE.to_owned());
    }
    if let Some(pause) = &state.paused {
        return Some(format!("{pause}. Run `etcd-manager resume` first"));
    }
    let request = state.goal.as_ref().map(Goal::word);
    let request = request.or_else(|| state.recovery.as_ref().map(|_| "recovery"));
    request.map(|word| {
        format!("another request is in progress ({word}); try again when it has finished")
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
