//! Detects that a restarted node is unhealthy only because too many of the others keep exiting.

use host::MemberState;

use crate::{
    execute::Step,
    hosts::{self, HostAnswer},
};

impl Step<'_> {
    /// The other nodes that keep exiting, if the cluster has no quorum without them.
    pub(super) async fn crashed_majority(&self, node: &str) -> Option<String> {
        let answers = hosts::ask_all_hosts(self.cluster, self.spec, None).await;
        let crashed: Vec<&str> = answers
            .iter()
            .flat_map(HostAnswer::reports)
            .filter(|it| it.name != node && self.spec.node(&it.name).is_some())
            .filter(|it| !it.is_healthy() && keeps_exiting(&it.state, it.restarts > 0))
            .map(|it| it.name.as_str())
            .collect();
        costs_quorum(crashed.len(), self.spec.nodes.len()).then(|| crashed.join(", "))
    }
}

/// A node in a crash loop is `starting` for a moment after each backoff.
fn keeps_exiting(state: &MemberState, has_exited: bool) -> bool {
    matches!(state, MemberState::BackingOff | MemberState::CrashLoop)
        || *state == MemberState::Starting && has_exited
}

fn costs_quorum(crashed: usize, voters: usize) -> bool {
    voters.saturating_sub(crashed) <= voters / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exits_that_cost_the_quorum_count() {
        assert!(
            keeps_exiting(&MemberState::CrashLoop, true)
                && keeps_exiting(&MemberState::Starting, true)
        );
        assert!(
            !keeps_exiting(&MemberState::Starting, false)
                && !keeps_exiting(&MemberState::Running, true)
        );
        assert!(costs_quorum(2, 3) && costs_quorum(1, 2) && costs_quorum(3, 5));
        assert!(!costs_quorum(0, 1) && !costs_quorum(1, 3) && !costs_quorum(2, 5));
    }
}
