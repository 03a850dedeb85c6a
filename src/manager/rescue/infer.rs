//! Makes the best of lost revisions that cannot be replayed: drops rows that are evidently obsolete,
//! and takes values from the log. The revisions stay lost, so nothing here makes a rescue complete.

use std::collections::{HashMap, HashSet};

use backend::Bucket;
use prost::Message;
use wire::mvccpb::KeyValue;

use crate::{
    draft::{Draft, free_rev},
    effects::Effect,
    error::RescueError,
    guesses::{Change, Guesses, Place},
    leases,
    log::Permission,
    ranges::END,
    report::{Doubt, Uncertainty},
    rows::{KeyId, Origin, Rev, Row},
};

/// Improves the compacted revisions, on which every replay builds.
pub(crate) fn before_replay(draft: &mut Draft<'_>) -> Result<(), RescueError> {
    if draft.lost.first_in(0, draft.compacted).is_none() {
        return Ok(());
    }
    drop_compacted(draft, draft.compacted);
    follow_log(draft, 0, draft.compacted)
}

pub(crate) fn after_replay(draft: &mut Draft<'_>) -> Result<(), RescueError> {
    let last = if draft.uncertain.contains(&Uncertainty::End) { END } else { draft.end.revision };
    if draft.lost.first_in(0, last).is_none() {
        return Ok(());
    }
    drop_compacted(draft, draft.evidence.logged_compaction());
    follow_log(draft, draft.compacted + 1, last)?;
    finish(draft, last);
    Ok(())
}

/// Adds the writes behind the gap at which the replay stopped, at `revision`.
pub(crate) fn after_gap(draft: &mut Draft<'_>, revision: i64) -> Result<(), RescueError> {
    follow_log(draft, revision + 1, END)?;
    finish(draft, END);
    Ok(())
}

fn finish(draft: &mut Draft<'_>, last: i64) {
    let (evidence, named) = (draft.evidence, draft.evidence.log.named_revision());
    let newest = draft.rows.keys().next_back().map_or(0, |it| it.main);
    draft.end.revision = draft.end.revision.max(newest);
    if last == END {
        // The snapshot itself has the highest revision, so that any tool restores it above that.
        draft.end.revision = draft.end.revision.max(named.unwrap_or(0));
        let is_known = named.is_some() || !evidence.anchors.0.is_empty() || draft.gap.is_some();
        draft
            .uncertain
            .extend((!is_known && evidence.log.has_writes()).then_some(Uncertainty::Revision));
    }
    drop_expired(draft);
}

/// If a compaction has removed a row, it has also removed the key's earlier rows.
fn drop_compacted(draft: &mut Draft<'_>, compacted: i64) {
    let rows = draft.evidence.rows.iter().take_while(|it| it.rev.main <= compacted);
    let removed = rows.filter(|it| match draft.rows.get(&it.rev) {
        Some(kept) => kept.origin == Origin::Loose && draft.evidence.was_removed(it.rev),
        None => true,
    });
    let removed: HashMap<KeyId, Rev> = removed.map(|it| (it.content.key, it.rev)).collect();
    draft.rows.retain(|rev, it| {
        it.origin != Origin::Loose || it.is_tombstone || removed.get(&it.content.key) < Some(rev)
    });
}

/// Drops the keys that no tree vouches for, if their lease has ended.
fn drop_expired(draft: &mut Draft<'_>) {
    let revoked = crate::log::effects(&draft.evidence.log.entries).filter_map(|it| match it.1 {
        Effect::Switch(Bucket::Lease, key, None) => Some(&**key),
        _ => None,
    });
    let (revoked, known): (HashSet<&[u8]>, _) =
        (revoked.collect(), leases::at(draft, draft.end.index));
    let listed_until =
        if draft.leases.has_whole(&leases::BUCKETS) { draft.leases.compacted() } else { 0 };
    let has_expired = |row: &&Row| {
        let lease = &row.content.lease.to_be_bytes()[..];
        row.content.lease != 0
            && row.origin != Origin::Vouched
            && !known[Bucket::Lease].contains_key(lease)
            && (revoked.contains(lease) || row.rev.main <= listed_until)
    };
    let expired = draft.live(END).into_iter().filter(has_expired);
    let expired: HashSet<KeyId> = expired.map(|it| it.content.key).collect();
    draft.rows.retain(|_, it| !expired.contains(&it.content.key));
}

