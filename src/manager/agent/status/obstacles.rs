//! Finds the conditions of [`crate::admission`] in a status document, for dry runs. Pure.

use host::problem::ProblemCode;

use crate::{
    admission::{Condition, Operation},
    progress::AWAITS_RESTORE,
    status::StatusReport,
};

impl StatusReport {
    /// Why the agents would not start `destroy` now.
    #[must_use]
    pub fn obstacle_to_destroy(&self) -> Option<String> {
        // A recovery fences the nodes, and an unreachable host keeps its data.
        let unreachable = self.hosts.iter().find(|it| !it.answers);
        self.first_of(Operation::NodeRequest.blocked_by())
            .or_else(|| self.first_of(&[Condition::Recovery]))
            .or_else(|| unreachable.map(|it| format!("the agent on {} is unreachable", it.host)))
    }

    /// Why the agents would not start `defrag` now.
    #[must_use]
    pub fn obstacle_to_defragment(&self) -> Option<String> {
        self.first_of(Operation::Defragmentation.blocked_by())
    }

    fn first_of(&self, conditions: &[Condition]) -> Option<String> {
        conditions.iter().find_map(|condition| match condition {
            Condition::Superseded if self.removed || self.has(&ProblemCode::ClusterReplaced) => {
                Some("this agent no longer acts for the cluster".to_owned())
            }
            Condition::NoCluster if self.cluster_id.is_none() => {
                Some("no member has answered".to_owned())
            }
            Condition::AwaitsRestore if self.awaits_restore => Some(AWAITS_RESTORE.to_owned()),
            Condition::Recovery => {
                self.rebuilding.as_ref().map(|it| format!("a {it} is in progress"))
            }
            Condition::Paused => self.paused.as_ref().map(|it| it.text.clone()),
            Condition::Request => {
                self.goal.as_ref().map(|it| format!("another request is in progress ({it})"))
            }
            Condition::Drain => self.drain.as_ref().map(|it| it.text.clone()),
            _ => None,
        })
    }
}
