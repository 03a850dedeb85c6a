//! Decides which backups and deltas to keep. Pure.

use std::{
    collections::BTreeSet,
    fmt,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use spec::{BackupSpec, Retention};

use crate::{
    chain::restorable_to,
    delta::DeltaId,
    id::BackupId,
    inventory::{FileId, Inventory},
    store::{Backup, Store},
};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
/// Manual backups are kept this long, because they usually precede a risky change.
const MANUAL: u64 = 7 * DAY;
/// 1970-01-01 was a Thursday, and weeks begin on Monday.
const FIRST_WEEK: u64 = 3 * DAY;

/// A backup to which the retention rules apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    pub id: BackupId,
    /// The stored size.
    pub bytes: u64,
    /// Whether it passed a test restore.
    pub is_verified: bool,
    /// Whether an operator or a restore requested it.
    pub manual: bool,
}

/// Whether a backup is kept, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RetentionVerdict {
    Keep(Vec<&'static str>),
    Delete(&'static str),
}

impl fmt::Display for RetentionVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keep(reasons) => write!(f, "keep: {}", reasons.join(", ")),
            Self::Delete(reason) => write!(f, "delete: {reason}"),
        }
    }
}

const PINNED: &str = "pinned by `migrate-v2`";
const TOO_LARGE: &str = "exceeds `max-bytes`";
const TOO_LARGE_LOCALLY: &str = "exceeds `max-local-bytes`";
const NO_RULE: &str = "no retention rule matches";

