//! Tests starts after an unclean stop, which load the keys while the store is being checked.

use prost::Message;
use wire::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, PutRequest, RangeRequest};

use super::*;

const STORE: &str = "/data/member/kv/state.redb";
const LEASE: i64 = 7;
const KEYS: u64 = 500;

/// Creates a member with a complete log and [`KEYS`] leased keys, and leaves it as a crash would.
async fn crashed() -> SimDisk {
    let disk = SimDisk::new();
    let mut started = start_on(&disk, &[]).await.unwrap();
    grow(&mut started, KEYS + 2, false);
    let machine = &mut started.parts.machine;
    for index in 2..=KEYS + 2 {
        let mut request = InternalRaftRequest::default();
        if index == 2 {
            request.lease_grant = Some(LeaseGrantRequest { id: LEASE, ttl: 60 });
        } else {
            let key = format!("key-{index:04}").into();
            request.put = Some(PutRequest { key, lease: LEASE, ..Default::default() });
        }
        let entry = raftpb::Entry { data: Some(request.encode_to_vec().into()), ..entry(index) };
        machine.apply(&entry, &|_| true).unwrap().response.unwrap();
    }
    machine.finish_batch().unwrap();
    end(started);
    disk
}

fn keys(started: &Started) -> u64 {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    u64::try_from(started.parts.machine.kv.range(&all).unwrap().kvs.len()).unwrap()
}

#[tokio::test]
async fn an_intact_store_keeps_its_keys_and_leases() {
    let disk = crashed().await;
    let started = start_on(&disk, &[]).await.unwrap();
    assert_eq!(keys(&started), KEYS);
    assert_eq!(u64::try_from(started.parts.machine.lessor.keys(LEASE).len()), Ok(KEYS));
    let layout = config(Path::new(DATA), &[]);
    let note = Layout::new(&layout.data_dir, &layout.wal_dir).reading_note();
    assert!(!disk.exists(&note).unwrap());
}

/// The changed row still decodes, so only the checksums reveal the damage.
#[tokio::test]
async fn keys_from_a_damaged_store_are_discarded() {
    let disk = crashed().await;
    let content = disk::read(&disk, Path::new(STORE)).unwrap();
    let file = disk.open(Path::new(STORE), Open::Write).unwrap();
    for (offset, _) in (0..).zip(content.windows(8)).filter(|(_, found)| found == b"key-0100") {
        file.write_at(b"K", offset).unwrap();
    }
    let started = start_on(&disk, &[]).await.unwrap();
    assert_eq!(keys(&started), 0, "the log has yet to be replayed into an empty store");
    assert!(disk.exists(Path::new(&format!("{STORE}.damaged-1"))).unwrap());
}
