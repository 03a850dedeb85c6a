//! What the loop remembers of the request that it carries out.

use std::collections::BTreeMap;

use plan::{Action, Fact, Observation, Process};
use tokio::time::{Duration, Instant};

use crate::{cluster::Cluster, progress::ProgressSender};

/// A node that was started so often for one request, and has ended again, is not started once more for it.
const STARTS_MAX: u32 = 3;
/// By then every member was asked again what the manager may do.
const RIGHTS_SEEN: Duration = Duration::from_secs(3);

/// A node has exited after every start for this request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the node exited after each of {STARTS_MAX} starts: {last_exit}. See `etcd-manager status` \
     for advice"
)]
pub(crate) struct KeepsExiting {
    last_exit: String,
}

/// The request under way.
#[derive(Debug)]
pub(crate) struct Active {
    pub(crate) progress: ProgressSender,
    pub(crate) deadline: Instant,
    begun: Instant,
    /// Whether the listener knows that something is waited for.
    pub(crate) has_told: bool,
    /// Whether it was told of clocks that differ.
    has_told_of_clocks: bool,
    /// How often each node was started for it.
    starts: BTreeMap<String, u32>,
    /// Whether a backup was taken for it; none if that was not tried.
    pub(crate) backed_up: Option<bool>,
}

impl Active {
    pub(crate) fn new(progress: ProgressSender, deadline: Instant) -> Self {
        Self {
            progress,
            deadline,
            begun: Instant::now(),
            has_told: false,
            has_told_of_clocks: false,
            starts: BTreeMap::new(),
            backed_up: None,
        }
    }

    /// Whether rights are missing that somebody may have given just before the request.
    pub(crate) fn awaits_rights(&self, observation: &Observation) -> bool {
        self.begun.elapsed() < RIGHTS_SEEN
            && observation.nodes.iter().any(|node| node.missing_rights.is_some())
    }

    /// Says once whose clock is wrong, after the first look.
    pub(crate) async fn tell_of_clocks(&mut self, cluster: &Cluster) {
        if !std::mem::replace(&mut self.has_told_of_clocks, true) {
            for complaint in cluster.clock_complaints() {
                self.progress.note(complaint).await;
            }
        }
    }

    /// Counts the step if it is a start.
    ///
    /// # Errors
    /// Why there is none any more: a plan is made of what is seen, and a node that ends at once looks as one that
    /// was never started.
    pub(crate) fn count(
        &mut self,
        action: &Action,
        observation: &Observation,
    ) -> Result<(), KeepsExiting> {
        let Action::StartNode { node } = action else { return Ok(()) };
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
    use crate::fixture::Scene;

    #[tokio::test]
    async fn a_node_that_ends_at_once_is_not_started_for_ever() {
        let mut active = Active::new(ProgressSender::to_log(), Instant::now());
        let mut scene = Scene::prepared(2);
        scene.down("n1", "exit code 9");
        let observation = scene.observation;
        let start = |node: &str| Action::StartNode { node: node.to_owned() };
        for _ in 0..STARTS_MAX {
            assert_eq!(active.count(&start("n1"), &observation), Ok(()));
        }
        let refused = active.count(&start("n1"), &observation).unwrap_err();
        assert!(refused.last_exit.contains("exit code 9"), "{refused}");
        assert_eq!(active.count(&start("n2"), &observation), Ok(()), "each for itself");
    }
}
