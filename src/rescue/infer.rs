//! Makes the best of lost revisions that cannot be replayed: drops rows that are evidently obsolete,
//! and takes values from the log. The revisions stay lost, so nothing here makes a rescue complete.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ops::Bound,
    rc::Rc,
};

use backend::Bucket;
use prost::Message;
use wire::mvccpb::KeyValue;

use crate::{
    draft::{Draft, free_rev},
    effects::{Effect, Guard},
    error::RescueError,
    leases,
    log::Logged,
    ranges::END,
    report::{Doubt, Uncertainty},
    rows::{Content, KeyId, Origin, Rev, Row},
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
    let newest = draft.rows.keys().next_back().map_or(0, |it| it.main);
    draft.end.revision = draft.end.revision.max(newest);
    drop_expired(draft);
    Ok(())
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

type Put<'a> = (&'a Logged, Content);

/// What the log suggests about keys whose last row precedes it.
#[derive(Default)]
struct Guesses<'a> {
    /// The keys that seem to exist, with their lowest possible revision.
    existing: BTreeMap<Rc<[u8]>, (KeyId, i64, Origin)>,
    /// The last change of each key, with its revision. A deletion has no put.
    changes: BTreeMap<KeyId, (i64, Option<Put<'a>>)>,
}

/// Follows the entries that were not replayed, and that belong between two revisions.
fn follow_log(draft: &mut Draft<'_>, first: i64, last: i64) -> Result<(), RescueError> {
    let (evidence, pool) = (draft.evidence, &draft.evidence.pool);
    let known = draft.rows.range(..Rev::first(last + 1)).map(|it| (it.1.content.key, it.0.main));
    let newest: HashMap<KeyId, i64> = known.collect();
    let (mut rows, mut guesses) = (draft.live(last).into_iter().peekable(), Guesses::default());
    let is_replayed = |index| draft.replayed.iter().any(|it| it.0 < index && index <= it.1);
    let entries = evidence.log.between(
        0,
        if last == END {
            u64::MAX
        } else {
            draft.end.index.max(evidence.anchors.0.last().map_or(0, |it| it.index))
        },
    );
    for entry in entries.iter().filter(|it| !is_replayed(it.index)) {
        let (low, high) = if evidence.anchors.0.is_empty() {
            (draft.end.revision + 1, END)
        } else {
            (evidence.anchors.bounds(entry.index - 1).0 + 1, evidence.anchors.bounds(entry.index).1)
        };
        if low > high || !(first..=last).contains(&low) {
            continue;
        }
        while let Some(row) = rows.next_if(|it| it.rev.main < low) {
            let key = row.content.key;
            guesses.existing.insert(pool.name(key), (key, row.rev.main, row.origin));
        }
        let hole = draft.lost.first_in(low, high.min(last));
        for effect in &entry.effects {
            match (effect, hole) {
                (Effect::Put(put, guard), Some(revision)) if newest.get(&put.key) < Some(&low) => {
                    guesses.put(pool.name(put.key), *guard, revision, (entry, *put));
                }
                // A compaction removes tombstones, so a deletion needs no hole to hide in.
                (Effect::Delete(key, end, guard), _) if hole.is_some() || first == 0 => {
                    guesses.delete(&pool.name(*key), end, *guard, low, first > 0);
                }
                _ => {}
            }
        }
    }
    let changes = guesses.changes;
    draft.rows.retain(|rev, it| changes.get(&it.content.key).is_none_or(|it| rev.main >= it.0));
    for (key, (revision, put)) in changes {
        let Some((entry, put)) = put else {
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

impl<'a> Guesses<'a> {
    fn put(&mut self, name: Rc<[u8]>, guard: Guard, revision: i64, put: Put<'a>) {
        let lowest = match (guard, self.existing.get(&name)) {
            (Guard::Revision(expected), Some(it)) if expected < it.1 => return,
            // A tree has this key, so the write most likely failed.
            (Guard::Other, Some((_, _, Origin::Vouched))) => return,
            (Guard::Revision(expected), _) => revision.max(expected.saturating_add(1)),
            _ => revision,
        };
        self.existing.insert(name, (put.1.key, lowest, Origin::Inferred));
        self.changes.insert(put.1.key, (revision, Some(put)));
    }

    fn delete(
        &mut self,
        key: &[u8],
        end: &[u8],
        guard: Guard,
        revision: i64,
        overrules_tree: bool,
    ) {
        let holds = match guard {
            Guard::None => true,
            Guard::Revision(expected) => self.existing.get(key).is_some_and(|it| expected >= it.1),
            Guard::Other => false,
        };
        let end = match end {
            _ if !holds => return,
            [] => Bound::Included(key),
            [0] => Bound::Unbounded,
            end => Bound::Excluded(end.max(key)),
        };
        let names = self.existing.range::<[u8], _>((Bound::Included(key), end));
        for name in names.map(|it| Rc::clone(it.0)).collect::<Vec<_>>() {
            let removed = self.existing.remove(&name);
            let removed = removed.filter(|it| overrules_tree || it.2 != Origin::Vouched);
            self.changes.extend(removed.map(|it| (it.0, (revision, None))));
        }
    }
}
