//! The one table of the conditions that keep an operation from starting. Pure.
//!
//! docs/changes/concurrency.md shows the table, and a test keeps it current.

use control::{ControlState, GoalOutcome};
use spec::Goal;

use crate::progress::AWAITS_RESTORE;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Recording a spec. It replaces the request in progress.
    Apply,
    /// `start`, `stop`, `restart` or `destroy`. It replaces the request in progress.
    NodeRequest,
    Drain,
    /// `recover`, or `restore` of a cluster without a quorum.
    Rescue,
    /// `restore` of a cluster that serves.
    Restore,
    /// `restore --prefix` or `migrate-v2`.
    KeyWrites,
    AutoRecovery,
    AutoReplacement,
    Defragmentation,
    /// It stops no member, so it continues during a drain.
    EarlyCompaction,
    LeaderTransfer,
    HungRestart,
    /// Background work on the data: backups, deltas, their repair, and comparisons of members.
    DataUpkeep,
    Upload,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    Superseded,
    NoCluster,
    AwaitsRestore,
    Recovery,
    Paused,
    Request,
    Defragmenting,
    /// An apply will resume automatically, or an operator has interrupted it.
    SuspendedApply,
    StoppedNode,
    /// A host holds the drain lock.
    Drain,
}

/// The facts that are not in the control log.
#[derive(Debug, Default)]
pub(crate) struct LocalState {
    /// Why this agent must not act for the cluster.
    pub(crate) superseded: Option<String>,
    /// The node being defragmented. Until that is committed, it is known only in memory.
    pub(crate) defragmenting: Option<String>,
}

/// An operation may not start now.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Blocked {
    pub(crate) condition: Condition,
    message: String,
}

pub(crate) const NO_CLUSTER: &str =
    "there is no cluster yet. Run `etcd-manager apply cluster.toml`";

/// Returns the first condition that blocks the operation.
pub(crate) fn admit(
    operation: Operation,
    state: &ControlState,
    local: &LocalState,
) -> Result<(), Blocked> {
    operation.blocked_by().iter().try_for_each(|&condition| {
        condition
            .message(state, local)
            .map_or(Ok(()), |message| Err(Blocked { condition, message }))
    })
}

impl Operation {
    pub(crate) const fn blocked_by(self) -> &'static [Condition] {
        use Condition::{
            AwaitsRestore, Defragmenting, Drain, NoCluster, Paused, Recovery, Request, StoppedNode,
            Superseded, SuspendedApply,
        };
        match self {
            Self::Apply => &[Superseded],
            Self::NodeRequest => &[Superseded, Paused],
            Self::Rescue => &[Superseded, Recovery, Paused],
            Self::Restore => &[Superseded, Recovery, Paused, Request, Drain],
            Self::KeyWrites => &[Superseded, Recovery, Paused, Request],
            Self::AutoRecovery => &[Superseded, Recovery, Paused, Request, StoppedNode],
            Self::AutoReplacement => &[Superseded, Recovery, Paused, Request, SuspendedApply],
            Self::Defragmentation => {
                &[Superseded, NoCluster, AwaitsRestore, Recovery, Paused, Request, Drain]
            }
            Self::EarlyCompaction => {
                &[Superseded, NoCluster, AwaitsRestore, Recovery, Paused, Request]
            }
            Self::LeaderTransfer | Self::HungRestart | Self::Drain => &[
                Superseded,
                NoCluster,
                AwaitsRestore,
                Recovery,
                Paused,
                Request,
                Defragmenting,
                Drain,
            ],
            Self::DataUpkeep => &[Superseded, NoCluster, AwaitsRestore, Recovery],
            Self::Upload => &[Superseded, NoCluster, AwaitsRestore],
        }
    }
}

