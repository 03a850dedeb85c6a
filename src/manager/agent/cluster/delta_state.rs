//! The progress and the problems of this host's delta recorder, and the warnings that follow from them. The recorder and the backup
//! schedule write this state; `status` reads it. Warnings depend on the time of the last progress, so a recorder that hangs is reported too.

use std::time::{Duration, UNIX_EPOCH};

use backup::BackupId;
use client::AuthState;
use host::HostFacts;

/// A problem is not reported before it has lasted this long: restarts and elections take less.
const GRACE_MS: u64 = 30_000;
/// A gap stays in the warnings for this long after a backup has closed it.
const CLOSED_GAP_SHOWN_MS: u64 = 60 * 60 * 1000;

/// The state of the recorder; the default while deltas are disabled.
#[derive(Debug, Default)]
pub(crate) struct DeltaState {
    /// Everything written before this time, in milliseconds since 1970, can be restored from this host. `None` while a gap is open.
    pub(crate) until_ms: Option<u64>,
    /// The last stored revision.
    pub(crate) revision: i64,
    /// The epoch of that revision; `None` until the recorder has stored or confirmed one.
    pub(crate) epoch: Option<u64>,
    /// Present while deltas are enabled.
    pub(crate) activity: Option<Activity>,
    /// Whether this host has no backup of the current epoch for deltas to follow.
    pub(crate) lacks_backup: bool,
    /// The latest gap.
    pub(crate) gap: Option<Gap>,
    /// The last error since the recorder made progress.
    pub(crate) failure: Option<String>,
    /// Why some of the directories did not get the last delta.
    pub(crate) partial_failure: Option<String>,
    /// Why none of the directories has taken the pending delta.
    pub(crate) unstored: Option<String>,
    /// This host's healthy node, while the recorder repeatedly fails to move back to it.
    pub(crate) unreached: Option<String>,
    /// The cluster's access control when it was last observed.
    pub(crate) auth: Option<AuthState>,
    /// Since when the latest backup has lacked that state, in milliseconds since 1970.
    pub(crate) auth_uncaptured_ms: Option<u64>,
    /// Why changes to access control cannot be observed.
    pub(crate) auth_failure: Option<Failure>,
    /// The largest share of a quota that those nodes use, in twentieths.
    pub(crate) quota_share: Option<u64>,
}

/// When the next delta is due.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Activity {
    /// The time up to which writes are stored, or at which recording was started, in milliseconds since 1970.
    pub(crate) progress_ms: u64,
    /// `delta-every` in the spec.
    pub(crate) every: Duration,
}

/// An error that persists.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    pub(crate) since_ms: u64,
    pub(crate) reason: String,
}

/// Revisions that this host did not record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The last revision before the gap; 0 if there is no backup.
    pub(crate) after: i64,
    /// The gap is closed once the latest backup and its deltas reach this state.
    pub(crate) needs: BackupId,
    pub(crate) reason: String,
    /// Whether the event log has it.
    pub(crate) is_announced: bool,
    pub(crate) closed: Option<Closed>,
}

/// The end of a gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Closed {
    pub(crate) by: BackupId,
    pub(crate) at_ms: u64,
}

impl Gap {
    pub(crate) fn new(after: i64, needs: BackupId, reason: String) -> Self {
        Self { after, needs, reason, is_announced: false, closed: None }
    }

    /// Completes a sentence that starts with "the deltas".
    pub(crate) fn describe(&self) -> String {
        match self.after {
            0 => format!("have no backup to start from: {}", self.reason),
            after => format!("have a gap after revision {after}: {}", self.reason),
        }
    }
}

impl DeltaState {
    /// The last stored state, without a time.
    pub(crate) fn recorded(&self) -> Option<BackupId> {
        self.epoch.map(|epoch| BackupId { epoch, revision: self.revision, at_s: 0 })
    }

