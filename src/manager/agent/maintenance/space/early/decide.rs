//! Follows the database's growth, and decides how much history an early compaction discards. Pure.

use std::{collections::VecDeque, ops::RangeInclusive};

use tokio::time::{Duration, Instant};

/// The history that is kept unless the quota is filling fast.
const KEEP: Duration = Duration::from_secs(5 * 60);
/// The seconds of history that may be kept instead.
const SHORTER: [u64; 5] = [120, 60, 30, 10, 0];

/// The rows that stock etcd compacts in one transaction, by default.
const BATCH_ROWS: u64 = 1000;
const STEPS_MAX: u64 = 32;
/// Increases are remembered for at least twice the quota.
const INCREASES_MAX: usize = 200;

/// How soon the quota would be full at the recent rate of growth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pressure {
    Low,
    /// Within two minutes.
    High,
    /// Within ten seconds, or within two minutes with only a tenth of the quota left.
    Critical,
}

/// A possible compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) revision: i64,
    /// At least this much history remains.
    pub(super) keeps: Duration,
    /// The estimated gain in bytes.
    pub(super) frees: u64,
}

/// Growth by at least a hundredth of the quota, and the revisions that caused it.
#[derive(Debug)]
pub(super) struct Increase {
    pub(super) revisions: RangeInclusive<i64>,
    pub(super) bytes: u64,
    pub(super) percent: u64,
}

#[derive(Debug, Clone, Copy)]
struct Point {
    at: Instant,
    revision: i64,
    /// The sum of all increases so far.
    grown: u64,
}

#[derive(Debug, Default)]
pub(super) struct Growth {
    /// The observations within [`KEEP`], and the one before them.
    points: VecDeque<Point>,
    in_use: u64,
    quota: u64,
    /// The first and the last revision of the last increase.
    increased: (i64, i64),
    /// The revision before each recent increase, its last revision, and its bytes.
    increases: VecDeque<(i64, i64, u64)>,
    lowest_since_increase: u64,
    lowest_since_compaction: u64,
}

/// The ends of `count` equal parts of the revisions after `after`.
fn split(after: i64, last: i64, count: u64) -> impl Iterator<Item = i64> {
    (1..=count).map(move |part| after + (last.abs_diff(after) * part / count).cast_signed())
}

impl Growth {
    /// Notes the state of the fullest member, whose quota must not be 0.
    pub(super) fn observe(
        &mut self,
        at: Instant,
        revision: i64,
        in_use: u64,
        quota: u64,
    ) -> Option<Increase> {
        // The revision goes back after a manual restore.
        self.points.retain(|it| it.revision <= revision);
        if self.points.is_empty() {
            (self.lowest_since_increase, self.lowest_since_compaction) = (in_use, in_use);
            self.increased = (revision, revision);
        }
        (self.in_use, self.quota) = (in_use, quota);
        self.lowest_since_compaction = self.lowest_since_compaction.min(in_use);
        self.lowest_since_increase = self.lowest_since_increase.min(in_use);
        let bytes = in_use - self.lowest_since_increase;
        let (percent, mut grown) =
            (bytes * 100 / quota, self.points.back().map_or(0, |it| it.grown));
        if percent > 0 {
            (grown, self.lowest_since_increase) = (grown + bytes, in_use);
            // Without a new revision, the size has lagged behind the previous writes.
            if revision != self.increased.1 {
                self.increased = (revision.min(self.increased.1 + 1), revision);
            }
            self.increases.push_back((self.increased.0 - 1, self.increased.1, bytes));
            self.increases.drain(..self.increases.len().saturating_sub(INCREASES_MAX));
        }
        self.points.push_back(Point { at, revision, grown });
        while self.points.get(1).is_some_and(|it| at - it.at >= KEEP) {
            self.points.pop_front();
        }
        let revisions = self.increased.0..=self.increased.1;
        (percent > 0).then_some(Increase { revisions, bytes, percent })
    }

    pub(super) const fn note_compaction(&mut self) {
        self.lowest_since_compaction = self.in_use;
    }

    pub(super) fn pressure(&self) -> Pressure {
        if self.grown_in(10) > self.free() || self.shortfall() > 0 && self.uses(90) {
            Pressure::Critical
        } else if self.shortfall() > 0 {
            Pressure::High
        } else {
            Pressure::Low
        }
    }

