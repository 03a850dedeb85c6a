//! Lets a follower agent take or verify a backup when the leader agent cannot, for example because its backup disk is full. Pure.

use std::time::Duration;

use control::{BackupFailure, BackupRecord};
use tokio::time::Instant;

/// The wait after the leader has reported a failure.
const AFTER_FAILURE: Duration = Duration::from_secs(2);
/// The wait for a verification that no agent has reported on.
const AFTER_SILENCE: Duration = Duration::from_secs(60);
/// Each host waits this much longer than the one before it in the spec, so that one goes first.
const STAGGER: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    Take,
    Verify,
}

/// The inputs to a follower's decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) record: &'a BackupRecord,
    /// Whether the schedule calls for a backup.
    pub(super) is_due: bool,
    /// `verify` in the spec.
    pub(super) verifies: bool,
    /// The position of this host in the spec.
    pub(super) rank: u32,
}

/// The open duty, the backup that was the latest then, and since when.
#[derive(Debug, Default)]
pub(super) struct Standby(Option<(Duty, Option<String>, Instant)>);

impl Standby {
    /// The duty that this host should take over now. A backup needs a reported failure, so a wrong clock alone never causes one.
    pub(super) fn duty(&mut self, situation: Situation<'_>, now: Instant) -> Option<Duty> {
        let Situation { record, is_due, verifies, rank } = situation;
        let latest = record.taken.as_ref().map(|(taken, _)| taken.id.clone());
        let is_verified = record.verified.as_ref().map(|(id, _)| id) == latest.as_ref();
        let (duty, wait) = match &record.failure {
            Some(BackupFailure { id: None, .. }) if is_due => (Duty::Take, AFTER_FAILURE),
            _ if !verifies || is_verified || latest.is_none() => {
                self.0 = None;
                return None;
            }
            // A damaged copy is replaced and verified by its own host.
            Some(failure) if failure.id == latest => {
                (failure.is_inconclusive().then_some(Duty::Verify)?, AFTER_FAILURE)
            }
            _ => (Duty::Verify, AFTER_SILENCE),
        };
        let open = self.0.take().filter(|(open, of, _)| *open == duty && *of == latest);
        let (.., since) = self.0.insert(open.unwrap_or((duty, latest, now)));
        (now >= *since + wait + STAGGER * rank).then_some(duty)
    }
}

#[cfg(test)]
mod tests {
    use control::TakenBackup;

    use super::*;

    /// The duty that a follower takes over, and after how many seconds.
    fn first_duty(failure: Option<(Option<&str>, String)>, is_due: bool) -> Option<(Duty, u64)> {
        let taken = TakenBackup { id: "a".into(), host: String::new(), revision: 1, bytes: 1 };
        let failure = failure.map(|(id, reason)| BackupFailure {
            id: id.map(str::to_owned),
            reason,
            at_ms: 0,
            is_inconclusive: false,
        });
        let record = BackupRecord { taken: Some((taken, 0)), failure, ..BackupRecord::default() };
        let situation = Situation { record: &record, is_due, verifies: true, rank: 2 };
        let (mut standby, start) = (Standby::default(), Instant::now());
        (0..100).find_map(|seconds| {
            Some((standby.duty(situation, start + Duration::from_secs(seconds))?, seconds))
        })
    }

    #[test]
    fn a_follower_takes_over_only_what_the_leader_could_not_do() {
        let no_space = || Some((None, "no room".to_owned()));
        assert_eq!(first_duty(no_space(), true), Some((Duty::Take, 8)));
        assert_eq!(first_duty(no_space(), false), Some((Duty::Verify, 66)));
        assert_eq!(first_duty(None, true), Some((Duty::Verify, 66)));
        let inconclusive = BackupFailure::could_not_verify("a", "no room");
        assert_eq!(first_duty(Some((Some("a"), inconclusive)), false), Some((Duty::Verify, 8)));
        assert_eq!(first_duty(Some((Some("a"), "damaged".to_owned())), false), None);
    }
}
