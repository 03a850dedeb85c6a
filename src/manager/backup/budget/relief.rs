//! Chooses the history to delete when a file system is short of space (R22).

use std::collections::BTreeSet;

use spec::BackupSpec;

use super::Budget;
use crate::{
    chain::{missing, restorable_to, runs},
    delta::DeltaId,
    id::BackupId,
    inventory::{FileId, Inventory},
    retention::protected,
};

/// What a deletion loses, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cost {
    /// An off-host destination has a copy.
    Copy,
    History,
    /// Deltas that await their upload.
    Unsent,
    /// A backup that retention protects. It is deleted only if it turns out to be a copy.
    Protected,
    Essential,
}

/// The two parts of a [`Point`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Backup,
    Deltas,
}

/// A part, and the index of its point.
pub type Item = (usize, Part);

/// A backup, and the deltas up to the next one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Point {
    /// Distinguishes the directories of one file system.
    pub directory: usize,
    pub id: BackupId,
    pub is_verified: bool,
    pub backup_bytes: u64,
    pub backup_cost: Cost,
    pub deltas: Vec<DeltaId>,
    pub delta_bytes: u64,
    pub delta_cost: Cost,
    /// Whether the deltas reach the next point without a gap.
    pub reaches_next: bool,
}

impl Point {
    /// The files of another location that restore the same states as this part, if it lists them all.
    #[must_use]
    pub fn copies_in(&self, other: &Inventory, part: Part) -> Option<Vec<FileId>> {
        let usable = other.backups.iter().filter(|it| it.whole().is_some());
        let mut usable = usable.filter(|it| it.verified.is_some() || !self.is_verified);
        if part == Part::Backup {
            return usable.any(|it| it.id == self.id).then(|| vec![FileId::Backup(self.id)]);
        }
        let deltas = Vec::from_iter(other.deltas.iter().filter(|it| it.1 > 0).map(|(id, _)| *id));
        let base = usable.find(|it| it.id.epoch == self.id.epoch && it.id <= self.id)?.id;
        // Deltas after a gap restore nothing here either.
        let end = restorable_to(self.id, &self.deltas);
        let needed = DeltaId { end, after: base.revision, is_encrypted: false };
        let files = deltas.iter().filter(|it| it.overlaps(&needed)).map(|id| FileId::Delta(*id));
        let is_complete = restorable_to(base, &deltas).revision >= end.revision;
        // The local base may expire with its deltas.
        let files = [FileId::Backup(base)].into_iter().chain(files);
        (is_complete && missing(&self.deltas, &deltas).is_empty()).then(|| files.collect())
    }

    /// The files of a part, in the order of their deletion.
    #[must_use]
    pub fn files(&self, part: Part) -> Vec<FileId> {
        match part {
            Part::Backup => vec![FileId::Backup(self.id)],
            Part::Deltas => self.deltas.iter().rev().copied().map(FileId::Delta).collect(),
        }
    }

    #[must_use]
    pub const fn bytes(&self, part: Part) -> u64 {
        match part {
            Part::Backup => self.backup_bytes,
            Part::Deltas => self.delta_bytes,
        }
    }

    #[must_use]
    pub const fn cost(&self, part: Part) -> Cost {
        match part {
            Part::Backup => self.backup_cost,
            Part::Deltas => self.delta_cost,
        }
    }
}

/// The points of a directory, the earliest first, as if no other destination existed.
#[must_use]
pub fn history(directory: usize, files: &Inventory, rules: &BackupSpec, now_s: u64) -> Vec<Point> {
    let protected = protected(&files.backups, &rules.keep, now_s);
    let intact = Vec::from_iter(files.backups.iter().rev().filter(|it| it.whole().is_some()));
    let verified = intact.iter().rfind(|it| it.is_trusted(rules.verify)).map(|it| it.id);
    let runs = runs(&Vec::from_iter(files.deltas.iter().map(|(id, _)| *id)));
    let state = |id: BackupId| (id.epoch, id.revision);
    let up_to = |id| files.deltas.partition_point(|(delta, _)| state(delta.end) <= state(id));
    let points = intact.iter().enumerate().map(|(index, backup)| {
        let (id, next) = (backup.id, intact.get(index + 1).map(|it| it.id));
        let deltas = &files.deltas[up_to(id)..next.map_or(files.deltas.len(), up_to)];
        let backup_cost = match next {
            None => Cost::Essential,
            _ if Some(id) == verified => Cost::Essential,
            _ if protected.contains(&id) => Cost::Protected,
            _ => Cost::History,
        };
        Point {
            directory,
            id,
            is_verified: backup.verified.is_some(),
            backup_bytes: backup.whole().map_or(0, |it| it.stored.bytes),
            backup_cost,
            deltas: deltas.iter().map(|(id, _)| *id).collect(),
            delta_bytes: deltas.iter().map(|(_, bytes)| bytes).sum(),
            delta_cost: if Some(id) < verified { Cost::History } else { Cost::Essential },
            reaches_next: next.is_some_and(|next| state(restorable_to(id, &runs)) >= state(next)),
        }
    });
    points.collect()
}

