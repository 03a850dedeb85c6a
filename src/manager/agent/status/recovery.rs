//! The notes and warnings of `status` about recovery from quorum loss. Pure.

use std::time::{Duration, UNIX_EPOCH};

use control::{ControlState, recovery::Phase};
use host::problem::{Problem, ProblemCode};
use lineage::Loss;
use plan::Observation;
use spec::{ClusterSpec, RecoveryMode};

use crate::{
    quorum_loss,
    recovery::{
        outcome::{Outcome, Revisions},
        view::NO_AUTOMATIC_RESTORE,
    },
};

/// How long `status` warns about a recovery's possible data loss.
const LOSS_SHOWN_MS: u64 = 24 * 60 * 60 * 1000;
/// How long it warns about an aborted restore.
const ABORT_SHOWN_MS: u64 = 60 * 60 * 1000;

/// A note about a recovery that is in progress or needed.
pub(super) fn recovery_note(
    state: &ControlState,
    spec: &ClusterSpec,
    observation: &Observation,
    now_ms: u64,
) -> Option<Problem> {
    if let Some(recovery) = &state.recovery {
        let last = recovery.timeline.last().map_or_default(|reported| reported.text.as_str());
        let (id, phase) = (recovery.id, recovery.phase.as_str());
        let text = format!(
            "recovery {id} is in progress ({phase}): {last}. See `etcd-manager report {id}`"
        );
        return Some(Problem::of_cluster(ProblemCode::RecoveryRunning, text));
    }
    let voters = quorum_loss::voters(state);
    if spec.recovery.mode == RecoveryMode::Off || !state.stopped().is_empty() {
        return None;
    }
    let grounds = quorum_loss::grounds(&voters, observation)?;
    let mode = spec.auto_recovery_obstacle().map_or(spec.recovery.mode, |_| RecoveryMode::Ask);
    let needed =
        |more: &str| Problem::of_cluster(ProblemCode::RecoveryNeeded, format!("{grounds}{more}"));
    Some(match mode {
        RecoveryMode::Auto if grounds.lost.len() == grounds.voters => {
            needed("").advising(NO_AUTOMATIC_RESTORE)
        }
        RecoveryMode::Auto if grounds.depends_on_unreachable && spec.recovery.fence.is_none() => {
            needed("").advising(
                "if that host is permanently lost, run `etcd-manager recover --lost HOST`",
            )
        }
        RecoveryMode::Auto => {
            match quorum_loss::may_begin(&spec.recovery, &state.recoveries, now_ms) {
                Ok(()) => needed("; automatic recovery is enabled"),
                Err(why_not) => needed(&format!("; {why_not}")),
            }
        }
        RecoveryMode::Ask | RecoveryMode::Off => {
            needed("").advising("run `etcd-manager recover --dry-run` to see the options")
        }
    })
}

/// A warning if a recent recovery may have lost data, and no restore has replaced the data since.
pub(super) fn loss_warning(state: &ControlState, now_ms: u64) -> Option<Problem> {
    let last = state.recoveries.iter().rfind(|it| it.phase.has_opened());
    let last = last.filter(|it| !it.request.restores())?;
    let ended = last.ended_ms.filter(|ended| now_ms.saturating_sub(*ended) < LOSS_SHOWN_MS)?;
    let loss = if let Some(outcome) = Outcome::of(last) {
        describe_loss(&outcome)?
    } else {
        let loss = last.chosen.as_ref().map(|it| it.loss).filter(|it| *it != Loss::None)?;
        format!("possibly lost: {loss}")
    };
    let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ended));
    let id = last.id;
    let text = format!("recovery {id} finished at {at}; {loss}");
    let remedy = format!("this warning clears after 24 hours. See `etcd-manager report {id}`");
    Some(Problem::of_cluster(ProblemCode::PossibleDataLoss, text).advising(remedy))
}

/// A warning if the last restore was aborted recently. Its command may have ended before that.
pub(super) fn abort_warning(state: &ControlState, now_ms: u64) -> Option<Problem> {
    let last = state.recoveries.last().filter(|_| state.recovery.is_none());
    let last = last.filter(|it| it.request.restores() && it.phase == Phase::Aborted)?;
    last.ended_ms.filter(|ended| now_ms.saturating_sub(*ended) < ABORT_SHOWN_MS)?;
    let (id, cause) = (last.id, &last.timeline.last()?.text);
    let text = format!("restore {id} has not replaced the data ({cause})");
    let remedy = format!(
        "repeat the restore if you still need it; otherwise this warning clears after an hour. See `etcd-manager report {id}`"
    );
    Some(Problem::of_cluster(ProblemCode::RestoreAborted, text).advising(remedy))
}

/// `None` if it is certain that nothing was lost.
fn describe_loss(outcome: &Outcome) -> Option<String> {
    let known = outcome
        .known_lost
        .map(|Revisions { first, last }| format!("known lost: revisions {first} to {last}"));
    let possibly = match outcome.possibly_lost_entries {
        Some(0) => None,
        Some(entries) => Some(format!("possibly lost: at most {entries} later log entries")),
        None => Some("possibly lost: an unknown number of later log entries".to_owned()),
    };
    let parts: Vec<String> = known.into_iter().chain(possibly).collect();
    let revision = outcome.recovered_revision;
    (!parts.is_empty())
        .then(|| format!("recovered up to revision {revision}; {}", parts.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_and_possible_loss_are_reported_separately() {
        let describe = |known_lost, possibly_lost_entries| {
            describe_loss(&Outcome {
                recovered_revision: 70,
                recovered_time: None,
                known_lost,
                possibly_lost_entries,
            })
        };
        assert_eq!(describe(None, Some(0)), None);
        assert_eq!(
            describe(None, Some(9)).unwrap(),
            "recovered up to revision 70; possibly lost: at most 9 later log entries"
        );
        assert_eq!(
            describe(Some(Revisions { first: 71, last: 90 }), Some(0)).unwrap(),
            "recovered up to revision 70; known lost: revisions 71 to 90"
        );
    }
}
