//! Tests of the snapshots that are composed from a backup and its deltas.

use std::sync::Arc;

use disk::sim::SimDisk;
use proptest::prelude::*;
use wire::mvccpb::Event;

use super::*;
use crate::{
    BackupId, Delta,
    fixture::{backup, history, recorded, snapshot},
    read_snapshot,
};

type Rows = BTreeMap<(Vec<u8>, Vec<u8>), Vec<u8>>;

/// The last version of each key that is not deleted.
fn live(rows: &Rows) -> BTreeMap<Bytes, KeyValue> {
    let mut live = BTreeMap::new();
    for ((_, row), value) in rows.iter().filter(|((bucket, _), _)| bucket == b"key") {
        let kv = KeyValue::decode(&**value).unwrap();
        if row.len() == 18 {
            live.remove(&kv.key);
        } else {
            live.insert(kv.key.clone(), kv);
        }
    }
    live
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The rows are identical, except that leases without keys may remain.
    #[test]
    fn a_backup_and_its_deltas_are_the_snapshot_of_each_later_revision(
        transactions in prop::collection::vec(prop::collection::vec((0_u8..6, any::<u8>(), prop::bool::weighted(0.3)), 1..5), 2..40),
        (base, later, size) in (1_i64..40, 0_i64..20, 1_usize..9),
    ) {
        let (disk, history) = (SimDisk::new(), history(&transactions));
        let last = i64::try_from(history.len()).unwrap() + 1;
        let (store, first) = recorded(&disk, &history, base.min(last), size);
        // A later backup falls in the middle of a delta.
        let second = backup(&disk, &store, &history, (base + later).min(last));
        let ways = [&first, &second].into_iter();
        let ways = ways.flat_map(|from| (from.id.revision..=last).map(move |revision| (from, revision)));
        for (manifest, revision) in ways {
            let (ours, theirs) = (Path::new("/scratch/ours"), Path::new("/scratch/theirs"));
            store.unpack_at(manifest,revision, History::Kept, ours).unwrap();
            snapshot(&disk, &history, revision, theirs);
            let rows = |path: &Path| {
                let mut rows = BTreeMap::new();
                let reader = bolt::Reader::open(&disk, path).unwrap();
                reader.scan_all(&mut |bucket, key, value| {
                    rows.insert((bucket.to_vec(), key.to_vec()), value.to_vec());
                    ControlFlow::Continue(())
                }).unwrap();
                rows
            };
            let (mut composed, sent) = (rows(ours), rows(theirs));
            composed.retain(|row, _| row.0 != b"lease" || sent.contains_key(row));
            prop_assert_eq!(&composed, &sent);
            prop_assert_eq!(read_snapshot(&disk, ours).unwrap().0.revision, revision);
            disk.remove_file(ours).unwrap();
            // Without history, the live keys are the same and superseded versions are gone.
            store.unpack_at(manifest,revision, History::Dropped, ours).unwrap();
            prop_assert_eq!(live(&rows(ours)), live(&sent));
            prop_assert!(rows(ours).len() <= sent.len() + 2);
            prop_assert_eq!(read_snapshot(&disk, ours).unwrap().0.revision, revision);
            disk.remove_file(ours).unwrap();
        }
    }
}

#[test]
fn a_lease_is_dropped_only_after_a_revision_that_looks_like_its_revocation() {
    let delete = |key| (key, 0, true);
    for (later, expected) in [
        (vec![vec![delete(1), delete(2)]], vec![2]),
        (vec![vec![delete(1)], vec![delete(2)], vec![delete(3)]], vec![]),
        (vec![vec![delete(1)]], vec![1, 2]),
        (vec![vec![delete(1), delete(2), delete(3)]], vec![1, 2]),
        (vec![vec![delete(3), (4, 0, false)]], vec![1, 2]),
        (vec![vec![(3, 0, false)], vec![delete(3)]], vec![1, 2]),
        (vec![vec![delete(3)], vec![(4, 2, false)]], vec![1, 2]),
        (vec![vec![(4, 2, false)], vec![delete(3)]], vec![1, 2]),
    ] {
        let (disk, out) = (SimDisk::new(), Path::new("/scratch/out"));
        let mut all = vec![vec![(1, 1, false), (2, 1, false), (3, 2, false)]];
        all.extend(later);
        let (store, manifest) = recorded(&disk, &history(&all), 2, 1);
        let last = i64::try_from(all.len()).unwrap() + 1;
        store.unpack_at(&manifest, last, History::Dropped, out).unwrap();
        let ids: Vec<i64> = leases_in(&disk, out).unwrap().iter().map(|it| it.id).collect();
        assert_eq!(ids, expected, "{all:?}");
    }
}

fn puts(count: usize) -> Vec<Vec<Event>> {
    history(
        &(0..count).map(|at| vec![(u8::try_from(at % 200).unwrap(), 0, false)]).collect::<Vec<_>>(),
    )
}

#[test]
fn a_different_history_and_a_gap_are_refused() {
    let disk = SimDisk::new();
    let (store, manifest) = recorded(&disk, &puts(40), 10, 4);
    let out = Path::new("/scratch/out");
    let refused = store.unpack_at(&manifest, 90, History::Kept, out).unwrap_err().to_string();
    assert!(refused.contains("end at revision 41"), "{refused}");
    // Simulate a manual restore followed by different writes.
    let mut other = manifest.clone();
    other.facts.puts = Some(7);
    let refused = store.unpack_at(&other, 20, History::Kept, out).unwrap_err().to_string();
    assert!(refused.contains("a different history: its revision 10 has"), "{refused}");
    let (id, _) = store.deltas().unwrap()[3];
    store.remove_delta(id).unwrap();
    let refused = store.unpack_at(&manifest, 41, History::Kept, out).unwrap_err().to_string();
    assert!(refused.contains(&format!("end at revision {}", id.after)), "{refused}");
    assert!(!disk.exists(out).unwrap() && !disk.exists(&alongside(out)).unwrap());
}