/// A rule that keeps the newest backup in each of the latest periods: its name, the number of
/// periods, and the period of a time.
type Spans = (&'static str, u32, fn(u64) -> String);

/// The result of applying the retention rules to a store.
#[derive(Debug)]
pub struct Evaluated {
    /// The intact backups, the latest state first. Damaged backups are left to the operator: they
    /// are neither deleted nor counted.
    pub backups: Vec<(Candidate, RetentionVerdict)>,
    /// The deltas to delete, the earliest first, with the reason.
    pub deltas: Vec<(DeltaId, &'static str)>,
}

impl Evaluated {
    /// A line with the verdict on each deleted delta and on each backup.
    pub fn lines(&self) -> impl Iterator<Item = (FileId, String)> {
        let deltas = self.deltas.iter().map(|(id, reason)| {
            (FileId::Delta(*id), format!("{id}  {}", RetentionVerdict::Delete(reason)))
        });
        let backups = self.backups.iter();
        deltas.chain(backups.map(|(it, why)| (FileId::Backup(it.id), format!("{}  {why}", it.id))))
    }
}

/// The rules for one location; `None` if it is not among the destinations of `desired`.
#[must_use]
pub fn rules_for(desired: &BackupSpec, store: &Store) -> Option<BackupSpec> {
    let location = store.dir().to_string_lossy();
    let path = store.host().and_then(|host| location.strip_prefix(&format!("{host}:")));
    let parent = Path::new(path.unwrap_or(&location)).parent()?;
    if desired.stores.iter().any(|url| parent == Path::new(&url.to_string())) {
        return Some(desired.clone());
    }
    desired.to.iter().any(|to| parent == to).then(|| desired.for_dirs())
}

/// Applies the retention rules to the files of a store.
///
/// The latest backups (`keep-last`), the latest verified backup and the latest backup of the
/// previous epoch are always kept, regardless of clocks (R15). So are the deltas after the latest
/// verified backup.
#[must_use]
pub fn evaluate(
    backups: &[Backup],
    deltas: &[(DeltaId, u64)],
    desired: &BackupSpec,
    now_s: u64,
) -> Evaluated {
    let oldest = desired.keep.max_age.map_or(0, |age| now_s.saturating_sub(age.as_secs()));
    let pinned = backups.iter().filter(|it| it.whole().is_some_and(|manifest| manifest.pinned));
    let pinned: BTreeSet<BackupId> =
        pinned.map(|it| it.id).filter(|id| id.at_s >= oldest).collect();
    let trusted = backups.iter().filter(|it| it.whole().is_some() && it.is_trusted(desired.verify));
    let trusted = trusted.map(|it| it.id).max();
    let mut backups = evaluate_all(candidates(backups), &desired.keep, now_s);
    // Without verification, backups of disputed data would otherwise displace all good ones.
    if let Some((_, verdict @ RetentionVerdict::Delete(_))) =
        backups.iter_mut().find(|(it, _)| Some(it.id) == trusted)
    {
        *verdict = RetentionVerdict::Keep(vec!["latest confirmed by a second member"]);
    }
    keep_delta_bases(&mut backups, deltas, &desired.keep, now_s);
    let mut deltas = evaluate_deltas(deltas, &backups, &desired.keep, desired.verify, now_s);
    // Pins come last, or an old pinned backup would keep all the deltas after it.
    for (_, verdict) in backups.iter_mut().filter(|(it, _)| pinned.contains(&it.id)) {
        match verdict {
            RetentionVerdict::Keep(reasons) => reasons.push(PINNED),
            RetentionVerdict::Delete(_) => *verdict = RetentionVerdict::Keep(vec![PINNED]),
        }
    }
    if desired.keep.max_bytes == desired.max_local_bytes {
        let of_backups = backups.iter_mut().filter_map(|(_, verdict)| match verdict {
            RetentionVerdict::Delete(reason) => Some(reason),
            RetentionVerdict::Keep(_) => None,
        });
        let reasons = of_backups.chain(deltas.iter_mut().map(|(_, reason)| reason));
        reasons.filter(|it| **it == TOO_LARGE).for_each(|it| *it = TOO_LARGE_LOCALLY);
    }
    Evaluated { backups, deltas }
}

/// All files that these rules delete. Deleted deltas can release their base, so this repeats
/// [`evaluate`] as the agents do.
#[must_use]
pub fn expiring(files: &Inventory, rules: &BackupSpec, now_s: u64) -> BTreeSet<FileId> {
    let (mut backups, mut deltas, mut gone) =
        (files.backups.clone(), files.deltas.clone(), BTreeSet::new());
    loop {
        let (evaluated, known) = (evaluate(&backups, &deltas, rules, now_s), gone.len());
        let deleted =
            evaluated.backups.iter().filter(|it| matches!(it.1, RetentionVerdict::Delete(_)));
        gone.extend(deleted.map(|(it, _)| FileId::Backup(it.id)));
        gone.extend(evaluated.deltas.iter().map(|(id, _)| FileId::Delta(*id)));
        if gone.len() == known {
            return gone;
        }
        backups.retain(|it| !gone.contains(&FileId::Backup(it.id)));
        deltas.retain(|(id, _)| !gone.contains(&FileId::Delta(*id)));
    }
}

/// The backups that are kept for their own sake, rather than as the point of an hour or a day.
pub(crate) fn protected(backups: &[Backup], rules: &Retention, now_s: u64) -> BTreeSet<BackupId> {
    let rules = Retention { hourly: 0, daily: 0, weekly: 0, monthly: 0, ..rules.clone() };
    let verdicts = evaluate_all(candidates(backups), &rules, now_s).into_iter();
    let kept = verdicts.filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
    let pinned = backups.iter().filter_map(Backup::whole).filter(|it| it.pinned);
    kept.map(|(it, _)| it.id).chain(pinned.map(|it| it.id)).collect()
}

/// The backups that `new` displaces in a store without deltas. Those of other epochs are all kept.
#[must_use]
pub fn expired_before(backups: &[Backup], new: BackupId, rules: &Retention) -> Vec<BackupId> {
    let mut own = candidates(backups);
    own.retain(|it| it.id.epoch == new.epoch && it.id <= new);
    let verdicts = evaluate_all(own, rules, new.at_s).into_iter();
    verdicts
        .filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Delete(_)))
        .map(|(it, _)| it.id)
        .collect()
}

fn candidates(backups: &[Backup]) -> Vec<Candidate> {
    let whole = backups.iter().filter_map(|backup| {
        let manifest = backup.whole()?;
        let (bytes, manual) = (manifest.stored.bytes, manifest.manual);
        Some(Candidate { id: backup.id, bytes, is_verified: backup.verified.is_some(), manual })
    });
    whole.collect()
}

