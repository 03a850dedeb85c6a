//! Finds the place of each tree in the log. A database continues in a log only if both share a
//! history: its revision must fit the anchors, and its term the entry at its index.

use std::{cmp::Reverse, collections::HashSet};

use backend::Bucket;

use crate::{
    anchors::{Anchors, Position},
    buckets::TERM,
    database::{Condition, Tree},
    effects::Effect,
    history::{File, Files},
    log::{Log, Logged, effects},
    report::{Damage, DamageKind},
};

/// Drops the anchors that match a sound file's rows to entries after its index. Those requests only
/// repeat old values. If most keys match, it is the index that is wrong.
pub(crate) fn drop_repetitions(anchors: &mut Anchors, trees: &[Tree], files: &Files, log: &Log) {
    let anchors = &mut anchors.0;
    for tree in trees.iter().filter(|it| files[&it.file].is_sound()) {
        let repeats = |it: &Position| it.index > tree.index && Some(it.revision) <= tree.revision;
        // Without a checksum, the index may be outdated. Most writes up to the last match then match.
        let last = anchors.iter().rfind(|it| repeats(it)).map_or(0, |it| it.index);
        let is_snapshot = files[&tree.file].condition.get() == Condition::Checksummed;
        let later = effects(log.between(tree.index, if is_snapshot { u64::MAX } else { last }));
        let keys: HashSet<_> = later.filter_map(|it| it.1.written_key()).collect();
        if anchors.iter().filter(|it| repeats(it)).count() * 2 < keys.len() {
            anchors.retain(|it| !repeats(it));
        }
    }
}

/// Places the trees, and sorts them.
pub(crate) fn place_trees(
    trees: &mut [Tree],
    files: &Files,
    log: &Log,
    anchors: &Anchors,
    damage: &mut Vec<Damage>,
) {
    for tree in &mut *trees {
        let file = &files[&tree.file];
        let revision = tree.revision.unwrap_or(file.revision);
        let has_diverged = if !tree.matches_log && !anchors.0.is_empty() {
            place_lone(tree, file, log, anchors)
        } else {
            check_own(tree, file, log, anchors)
        };
        if has_diverged {
            rewind(tree, log, anchors);
            tree.matches_log = false;
            // Without a term, a replay expects changes to users that the tree already has.
            tree.buckets.tables[Bucket::Meta].remove(TERM);
            let found = DamageKind::Diverged.at(&file.path);
            if !damage.contains(&found) {
                damage.push(found);
            }
        }
        // An interrupted commit also leaves later rows, but only a compaction frees old pages.
        let mut later = effects(log.between(tree.index, u64::MAX));
        let may_compact = tree.compacted() > tree.finished()
            || !log.is_whole(tree.index, log.last().max(tree.index + 1))
            || later.any(|it| matches!(it.1, Effect::Compact(_)));
        if file.is_sound() && file.revision > revision && may_compact {
            file.expose();
        }
    }
    trees.sort_by_key(|it| {
        let file = &files[&it.file];
        // Without anchors, it is unknown whether the files number their entries alike.
        let revision = if anchors.0.is_empty() { file.revision } else { 0 };
        (Reverse((revision, it.index, it.revision)), file.condition.get())
    });
}

/// Places a tree whose file came without a log. Returns whether it has left the log's history.
fn place_lone(tree: &mut Tree, file: &File, log: &Log, anchors: &Anchors) -> bool {
    let (revision, term) =
        (tree.revision.unwrap_or(file.revision), tree.buckets.tables.number(TERM));
    let fits = |index: &u64| anchors.allow(Position { index: *index, revision });
    let fits_own =
        fits(&tree.index) || (tree.revision.is_none() && anchors.bounds(tree.index).0 <= revision);
    if fits_own && (term == 0 || log.allows_term(tree.index, term)) {
        (tree.matches_log, tree.lacks_term) = (true, term == 0);
        // A copy and its original can reach the same term, each with entries of its own.
        if file.is_sound() {
            let index = tree.index;
            rewind(tree, log, anchors);
            if log.between(tree.index, index).iter().any(Logged::changes_access) {
                tree.buckets.tables[Bucket::Meta].remove(TERM);
            }
        }
        return false;
    }
    // A restore renumbers the entries.
    let restored = log.restored_at.filter(|it| file.is_sound() && fits(it));
    if fits_own && restored.is_none() {
        return true;
    }
    (tree.matches_log, tree.index) = (restored.is_some(), restored.unwrap_or(0));
    false
}

/// Checks a tree against the log beside it. Returns whether it has left the log's history.
fn check_own(tree: &mut Tree, file: &File, log: &Log, anchors: &Anchors) -> bool {
    // etcd 3.4 keeps the term that a later release has stored, so an earlier one proves nothing.
    let committed = log.between(tree.index.saturating_sub(1), tree.index.min(log.commit));
    let term = tree.buckets.tables.number(TERM);
    if tree.matches_log && committed.first().is_some_and(|it| it.term < term) {
        return true;
    }
    if tree
        .revision
        .is_some_and(|revision| !anchors.allow(Position { index: tree.index, revision }))
    {
        if !tree.is_abandoned {
            file.expose();
        }
        tree.revision = tree.revision.filter(|_| file.is_sound());
    }
    false
}

/// Moves a tree back to the last write that it shares with the log, so that no later entry is skipped.
fn rewind(tree: &mut Tree, log: &Log, anchors: &Anchors) {
    let shared =
        anchors.0.iter().rfind(|it| it.index <= tree.index && Some(it.revision) <= tree.revision);
    let can_replay =
        |it: &&Position| it.revision >= tree.compacted() && log.is_whole(it.index, tree.index);
    if let Some(shared) = shared.filter(can_replay) {
        tree.index = shared.index;
        tree.revision = tree.revision.filter(|it| *it == shared.revision);
    }
}