impl Condition {
    /// The cause and the next step, if the condition holds.
    fn message(self, state: &ControlState, local: &LocalState) -> Option<String> {
        Some(match self {
            Self::Superseded => local.superseded.clone()?,
            Self::NoCluster if state.formed_lineage().is_none() || state.accounts.is_opening => {
                NO_CLUSTER.to_owned()
            }
            Self::AwaitsRestore if state.awaits_restore => AWAITS_RESTORE.to_owned(),
            Self::Recovery => format!(
                "recovery {} is already in progress; run `etcd-manager recover` to follow it",
                state.recovery.as_ref()?.id
            ),
            Self::Paused => format!("{}; run `etcd-manager resume` first", state.paused.as_ref()?),
            Self::Request => format!(
                "another request is in progress ({}); try again when it has finished",
                state.goal.as_ref()?.kind()
            ),
            Self::Defragmenting => {
                format!("{} is being defragmented", local.defragmenting.as_ref()?)
            }
            Self::SuspendedApply if state.deferred.is_some() || was_interrupted(state) => {
                "the last apply is unfinished; run `etcd-manager apply`".to_owned()
            }
            Self::Drain => format!(
                "{} holds the drain lock; try again after its drain, which `etcd-manager {}` ends",
                state.drain.as_ref()?.holder(),
                state.drain.as_ref()?.undrain()
            ),
            Self::StoppedNode => format!("an operator has stopped {}", state.stopped().first()?),
            Self::NoCluster | Self::AwaitsRestore | Self::SuspendedApply => return None,
        })
    }
}

fn was_interrupted(state: &ControlState) -> bool {
    state.settled.as_ref().is_some_and(|last| {
        last.outcome == GoalOutcome::Interrupted && matches!(last.goal, Goal::Converge(_))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_shows_the_table() {
        let conditions = [
            (Condition::Superseded, "Superseded"),
            (Condition::NoCluster, "No cluster"),
            (Condition::AwaitsRestore, "Awaits restore"),
            (Condition::Recovery, "Recovery"),
            (Condition::Paused, "Pause"),
            (Condition::Request, "Request"),
            (Condition::Defragmenting, "Defragmentation"),
            (Condition::SuspendedApply, "Suspended apply"),
            (Condition::StoppedNode, "Stopped node"),
            (Condition::Drain, "Drain"),
        ];
        let rows = [
            (Operation::Apply, "`apply`"),
            (Operation::NodeRequest, "`start`, `stop`, `restart`, `destroy`"),
            (Operation::Drain, "`drain`"),
            (Operation::Rescue, "`recover`; `restore` without a quorum"),
            (Operation::Restore, "`restore` of a serving cluster"),
            (Operation::KeyWrites, "`restore --prefix`, `migrate-v2`"),
            (Operation::AutoRecovery, "Automatic recovery"),
            (Operation::AutoReplacement, "Automatic replacement"),
            (Operation::Defragmentation, "Defragmentation"),
            (Operation::EarlyCompaction, "Early compaction"),
            (Operation::LeaderTransfer, "Leader transfer"),
            (Operation::HungRestart, "Restart of a hung process"),
            (Operation::DataUpkeep, "Scheduled backups, deltas, comparisons"),
            (Operation::Upload, "Uploads"),
        ]
        .map(|(operation, name)| {
            let cells = conditions.map(|(it, _)| {
                if operation.blocked_by().contains(&it) { " blocks |" } else { " |" }
            });
            format!("| {name} |{}\n", cells.concat())
        });
        let (names, rule) =
            (conditions.map(|(_, name)| name).join(" | "), "---|".repeat(conditions.len()));
        let table = format!("| Operation | {names} |\n|---|{rule}\n{}", rows.concat());
        assert!(
            std::fs::read_to_string("../../../docs/changes/concurrency.md")
                .unwrap()
                .contains(&table),
            "{table}"
        );
    }

    #[test]
    fn a_planned_change_never_blocks_a_rescue_r19() {
        let goal = Some(Goal::Converge(spec::ApplyOptions::default()));
        let state = ControlState { deferred: goal.clone(), goal, ..ControlState::default() };
        let local = LocalState { defragmenting: Some("n1".to_owned()), ..LocalState::default() };
        assert_eq!(admit(Operation::Rescue, &state, &local), Ok(()));
        let blocked = admit(Operation::Restore, &state, &local).unwrap_err();
        assert_eq!(blocked.condition, Condition::Request);
    }
}