/// Keeps each recent backup that starts a chain of deltas which no earlier kept backup reaches. The
/// first backup of an epoch also stays if its first delta is missing, because that file may return.
///
/// The last backup before `keep-deltas` counts as recent while its deltas reach into that period.
/// The next backup then stays too, so that it can take over.
fn keep_delta_bases(
    evaluated: &mut [(Candidate, RetentionVerdict)],
    deltas: &[(DeltaId, u64)],
    rules: &Retention,
    now_s: u64,
) {
    let deltas: Vec<DeltaId> = deltas.iter().map(|(id, _)| *id).collect();
    let oldest = now_s.saturating_sub(rules.deltas.as_secs());
    let mut reached = BackupId { epoch: 0, revision: 0, at_s: 0 };
    let state = |id: BackupId| (id.epoch, id.revision);
    let states = Vec::from_iter(evaluated.iter().map(|(it, _)| state(it.id)));
    let allowed = rules.max_age.map_or(0, |age| now_s.saturating_sub(age.as_secs()));
    let last_old = evaluated.iter().map(|(it, _)| it.id).find(|id| id.at_s <= oldest);
    let last_old = last_old.filter(|id| id.at_s >= allowed);
    for (at, (candidate, verdict)) in evaluated.iter_mut().enumerate().rev() {
        let is_expired =
            matches!(verdict, RetentionVerdict::Delete(_)) && candidate.id.at_s <= oldest;
        // A store that denies deletion has hundreds of these, and each search reads all deltas.
        if is_expired && Some(candidate.id) != last_old {
            continue;
        }
        let next = restorable_to(candidate.id, &deltas);
        let begins = next > candidate.id && state(next) > state(reached) && next.at_s >= oldest;
        let is_own = |delta: &DeltaId| {
            let (id, end) = (candidate.id, state(delta.end));
            let is_before_next = states[..at].last().is_some_and(|it| end <= *it);
            end.0 == id.epoch && end > state(id) && is_before_next && delta.end.at_s >= oldest
        };
        // A size limit deletes the first deltas in order to release their base.
        let is_cut_off = rules.max_bytes.is_none()
            && reached.epoch < candidate.id.epoch
            && deltas.iter().any(is_own);
        if *verdict == RetentionVerdict::Delete(NO_RULE) && (begins || is_cut_off) {
            *verdict = RetentionVerdict::Keep(vec!["base for recent deltas"]);
        }
        if matches!(verdict, RetentionVerdict::Keep(_)) && !is_expired {
            reached = reached.max(next);
        }
    }
}

fn evaluate_all(
    mut candidates: Vec<Candidate>,
    rules: &Retention,
    now_s: u64,
) -> Vec<(Candidate, RetentionVerdict)> {
    candidates.sort_by_key(|candidate| std::cmp::Reverse(candidate.id));
    let spans: [Spans; 4] = [
        ("hourly", rules.hourly, |at| (at / HOUR).to_string()),
        ("daily", rules.daily, |at| (at / DAY).to_string()),
        ("weekly", rules.weekly, |at| ((at + FIRST_WEEK) / (7 * DAY)).to_string()),
        ("monthly", rules.monthly, month),
    ];
    let mut seen: [BTreeSet<String>; 4] = Default::default();
    let verified = candidates.iter().find(|it| it.is_verified).map(|it| it.id);
    // The operator may need the state from before a recovery or restore.
    let epoch = candidates.first().map(|it| it.id.epoch);
    let before = candidates.iter().find(|it| Some(it.id.epoch) < epoch).map(|it| it.id);
    let oldest = rules.max_age.map_or(0, |age| now_s.saturating_sub(age.as_secs()));
    let mut free_space = rules.max_bytes.unwrap_or(u64::MAX);
    let mut evaluated = Vec::new();
    for (at, candidate) in candidates.into_iter().enumerate() {
        let mut always = Vec::new();
        if at < usize::try_from(rules.last).unwrap_or(usize::MAX).max(1) {
            always.push("`keep-last`");
        }
        if Some(candidate.id) == verified {
            always.push("latest verified");
        }
        if Some(candidate.id) == before {
            always.push("latest before a recovery or restore");
        }
        let mut by_time = Vec::new();
        for ((rule, count, span), seen) in spans.iter().zip(&mut seen) {
            let is_open = seen.len() < usize::try_from(*count).unwrap_or(usize::MAX);
            if is_open && seen.insert(span(candidate.id.at_s)) {
                by_time.push(*rule);
            }
        }
        if candidate.manual && now_s.saturating_sub(candidate.id.at_s) < MANUAL {
            by_time.push("manual backup less than a week old");
        }
        let is_too_large = candidate.bytes > free_space;
        let verdict = if !always.is_empty() {
            always.extend(by_time);
            RetentionVerdict::Keep(always)
        } else if by_time.is_empty() {
            RetentionVerdict::Delete(NO_RULE)
        } else if candidate.id.at_s < oldest {
            RetentionVerdict::Delete("older than `max-age`")
        } else if is_too_large {
            RetentionVerdict::Delete(TOO_LARGE)
        } else {
            RetentionVerdict::Keep(by_time)
        };
        if matches!(verdict, RetentionVerdict::Keep(_)) {
            free_space = free_space.saturating_sub(candidate.bytes);
        }
        evaluated.push((candidate, verdict));
    }
    evaluated
}

