//! Histories of a key space, with their snapshots, backups and deltas, for tests.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use bytes::Bytes;
use disk::{Disk as _, sim::SimDisk};
use prost::Message;
use wire::{
    leasepb::Lease,
    mvccpb::{Event, KeyValue, event::EventType},
};

use crate::{
    BackupId, Content, Manifest, Recording, SnapshotFacts, Store,
    delta::{revision_of, row_of},
    read_snapshot,
    snapshot::append_digest,
};

/// One change: its key, its lease, and whether the key is deleted.
pub(crate) type Change = (u8, u8, bool);

/// Returns the watch events that these transactions produce, one entry per revision.
pub(crate) fn history(transactions: &[Vec<Change>]) -> Vec<Vec<Event>> {
    let mut keys: BTreeMap<u8, KeyValue> = BTreeMap::new();
    let mut reported = Vec::new();
    for changes in transactions {
        let mod_revision = i64::try_from(reported.len()).unwrap() + 2;
        let mut events: Vec<Event> = Vec::new();
        for (name, lease, deletes) in changes {
            let key = Bytes::from(vec![b'k', *name]);
            if events.iter().any(|event| event.kv.as_ref().is_some_and(|kv| kv.key == key)) {
                continue;
            }
            if *deletes {
                if keys.remove(name).is_some() {
                    let kv = Some(KeyValue { key, mod_revision, ..KeyValue::default() });
                    events.push(Event { r#type: EventType::Delete.into(), kv, prev_kv: None });
                }
                continue;
            }
            let before = keys.get(name).cloned();
            let kv = KeyValue {
                key,
                create_revision: before.as_ref().map_or(mod_revision, |it| it.create_revision),
                mod_revision,
                version: before.map_or(1, |it| it.version + 1),
                value: vec![*lease; 9].into(),
                lease: i64::from(*lease % 4),
            };
            keys.insert(*name, kv.clone());
            events.push(Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv: None });
        }
        if !events.is_empty() {
            reported.push(events);
        }
    }
    reported
}

/// The snapshot that a member sends at a revision.
pub(crate) fn snapshot(disk: &SimDisk, history: &[Vec<Event>], revision: i64, path: &Path) {
    let mut writer = bolt::Writer::create(disk, path).unwrap();
    writer.bucket(b"key").unwrap();
    let mut keys = BTreeMap::new();
    for events in history.iter().filter(|events| revision_of(&events[0]) <= revision) {
        for (sub, event) in (0_i64..).zip(events) {
            let (is_deletion, value) = row_of(event);
            let mut row = revision_of(event).to_be_bytes().to_vec();
            row.push(b'_');
            row.extend(sub.to_be_bytes());
            row.extend(is_deletion.then_some(b't'));
            writer.put(&row, &value).unwrap();
            let kv = event.kv.clone().unwrap();
            keys.insert(kv.key, kv.lease);
        }
    }
    writer.bucket(b"lease").unwrap();
    let mut leases: Vec<i64> = keys.into_values().filter(|lease| *lease != 0).collect();
    leases.sort_unstable();
    leases.dedup();
    for id in leases {
        let lease = Lease { id, ttl: 60 + id, remaining_ttl: 0 };
        writer.put(&id.to_be_bytes(), &lease.encode_to_vec()).unwrap();
    }
    writer.bucket(b"meta").unwrap();
    writer.finish().unwrap();
    append_digest(disk, path).unwrap();
}

pub(crate) fn backup(
    disk: &SimDisk,
    store: &Store,
    history: &[Vec<Event>],
    revision: i64,
) -> Manifest {
    snapshot(disk, history, revision, "/scratch/base".as_ref());
    let (facts, snapshot) = read_snapshot(disk, "/scratch/base".as_ref()).unwrap();
    let id = BackupId { epoch: 1, revision: facts.revision, at_s: 1 };
    store.put("/scratch/base".as_ref(), Manifest { facts, snapshot, ..draft(id) }, "h1").unwrap()
}

/// The manifest of a confirmed backup without content.
pub(crate) fn draft(id: BackupId) -> Manifest {
    Manifest {
        schema: 1,
        id,
        cluster: "c".to_owned(),
        uuid: "0e88c01b-0ee3".to_owned(),
        node: "n1".to_owned(),
        facts: SnapshotFacts {
            revision: id.revision,
            rows: 0,
            leases: 0,
            puts: Some(0),
            auth_revision: 0,
            auth_enabled: None,
            v2: None,
        },
        keys: None,
        hash: None,
        confirmed_by: Some(vec!["n2".to_owned()]),
        snapshot: Content::default(),
        stored: Content::default(),
        build: String::new(),
        manual: false,
        pinned: false,
        unmanaged: None,
        recipients: Vec::new(),
    }
}

/// Creates a store with a backup at revision `base` and deltas of all later revisions, each of
/// about `size` events.
pub(crate) fn recorded(
    disk: &SimDisk,
    history: &[Vec<Event>],
    base: i64,
    size: usize,
) -> (Store, Manifest) {
    disk.create_dir_all("/scratch".as_ref()).unwrap();
    let store = Store::new(Arc::new(disk.clone()), "/b".as_ref(), "c", "0e88c01b-0ee3");
    let manifest = backup(disk, &store, history, base);
    let (_, end) = store.ends().unwrap()[0];
    let mut recording = Recording::new(end, 4000);
    assert_eq!(recording.resume(), end.revision);
    let since = history.iter().flatten().filter(|event| revision_of(event) >= end.revision);
    let since: Vec<Event> = since.cloned().collect();
    let add = |recording: &mut Recording| {
        if let Some(mut delta) = recording.take() {
            for part in &mut delta.parts {
                part.leases =
                    (1..4).map(|id| Lease { id, ttl: 60 + id, remaining_ttl: 0 }).collect();
            }
            store.add_delta(delta, 1, "h1").unwrap();
        }
    };
    for (at, events) in since.chunks(size).enumerate() {
        let next = since.get((at + 1) * size).map(revision_of);
        let more = next.is_some() && next == events.last().map(revision_of);
        let at_ms = 5000 + 500 * u64::try_from(at).unwrap();
        recording.complete_until(at_ms - 400);
        recording.add(events.to_vec(), more, at_ms).unwrap();
        add(&mut recording);
    }
    (store, manifest)
}
