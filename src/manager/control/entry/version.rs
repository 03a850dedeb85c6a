//! The entry version that each entry needs.

use spec::Goal;

use super::{CONVERSION_VERSION, Entry, GoalOutcome, Task};
use crate::{
    drain::DRAIN_VERSION,
    recovery::{PREPARE_VERSION, REPAIR_VERSION, RecoveryEntry, STOCK_VERSION, USERS_VERSION},
    salvage::SALVAGE_VERSION,
};

impl Entry {
    /// Returns the lowest version that can represent this entry, so that older builds can read as
    /// many entries as possible.
    #[must_use]
    pub fn version(&self) -> u32 {
        match self {
            Self::Recovery(RecoveryEntry::Begin { request, .. }) if request.applies_users => {
                USERS_VERSION
            }
            Self::HungRestart { .. } | Self::Ejected { .. } => 18,
            Self::Divergence { .. } | Self::Task { task: Task::StartUnchecked, .. } => 12,
            Self::Recovery(entry) if entry.needs_prepare_version() => PREPARE_VERSION,
            Self::Recovery(entry) if entry.needs_repair_version() => REPAIR_VERSION,
            Self::Recovery(entry) if entry.needs_stock_version() => STOCK_VERSION,
            Self::Recovery(entry) if entry.needs_salvage_version() => SALVAGE_VERSION,
            Self::Task { task: Task::Convert { .. }, .. } => CONVERSION_VERSION,
            Self::Drain(_) => DRAIN_VERSION,
            Self::Trust(entry) => entry.version(),
            Self::Defragmentation { .. } | Self::Accounts { .. } | Self::AuthAwaited { .. } => {
                REPAIR_VERSION
            }
            Self::RestoreAwaited => 10,
            Self::Backup(_) => 9,
            Self::Recovery(RecoveryEntry::Begin { request, .. }) if request.restores() => 9,
            Self::Adopted { .. } | Self::Released { .. } => 8,
            Self::Recovery(_)
            | Self::GroupAbandoned { .. }
            | Self::EpochUsed { .. }
            | Self::AutoReplaced { .. }
            | Self::Task {
                task:
                    Task::Fence { .. }
                    | Task::Accept { .. }
                    | Task::Image { .. }
                    | Task::Stage { .. }
                    | Task::Install { .. },
                ..
            } => 7,
            Self::UnconfirmedRestart { .. }
            | Self::RestartConcluded { .. }
            | Self::Settled { rolled_back: Some(_), .. } => 6,
            Self::Task { task: Task::Move { .. }, .. } | Self::TaskDone { untouched: true, .. } => {
                5
            }
            Self::Goal(goal) if goal.keeps_settings() => REPAIR_VERSION,
            Self::Goal(Goal::Converge(options)) if !options.only.is_empty() => 7,
            Self::Archived { .. } | Self::LineageEnded | Self::Goal(Goal::Destroy { .. }) => 4,
            Self::Paused { .. }
            | Self::Task { task: Task::Hook(_) | Task::Start { launch: Some(_), .. }, .. }
            | Self::Resumed
            | Self::Settled { outcome: GoalOutcome::Postponed, .. } => 3,
            Self::LeaderElected { .. }
            | Self::Agent { .. }
            | Self::Task { .. }
            | Self::TaskDone { .. }
            | Self::Joined { .. }
            | Self::Promoted { .. }
            | Self::Left { .. }
            | Self::Settled { outcome: GoalOutcome::Deferred, .. } => 2,
            Self::Spec { needs, .. } => *needs,
            _ => 1,
        }
    }
}