/// Returns the deltas to delete, the earliest first.
fn evaluate_deltas(
    deltas: &[(DeltaId, u64)],
    evaluated: &[(Candidate, RetentionVerdict)],
    rules: &Retention,
    verifies: bool,
    now_s: u64,
) -> Vec<(DeltaId, &'static str)> {
    let kept = evaluated.iter().filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
    let kept: Vec<&Candidate> = kept.map(|(candidate, _)| candidate).collect();
    let newest = |is_meant: &dyn Fn(&Candidate) -> bool| {
        kept.iter().filter(|it| is_meant(it)).map(|it| it.id).max()
    };
    let verified = newest(&|it| it.is_verified).filter(|_| verifies);
    let Some(last) = verified.or_else(|| newest(&|_| true)) else { return Vec::new() };
    // The oldest restorable time needs the backup before it.
    let oldest = now_s.saturating_sub(rules.deltas.as_secs());
    let first = newest(&|it| it.id.at_s <= oldest);
    let begins = |delta: &DeltaId| {
        kept.iter().any(|it| it.id.epoch == delta.end.epoch && it.id.revision < delta.end.revision)
    };
    // An operator may put a missing or damaged backup back.
    let recent = deltas.iter().map(|it| it.0).filter(|it| it.end.at_s > oldest && !begins(it));
    let awaited = BTreeSet::from_iter(recent.map(|it| it.end.epoch));
    let bytes = kept.iter().map(|it| it.bytes).chain(deltas.iter().map(|(_, bytes)| *bytes));
    let mut above = bytes.sum::<u64>().saturating_sub(rules.max_bytes.unwrap_or(u64::MAX));
    let mut gone = Vec::new();
    for (delta, bytes) in deltas.iter().filter(|(delta, _)| delta.end <= last) {
        let reason = if !begins(delta) && !awaited.contains(&delta.end.epoch) {
            "no backup precedes it"
        } else if first.is_some_and(|first| delta.end <= first) {
            "older than `keep-deltas`"
        } else if above > 0 {
            TOO_LARGE
        } else {
            continue;
        };
        above = above.saturating_sub(*bytes);
        gone.push((*delta, reason));
    }
    gone
}