/// Follows the entries that were not replayed, and that belong between two revisions.
fn follow_log(draft: &mut Draft<'_>, first: i64, last: i64) -> Result<(), RescueError> {
    let (evidence, pool) = (draft.evidence, &draft.evidence.pool);
    let Guesses { changes, disputed, .. } = guess(draft, first, last);
    draft
        .rows
        .retain(|rev, it| changes.get(&it.content.key).is_none_or(|it| rev.main >= it.revision));
    disputed.into_iter().for_each(|it| draft.doubt(it, Doubt::Disputed));
    for (key, Change { entry, revision, put }) in changes {
        draft.uncertain.extend((!entry.permission.is_certain()).then_some(Uncertainty::Refused));
        let Some(put) = put else {
            if first > 0 {
                draft.doubt(key, Doubt::Inferred);
            }
            continue;
        };
        let record = KeyValue {
            key: pool.name(key).to_vec().into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            value: evidence.log.value(entry, put, pool)?,
            lease: put.lease,
        };
        let rev = free_rev(&draft.rows, revision);
        let row = pool.spill(&rev.encode(false), &record.encode_to_vec())?;
        draft.rows.extend(row.map(|it| (rev, Row { origin: Origin::Inferred, ..it })));
    }
    Ok(())
}

fn guess<'a>(draft: &Draft<'a>, first: i64, last: i64) -> Guesses<'a> {
    let evidence = draft.evidence;
    let (anchors, estimates) = (&evidence.anchors, evidence.anchors.estimate(&evidence.log));
    let mut rows = draft.rows.range(..Rev::first(last + 1)).map(|it| it.1).peekable();
    let newest = rows.clone().map(|it| (it.content.key, it.rev.main)).collect();
    let mut guesses = Guesses::new(&evidence.pool, newest, first == 0);
    let anchored = anchors.0.last().map_or(0, |it| it.index);
    let until = if last == END { u64::MAX } else { draft.end.index.max(anchored) };
    // The next index, and the highest revision before the last gap.
    let (mut next, mut start) = (0, 0);
    for entry in evidence.log.between(0, until) {
        let (index, (low, high)) = (entry.index, bounds(draft, entry.index));
        let (likely_low, likely_high) = estimates.bounds(index);
        let likely_low = likely_low.max(estimates.bounds(index - 1).0 + 1);
        let likely = (low.max(likely_low), high.min(likely_high));
        if std::mem::replace(&mut next, index + 1) != index {
            start = high;
            guesses.skip_gap(likely.1);
        }
        while let Some(row) = rows.next_if(|it| it.rev.main < low) {
            guesses.add_row(row, draft.lost.first_in(row.rev.main + 1, start).is_none());
        }
        if entry.permission == Permission::Refused {
            continue;
        }
        let hole = draft.lost.first_in(low, high.min(last));
        let place = Place { entry, low, high, likely, hole };
        let is_replayed = draft.replayed.iter().any(|it| it.0 < index && index <= it.1);
        // A compaction removes tombstones, so a deletion before it needs no hole to hide in.
        let may_hide = hole.is_some() || (first == 0 && low <= high);
        if may_hide && !is_replayed && (first..=last).contains(&low) {
            guesses.follow(&place, anchors.has(index));
        } else {
            guesses.pass(&place);
        }
    }
    guesses
}

/// The lowest and highest revision that an entry can have created.
fn bounds(draft: &Draft<'_>, index: u64) -> (i64, i64) {
    let anchors = &draft.evidence.anchors;
    let (low, high) = (anchors.bounds(index - 1).0 + 1, anchors.bounds(index).1);
    match draft.gap {
        Some(gap) if index > gap.index => (gap.revision + 1, gap.extended_to(index)),
        Some(gap) => (low, high.min(gap.revision)),
        None if anchors.0.is_empty() => (draft.end.revision + 1, END),
        None => (low, high),
    }
}
