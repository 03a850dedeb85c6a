//! Compares a store that is reloaded from its rows with one that never stopped. The stores span
//! several chunks, and loading them takes dozens of merges.

use wire::etcdserverpb::{LeaseRevokeRequest, RangeResponse};

use super::*;

const NAMES: u32 = 1200;
const LEASES: [i64; 3] = [LEASE, 8, -9];

/// Keys share prefixes of many lengths, and some differ only in trailing zeroes. Byte order follows
/// `number` within each quarter of the names.
fn name(number: u32) -> Bytes {
    let prefix = ["", "/long", "/registry/po", "/registry/pods/default/"];
    let mut key = prefix[usize::try_from(number * 4 / NAMES % 4).unwrap()].as_bytes().to_vec();
    key.extend(&(number / 3).to_be_bytes()[2..]);
    key.extend((0..number % 3).map(|_| 0));
    key.into()
}

fn grant(id: i64) -> InternalRaftRequest {
    let lease_grant = Some(LeaseGrantRequest { id, ttl: 60 });
    InternalRaftRequest { lease_grant, ..Default::default() }
}

fn request(random: &mut StdRng, number: u32, revision: i64) -> InternalRaftRequest {
    let lease = LEASES[random.random_range(0..LEASES.len())];
    let mut request = InternalRaftRequest::default();
    match random.random_range(0..1000) {
        0 => request.lease_revoke = Some(LeaseRevokeRequest { id: lease }),
        1 => {
            let revision = random.random_range(1..=revision);
            request.compaction = Some(CompactionRequest { revision, physical: false });
        }
        2..20 => return grant(lease),
        20..100 => {
            let (key, range_end) = (name(number), name(number + random.random_range(1..5)));
            request.delete_range = Some(DeleteRangeRequest { key, range_end, prev_kv: false });
        }
        kind => {
            let lease = if kind % 2 == 0 { lease } else { 0 };
            request.put = Some(PutRequest { key: name(number), lease, ..Default::default() });
        }
    }
    request
}

fn read(bench: &Bench, revision: i64, count_only: bool) -> RangeResponse {
    let (key, range_end) = ("\0".into(), "\0".into());
    let request = RangeRequest { key, range_end, revision, count_only, ..Default::default() };
    bench.machine.kv.range(&request).unwrap()
}

fn assert_same(running: &Bench, reloaded: &Bench, seed: u64) {
    let (expected, found) = (&running.machine, &reloaded.machine);
    let (oldest, newest) = (expected.kv.compacted().max(1), expected.kv.revision());
    assert_eq!((found.kv.compacted().max(1), found.kv.revision()), (oldest, newest));
    for at in (oldest..newest).step_by(37).chain([newest]) {
        assert_eq!(read(reloaded, at, true), read(running, at, true), "seed {seed}, at {at}");
    }
    for at in [oldest, oldest.midpoint(newest), newest] {
        assert!(read(reloaded, at, false) == read(running, at, false), "seed {seed}, at {at}");
        let mut keys = RangeRequest { revision: at, keys_only: true, ..Default::default() };
        (keys.key, keys.range_end) = ("\0".into(), "\0".into());
        // The values are empty, so the index must give exactly the rows, with their leases.
        let rows = read(running, at, false);
        for kv in [&expected.kv, &found.kv] {
            assert!(kv.range(&keys).unwrap() == rows, "seed {seed}, at {at}");
            assert!(kv.range_page(&keys, 5000, usize::MAX).unwrap().kvs == rows.kvs, "seed {seed}");
        }
    }
    assert_eq!(found.kv.counts().keys, expected.kv.counts().keys, "seed {seed}");
    for id in LEASES {
        assert_eq!(found.lessor.keys(id), expected.lessor.keys(id), "seed {seed}");
    }
    for key in (0..NAMES).map(name) {
        assert_eq!(found.lessor.of_key(&key), expected.lessor.of_key(&key), "seed {seed}");
    }
}

#[test]
fn a_reloaded_store_equals_the_one_that_wrote_the_rows() {
    for seed in 0..6 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut benches = [Bench::new(), Bench::new()];
        for step in 1..=2 * NAMES {
            let number = match seed % 3 {
                0 => step % NAMES,
                1 => NAMES - 1 - step % NAMES,
                _ => random.random_range(0..NAMES),
            };
            let request = request(&mut random, number, benches[0].machine.kv.revision());
            let [expected, found] = benches.each_mut().map(|bench| {
                let response = bench.apply(request.clone());
                bench.machine.finish_batch().unwrap();
                // Leaves some compactions unfinished at the reload.
                if step % 400 == 0 {
                    bench.machine.kv.compact_step(300, i64::MAX).unwrap();
                }
                format!("{response:?}")
            });
            assert_eq!(found, expected, "seed {seed}, step {step}");
            if step % 800 == 0 {
                benches[1].reopen();
                assert_same(&benches[0], &benches[1], seed);
            }
        }
        assert!(benches[0].machine.kv.counts().keys > 256, "seed {seed} fills only one chunk");
    }
}

#[test]
fn a_compaction_leaves_only_the_live_rows_even_after_a_second_tombstone() {
    use std::ops::{Bound::Unbounded, ControlFlow};

    let (mut bench, mut random) = (Bench::new(), StdRng::seed_from_u64(1));
    for step in 0..500 {
        drop(bench.apply(request(&mut random, step % 40, 1)));
    }
    bench.machine.finish_batch().unwrap();
    let (mut batch, revision) = (backend::WriteBatch::new(), bench.machine.kv.revision());
    for main in [revision + 1, revision + 2] {
        let key = crate::kv::Rev::new(main, 0).encode_tombstone().to_vec();
        batch.put(backend::Bucket::Key, key, "\n\x04gone");
    }
    bench.backend.write(batch).unwrap();
    bench.reopen();
    let put = Some(PutRequest { key: "last".into(), ..Default::default() });
    bench.apply(InternalRaftRequest { put, ..Default::default() }).unwrap();
    let compaction = Some(CompactionRequest { revision: revision + 3, physical: false });
    bench.apply(InternalRaftRequest { compaction, ..Default::default() }).unwrap();
    bench.machine.finish_batch().unwrap();
    while bench.machine.kv.compact_step(7, i64::MAX).unwrap() != CompactStep::Idle {}
    bench.reopen();
    let mut rows = 0;
    let mut count = |_: &[u8], _: &[u8]| {
        rows += 1;
        ControlFlow::Continue(())
    };
    bench.backend.scan(backend::Bucket::Key, Unbounded, Unbounded, &mut count).unwrap();
    assert_eq!(rows, read(&bench, 0, false).kvs.len());
}