/// Formats a month, for example `2026-12`.
fn month(at_s: u64) -> String {
    let day = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(at_s));
    day.to_string().chars().take(7).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const RULES: Retention = Retention {
        last: 2,
        hourly: 3,
        daily: 3,
        weekly: 2,
        monthly: 2,
        max_age: None,
        max_bytes: None,
        deltas: Duration::from_secs(DAY),
    };

    fn backup(revision: i64, at_s: u64) -> Candidate {
        let id = BackupId { epoch: 1, revision, at_s };
        Candidate { id, bytes: 10, is_verified: false, manual: false }
    }

    fn kept(candidates: Vec<Candidate>, rules: &Retention, now_s: u64) -> Vec<i64> {
        let evaluated = evaluate_all(candidates, rules, now_s);
        let kept =
            evaluated.iter().filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
        kept.map(|(candidate, _)| candidate.id.revision).collect()
    }

    #[test]
    fn only_max_age_prunes_a_pinned_backup_and_it_keeps_no_deltas() {
        let history = crate::fixture::history(&vec![vec![(1, 0, false)]; 9]);
        let (store, mut old) = crate::fixture::recorded(&disk::sim::SimDisk::new(), &history, 2, 2);
        let mut new = old.clone();
        (old.pinned, new.id) = (true, backup(50, 400 * DAY).id);
        let (backups, deltas) = ([new, old].map(Backup::unverified), store.deltas().unwrap());
        let text = "[cluster]\nname = \"c\"\n[backup]\nto = \"/b\"\n[[node]]\nname = \"n\"\nhost = \"127.0.0.1\"\n";
        let mut rules = spec::parse("/c.toml".as_ref(), text).unwrap().spec.backup.unwrap();
        rules.keep = Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..RULES };
        let evaluated = evaluate(&backups, &deltas, &rules, 400 * DAY);
        assert_eq!(evaluated.backups[1].1, RetentionVerdict::Keep(vec![PINNED]));
        assert_eq!(evaluated.deltas.len(), deltas.len());
        rules.keep.max_age = Some(Duration::from_secs(365 * DAY));
        let evaluated = evaluate(&backups, &deltas, &rules, 400 * DAY);
        assert_eq!(evaluated.backups[1].1, RetentionVerdict::Delete(NO_RULE));
    }

    #[test]
    fn the_loss_of_a_first_delta_does_not_cost_its_base_and_the_later_deltas() {
        let delta =
            |after| (DeltaId { after, end: backup(after + 1, DAY).id, is_encrypted: false }, 1);
        let evaluated = |deltas: &[_], rules: &Retention| {
            let mut backups = evaluate_all(vec![backup(1, DAY), backup(5, DAY)], rules, DAY);
            keep_delta_bases(&mut backups, deltas, rules, DAY);
            let gone = evaluate_deltas(deltas, &backups, rules, false, DAY);
            (matches!(backups[1].1, RetentionVerdict::Keep(_)), gone.len())
        };
        let rules = Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..RULES };
        let rules = Retention { deltas: Duration::from_secs(HOUR), ..rules };
        assert_eq!(evaluated(&[2, 3, 4].map(delta), &rules), (true, 0));
        assert_eq!(evaluated(&[5, 6].map(delta), &rules), (false, 0));
        let limited = Retention { max_bytes: Some(1000), ..rules };
        assert_eq!(evaluated(&[2, 3, 4].map(delta), &limited), (false, 0));
    }

    #[test]
    fn without_verification_an_unconfirmed_backup_does_not_displace_the_last_confirmed_one() {
        let history = crate::fixture::history(&vec![vec![(1, 0, false)]; 3]);
        let (_, manifest) = crate::fixture::recorded(&disk::sim::SimDisk::new(), &history, 2, 2);
        let text = "[cluster]\nname = \"c\"\n[backup]\nto = \"/b\"\nverify = false\n[[node]]\nname = \"n\"\nhost = \"127.0.0.1\"\n";
        let mut rules = spec::parse("/c.toml".as_ref(), text).unwrap().spec.backup.unwrap();
        rules.keep = Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..RULES };
        let backups = [(1, 1), (2, 1), (3, 0), (4, 0)].map(|(revision, witnesses)| {
            let mut manifest = manifest.clone();
            manifest.id = backup(revision, 0).id;
            manifest.confirmed_by = Some(vec!["n2".to_owned(); witnesses]);
            Backup::unverified(manifest)
        });
        let evaluated = evaluate(&backups, &[], &rules, 400 * DAY).backups.into_iter();
        let kept = evaluated.filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
        assert_eq!(Vec::from_iter(kept.map(|(it, _)| it.id.revision)), [4, 2]);
    }

    #[test]
    fn the_newest_backup_of_each_period_is_kept() {
        // One backup every half hour for fifty days.
        let all: Vec<_> = (0..2400).map(|at| backup(at, at.unsigned_abs() * HOUR / 2)).collect();
        let now = 2400 * HOUR / 2;
        // The last two; the last of each of three hours and days; Sundays; the end of January.
        assert_eq!(
            kept(all.clone(), &RULES, now),
            [2399, 2398, 2397, 2395, 2351, 2303, 2207, 1487]
        );
        let young = Retention { max_age: Some(Duration::from_secs(2 * DAY)), ..RULES };
        assert_eq!(kept(all.clone(), &young, now), [2399, 2398, 2397, 2395, 2351]);
        let small = Retention { max_bytes: Some(35), ..RULES };
        assert_eq!(kept(all, &small, now), [2399, 2398, 2397]);
    }

    #[test]
    fn the_latest_verified_backup_is_kept_regardless_of_age_and_size() {
        let mut old = backup(1, 0);
        (old.is_verified, old.bytes) = (true, 1 << 40);
        let all = vec![backup(3, 100 * DAY), old, backup(2, 50 * DAY)];
        let strict = Retention {
            last: 1,
            max_age: Some(Duration::from_secs(1)),
            max_bytes: Some(1),
            ..RULES
        };
        // Also when a clock is years ahead.
        for now in [100 * DAY, 9999 * DAY] {
            assert_eq!(kept(all.clone(), &strict, now), [3, 1]);
        }
    }

    #[test]
    fn the_last_backup_before_a_restore_is_kept() {
        let id = |epoch, revision| BackupId { epoch, revision, at_s: 50 * DAY };
        let backup = |id| Candidate { id, bytes: 1, is_verified: true, manual: false };
        let mut all: Vec<_> = (1..9).map(|revision| backup(id(1, revision))).collect();
        all.extend((1..9).map(|revision| backup(id(2, 100 + revision))));
        let strict = Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..RULES };
        assert_eq!(kept(all, &strict, 50 * DAY), [108, 8]);
    }

    fn delta(after: i64) -> (DeltaId, u64) {
        let at_s = (after.unsigned_abs() + 10) * HOUR;
        (
            DeltaId {
                end: BackupId { epoch: 1, revision: after + 10, at_s },
                after,
                is_encrypted: false,
            },
            5,
        )
    }

    #[test]
    fn recent_deltas_are_kept_if_a_backup_precedes_them() {
        let deltas: Vec<_> = (0..10).map(|at| delta(at * 10)).collect();
        let mut all = vec![backup(15, 15 * HOUR), backup(42, 42 * HOUR), backup(80, 80 * HOUR)];
        all[2].is_verified = true;
        all.push(backup(95, 95 * HOUR));
        let gone = |rules: &Retention, verifies: bool| {
            let evaluated = evaluate_all(all.clone(), rules, 100 * HOUR);
            let gone = evaluate_deltas(&deltas, &evaluated, rules, verifies, 100 * HOUR);
            gone.into_iter().map(|(id, reason)| (id.after, reason)).collect::<Vec<_>>()
        };
        let old = "older than `keep-deltas`";
        let rules = Retention { last: 4, deltas: Duration::from_secs(55 * HOUR), ..RULES };
        // The state at hour 45 needs the backup of hour 42 and the deltas after it.
        assert_eq!(
            gone(&rules, true),
            [(0, "no backup precedes it"), (10, old), (20, old), (30, old)]
        );
        let rules =
            Retention { max_bytes: Some(60), deltas: Duration::from_secs(DAY * 9), ..rules };
        let full = "exceeds `max-bytes`";
        let expected = Vec::from_iter((0..6).map(|at| (at * 10, full)));
        assert_eq!(gone(&rules, true), expected, "40 for the backups, 20 for the last four");
        let rules = Retention { max_bytes: Some(1), ..rules };
        assert_eq!(gone(&rules, true).len(), 8);
        assert_eq!(gone(&rules, false).len(), 9, "none is ever verified");
    }

    #[test]
    fn recent_deltas_outlast_the_loss_of_their_backup() {
        let (deltas, rules) = ([0, 10, 20].map(delta), RULES);
        let gone = |now| {
            let evaluated = evaluate_all(vec![backup(30, 30 * HOUR)], &rules, now);
            evaluate_deltas(&deltas, &evaluated, &rules, false, now).len()
        };
        assert_eq!([gone(30 * HOUR), gone(53 * HOUR), gone(54 * HOUR)], [0, 0, 3]);
    }

    #[test]
    fn every_state_within_keep_deltas_stays_restorable_and_older_ones_expire() {
        let rules = Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..RULES };
        let rules = Retention { deltas: Duration::from_secs(100 * HOUR), ..rules };
        let (mut backups, mut deltas) = (vec![backup(0, 0)], Vec::new());
        for hour in (10..900_i64).step_by(10) {
            let now = hour.unsigned_abs() * HOUR;
            backups.push(backup(hour, now));
            deltas.push(delta(hour - 10));
            let mut evaluated = evaluate_all(backups, &rules, now);
            keep_delta_bases(&mut evaluated, &deltas, &rules, now);
            let gone = evaluate_deltas(&deltas, &evaluated, &rules, false, now);
            deltas.retain(|(id, _)| gone.iter().all(|it| it.0 != *id));
            evaluated.retain(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
            backups = evaluated.into_iter().map(|it| it.0).collect();
            let (first, ids) =
                (backups[backups.len() - 1].id, Vec::from_iter(deltas.iter().map(|it| it.0)));
            assert_eq!(restorable_to(first, &ids).revision, hour);
            assert!(
                (hour - 220..=(hour - 100).max(0)).contains(&first.revision),
                "{hour}: {backups:?}"
            );
            assert!(backups.len() <= 3 && deltas.len() <= 22, "{hour}: {backups:?}");
        }
    }

    #[test]
    fn the_base_of_the_deltas_after_a_gap_is_kept() {
        let all: Vec<_> = (1..10).map(|at| backup(at * 10, at.unsigned_abs() * 60)).collect();
        let rules = Retention { last: 1, hourly: 1, daily: 0, weekly: 0, monthly: 0, ..RULES };
        let stay = |deltas: &[(DeltaId, u64)]| {
            let mut evaluated = evaluate_all(all.clone(), &rules, 600);
            keep_delta_bases(&mut evaluated, deltas, &rules, 600);
            let stay = evaluated
                .iter()
                .filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
            stay.map(|(it, _)| it.id.revision).collect::<Vec<_>>()
        };
        assert_eq!(stay(&[]), [90]);
        // Revisions 25 to 50 are not recorded.
        let known = [0, 10, 50, 60, 70, 80, 90].map(delta);
        assert_eq!(stay(&known), [90, 50, 10]);
    }

    #[test]
    fn a_manual_backup_is_kept_for_a_week() {
        let mut requested = backup(1, 10 * DAY);
        requested.manual = true;
        let rules = Retention { last: 1, hourly: 1, daily: 0, weekly: 0, monthly: 0, ..RULES };
        let all = vec![backup(3, 12 * DAY), backup(2, 11 * DAY), requested];
        assert_eq!(kept(all.clone(), &rules, 12 * DAY), [3, 1]);
        assert_eq!(kept(all, &rules, 17 * DAY), [3]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        /// For any rules and clocks, the latest and the latest verified backup are kept, and
        /// pruning is idempotent.
        #[test]
        fn no_rules_delete_the_last_verified_backup(
            backups in prop::collection::vec((0_i64..50, 0_u64..100 * DAY, 0_u64..100, any::<bool>()), 1..40),
            (last, hourly, daily) in (0_u32..4, 0_u32..4, 0_u32..4),
            (age, bytes, now) in (0_u64..100 * DAY, 0_u64..500, 0_u64..200 * DAY),
        ) {
            let rules = Retention {
                last, hourly, daily, weekly: 0, monthly: 0,
                max_age: Some(Duration::from_secs(age)), max_bytes: Some(bytes),
                deltas: Duration::from_secs(age),
            };
            let all: Vec<_> = backups.into_iter().map(|(revision, at_s, bytes, is_verified)| {
                Candidate { bytes, is_verified, ..backup(revision, at_s) }
            }).collect();
            let evaluated = evaluate_all(all.clone(), &rules, now);
            prop_assert_eq!(evaluated.len(), all.len());
            let stays: Vec<_> = evaluated.iter()
                .filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)))
                .map(|(candidate, _)| *candidate).collect();
            let newest = |of: &dyn Fn(&&Candidate) -> bool| all.iter().filter(of).map(|it| it.id).max();
            prop_assert!(stays.iter().any(|it| Some(it.id) == newest(&|_| true)));
            let verified = newest(&|it| it.is_verified);
            prop_assert!(verified.is_none() || stays.iter().any(|it| Some(it.id) == verified));
            let again = evaluate_all(stays, &rules, now);
            prop_assert!(again.iter().all(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_))), "{again:?}");
            // The deltas after that backup are kept too.
            let deltas: Vec<_> = (0..60).map(|after| {
                let end = BackupId { epoch: 1, revision: after + 1, at_s: now / 2 };
                (DeltaId { end, after, is_encrypted: false }, 9)
            }).collect();
            let gone: Vec<_> = evaluate_deltas(&deltas, &evaluated,&rules, true, now).into_iter().map(|(id, _)| id).collect();
            let left: Vec<_> = deltas.iter().map(|(id, _)| *id).filter(|id| !gone.contains(id)).collect();
            let last = verified.or_else(|| newest(&|_| true)).expect("one at least");
            prop_assert_eq!(restorable_to(last, &left).revision, 60);
        }
    }
}