    /// Adds the recorder's state to the host's facts.
    /// Returns whether its members use a larger share of the quota than before. A delta should then be
    /// stored at once, because early compaction waits for it.
    pub(crate) fn exchange(&mut self, facts: &mut HostFacts) -> bool {
        facts.recorded = self.epoch.map(|epoch| (epoch, self.revision));
        let reports = &facts.reports;
        let shares =
            reports.iter().filter_map(|it| it.db_in_use_bytes?.checked_div(it.quota_bytes? / 20));
        shares.max().is_some_and(|now| self.quota_share.replace(now).is_some_and(|was| was < now))
    }

    pub(crate) fn has_open_gap(&self) -> bool {
        self.gap.as_ref().is_some_and(|gap| gap.closed.is_none())
    }

    /// Notes a gap. It extends one that is still open, and is ignored if it is the one that was closed last.
    pub(crate) fn open_gap(&mut self, new: Gap) {
        match &mut self.gap {
            Some(Gap { closed: None, needs, .. }) => *needs = new.needs.max(*needs),
            Some(Gap { closed: Some(closed), after, .. })
                if *after == new.after && closed.by >= new.needs =>
            {
                return;
            }
            _ => self.gap = Some(new),
        }
        self.until_ms = None;
    }

    /// Notes an error. It becomes a warning if the recorder makes no progress.
    pub(crate) fn fail(&mut self, reason: String) {
        // Retries alternate between members, so the reason can change several times a second.
        if self.failure.is_none() {
            tracing::info!("delta recording is interrupted: {reason}");
        } else {
            tracing::debug!("delta recording is still interrupted: {reason}");
        }
        self.failure = Some(reason);
    }

    /// Notes that all writes before this time are stored.
    pub(crate) fn advance(&mut self, until_ms: u64) {
        self.until_ms = (!self.has_open_gap()).then_some(until_ms);
        (self.failure, self.unstored) = (None, None);
        if let Some(activity) = &mut self.activity {
            activity.progress_ms = until_ms;
        }
    }

    /// Whether the next delta is overdue.
    pub(crate) fn is_late(&self, now_ms: u64) -> bool {
        self.activity.is_some_and(|it| {
            now_ms.saturating_sub(it.progress_ms) > base::millis(it.every).saturating_add(GRACE_MS)
        })
    }

    /// The warnings for `status`.
    pub(crate) fn warnings(&self, now_ms: u64) -> Vec<String> {
        let Some(Activity { progress_ms, .. }) = self.activity else { return Vec::new() };
        let has_lasted = |since_ms: u64| now_ms > since_ms.saturating_add(GRACE_MS);
        let mut warnings = Vec::from_iter(self.gap.as_ref().and_then(|it| gap_warning(it, now_ms)));
        if self.is_late(now_ms) {
            let reason = self.failure.as_deref().unwrap_or("the recorder is behind the cluster");
            warnings.push(format!("writes since {} are not recorded: {reason}", time(progress_ms)));
        } else if let Some(failure) =
            self.auth_failure.as_ref().filter(|it| has_lasted(it.since_ms))
        {
            warnings.push(format!(
                "changes to users and roles cannot be detected: {}. Run `etcd-manager backup create` after each change",
                failure.reason
            ));
        }
        if let Some(node) = &self.unreached {
            warnings.push(format!(
                "deltas are recorded from another host's member, because a watch on {node} does not catch up. Check the load and the log of {node}"
            ));
        }
        if let Some(reason) = &self.partial_failure {
            warnings.push(format!("some backup directories lack deltas: {reason}"));
        }
        if let Some(since_ms) = self.auth_uncaptured_ms.filter(|since_ms| has_lasted(*since_ms)) {
            warnings.push(format!(
                "no backup has the changes to users, roles or authentication since {}, so a restore would undo them. Run `etcd-manager backup create`",
                time(since_ms)
            ));
        }
        warnings
    }
}

