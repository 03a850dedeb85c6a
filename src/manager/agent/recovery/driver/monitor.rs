//! Detects a loss of quorum that restarts cannot repair, and starts a recovery if the spec allows
//! automatic recovery. Runs on the leader agent while it has no goal.

use std::collections::{BTreeMap, BTreeSet};

use control::{
    ControlError, ControlState, Entry,
    recovery::{ANY_AMOUNT, Phase, RecoveryEntry, RecoveryRequest},
};
use lineage::Attempt;
use plan::Observation;
use spec::{ClusterSpec, RecoveryMode};
use tokio::time::{Duration, Instant};

use crate::{
    admission::Operation,
    cluster::AgentContext,
    group_membership::reconcile_group,
    hosts,
    quorum_loss::{self, Grounds},
    recovery::{
        driver::RecoveryDriver,
        preview::{self, Preview},
        stock,
        view::{Conclusion, View},
    },
};

/// Poll interval while nothing changes.
const IDLE: Duration = Duration::from_secs(5);
/// For this long after a change, the lack of a quorum is watched closely.
const ALERT: Duration = Duration::from_secs(10);
/// Other work, which can take about this long without a quorum, is skipped so shortly before `after` ends.
const IMMINENT: Duration = Duration::from_secs(1);
/// After a longer gap between two checks, a condition is not known to have lasted.
pub(crate) const OBSERVATION_GAP_MAX: Duration = Duration::from_secs(30);

/// Tracks how long the [`Grounds`] for a recovery have lasted.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    since: Option<Instant>,
    /// The voters whose hosts are unreachable, and since when.
    unreachable: BTreeMap<String, Instant>,
    inspected: Option<Instant>,
    /// The applied index of the control log and this host's change count at the last check. The
    /// exit of a node changes one of them.
    progress: (u64, u64),
    /// When `progress` last changed.
    changed: Option<Instant>,
    /// Whether the last check found no quorum.
    lacks_quorum: bool,
    /// When `[recovery] after` expires, while it is running.
    due: Option<Instant>,
    reported: Option<String>,
    /// The hosts that were powered off since they became unreachable.
    pub(crate) off: BTreeSet<String>,
    /// The time and the text of the fence program's last failure.
    pub(crate) fence_failed: Option<(Instant, String)>,
}

impl Monitor {
    /// Resets the timers, but remembers the last reported problem so that it is not repeated.
    fn forget(&mut self) {
        *self = Self {
            inspected: self.inspected,
            progress: self.progress,
            changed: self.changed,
            lacks_quorum: self.lacks_quorum,
            reported: self.reported.take(),
            fence_failed: self.fence_failed.take(),
            ..Self::default()
        };
    }

    /// Whether there are grounds, or a quorum has just been lost and they may appear at any moment.
    fn is_alert(&self) -> bool {
        let is_recent = self.changed.is_some_and(|changed| changed.elapsed() < ALERT);
        self.since.is_some() || self.lacks_quorum && is_recent
    }

    /// Caps the delay before the next check while [`Self::is_alert`].
    pub(crate) fn sooner(&self, pause: Option<Duration>) -> Option<Duration> {
        if self.is_alert() {
            pause.map(|pause| pause.min(crate::recovery::driver::POLL_INTERVAL))
        } else {
            pause
        }
    }
}