#[test]
fn any_flipped_bit_of_a_delta_is_found_or_changes_nothing() {
    let disk = SimDisk::new();
    let (store, manifest) = recorded(&disk, &puts(9), 5, 100);
    let (id, bytes) = store.deltas().unwrap()[0];
    let whole = store.read_delta(id).unwrap();
    let file = disk.open(&store.dir().join(id.to_string()), Open::Write).unwrap();
    let mut found = 0;
    for at in 0..bytes {
        let mut byte = [0];
        file.read_at(&mut byte, at).unwrap();
        file.write_at(&[byte[0] ^ 16], at).unwrap();
        match store.read_delta(id) {
            // A bit that zstd does not use.
            Ok(same) => assert_eq!(same, whole, "byte {at}"),
            Err(error) => {
                assert!(error.to_string().contains(&format!("{id} is damaged")), "{error}");
                assert!(
                    store.unpack_at(&manifest, 9, History::Kept, "/scratch/out".as_ref()).is_err()
                );
                found += 1;
            }
        }
        file.write_at(&byte, at).unwrap();
    }
    assert!(found + 2 > bytes, "{found} of {bytes}");
    store.unpack_at(&manifest, 9, History::Kept, "/scratch/out".as_ref()).unwrap();
}

#[test]
fn deltas_that_were_set_aside_end_the_chain() {
    let disk = SimDisk::new();
    let (store, manifest) = recorded(&disk, &puts(40), 5, 5);
    let end = |revision| BackupId { epoch: 1, revision, at_s: 0 };
    store.set_deltas_aside(end(12), end(22)).unwrap();
    let names: Vec<_> = store.deltas().unwrap().into_iter().map(|(id, _)| id).collect();
    let reached = crate::chain::restorable_to(manifest.id, &names).revision;
    assert!((8..=12).contains(&reached), "{names:?}");
    assert!(names.iter().all(|id| id.end.revision <= 12 || id.after >= 22), "{names:?}");
    assert_eq!(names.last().map(|id| id.end.revision), Some(41));
}

#[test]
fn merged_deltas_restore_the_same_snapshot() {
    let disk = SimDisk::new();
    let (store, manifest) = recorded(&disk, &puts(150), 5, 1);
    let before = store.deltas().unwrap();
    let state_at =
        || Catalog::new(vec![ListedLocation::list(store.clone()).unwrap()]).state_at(20_000);
    let at = state_at().unwrap();
    assert!(at.state.revision > 30, "{at:?}");
    store.unpack_at(&manifest, 151, History::Kept, "/scratch/before".as_ref()).unwrap();
    store.merge_deltas("h1").unwrap();
    let after = store.deltas().unwrap();
    assert_eq!(after.len(), before.len() - 59);
    assert_eq!(state_at().unwrap(), at);
    store.unpack_at(&manifest, 151, History::Kept, "/scratch/after".as_ref()).unwrap();
    let read = |path: &str| disk::read(&disk, path.as_ref()).unwrap();
    assert_eq!(read("/scratch/before"), read("/scratch/after"));
}

#[test]
fn merging_is_limited_by_the_uncompressed_size() {
    let (store, _) = recorded(&SimDisk::new(), &puts(2), 2, 1);
    let mut position = store.ends().unwrap()[0].1;
    let mut add = |value_bytes: usize| {
        let mod_revision = position.revision + 1;
        let value = vec![0; value_bytes].into();
        let kv = KeyValue { key: "k".into(), value, mod_revision, ..KeyValue::default() };
        let events = vec![Event { kv: Some(kv), ..Event::default() }];
        let parts = vec![wire::backuppb::Part { events, ..Default::default() }];
        let delta = Delta { after: position, parts };
        position = delta.end();
        store.add_delta(delta, 1, "h1").unwrap();
    };
    (0..130).for_each(|_| add(200 << 10));
    (0..200).for_each(|_| add(10));
    crate::reconcile::driver::Driver::refill(&store, &[], 0).run(1);
    let deltas = store.deltas().unwrap();
    let sizes = deltas.iter().map(|(id, _)| store.read_delta(*id).unwrap().bytes());
    assert!(sizes.max() < Some(9 << 20));
    assert!(deltas.len() < 65, "small deltas after large ones are still merged");
    assert!(deltas.windows(2).all(|pair| pair[0].0.end.revision == pair[1].0.after));
    assert_eq!(deltas.last().unwrap().0.end.revision, position.revision);
}

#[test]
fn two_writers_store_no_duplicates() {
    let disk = SimDisk::new();
    let (store, _) = recorded(&disk, &puts(60), 5, 10);
    let other = Store::new(Arc::new(disk), "/other".as_ref(), "c", "0e88c01b-0ee3");
    other.disk.create_dir_all(other.dir()).unwrap();
    let ids =
        |store: &Store| store.deltas().unwrap().into_iter().map(|(id, _)| id).collect::<Vec<_>>();
    let all = ids(&store);
    for id in &all[..4] {
        other.add_delta(store.read_delta(*id).unwrap(), 1, "h2").unwrap();
    }
    assert_eq!(ids(&other), all[..4]);
    // This delta overlaps the last stored one and extends it.
    let mut both = store.read_delta(all[3]).unwrap();
    both.parts.extend(store.read_delta(all[4]).unwrap().parts);
    other.add_delta(both, 1, "h3").unwrap();
    assert_eq!(ids(&other), all[..5]);
    assert_eq!(other.read_delta(all[4]).unwrap(), store.read_delta(all[4]).unwrap());
}
