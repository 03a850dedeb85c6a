//! Derives the leases and alarms at any entry from a tree and the log. Unlike keys, they have no
//! history in the database.

use std::collections::BTreeSet;

use backend::Bucket;
use prost::Message;
use wire::leasepb::Lease;

use crate::{
    buckets::Tables,
    draft::Draft,
    effects::Effect,
    log::{Logged, effects},
    ranges::END,
    report::{Doubt, Uncertainty},
};

pub(crate) const BUCKETS: [Bucket; 2] = [Bucket::Alarm, Bucket::Lease];
/// The time to live of a lease whose own is unknown, in seconds.
const SUBSTITUTE_TTL: i64 = 3600;

pub(crate) fn substitute(key: &[u8]) -> Vec<u8> {
    let id = key.try_into().map_or(0, i64::from_be_bytes);
    Lease { id, ttl: SUBSTITUTE_TTL, remaining_ttl: 0 }.encode_to_vec()
}

/// Undoes the logged changes, and repeats them up to `index`. This also repairs outdated pages.
pub(crate) fn at(draft: &Draft<'_>, index: u64) -> Tables {
    let (log, tree) = (&draft.evidence.log, draft.leases);
    let stored = &tree.buckets.tables;
    let mut tables = stored.only(&BUCKETS);
    if !tree.matches_log && index == tree.index {
        return tables;
    }
    let earlier = index.min(tree.index);
    let start = earlier - log.run_until(earlier).len() as u64;
    let unknown_until = if tree.has_whole(&BUCKETS) { tree.index } else { u64::MAX };
    for (entry, effect) in effects(log.between(start, unknown_until)).rev() {
        let Effect::Switch(bucket, key, value) = effect else { continue };
        if value.is_some() {
            tables[*bucket].remove(&**key);
        } else if entry.index > index {
            let row = if *bucket == Bucket::Lease { substitute(key) } else { Vec::new() };
            tables[*bucket].entry(key.to_vec()).or_insert(row);
        }
    }
    // Revoking a lease needs write access to its keys, so a logged revocation may have been refused.
    let is_current = tree.buckets.current.contains(&Bucket::Lease);
    let has_survived = |entry: &Logged, key: &[u8]| {
        entry.index <= tree.index
            && stored[Bucket::Lease].contains_key(key)
            && (is_current || entry.permission.is_denied())
    };
    for (entry, effect) in effects(log.between(start, index)) {
        match effect {
            Effect::Switch(Bucket::Lease, key, None) if has_survived(entry, key) => {}
            Effect::Switch(bucket, key, None) => drop(tables[*bucket].remove(&**key)),
            // Either alarm makes etcd refuse new leases.
            Effect::Switch(Bucket::Lease, ..) if !tables[Bucket::Alarm].is_empty() => {}
            Effect::Switch(bucket, key, Some(value)) => {
                let row = stored[*bucket].get(&**key).filter(|_| entry.index <= tree.index);
                let row = row.cloned().unwrap_or_else(|| value.to_vec());
                tables[*bucket].entry(key.to_vec()).or_insert(row);
            }
            _ => {}
        }
    }
    tables
}

/// Records doubts about the final leases, and gives every leased key a lease, so that it expires.
pub(crate) fn check(draft: &mut Draft<'_>) {
    let (evidence, tree) = (draft.evidence, draft.leases);
    let leased = draft.live(END).into_iter().filter(|it| it.content.lease != 0);
    let leased: Vec<_> =
        leased.map(|it| (it.content.key, it.content.lease.to_be_bytes())).collect();
    let (stored, derived) = (&tree.buckets.tables[Bucket::Lease], at(draft, tree.index));
    let derived = &derived[Bucket::Lease];
    // etcd 3.4 stores leases ahead of its consistent index.
    let later = effects(evidence.log.between(tree.index, u64::MAX)).filter_map(|it| match it.1 {
        Effect::Switch(Bucket::Lease, key, _) => Some(&**key),
        _ => None,
    });
    let later: BTreeSet<&[u8]> = later.collect();
    // A lease that still has keys was not revoked, whatever was requested.
    let used: BTreeSet<&[u8]> = leased.iter().map(|it| &it.1[..]).collect();
    let surplus = stored.keys().filter(|it| !derived.contains_key(*it) && !used.contains(&it[..]));
    let mut odd = surplus.chain(derived.keys().filter(|it| !stored.contains_key(*it)));
    let differs = odd.any(|it| !later.contains(&it[..]));
    let is_current = tree.buckets.current.contains(&Bucket::Lease);
    if differs && !is_current && tree.has_whole(&BUCKETS) {
        evidence.expose(tree.file);
    }
    let is_checked = is_current || evidence.can_check(tree, Bucket::Lease);
    let is_continued = evidence.leads(tree, draft.end.index);
    if differs || !is_checked || !is_continued || !tree.has_whole(&BUCKETS) {
        draft.uncertain.insert(Uncertainty::Leases);
    }
    let known = at(draft, draft.end.index);
    for (key, lease) in leased {
        let row = known[Bucket::Lease].get(&lease[..]).or_else(|| stored.get(&lease[..]));
        if row.is_none() {
            draft.doubt(key, Doubt::LeaseLost);
        }
        let row = || row.cloned().unwrap_or_else(|| substitute(&lease));
        draft.tables[Bucket::Lease].entry(lease.to_vec()).or_insert_with(row);
    }
}