impl RecoveryDriver {
    /// Checks the quorum if a check is due, and starts a recovery if one is needed and allowed.
    pub(crate) async fn watch_quorum(&mut self) -> Result<(), ControlError> {
        let state = self.cluster.control.state();
        let Ok(Some(spec)) = self.cluster.spec() else {
            self.monitor = Monitor::default();
            return Ok(());
        };
        let mode = spec.recovery.mode;
        if mode == RecoveryMode::Off || state.paused.is_some() || state.recovery.is_some() {
            self.monitor = Monitor::default();
            return Ok(());
        }
        let progress = (state.applied, *self.cluster.host.changes.borrow());
        let has_changed = std::mem::replace(&mut self.monitor.progress, progress) != progress;
        if has_changed {
            self.monitor.changed = Some(Instant::now());
        }
        let is_calm = !has_changed && !self.monitor.is_alert();
        if is_calm && self.monitor.inspected.is_some_and(|inspected| inspected.elapsed() < IDLE) {
            return Ok(());
        }
        // After a gap in the checks, the loss is not known to have lasted.
        let is_continued = self
            .monitor
            .inspected
            .is_some_and(|inspected| inspected.elapsed() < OBSERVATION_GAP_MAX);
        if !is_continued {
            self.monitor.forget();
        }
        let grounds = self.grounds(&spec, is_calm).await;
        self.monitor.inspected = Some(Instant::now());
        let Some(grounds) = grounds else {
            self.monitor.forget();
            return Ok(());
        };
        self.monitor.unreachable.retain(|node, _| grounds.unreachable.contains(node));
        for node in &grounds.unreachable {
            self.monitor.unreachable.entry(node.clone()).or_insert_with(Instant::now);
        }
        let since = *self.monitor.since.get_or_insert_with(Instant::now);
        // Each unreachable host gets the full `after` period, because it may only be rebooting.
        let unreachable =
            self.monitor.unreachable.values().copied().filter(|_| grounds.depends_on_unreachable);
        let left =
            spec.recovery.after.saturating_sub(unreachable.fold(since, Instant::max).elapsed());
        self.monitor.due =
            (!left.is_zero()).then(|| Instant::now() + left.min(OBSERVATION_GAP_MAX));
        if self.monitor.due.is_some() {
            return Ok(());
        }
        let now = base::unix_ms(self.cluster.host.settings.clock.wall());
        let done = match quorum_loss::may_begin(&spec.recovery, &state.recoveries, now) {
            Ok(()) => self.start_automatically(&spec, &grounds).await,
            Err(why_not) => self.warn(format!("{grounds}; {why_not}")).await,
        };
        // The attempt may have taken long, but does not count as a gap in the checks.
        self.monitor.inspected = Some(Instant::now());
        done
    }

    /// The time until the next turn, if a recovery has just started or is about to, and no other work should delay it.
    pub(crate) fn due_in(&self) -> Option<Duration> {
        let recovery = self.cluster.control.state().recovery.as_ref().map(|it| it.phase);
        if recovery == Some(Phase::Gathering) {
            return Some(Duration::ZERO);
        }
        let left = self.monitor.due?.saturating_duration_since(Instant::now());
        (left <= IMMINENT).then_some(left)
    }

    async fn grounds(&mut self, spec: &ClusterSpec, is_calm: bool) -> Option<Grounds> {
        self.monitor.lacks_quorum = false;
        let request = host::recovery_request(&self.cluster.host, spec).ok()?;
        let voters: Vec<String> =
            request.voters.values().map(|location| location.node.clone()).collect();
        // A voter that an operator has stopped must not trigger a recovery.
        let stopped = self.cluster.control.state().stopped();
        if voters.iter().any(|voter| stopped.contains(voter)) {
            return None;
        }
        let observation = observe_afresh(&self.cluster, spec, is_calm).await;
        self.monitor.lacks_quorum = observation.members.known().is_none();
        quorum_loss::grounds(&voters, &observation)
    }

