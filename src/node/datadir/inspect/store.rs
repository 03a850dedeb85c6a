//! Reads a stopped member's backend, ours or a Go etcd's, without modifying it.

use std::{ops::ControlFlow, path::Path};

use backend::{Bucket, InspectError, Inspection};
use base::{MemberId, Revision};
use bolt::BoltError;
use disk::Disk;
use prost::Message as _;
use wire::etcdserverpb::{AlarmMember, AlarmType};

use super::report::{Alarm, Engine, Integrity, Member, Membership, Store};

/// The buckets that describe the member and its cluster. They do not grow with the keys.
const METADATA: [Bucket; 5] =
    [Bucket::Meta, Bucket::Members, Bucket::MembersRemoved, Bucket::Cluster, Bucket::Alarm];

/// Values collected from the backend's rows.
#[derive(Debug, Default)]
pub(super) struct Facts {
    consistent_index: Option<u64>,
    term: Option<u64>,
    compacted: Option<i64>,
    revision: Option<i64>,
    key_rows: u64,
    leases: u64,
    alarms: Vec<Alarm>,
    members: Vec<Member>,
    removed: Vec<String>,
    version: Option<String>,
    /// Descriptions of rows that cannot be decoded.
    malformed: Vec<String>,
}

impl Facts {
    fn take(&mut self, bucket: Bucket, key: &[u8], value: &[u8]) {
        match bucket {
            Bucket::Meta => self.take_meta(key, value),
            Bucket::Key => self.take_key(key),
            Bucket::Lease => self.leases += 1,
            Bucket::Alarm => match AlarmMember::decode(key) {
                Ok(alarm) => self.alarms.push(Alarm {
                    member_id: MemberId::new(alarm.member_id).to_string(),
                    kind: AlarmType::try_from(alarm.alarm)
                        .map_or("unknown", |kind| kind.as_str_name())
                        .to_owned(),
                }),
                Err(error) => self.malformed.push(format!("an alarm: {error}")),
            },
            Bucket::Members => match state::Member::from_json(value) {
                Ok(member) => self.members.push(super::member(member)),
                Err(error) => self.malformed.push(format!("a member: {error}")),
            },
            Bucket::MembersRemoved => self.removed.push(String::from_utf8_lossy(key).into_owned()),
            Bucket::Cluster if key == b"clusterVersion" => {
                self.version = Some(String::from_utf8_lossy(value).into_owned());
            }
            Bucket::Cluster | Bucket::Auth | Bucket::AuthRoles | Bucket::AuthUsers => {}
        }
    }

    fn take_meta(&mut self, key: &[u8], value: &[u8]) {
        let number = || value.try_into().ok().map(u64::from_be_bytes);
        match key {
            b"consistent_index" => self.consistent_index = number(),
            b"term" => self.term = number(),
            b"finishedCompactRev" | b"scheduledCompactRev" => {
                self.compacted = self.compacted.max(main_revision(value));
            }
            _ => {}
        }
    }

    fn take_key(&mut self, key: &[u8]) {
        self.key_rows += 1;
        match main_revision(key) {
            Some(revision) => self.revision = self.revision.max(Some(revision)),
            None => self.malformed.push("a row key of the key space".to_owned()),
        }
    }

    /// An empty key space has revision 1. A compaction may have removed the newest rows.
    fn revision(&self) -> i64 {
        self.revision.max(self.compacted).unwrap_or_default().max(1)
    }

    pub(super) fn consistent_index(&self) -> Option<u64> {
        self.consistent_index
    }

    pub(super) fn membership(self) -> Membership {
        let Self { members, removed, version, .. } = self;
        Membership { source: "backend", cluster_version: version, members, removed }
    }
}

fn main_revision(key: &[u8]) -> Option<i64> {
    Revision::of_row(key).map(Revision::get)
}

/// Reads only the metadata. `None` if that fails, or if the file needs a repair.
pub(super) fn glance(
    disk: &dyn Disk,
    engine: Engine,
    path: &Path,
) -> Option<(Store, Option<Facts>)> {
    let mut facts = Facts::default();
    for bucket in METADATA {
        let visit = &mut |key: &[u8], value: &[u8]| {
            facts.take(bucket, key, value);
            ControlFlow::Continue(())
        };
        match engine {
            Engine::Redb => backend::scan_unverified(disk, path, bucket, visit).ok()?,
            Engine::Bbolt => {
                bolt::Reader::open(disk, path).ok()?.scan(bucket.name().as_bytes(), visit).ok()?;
            }
        }
    }
    let store = Store {
        integrity: Integrity::UNCHECKED,
        consistent_index: facts.consistent_index,
        term: facts.term,
        compacted_revision: facts.compacted,
        alarms: std::mem::take(&mut facts.alarms),
        ..blank(engine, path)
    };
    facts.malformed.is_empty().then_some((store, Some(facts)))
}

