//! Checks a selected state against the cluster's last recovery or restore.

use std::time::SystemTime;

use backup::BackupId;
use spec::Lineage;

use crate::outcome::{Failure, USAGE};

/// Returns a notice if the state predates the last recovery or restore. Such a state must be
/// selected explicitly, because it may be the one that the operator has just abandoned.
pub(super) fn check_epoch(
    state: BackupId,
    lineage: &Lineage,
    is_latest: bool,
) -> Result<Option<String>, Failure> {
    let now = lineage.epoch.get();
    if now <= state.epoch {
        return Ok(None);
    }
    if is_latest {
        let text = format!(
            "the last verified backup, {state}, predates the last recovery or restore; select a state from `etcd-manager backup list` with `--revision` or `--id`. After a restore, that backup may hold the discarded state, so repeat the earlier command, with its selector and `--again`"
        );
        return Err(Failure::new(USAGE, text));
    }
    let then = state.epoch;
    Ok(Some(format!(
        "this state is from epoch {then}, and the cluster is in epoch {now}: it has been recovered or restored since"
    )))
}

/// Refuses an `--at` after the start of the last recovery, for which only a state of an earlier epoch was found.
pub(super) fn check_time(
    state: BackupId,
    at: Option<SystemTime>,
    started_ms: Option<u64>,
) -> Result<(), Failure> {
    if at.zip(started_ms).is_none_or(|(at, started_ms)| base::unix_ms(at) <= started_ms) {
        return Ok(());
    }
    let text = format!(
        "no state is recorded for that time: the cluster was being recovered or restored, or had no backup of its new epoch yet. Choose a later time, or an earlier one for a state of epoch {}",
        state.epoch
    );
    Err(Failure::new(USAGE, text))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_backup_of_an_earlier_epoch_must_be_selected_explicitly() {
        let spec = plan::fixture::spec(3, "");
        let lineage = Lineage { epoch: 2.into(), ..Lineage::first(&spec, uuid::Uuid::nil()) };
        let id = |epoch| BackupId { epoch, revision: 9, at_s: 5 };
        assert!(check_epoch(id(2), &lineage, true).unwrap().is_none());
        assert_eq!(check_epoch(id(1), &lineage, true).unwrap_err().code, USAGE);
        let report = check_epoch(id(1), &lineage, false).unwrap();
        assert!(
            report.is_some_and(
                |report| report.contains("from epoch 1, and the cluster is in epoch 2")
            )
        );
    }

    #[test]
    fn a_moment_after_a_recovery_began_is_not_taken_from_the_epoch_before() {
        let state = BackupId { epoch: 1, revision: 9, at_s: 5 };
        let at = |seconds| Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        assert!(check_time(state, at(6), Some(7000)).is_ok());
        assert!(check_time(state, None, Some(7000)).is_ok());
        assert_eq!(check_time(state, at(8), Some(7000)).unwrap_err().code, USAGE);
    }
}
