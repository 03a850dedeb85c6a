//! Lays out the catalog's restorable states on a time axis, and finds the option of `restore` for a selected moment.

use std::time::{Duration, UNIX_EPOCH};

use backup::{BackupId, Catalog, Certainty, StateRange, TimeError};
use serde::Serialize;

/// The restorable states of a cluster, oldest first.
#[derive(Debug, Serialize)]
pub(super) struct Timeline {
    ranges: Vec<Range>,
    gaps: Vec<Gap>,
    backups: Vec<Point>,
}

/// A period in which every revision can be restored.
#[derive(Debug, Serialize)]
struct Range {
    first_ms: u64,
    last_ms: u64,
}

/// A period whose states cannot be restored.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Gap {
    first_ms: u64,
    /// `None` if it lasts until now.
    last_ms: Option<u64>,
    cause: Cause,
    /// The last restorable revision before it.
    after_revision: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Cause {
    /// Deltas are disabled, or have been pruned.
    NoDeltas,
    /// Deltas were recorded before this period, but its own are missing or damaged.
    Missing,
    /// A recovery or restore began a new epoch.
    NewEpoch,
}

/// A usable backup.
#[derive(Debug, Serialize)]
struct Point {
    id: BackupId,
    at_ms: u64,
    is_verified: bool,
    verification_level: Option<base::VerificationLevel>,
}

/// How to restore a selected moment.
#[derive(Debug)]
pub(super) struct Selection {
    /// An option of `restore` and its value; `None` if nothing can be restored.
    pub(super) option: Option<[String; 2]>,
    /// Describes the state, or why there is none.
    pub(super) text: String,
}

impl Timeline {
    pub(super) fn of(catalog: &Catalog) -> Self {
        let ranges = catalog.ranges();
        let backups = catalog.routes().into_iter().rev().map(|route| Point {
            id: route.manifest.id,
            at_ms: time_ms(route.manifest.id),
            is_verified: route.is_verified,
            verification_level: catalog.verification_level(route.manifest.id),
        });
        let range =
            |it: &StateRange| Range { first_ms: time_ms(it.first), last_ms: time_ms(it.last) };
        Self {
            gaps: gaps(&ranges, catalog.last_recorded()),
            ranges: ranges.iter().map(range).collect(),
            backups: backups.collect(),
        }
    }
}

/// The periods between the ranges, and after the last one if a later state was recorded.
fn gaps(ranges: &[StateRange], last_recorded: Option<BackupId>) -> Vec<Gap> {
    let (mut gaps, mut has_deltas) = (Vec::new(), false);
    for (index, StateRange { first, last }) in ranges.iter().enumerate() {
        has_deltas |= last.revision > first.revision;
        let next = ranges.get(index + 1).map(|next| next.first);
        let is_later = |it: &BackupId| (it.epoch, it.revision) > (last.epoch, last.revision);
        let Some(later) = next.or(last_recorded).filter(is_later) else { continue };
        let cause = match next {
            Some(_) if later.epoch != last.epoch => Cause::NewEpoch,
            Some(_) if !has_deltas => Cause::NoDeltas,
            _ => Cause::Missing,
        };
        let (first_ms, last_ms) = (time_ms(*last), next.map(time_ms));
        gaps.push(Gap { first_ms, last_ms, cause, after_revision: last.revision });
    }
    gaps
}

/// Selects the last restorable state at or before `at_ms`. Blocks while it reads deltas.
pub(super) fn select(catalog: &Catalog, at_ms: u64) -> Selection {
    let ranges = catalog.ranges();
    let Some(range) = ranges.iter().rfind(|range| time_ms(range.first) <= at_ms) else {
        let text = "No restorable backup had been taken by this time.".to_owned();
        return Selection { option: None, text };
    };
    if at_ms >= time_ms(range.last) {
        let time = humantime::format_rfc3339_seconds(range.last.taken());
        let note = format!("the last restorable state before this time, recorded at {time}");
        return exactly(catalog, range.last, &note);
    }
    let found = catalog.state_at(at_ms);
    if let Some(fault) = catalog.faults().first() {
        // For example, the deltas are encrypted, or the operator has only the reader role.
        let text = format!(
            "The command will find the revision of this time. The dashboard cannot read the deltas: {}",
            fault.reason
        );
        return Selection { option: Some(at(at_ms)), text };
    }
    match found {
        Ok(moment) if matches!(moment.certainty, Certainty::Close(_)) => exactly(
            catalog,
            moment.state,
            "the state at this time. Writes within seconds of it may be excluded",
        ),
        Ok(moment) => exactly(catalog, moment.state, "the state at this time"),
        Err(ref error @ (TimeError::Untimed(state, _) | TimeError::Gap(state))) => {
            exactly(catalog, state, &format!("the last state known to precede this time: {error}"))
        }
        Err(error) => {
            let text = format!(
                "The state at this time is unknown: {error}. Find the revision with `etcd-manager backup diff --all`."
            );
            Selection { option: None, text }
        }
    }
}

/// Names a state in the way that `restore` resolves to it.
fn exactly(catalog: &Catalog, state: BackupId, note: &str) -> Selection {
    let BackupId { epoch, revision, .. } = state;
    let Some(route) = catalog.route_to(epoch, revision) else {
        let text = format!("Revision {revision} cannot be restored: files are missing or damaged.");
        return Selection { option: None, text };
    };
    let backup = route.manifest.id;
    let option = if revision == backup.revision {
        ["--id".to_owned(), backup.to_string()]
    } else if catalog.epoch_of(revision) == Some(epoch) {
        ["--revision".to_owned(), revision.to_string()]
    } else {
        // After a manual restore of stock etcd, a later epoch can reuse the revision.
        at(time_ms(state))
    };
    let verified = catalog
        .verification_level(route.manifest.id)
        .map_or_else(|| "not verified".to_owned(), |level| format!("verified (level: {level})"));
    Selection {
        option: Some(option),
        text: format!("Revision {revision} is {note}. Its backup is {verified}."),
    }
}

fn at(at_ms: u64) -> [String; 2] {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms));
    ["--at".to_owned(), time.to_string()]
}

fn time_ms(state: BackupId) -> u64 {
    base::unix_ms(state.taken())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(epoch: u64, revision: u32) -> BackupId {
        BackupId { epoch, revision: revision.into(), at_s: revision.into() }
    }

    #[test]
    fn each_gap_has_its_cause() {
        let ranges =
            [(1, 5, 5), (1, 10, 20), (1, 30, 30), (2, 40, 50)].map(|(epoch, first, last)| {
                StateRange { first: state(epoch, first), last: state(epoch, last) }
            });
        let found = |recorded| {
            let gaps = gaps(&ranges, Some(recorded)).into_iter();
            gaps.map(|gap| (gap.first_ms, gap.last_ms, gap.cause)).collect::<Vec<_>>()
        };
        let between = [
            (5000, Some(10_000), Cause::NoDeltas),
            (20_000, Some(30_000), Cause::Missing),
            (30_000, Some(40_000), Cause::NewEpoch),
        ];
        assert_eq!(found(state(2, 50)), between);
        assert_eq!(found(state(2, 51))[3..], [(50_000, None, Cause::Missing)]);
    }
}
