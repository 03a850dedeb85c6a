//! Compares the measurements with simple in-memory models.

use std::{collections::BTreeMap, sync::Arc};

use disk::{RealDisk, sim::SimDisk};
use proptest::prelude::*;

use super::*;
use crate::{
    ListedLocation, Store,
    delta::{revision_of, row_of},
    fixture::{backup, history, recorded},
};

fn scratch() -> Scratch {
    Scratch::new(Arc::new(RealDisk), std::env::temp_dir()).unwrap()
}

fn query(prefix: &[u8], depth: usize, limit: usize) -> UsageQuery {
    UsageQuery { prefix: prefix.to_vec(), depth, limit, order: UsageOrder::Keys }
}

fn measure(store: &Store, since: i64, until: i64, compacted: i64) -> (KeyUsage, Vec<RevisionGap>) {
    let catalog = Catalog::new(vec![ListedLocation::list(store.clone()).unwrap()]);
    let [since, until] = [since, until].map(|revision| catalog.route_to(1, revision).unwrap());
    let period = UsagePeriod { since, until, compacted };
    catalog.usage(period, &query(b"", 2, 20), &scratch(), &mut |_| ()).unwrap()
}

fn model(history: &[Vec<Event>], since: i64, compacted: i64) -> UsageCounts {
    let size = |event: &Event| {
        let (is_deletion, value) = row_of(event);
        17 + u64::from(is_deletion) + value.len() as u64
    };
    let after = |revision| history.iter().flatten().filter(move |it| revision_of(it) > revision);
    let live = |revision| {
        let mut keys = BTreeMap::new();
        for event in after(0).filter(|it| revision_of(it) <= revision) {
            keys.insert(event.kv.clone().unwrap().key, event);
        }
        keys.into_values().filter(|it| it.r#type() == EventType::Put)
    };
    let bytes = |revision| live(revision).map(size).sum::<u64>();
    UsageCounts {
        keys: live(i64::MAX).count() as u64,
        leased_keys: live(i64::MAX).filter(|it| it.kv.as_ref().unwrap().lease != 0).count() as u64,
        bytes: bytes(i64::MAX),
        old_bytes: bytes(compacted) + after(compacted).map(size).sum::<u64>() - bytes(i64::MAX),
        growth_bytes: bytes(i64::MAX).cast_signed() - bytes(since).cast_signed(),
        writes: after(since).count() as u64,
    }
}

fn group<'a>(keys: impl IntoIterator<Item = &'a Vec<u8>>, query: &UsageQuery) -> KeyUsage {
    let mut progress = |_| ();
    let mut versions = Versions::new(&scratch(), &mut progress);
    for key in keys {
        let pair = KeyValue { key: key.clone().into(), mod_revision: 2, ..KeyValue::default() };
        versions.add(&pair, false, flag::STORED).unwrap();
    }
    versions.tally(query, 1, 0).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_totals_match_the_model(
        transactions in prop::collection::vec(prop::collection::vec((0_u8..6, any::<u8>(), prop::bool::weighted(0.3)), 1..5), 2..20),
        (second, since, compacted, size) in (1_i64..20, 1_i64..20, 0_i64..20, 1_usize..9),
    ) {
        let (disk, history) = (SimDisk::new(), history(&transactions));
        let last = i64::try_from(history.len()).unwrap() + 1;
        let (store, _) = recorded(&disk, &history, 1, size);
        backup(&disk, &store, &history, second.min(last));
        let (usage, gaps) = measure(&store, since.min(last), last, compacted);
        prop_assert_eq!(usage.store, model(&history, since, compacted));
        prop_assert!(gaps.is_empty());
    }

    #[test]
    fn every_key_is_counted_under_one_prefix(
        keys in prop::collection::btree_set(prop::collection::vec(prop::sample::select(b"\0\x01//a".to_vec()), 1..7), 0..60),
        (depth, limit) in (1_usize..4, 1_usize..30),
    ) {
        let mut expected = BTreeMap::<Vec<u8>, u64>::new();
        for key in &keys {
            let segments = key.split_inclusive(|byte| *byte == b'/').filter(|it| it.ends_with(b"/"));
            let name = segments.take(depth + usize::from(key[0] == b'/')).flatten().copied();
            *expected.entry(name.collect()).or_default() += 1;
        }
        let usage = group(&keys, &query(b"", depth, limit));
        prop_assert_eq!(usage.prefixes.len(), limit.min(expected.len()));
        for row in &usage.prefixes {
            prop_assert_eq!(expected.values().max(), Some(&row.counts.keys));
            prop_assert_eq!(expected.remove(&row.name), Some(row.counts.keys));
            let all = keys.iter().filter(|key| key.starts_with(&row.name)).count() as u64;
            prop_assert_eq!(row.is_partial, all > row.counts.keys);
        }
        prop_assert_eq!(usage.unlisted_prefixes, expected.len() as u64);
        prop_assert_eq!(usage.unlisted.keys, expected.values().sum::<u64>());
    }
}

#[test]
fn the_depth_counts_from_the_prefix_and_long_names_are_truncated() {
    let keys = [b"/a/b/c/d".to_vec(), b"/a/b/".repeat(999), b"/z".to_vec()];
    for prefix in [&b"/a"[..], b"/a/"] {
        let usage = group(&keys, &query(prefix, 1, 9));
        assert_eq!((usage.store.keys, usage.selected.keys, usage.prefixes.len()), (3, 2, 1));
        assert_eq!(usage.prefixes[0].name, b"/a/b/");
        let largest = &usage.largest_keys[0];
        assert_eq!((largest.name.len(), largest.is_truncated), (1024, true));
    }
}

#[test]
fn a_damaged_delta_between_two_backups_is_a_gap() {
    let (disk, history) = (SimDisk::new(), history(&vec![vec![(1, 0, false)]; 12]));
    let (store, _) = recorded(&disk, &history, 1, 4);
    backup(&disk, &store, &history, 13);
    let (id, _) = store.deltas().unwrap()[1];
    disk::replace(&disk, &store.dir().join(id.to_string()), b"damage").unwrap();
    let (usage, gaps) = measure(&store, 1, 13, 0);
    assert_eq!(gaps, [RevisionGap { first: 6, last: 9 }]);
    assert_eq!(usage.store, model(&history, 1, 0));
}

#[test]
fn the_empty_row_of_a_restore_is_not_a_key() {
    let (keys, query) = ([Vec::new(), b"/a/b".to_vec()], query(b"", 2, 9));
    assert_eq!(group(&keys, &query), group(&keys[1..], &query));
}

#[test]
fn prefixes_can_be_ranked_by_old_revisions() {
    let query = UsageQuery { order: UsageOrder::Old, ..query(b"", 1, 1) };
    let mut tally = Tally::new(&query);
    tally.add(b"/a/1", UsageCounts { bytes: 99, ..UsageCounts::default() });
    tally.add(b"/b/1", UsageCounts { old_bytes: 1, ..UsageCounts::default() });
    assert_eq!(tally.finish().prefixes[0].name, b"/b/");
}
