//! The result of a recovery from a log, in three parts: recovered, known lost and possibly lost (R18).

use std::time::{Duration, UNIX_EPOCH};

use control::{recovery::Recovery, salvage::Dated};
use lineage::Loss;
use serde::Serialize;

/// The fate of the old cluster's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Outcome {
    /// The recovered cluster has every write up to this revision.
    pub(crate) recovered_revision: i64,
    /// The latest of these revisions whose time is known.
    pub(crate) recovered_time: Option<Dated>,
    /// Revisions that were committed and are not recovered.
    pub(crate) known_lost: Option<Revisions>,
    /// The most log entries that may be lost in addition; `None` if no bound is known.
    pub(crate) possibly_lost_entries: Option<u64>,
}

/// A range of revisions, including both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Revisions {
    pub(crate) first: i64,
    pub(crate) last: i64,
}

impl Outcome {
    /// `None` before the new generation is committed, and for a recovery from a snapshot file,
    /// whose revisions may be of any epoch.
    pub(crate) fn of(recovery: &Recovery) -> Option<Self> {
        if !recovery.phase.has_opened() {
            return None;
        }
        let chosen = recovery.chosen.as_ref().filter(|it| !it.choice.is_of_snapshot())?;
        let revision = recovery.image.as_ref()?.revision;
        let (salvage, last) = (recovery.salvage.as_ref(), recovery.highest_revision());
        let log_revision = salvage.map_or(revision, |salvage| salvage.log_revision);
        Some(Self {
            recovered_revision: revision,
            recovered_time: salvage.and_then(|salvage| salvage.dated),
            known_lost: (last > revision).then_some(Revisions { first: revision + 1, last }),
            possibly_lost_entries: match chosen.loss.less(last.max(revision) - log_revision) {
                Loss::None => Some(0),
                Loss::AtMost { entries, .. } => Some(entries),
                Loss::Unknown => None,
            },
        })
    }

    /// One line for each part.
    pub(crate) fn lines(&self) -> [String; 3] {
        let revision = self.recovered_revision;
        let time =
            |at_ms| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms));
        let when = match self.recovered_time {
            Some(dated) if dated.revision == revision => {
                format!("written by {}", time(dated.at_ms))
            }
            Some(Dated { revision, at_ms }) => {
                format!("time not recorded (revision {revision} was written by {})", time(at_ms))
            }
            None => "time not recorded".to_owned(),
        };
        let known = self.known_lost.map_or_else(
            || "nothing".to_owned(),
            |Revisions { first, last }| format!("revisions {first} to {last}"),
        );
        let possibly = match self.possibly_lost_entries {
            Some(0) => "nothing".to_owned(),
            Some(entries) => {
                format!("at most {entries} more log entries, of which no copy was found")
            }
            None => "an unknown number of log entries, of which no copy was found".to_owned(),
        };
        [
            format!("recovered: up to revision {revision}, {when}"),
            format!("known lost: {known}"),
            format!("possibly lost: {possibly}"),
        ]
    }
}