/// Selects the least that restores the best reachable goal of the budget. If there is none, only
/// copies are selected.
#[must_use]
pub fn relieve(budget: &Budget, free: u64, points: &[Point]) -> BTreeSet<Item> {
    let mut unmet = budget.goals().take_while(|(goal, _)| free < *goal);
    let found =
        unmet.find_map(|(goal, cost)| select(points, goal - free + budget.gain_min(), cost));
    found.unwrap_or_else(|| copies(budget, free, points))
}

/// The goals are upper bounds, so a backup or a restore may succeed below them. It must not fail for
/// the sake of files that an off-host destination holds.
fn copies(budget: &Budget, free: u64, points: &[Point]) -> BTreeSet<Item> {
    let mut picks = Vec::new();
    while let Some(pick) = next_pick(points, &picks, Cost::Copy) {
        picks.push(pick);
    }
    let all = with_orphans(points, &picks);
    let helps = free < budget.for_work() && total(points, &all) >= budget.gain_min();
    if helps && !picks.is_empty() { all } else { BTreeSet::new() }
}

fn select(points: &[Point], bytes: u64, cost_max: Cost) -> Option<BTreeSet<Item>> {
    let suffices = |picks: &[Item]| total(points, &with_orphans(points, picks)) >= bytes;
    let mut costs =
        [Cost::Copy, Cost::History, Cost::Unsent].into_iter().filter(|it| *it <= cost_max);
    let (mut picks, mut cost) = (Vec::new(), costs.next()?);
    while !suffices(&picks) {
        match next_pick(points, &picks, cost) {
            Some(pick) => picks.push(pick),
            None => cost = costs.next()?,
        }
    }
    // A large item can make earlier picks unnecessary.
    for index in (0..picks.len()).rev() {
        let pick = picks.remove(index);
        if !suffices(&picks) {
            picks.insert(index, pick);
        }
    }
    Some(with_orphans(points, &picks))
}

pub(super) fn total<'a>(points: &[Point], items: impl IntoIterator<Item = &'a Item>) -> u64 {
    items.into_iter().map(|(index, part)| points[*index].bytes(*part)).sum()
}

/// Adds the deltas that no remaining backup would lead to.
pub(super) fn with_orphans(points: &[Point], picks: &[Item]) -> BTreeSet<Item> {
    let mut gone: BTreeSet<Item> = picks.iter().copied().collect();
    // Whether the best backup that leads to the current point is verified.
    let mut base: Option<bool> = None;
    for (index, point) in points.iter().enumerate() {
        if !gone.contains(&(index, Part::Backup)) {
            base = base.max(Some(point.is_verified));
        }
        if base < Some(point.is_verified) && point.delta_bytes > 0 {
            gone.insert((index, Part::Deltas));
        }
        base = base.filter(|_| point.reaches_next && !gone.contains(&(index, Part::Deltas)));
    }
    gone
}

/// Thins out the backups, or shortens the deltas if they take more space. The oldest backup goes last.
fn next_pick(points: &[Point], picks: &[Item], cost_max: Cost) -> Option<Item> {
    let gone = with_orphans(points, picks);
    let is_affordable = |(index, part): &Item| points[*index].cost(*part) <= cost_max;
    let left = |part| {
        let items = (0..points.len()).filter(|index| points[*index].bytes(part) > 0);
        Vec::from_iter(items.map(|index| (index, part)).filter(|it| !gone.contains(it)))
    };
    let mut deltas = left(Part::Deltas);
    deltas.retain(is_affordable);
    deltas.sort_by_key(|(index, _)| points[*index].id);
    let mut backups = by_density(points, &left(Part::Backup));
    backups.retain(|(_, item)| is_affordable(item));
    let after = |pick: &Item| with_orphans(points, &[picks, &[*pick]].concat());
    let all_backups = backups.iter().map(|(_, item)| item);
    let has_more_deltas = total(points, &deltas) > total(points, all_backups.clone());
    let inner = backups.iter().filter(|(gap, _)| *gap < u64::MAX).map(|(_, item)| item);
    let inner = inner.filter(|pick| after(pick).len() == gone.len() + 1);
    let order = deltas.iter().filter(|_| has_more_deltas).chain(inner).chain(&deltas);
    order.chain(all_backups).find(|pick| after(pick).iter().all(is_affordable)).copied()
}

/// Sorts backups by the gap that their deletion would leave, relative to its age. Hours, days and
/// months are thus thinned alike. The first and last of a directory have the greatest gap.
fn by_density(points: &[Point], backups: &[Item]) -> Vec<(u64, Item)> {
    let newest = points.iter().map(|it| it.id.at_s).max().unwrap_or(0);
    let gap = |at: usize| {
        let (before, after) =
            (&points[backups[at.checked_sub(1)?].0], &points[backups.get(at + 1)?.0]);
        let (gap, age) = (after.id.at_s.abs_diff(before.id.at_s), newest - before.id.at_s);
        (before.directory == after.directory).then(|| gap * 1000 / age.max(1))
    };
    let gaps = backups.iter().enumerate().map(|(at, item)| (gap(at).unwrap_or(u64::MAX), *item));
    let mut sorted = Vec::from_iter(gaps);
    sorted.sort_unstable();
    sorted
}