/// Inspects the redb file of `etcd-node`.
pub(super) fn inspect_redb(disk: &dyn Disk, path: &Path) -> (Store, Option<Facts>) {
    let mut store = blank(Engine::Redb, path);
    match read_redb(disk, path, &mut store) {
        Ok(facts) => finish(store, facts),
        Err(InspectError::Absent) => (store, None),
        Err(InspectError::Unreadable(error)) => {
            store.integrity = Integrity::unreadable(error.to_string());
            (store, None)
        }
        Err(InspectError::Corrupt(what)) => {
            store.integrity = Integrity::corrupt(path, what);
            (store, None)
        }
    }
}

fn read_redb(disk: &dyn Disk, path: &Path, store: &mut Store) -> Result<Facts, InspectError> {
    let inspection = Inspection::open(disk, path)?;
    store.bytes = Some(inspection.used_bytes);
    store.in_use_bytes = Some(inspection.in_use_bytes.min(inspection.used_bytes));
    store.needs_repair = Some(inspection.needs_repair);
    let mut facts = Facts::default();
    for bucket in METADATA {
        inspection.scan(bucket, &mut |key, value| {
            facts.take(bucket, key, value);
            ControlFlow::Continue(())
        })?;
    }
    let (rows, last) = inspection.extent(Bucket::Key)?;
    facts.key_rows = rows;
    (facts.leases, _) = inspection.extent(Bucket::Lease)?;
    facts.revision = last.as_deref().and_then(main_revision);
    Ok(facts)
}

/// Inspects a Go etcd's bbolt file. Its pages have no checksums, so only their structure can be
/// checked.
pub(super) fn inspect_bolt(disk: &dyn Disk, path: &Path) -> (Store, Option<Facts>) {
    let mut store = blank(Engine::Bbolt, path);
    let mut facts = Facts::default();
    let mut in_use = 0_u64;
    let read = bolt::Reader::open(disk, path).and_then(|reader| {
        reader.scan_all(&mut |bucket, key, value| {
            let row = key.len().saturating_add(value.len());
            in_use = in_use.saturating_add(u64::try_from(row).unwrap_or(u64::MAX));
            if let Some(bucket) = Bucket::from_name(bucket) {
                facts.take(bucket, key, value);
            }
            ControlFlow::Continue(())
        })
    });
    let len = disk.open(path, disk::Open::Read).and_then(|file| file.len());
    store.bytes = len.ok();
    match read {
        Ok(()) => {
            store.in_use_bytes = Some(in_use);
            store.needs_repair = Some(false);
            finish(store, facts)
        }
        Err(BoltError::Read { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
            (store, None)
        }
        Err(error @ BoltError::Read { .. }) => {
            store.integrity = Integrity::unreadable(base::ErrorChain(&error).to_string());
            (store, None)
        }
        Err(error) => {
            store.integrity = Integrity::corrupt(path, error.to_string());
            (store, None)
        }
    }
}

fn blank(engine: Engine, path: &Path) -> Store {
    Store {
        integrity: Integrity::ABSENT,
        engine,
        path: path.display().to_string(),
        bytes: None,
        in_use_bytes: None,
        needs_repair: None,
        consistent_index: None,
        term: None,
        revision: None,
        compacted_revision: None,
        hash: None,
        key_rows: None,
        leases: None,
        alarms: Vec::new(),
    }
}

fn finish(store: Store, mut facts: Facts) -> (Store, Option<Facts>) {
    let integrity = match facts.malformed.first() {
        None => Integrity::INTACT,
        Some(first) => {
            Integrity::corrupt(Path::new(&store.path), format!("malformed row: {first}"))
        }
    };
    let store = Store {
        integrity,
        consistent_index: facts.consistent_index,
        term: facts.term,
        revision: Some(facts.revision()),
        compacted_revision: facts.compacted,
        key_rows: Some(facts.key_rows),
        leases: Some(facts.leases),
        alarms: std::mem::take(&mut facts.alarms),
        ..store
    };
    (store, Some(facts))
}
