//! Decides which backups and deltas to keep. Pure.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fmt,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use spec::{BackupSpec, Retention};

use crate::{
    chain::{restorable_to, runs},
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

const DAMAGED: &str = "keep: damaged, so it is neither pruned nor counted";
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
    /// The intact backups, the latest state first.
    pub backups: Vec<(Candidate, RetentionVerdict)>,
    /// These are left to the operator: they are neither deleted nor counted.
    damaged: Vec<BackupId>,
    /// The deltas to delete, the earliest first, with the reason.
    pub deltas: Vec<(DeltaId, &'static str)>,
}

impl Evaluated {
    /// A line with the verdict on each deleted delta and on each backup.
    pub fn lines(&self) -> impl Iterator<Item = (FileId, String)> {
        let deltas = self.deltas.iter().map(|(id, reason)| {
            (FileId::Delta(*id), format!("{id}  {}", RetentionVerdict::Delete(reason)))
        });
        let intact = self.backups.iter().map(|(it, why)| (it.id, why.to_string()));
        let damaged = self.damaged.iter().map(|id| (*id, DAMAGED.to_owned()));
        let backups = intact.chain(damaged);
        deltas.chain(backups.map(|(id, why)| (FileId::Backup(id), format!("{id}  {why}"))))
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
    let damaged = backups.iter().filter(|it| it.whole().is_none()).map(|it| it.id).collect();
    let mut backups = evaluate_all(candidates(backups), &desired.keep, now_s);
    // Without verification, backups of disputed data would otherwise displace all good ones.
    if let Some((_, verdict @ RetentionVerdict::Delete(_))) =
        backups.iter_mut().find(|(it, _)| Some(it.id) == trusted)
    {
        *verdict = RetentionVerdict::Keep(vec!["latest confirmed by a second member"]);
    }
    keep_delta_bases(&mut backups, deltas, &desired.keep, now_s);
    let mut deltas = evaluate_deltas(deltas, &backups, &desired.keep, trusted, now_s);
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
    Evaluated { backups, damaged, deltas }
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
    let runs = runs(&deltas);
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
        let next = restorable_to(candidate.id, &runs);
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
        // `max-age` would delete it while the deltas after its successors are still recent.
        let ends_early = candidate.id.at_s < allowed + rules.deltas.as_secs() && allowed > 0;
        if matches!(verdict, RetentionVerdict::Keep(_)) && !is_expired && !ends_early {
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
    trusted: Option<BackupId>,
    now_s: u64,
) -> Vec<(DeltaId, &'static str)> {
    let kept = evaluated.iter().filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
    let kept: Vec<&Candidate> = kept.map(|(candidate, _)| candidate).collect();
    let newest = |is_meant: &dyn Fn(&Candidate) -> bool| {
        kept.iter().filter(|it| is_meant(it)).map(|it| it.id).max()
    };
    let Some(last) = trusted.or_else(|| newest(&|_| true)) else { return Vec::new() };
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
