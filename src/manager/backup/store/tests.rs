//! Tests of storing backups, with damaged files and power cuts.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
};

use disk::{Open, sim::SimDisk};
use sha2::{Digest, Sha256};

use super::*;
use crate::{
    BackupId, Content, Manifest, SnapshotFacts, Verified, deletion::LEFT_OVER_S, generate_key,
    manifest::SCHEMA, read_snapshot,
};

const SNAPSHOT: &str = "/scratch/snapshot.db";

/// A small snapshot as a member sends it.
fn snapshot(disk: &SimDisk) -> (SnapshotFacts, Content) {
    disk.create_dir_all("/scratch".as_ref()).unwrap();
    let path = Path::new(SNAPSHOT);
    let mut writer = bolt::Writer::create(disk, path).unwrap();
    writer.bucket(b"key").unwrap();
    for revision in 2..200_i64 {
        let key = [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
        writer.put(&key, format!("value {revision}").repeat(20).as_bytes()).unwrap();
    }
    writer.bucket(b"lease").unwrap();
    writer.put(&7_u64.to_be_bytes(), b"lease").unwrap();
    writer.finish().unwrap();
    let body = disk::read(disk, path).unwrap();
    let file = disk.open(path, Open::Write).unwrap();
    file.write_at(&Sha256::digest(&body), body.len() as u64).unwrap();
    file.sync().unwrap();
    disk.sync_dir("/scratch".as_ref()).unwrap();
    read_snapshot(disk, path).unwrap()
}

fn draft(at_s: u64, taken: (SnapshotFacts, Content)) -> Manifest {
    let (facts, snapshot) = taken;
    Manifest {
        schema: SCHEMA,
        id: BackupId { epoch: 1, revision: facts.revision, at_s },
        cluster: "shop".to_owned(),
        uuid: "0e88c01b-0ee3-4415-bd33-edbf5ddc6bad".to_owned(),
        node: "n2".to_owned(),
        facts,
        keys: None,
        hash: None,
        confirmed_by: None,
        snapshot,
        stored: Content::default(),
        build: "0.1.0".to_owned(),
        manual: false,
        pinned: false,
        unmanaged: None,
        recipients: Vec::new(),
    }
}

fn store(disk: &SimDisk) -> Store {
    let (cluster, uuid) = ("shop", "0e88c01b-0ee3-4415-bd33-edbf5ddc6bad");
    Store::new(Arc::new(disk.clone()), "/backups".as_ref(), cluster, uuid)
}

#[test]
fn a_stored_backup_is_listed_and_unpacks_unchanged() {
    let disk = SimDisk::new();
    let (facts, content) = snapshot(&disk);
    assert_eq!((facts.revision, facts.rows, facts.leases), (199, 198, 1));
    let store = store(&disk);
    assert_eq!(store.dir(), Path::new("/backups/shop-0e88c01b"));
    assert_eq!(store.list().unwrap(), []);
    let manifest = store.put(SNAPSHOT.as_ref(), draft(5, (facts, content)), "h1").unwrap();
    assert!(manifest.stored.bytes * 4 < manifest.snapshot.bytes, "{manifest:?}");
    let verified = Verified::new(9);
    store.note_verified(manifest.id, &verified).unwrap();
    let listed = store.list().unwrap();
    let (id, verified) = (manifest.id, Some(verified));
    assert_eq!(listed, [Backup { verified, ..Backup::unverified(manifest.clone()) }]);
    store.unpack(&manifest, "/scratch/out.db".as_ref()).unwrap();
    let read = |path: &str| disk::read(&disk, path.as_ref()).unwrap();
    assert_eq!(read("/scratch/out.db"), read(SNAPSHOT));
    let again = store.unpack(&manifest, "/scratch/out.db".as_ref()).unwrap_err();
    assert_eq!(again.kind(), ErrorKind::AlreadyExists);
    let found = stores_in(&store.disk, "/backups".as_ref(), None).unwrap();
    assert_eq!(found.len(), 1);
    store.remove(id).unwrap();
    assert_eq!((store.list().unwrap(), store.names().unwrap()), (vec![], BTreeMap::new()));
}

#[test]
fn an_unreadable_directory_is_skipped_only_if_it_is_of_another_cluster() {
    let disk = SimDisk::new();
    let taken = snapshot(&disk);
    let store = store(&disk);
    let id = store.put(SNAPSHOT.as_ref(), draft(5, taken), "h1").unwrap().id;
    let add_unreadable = |name: &str| {
        let dir = Path::new("/backups").join(name);
        disk.create_dir_all(&dir).unwrap();
        disk.fail_open(&dir);
    };
    let find = |cluster| stores_in(&store.disk, "/backups".as_ref(), cluster).unwrap();
    let found = || find(None).into_iter().collect::<io::Result<Vec<_>>>().map(|all| all.len());
    let readable = |cluster| Vec::from_iter(find(Some(cluster)).iter().map(Result::is_ok));
    add_unreadable("lost+found");
    add_unreadable("other-0123abcd");
    assert_eq!(found().unwrap(), 1);
    assert_eq!([readable("shop"), readable("other")], [vec![true], vec![true, false]]);
    let successor = format!("{}-0123abcd", cluster_of(store.directory_name()).unwrap());
    add_unreadable(&successor);
    assert!(found().unwrap_err().to_string().contains(&successor));
    assert_eq!(readable("shop"), [true, false], "the readable one is still found");
    store.remove(id).unwrap();
    assert!(found().is_err(), "the destination must not look empty");
}

#[test]
fn flipped_bits_and_truncation_are_detected_and_leave_no_output() {
    damage_is_found(Keyring::default());
    damage_is_found(Keyring::parse(&generate_key().0).unwrap());
}

fn damage_is_found(keyring: Keyring) {
    let disk = SimDisk::new();
    let taken = snapshot(&disk);
    let store = store(&disk).with_keyring(keyring);
    let manifest = store.put(SNAPSHOT.as_ref(), draft(5, taken), "h1").unwrap();
    let path = store.path(&manifest.file_name()).unwrap();
    let file = disk.open(&path, Open::Write).unwrap();
    for at in (0..manifest.stored.bytes).step_by(97) {
        let mut byte = [0];
        file.read_at(&mut byte, at).unwrap();
        file.write_at(&[byte[0] ^ 4], at).unwrap();
        let refused = store.unpack(&manifest, "/scratch/out.db".as_ref()).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::InvalidData, "byte {at}: {refused}");
        assert!(refused.to_string().contains(&manifest.id.to_string()), "{refused}");
        assert!(!disk.exists("/scratch/out.db".as_ref()).unwrap());
        file.write_at(&byte, at).unwrap();
    }
    file.write_at(b"more", manifest.stored.bytes).unwrap();
    assert!(store.unpack(&manifest, "/scratch/out.db".as_ref()).is_err());
    file.set_len(manifest.stored.bytes - 1).unwrap();
    assert!(store.unpack(&manifest, "/scratch/out.db".as_ref()).is_err());
    let error = store.list().unwrap().remove(0).manifest.unwrap_err();
    assert!(error.contains("bytes instead of"), "{error}");
    let path = store.path(&format!("{}{MANIFEST}", manifest.id)).unwrap();
    disk.open(&path, Open::Write).unwrap().write_at(b"x", 90).unwrap();
    assert!(store.list().unwrap()[0].manifest.is_err());
}

