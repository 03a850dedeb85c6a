//! Estimates the size that a directory reaches under its retention rules.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use spec::BackupSpec;

use crate::delta::DeltaId;

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
/// A shorter record of writes may consist of one import.
const HOURS_MIN: usize = 3;

/// The final content of a directory, if the database and the rate of writes stay as they are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Forecast {
    /// The number of scheduled backups.
    pub backups: u64,
    /// The size of those and of the deltas.
    pub bytes: u64,
}

impl Forecast {
    #[must_use]
    pub fn new(
        rules: &BackupSpec,
        backup_bytes: u64,
        deltas: &[(DeltaId, u64)],
        now_s: u64,
    ) -> Self {
        let (limit, last) = (rules.keep.max_bytes.unwrap_or(u64::MAX), u64::from(rules.keep.last));
        let backups = kept_backups(rules, now_s).min((limit / backup_bytes.max(1)).max(last));
        let hours = rules.deltas.map_or(0, |_| rules.keep.deltas.as_secs().div_ceil(HOUR));
        let stored: u64 = deltas.iter().map(|(_, bytes)| bytes).sum();
        let deltas = stored.max(hourly_bytes(deltas, now_s).saturating_mul(hours));
        let full = backups.saturating_mul(backup_bytes);
        Self { backups, bytes: full.saturating_add(deltas).min(limit).max(full) }
    }
}

fn kept_backups(rules: &BackupSpec, now_s: u64) -> u64 {
    let keep = &rules.keep;
    let next = rules.times.next_after(UNIX_EPOCH + Duration::from_secs(now_s));
    let interval = rules.times.next_after(next).duration_since(next).unwrap_or_default();
    let interval = interval.as_secs().max(1);
    let age_max = keep.max_age.map_or(u64::MAX, |age| age.as_secs());
    let mut count = u64::from(keep.last.max(1));
    // The age of the oldest backup so far. Each rule adds only those beyond it.
    let mut oldest = (count - 1).saturating_mul(interval);
    let rules =
        [(keep.hourly, HOUR), (keep.daily, DAY), (keep.weekly, 7 * DAY), (keep.monthly, 30 * DAY)];
    for (kept, period) in rules {
        let step = period.max(interval);
        let steps = u64::from(kept.saturating_sub(1)).min(age_max / step);
        count += steps.saturating_sub(oldest / step);
        oldest = oldest.max(steps.saturating_mul(step));
    }
    count
}

/// The median size of the deltas of the last day's complete hours.
fn hourly_bytes(deltas: &[(DeltaId, u64)], now_s: u64) -> u64 {
    let first = deltas.first().map_or(now_s, |(id, _)| id.end.at_s).max(now_s.saturating_sub(DAY));
    let mut hours: BTreeMap<u64, u64> =
        (first / HOUR + 1..now_s / HOUR).map(|it| (it, 0)).collect();
    for (id, bytes) in deltas {
        hours.entry(id.end.at_s / HOUR).and_modify(|sum| *sum += bytes);
    }
    let mut sizes = Vec::from_iter(hours.into_values());
    sizes.sort_unstable();
    if sizes.len() < HOURS_MIN { 0 } else { sizes[sizes.len() / 2] }
}