fn gap_warning(gap: &Gap, now_ms: u64) -> Option<String> {
    let consequence = match gap.closed {
        None if gap.after == 0 => "A new backup starts automatically".to_owned(),
        Some(Closed { by, at_ms }) if gap.after == 0 => {
            return (now_ms < at_ms + CLOSED_GAP_SHOWN_MS).then(|| format!(
                "{} before {by}. `etcd-manager backup list` shows which revisions can be restored",
                gap.reason
            ));
        }
        None => {
            "Later revisions cannot be restored until the next backup, which starts automatically"
                .to_owned()
        }
        Some(Closed { by, at_ms }) if now_ms < at_ms + CLOSED_GAP_SHOWN_MS => {
            format!(
                "Backup {by} closed it, but this host lacks the revisions in between. `etcd-manager backup list` shows which can be restored"
            )
        }
        Some(_) => return None,
    };
    Some(format!("the deltas {}. {consequence}", gap.describe()))
}

fn time(at_ms: u64) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started() -> DeltaState {
        let activity = Activity { progress_ms: 0, every: Duration::from_secs(10) };
        DeltaState { activity: Some(activity), ..DeltaState::default() }
    }

    fn state(revision: i64) -> BackupId {
        BackupId { epoch: 1, revision, at_s: 0 }
    }

    #[test]
    fn a_recorder_without_progress_is_a_warning_even_if_it_never_worked() {
        assert_eq!(DeltaState::default().warnings(u64::MAX), [""; 0]);
        let mut deltas = started();
        assert_eq!(deltas.warnings(40_000), [""; 0]);
        assert!(deltas.warnings(40_001).concat().contains("the recorder is behind"));
        deltas.failure = Some("permission denied".to_owned());
        assert_eq!(
            deltas.warnings(40_001),
            ["writes since 1970-01-01T00:00:00Z are not recorded: permission denied"]
        );
        deltas.advance(40_000);
        assert_eq!(deltas.warnings(40_001), [""; 0]);
    }

    #[test]
    fn a_gap_is_a_warning_at_once_and_for_an_hour_after_its_end() {
        let mut deltas = started();
        deltas.advance(1);
        deltas.open_gap(Gap::new(5, state(9), "compacted".to_owned()));
        deltas.open_gap(Gap::new(10, state(20), "compacted again".to_owned()));
        deltas.advance(2);
        assert_eq!(deltas.until_ms, None, "deltas after the gap restore nothing yet");
        assert!(deltas.warnings(2).concat().contains("gap after revision 5: compacted."));
        let gap = deltas.gap.as_mut().unwrap();
        assert_eq!(gap.needs, state(20));
        gap.closed = Some(Closed { by: state(21), at_ms: 0 });

        deltas.open_gap(Gap::new(5, state(9), "the same one".to_owned()));
        deltas.advance(CLOSED_GAP_SHOWN_MS);
        assert_eq!(deltas.until_ms, Some(CLOSED_GAP_SHOWN_MS));
        assert!(deltas.warnings(CLOSED_GAP_SHOWN_MS - 1).concat().contains("-r21 closed it"));
        assert_eq!(deltas.warnings(CLOSED_GAP_SHOWN_MS), [""; 0]);
    }

    #[test]
    fn failing_to_return_to_the_local_member_is_a_warning() {
        let deltas = DeltaState { unreached: Some("n1".to_owned()), ..started() };
        assert!(deltas.warnings(0).concat().contains("a watch on n1 does not catch up"));
    }

    #[test]
    fn access_control_that_is_not_captured_or_not_observed_is_a_warning() {
        let failure = Failure { since_ms: 0, reason: "no metric".to_owned() };
        let deltas =
            DeltaState { auth_uncaptured_ms: Some(0), auth_failure: Some(failure), ..started() };
        assert_eq!(deltas.warnings(GRACE_MS), [""; 0]);
        assert_eq!(deltas.warnings(GRACE_MS + 1).len(), 2);
    }
}
