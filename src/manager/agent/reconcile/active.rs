//! The leader's in-memory state for the goal that it is pursuing.

use std::collections::{BTreeMap, BTreeSet};

use base::versions::Release;
use plan::{Action, Fact, Observation, Process};
use tokio::time::{Duration, Instant};

use crate::{cluster::AgentContext, progress::ProgressSender, reconcile::exits::Exits};

/// The most starts of one node for one request.
const STARTS_MAX: u32 = 3;
/// Within this time, every host has checked the manager's etcd permissions again, and has retried
/// its node in a crash loop.
const FACTS_RENEWED: Duration = Duration::from_secs(3);

/// A node has exited after every start for this request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the node exited after each of {STARTS_MAX} starts: {last_exit}. See `etcd-manager status` \
     for advice"
)]
pub(crate) struct KeepsExiting {
    last_exit: String,
}

/// The request in progress.
#[derive(Debug)]
pub(crate) struct Active {
    pub(crate) progress: ProgressSender,
    pub(crate) deadline: Instant,
    /// If set, progress moves the deadline.
    pub(crate) step_timeout: Option<Duration>,
    /// The steps that have moved it.
    steps: BTreeSet<String>,
    started: Instant,
    /// Whether the client has been notified that the request is waiting.
    pub(crate) has_reported: bool,
    /// Whether the client has been warned about clock skew.
    has_reported_clocks: bool,
    /// The number of starts of each node for this request.
    starts: BTreeMap<String, u32>,
    /// How often this request has made each change of users and roles.
    pub(crate) account_changes: BTreeMap<String, u32>,
    /// Whether the backup before the request succeeded; `None` if none was attempted.
    pub(crate) backed_up: Option<bool>,
    /// The oldest release of any member when this request first observed one.
    pub(crate) first_release: Option<Release>,
    pub(crate) exits: Exits,
    /// The node whose peer URLs the last step changed in the member list.
    pub(crate) updated: Option<String>,
}

impl Active {
    pub(crate) fn new(progress: ProgressSender, deadline: Instant) -> Self {
        Self {
            progress,
            deadline,
            step_timeout: None,
            steps: BTreeSet::new(),
            started: Instant::now(),
            has_reported: false,
            has_reported_clocks: false,
            starts: BTreeMap::new(),
            account_changes: BTreeMap::new(),
            backed_up: None,
            first_release: None,
            exits: Exits::default(),
            updated: None,
        }
    }

    /// Gives a step its own time, unless it repeats an earlier one.
    pub(crate) fn allow_for(&mut self, action: &Action, learner_limit: Duration) {
        if let Some(timeout) = self.step_timeout
            && self.steps.insert(action.to_string())
        {
            // Both end on their own, after `ready-timeout` or `learner-limit`.
            let may_await_learner =
                matches!(action, Action::AwaitHealthy { .. } | Action::Promote { .. });
            let extra = if may_await_learner { learner_limit } else { Duration::ZERO };
            self.deadline = Instant::now() + timeout + extra;
        }
    }

    /// Whether to wait, because the operator may have granted missing etcd permissions or fixed the
    /// cause of a crash loop just before the request.
    pub(crate) fn awaits_fresh_facts(&self, observation: &Observation) -> bool {
        self.started.elapsed() < FACTS_RENEWED
            && observation.nodes.iter().any(|node| {
                node.missing_rights.is_some()
                    || matches!(node.process, Fact::Known(Process::CrashLoop { .. }))
            })
    }

    /// Warns about clock skew, once per request.
    pub(crate) async fn report_clocks(&mut self, cluster: &AgentContext) {
        if !std::mem::replace(&mut self.has_reported_clocks, true) {
            for warning in cluster.clock_warnings() {
                self.progress.note(warning).await;
            }
        }
    }

    /// Counts the action if it starts a node.
    ///
    /// # Errors
    /// The node was started too often. To the planner, a node that exits immediately looks like one
    /// that was never started, so it would retry forever.
    pub(crate) fn count(
        &mut self,
        action: &Action,
        observation: &Observation,
    ) -> Result<(), KeepsExiting> {
        let (Action::StartNode { node } | Action::Relaunch { node, .. }) = action else {
            return Ok(());
        };
        let starts = self.starts.entry(node.to_owned()).or_default();
        *starts += 1;
        if *starts <= STARTS_MAX {
            return Ok(());
        }
        let ended = match observation.node(node).map(|node| &node.process) {
            Some(Fact::Known(Process::Stopped { ended: Some(ended) })) => ended,
            _ => "cause unknown",
        };
        Err(KeepsExiting { last_exit: ended.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plan::fixture::PlanFixture;

    #[tokio::test(start_paused = true)]
    async fn only_progress_extends_only_a_default_timeout() {
        let (start, minute) = (Instant::now(), Duration::from_secs(60));
        let mut active = Active::new(ProgressSender::to_log(), start);
        let promote = Action::Promote { node: "n1".to_owned() };
        active.allow_for(&promote, 10 * minute);
        assert_eq!(active.deadline, start);
        active.step_timeout = Some(5 * minute);
        for _ in 0..2 {
            active.allow_for(&promote, 10 * minute);
            assert_eq!(active.deadline, start + 15 * minute);
            tokio::time::advance(minute).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_crash_loop_blocks_a_request_only_after_its_host_could_retry() {
        let active = Active::new(ProgressSender::to_log(), Instant::now());
        let mut fixture = PlanFixture::healthy(3);
        assert!(!active.awaits_fresh_facts(&fixture.observation));
        let (launch, ended) = (fixture.launch("n3"), String::new());
        fixture.observed_mut("n3").process = Fact::Known(Process::CrashLoop { launch, ended });
        assert!(active.awaits_fresh_facts(&fixture.observation));
        tokio::time::advance(FACTS_RENEWED).await;
        assert!(!active.awaits_fresh_facts(&fixture.observation));
    }

    #[tokio::test]
    async fn starts_of_a_node_that_exits_immediately_are_limited() {
        let mut active = Active::new(ProgressSender::to_log(), Instant::now());
        let mut fixture = PlanFixture::prepared(2);
        fixture.down("n1", "exit code 9");
        let observation = fixture.observation;
        let start = |node: &str| Action::StartNode { node: node.to_owned() };
        for _ in 0..STARTS_MAX {
            assert_eq!(active.count(&start("n1"), &observation), Ok(()));
        }
        let refused = active.count(&start("n1"), &observation).unwrap_err();
        assert!(refused.last_exit.contains("exit code 9"), "{refused}");
        assert_eq!(active.count(&start("n2"), &observation), Ok(()), "each for itself");
    }
}