/// A power cut at any step leaves the earlier backups intact and the new one complete or
/// absent. The next attempt succeeds.
#[test]
fn an_interrupted_backup_is_complete_or_absent() {
    for steps in 0.. {
        let disk = SimDisk::new();
        let taken = snapshot(&disk);
        let store = store(&disk);
        let first = store.put(SNAPSHOT.as_ref(), draft(5, taken.clone()), "h1").unwrap();
        disk.power_off_after(steps);
        let is_done = store.put(SNAPSHOT.as_ref(), draft(6, taken.clone()), "h1").is_ok();
        disk.crash(steps);
        let listed = store.list().unwrap();
        for backup in &listed {
            let manifest = backup.manifest.as_ref().expect("a whole one");
            store.check(manifest).unwrap();
        }
        assert!(listed.iter().any(|it| it.id == first.id), "after {steps} steps");
        assert!(!is_done || listed.len() == 2, "after {steps} steps");
        let next = store.put(SNAPSHOT.as_ref(), draft(7, taken.clone()), "h1").unwrap();
        store.put(SNAPSHOT.as_ref(), draft(7 + 2 * LEFT_OVER_S, taken), "h1").unwrap();
        store.clear().unwrap();
        let ids: std::collections::BTreeSet<_> =
            store.list().unwrap().into_iter().map(|it| it.id).collect();
        assert!(ids.contains(&next.id));
        let of_none =
            store.names().unwrap().into_keys().find(|name| {
                id_of(name).is_none_or(|id| !ids.contains(&id)) || name.contains(PART)
            });
        assert_eq!(of_none, None, "after {steps} steps");
        if is_done {
            assert!(steps > 5, "{steps}");
            return;
        }
    }
}

#[test]
fn the_plain_size_of_a_delta_is_known_with_or_without_a_recorded_size() {
    let disk = SimDisk::new();
    let writes = crate::fixture::history(&vec![vec![(1, 0, false)]; 9]);
    let (store, _) = crate::fixture::recorded(&disk, &writes, 2, 2);
    let (id, _) = store.deltas().unwrap()[0];
    let plain = zstd::decode_all(store.load_delta(id).unwrap().content()).unwrap();
    assert_eq!(store.plain_delta_bytes(id).unwrap(), plain.len() as u64);
    store.replace_file(&id.to_string(), zstd::encode_all(&*plain, 1).unwrap()).unwrap();
    assert_eq!(store.plain_delta_bytes(id).unwrap(), plain.len() as u64);
}