    /// The compactions that the pressure allows, up to revision `limit`, the mildest first. The caller
    /// estimates their gains.
    pub(super) fn targets(&self, limit: i64) -> Vec<Target> {
        let is_pressed = self.pressure() != Pressure::Low;
        let ages = [KEEP].into_iter().chain(SHORTER.map(Duration::from_secs));
        let mut targets: Vec<Target> = ages
            .filter_map(|age| self.before(age))
            .map(|(point, keeps)| Target { revision: point.revision.min(limit), keeps, frees: 0 })
            .filter(|it| is_pressed || it.keeps >= KEEP)
            .collect();
        targets.dedup_by_key(|it| it.revision);
        targets
    }

    /// The revisions by way of which stock etcd reaches `target`. It rewrites the pages of a batch of
    /// rows before it frees any, so a batch of large values may not fit into the rest of the quota.
    pub(super) fn steps(&self, oldest: i64, target: i64, keys: u64) -> Vec<i64> {
        let revisions = target.abs_diff(oldest).max(1);
        // A page has at least two rows, and one that is deleted makes etcd copy the other.
        let rewritten = self.in_use.min(self.in_use * 2 * BATCH_ROWS / revisions.max(keys));
        // Half of the free space is left to the clients and to pages that are not yet reusable.
        let count = (2 * rewritten).div_ceil(self.free().max(1)).clamp(1, STEPS_MAX.min(revisions));
        let mut steps = Vec::from_iter(split(oldest, target, count));
        // Large values may be close together, such as those of a bulk load.
        let (limit, mut written) = ((self.free() / 3).max(self.quota / STEPS_MAX), 0);
        let recent = self.increases.iter().filter(|it| it.1 > oldest && it.0 < target);
        for &(after, last, bytes) in
            recent.filter(|it| it.2 * BATCH_ROWS / it.1.abs_diff(it.0).max(1) > limit)
        {
            written += bytes;
            if written > limit {
                steps.push(after);
                steps.extend(split(after, last, bytes.div_ceil(limit)));
                written = 0;
            }
        }
        steps.retain(|step| (oldest + 1..=target).contains(step));
        steps.sort_unstable();
        steps.dedup();
        steps
    }

    /// Like [`Self::choose`], but keeps the revision of a running backup if an earlier one helps.
    pub(super) fn choose_sparing(
        &self,
        backup: Option<i64>,
        targets: &[Target],
        sampled: u64,
    ) -> Option<Target> {
        let earlier = targets.partition_point(|it| Some(it.revision) < backup);
        self.choose(&targets[..earlier], sampled).or_else(|| self.choose(targets, sampled))
    }

    /// Selects the mildest compaction that helps. The estimates cover `sampled` bytes of the database.
    pub(super) fn choose(&self, targets: &[Target], sampled: u64) -> Option<Target> {
        let (mildest, deepest) = (targets.first()?, targets.last()?);
        let least = self.worthwhile(self.in_use);
        let needed = self.shortfall().min(deepest.frees / 2).max(least);
        if let Some(target) = targets.iter().find(|it| it.frees >= needed) {
            return Some(*target);
        }
        // Data that was written before this agent led may be history too. Only a compaction shows
        // that, so it is the last resort for a database that keeps growing.
        let (lowest, pressure) = (self.lowest_since_compaction, self.pressure());
        let may_help = self.in_use.saturating_sub(sampled) >= least
            && self.in_use - lowest >= self.worthwhile(lowest)
            && self.uses(if pressure == Pressure::Low { 90 } else { 80 });
        may_help.then_some(*if pressure == Pressure::Critical { deepest } else { mildest })
    }

    /// The least change in size that matters: 5% of the quota, and less when that is nearly full.
    fn worthwhile(&self, in_use: u64) -> u64 {
        (self.quota.saturating_sub(in_use) / 2).clamp(self.quota / 100, self.quota / 20)
    }

    /// The bytes by which two more minutes of growth would exceed the quota.
    fn shortfall(&self) -> u64 {
        (4 * self.grown_in(30)).saturating_sub(self.free())
    }

    const fn free(&self) -> u64 {
        self.quota.saturating_sub(self.in_use)
    }

    const fn uses(&self, percent: u64) -> bool {
        self.in_use >= self.quota / 100 * percent
    }

    /// The growth in the last `seconds`. It is averaged across a gap between observations.
    fn grown_in(&self, seconds: u64) -> u64 {
        let ends = self.before(Duration::from_secs(seconds)).zip(self.points.back());
        ends.map_or(0, |((then, age), now)| {
            (now.grown - then.grown) * seconds / age.as_secs().max(seconds)
        })
    }