    async fn start_automatically(
        &mut self,
        spec: &ClusterSpec,
        grounds: &Grounds,
    ) -> Result<(), ControlError> {
        let preview = match preview::ask_all_hosts(&self.cluster, spec).await {
            Ok(preview) => preview,
            Err(reason) => return self.warn(reason.to_string()).await,
        };
        // R18: an attempt would stop the surviving nodes, only to abort.
        if stock::has_stock_voter(&preview) && spec.recovery.loss_max != ANY_AMOUNT {
            return self.warn(format!("{grounds}; {}", stock::NEEDS_CONSENT)).await;
        }
        let preview = if grounds.depends_on_unreachable {
            match self.switch_off(spec, grounds, preview).await {
                Ok(preview) => preview,
                Err(reason) => return self.warn(format!("{grounds}; {reason}")).await,
            }
        } else {
            preview
        };
        let view = View::of_preview(&preview, &hosts::observe(&self.cluster, spec).await);
        // Check again: a disk may have come back, or an operator may have intervened.
        if matches!(view.verdict, Conclusion::Serves | Conclusion::Restart)
            || self.cluster.admit(Operation::AutoRecovery).is_err()
        {
            return Ok(());
        }
        if let (Some(seed), Conclusion::Wait) = (&view.seed, view.verdict) {
            let reasons = view.missing.join("; ");
            return self.warn(format!("{grounds}; cannot recover from {seed}: {reasons}")).await;
        }
        if view.seed.is_none() && self.cluster.control.state().divergences().next().is_some() {
            let cause = "the surviving data was outvoted as corrupt";
            return self.warn(format!("{grounds}; {cause}. Run `etcd-manager status`")).await;
        }
        if let Some(advice) = view.needs_operator() {
            return self.warn(format!("{grounds}; {advice}")).await;
        }
        let request = RecoveryRequest {
            why: grounds.to_string(),
            manual: false,
            loss_max: Some(spec.recovery.loss_max),
            ..preview.request.clone()
        };
        let confirmed = request.confirmed.iter().filter_map(|it| request.voters.get(it));
        let lost: Vec<String> = confirmed.map(|location| location.host.clone()).collect();
        if let Err(reason) = reconcile_group::dismiss(&self.cluster, &lost).await {
            return self.warn(reason.to_string()).await;
        }
        tracing::warn!("starting an automatic recovery: {grounds}");
        match begin(&self.cluster, request, &preview).await {
            Ok(()) | Err(ControlError::Rejected(_)) => Ok(()),
            Err(error @ ControlError::NotYet { .. }) => self.warn(error.to_string()).await,
            Err(error) => Err(error),
        }
    }

    /// Logs a problem and records it as an event, unless it is the same as the last one.
    pub(crate) async fn warn(&mut self, text: String) -> Result<(), ControlError> {
        if self.monitor.reported.as_ref() == Some(&text) {
            return Ok(());
        }
        tracing::error!("{text}");
        let (node, restarts, ended_run) = (String::new(), 0, None);
        let reported = Some(text.clone());
        self.cluster.commit_as_leader(Entry::Event { node, text, restarts, ended_run }).await?;
        self.monitor.reported = reported;
        Ok(())
    }
}

/// Observes the cluster, and starts over once if a node exits meanwhile. The first observation would wait for a quorum that has just
/// been lost, and still show that node as running. While nothing suggests a failure, the first is the shared poll.
async fn observe_afresh(cluster: &AgentContext, spec: &ClusterSpec, is_calm: bool) -> Observation {
    let exits =
        |state: &ControlState| state.nodes.values().map(|node| node.ended_run).collect::<Vec<_>>();
    let mut states = cluster.control.watch();
    let before = exits(&states.borrow());
    let exited = async { drop(states.wait_for(|state| exits(state) != before).await) };
    let first = async {
        if is_calm {
            hosts::observe_routinely(cluster, spec).await
        } else {
            hosts::observe(cluster, spec).await
        }
    };
    tokio::select! {
        biased;
        observation = Box::pin(first) => observation,
        () = exited => Box::pin(hosts::observe(cluster, spec)).await,
    }
}

/// Commits the start of a recovery, with an epoch above every known one.
///
/// # Errors
/// As `Control::commit`.
pub(crate) async fn begin(
    cluster: &AgentContext,
    request: RecoveryRequest,
    preview: &Preview,
) -> Result<(), ControlError> {
    let epoch = preview.next_epoch.max(cluster.control.state().next_epoch());
    let attempt = Attempt { epoch, by: host::attempt_author(&cluster.host) };
    let entry = RecoveryEntry::Begin { attempt, request };
    cluster.commit_as_leader(Entry::Recovery(entry)).await.map(drop)
}