    /// The latest observation that is at least this old, or else the first one, with its age.
    fn before(&self, age: Duration) -> Option<(Point, Duration)> {
        let now = self.points.back()?.at;
        let point =
            self.points.iter().rfind(|it| now - it.at >= age).or_else(|| self.points.front())?;
        Some((*point, now - point.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERCENT: u64 = 10_000;

    /// Writes one revision of `rate` bytes a second on top of `start` percent of current keys, with a
    /// threshold of 60%. Returns the percent in use and the seconds kept at each compaction.
    fn run(start: u64, rate: u64, overwrites: bool, seconds: i64) -> Vec<(u64, u64)> {
        let (mut growth, mut compactions, zero) = (Growth::default(), Vec::new(), Instant::now());
        let (mut oldest, mut freed) = (0, 0);
        for now in (0..seconds).step_by(2) {
            let written = rate * now.unsigned_abs() - freed;
            let in_use = start * PERCENT + written;
            assert!(in_use < 100 * PERCENT, "the quota is full after {now} s");
            let at = zero + Duration::from_secs(now.unsigned_abs());
            growth.observe(at, now, in_use, 100 * PERCENT);
            let mut targets = growth.targets(i64::MAX);
            targets.retain(|it| it.revision > oldest && growth.uses(60));
            for target in targets.iter_mut().filter(|_| overwrites) {
                target.frees = rate * target.revision.abs_diff(oldest);
            }
            if let Some(target) = growth.choose(&targets, written) {
                compactions.push((in_use / PERCENT, now.abs_diff(target.revision)));
                (oldest, freed) = (target.revision, freed + target.frees);
                growth.note_compaction();
            }
        }
        compactions
    }

    #[test]
    fn only_large_values_are_compacted_in_steps() {
        let at =
            |percent: u64| Growth { in_use: percent << 20, quota: 100 << 20, ..Growth::default() };
        assert_eq!(at(60).steps(100, 700, 500), [300, 500, 700]);
        assert_eq!(at(60).steps(100, 700, 50_000), [700]);
        assert_eq!(at(60).steps(100, 50_000, 500), [50_000]);
        assert_eq!(at(100).steps(100, 103, 5), [101, 102, 103]);
        assert_eq!(at(100).steps(100, 700, 5).len(), 32);
        let loaded = Growth { increases: [(100, 130, 39 << 20)].into(), ..at(60) };
        assert_eq!(loaded.steps(100, 700, 50_000), [110, 120, 130, 700]);
    }

    #[test]
    fn five_minutes_are_kept_if_they_fit_r22() {
        for (start, rate) in [(0, 300), (0, 2000), (64, 100), (64, 600), (92, 30)] {
            let kept = run(start, rate, true, 3600);
            assert!(!kept.is_empty() && kept.iter().all(|it| it.1 == 300), "{rate}: {kept:?}");
        }
    }

    #[test]
    fn a_faster_writer_leaves_less_history_and_never_fills_the_quota() {
        let least = |rate| run(10, rate, true, 1200).iter().map(|it| it.1).min().unwrap();
        assert_eq!([3000, 8000, 20_000, 100_000].map(least), [120, 30, 10, 0]);
    }

    #[test]
    fn a_running_backup_keeps_its_revision_unless_only_that_frees_space() {
        let (mut growth, start) = (Growth::default(), Instant::now());
        growth.observe(start, 0, 10 * PERCENT, 100 * PERCENT);
        growth.observe(start + Duration::from_secs(10), 10, 90 * PERCENT, 100 * PERCENT);
        let chosen = |backup, early: u64| {
            let targets = [(4, early), (10, 80)].map(|(revision, percent)| Target {
                revision,
                keeps: Duration::ZERO,
                frees: percent * PERCENT,
            });
            growth.choose_sparing(backup, &targets, 90 * PERCENT).unwrap().revision
        };
        assert_eq!([chosen(None, 20), chosen(Some(5), 20), chosen(Some(5), 0)], [10, 4, 10]);
    }

    #[test]
    fn current_keys_cause_no_compaction_r22() {
        assert_eq!(run(64, 1, true, 3600), [], "a new leader agent, and little history");
        assert_eq!(run(95, 1, true, 3600), []);
        assert_eq!(run(0, PERCENT, false, 98), [], "an import");
    }

    #[test]
    fn data_of_unknown_kind_is_compacted_as_a_last_resort() {
        assert_eq!(run(70, 100, false, 2400), [(90, 300)]);
    }
}
