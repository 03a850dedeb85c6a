//! The model of etcd's keys and leases, with their whole history. It is written independently of
//! the product's replay of deltas, which it checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::ControlFlow,
    path::Path,
};

use bytes::Bytes;
use disk::{Disk, sim::SimDisk};
use prost::Message as _;
use tokio::time::Instant;
use verdict::KeysHash;
use wire::{
    leasepb::Lease,
    mvccpb::{Event, KeyValue, event::EventType},
};

/// One version of a key. A deletion has version 0.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Row {
    pub(crate) pair: KeyValue,
    /// The position within its revision.
    sub: i64,
}

impl Row {
    const fn is_deletion(&self) -> bool {
        self.pair.version == 0
    }

    pub(crate) fn event(&self) -> Event {
        let kind = if self.is_deletion() { EventType::Delete } else { EventType::Put };
        Event { r#type: kind.into(), kv: Some(self.pair.clone()), prev_kv: None }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct KeySpace {
    /// In order. The model keeps the rows that a compaction has removed.
    pub(crate) rows: Vec<Row>,
    pub(crate) revision: i64,
    /// -1 before the first compaction.
    pub(crate) compacted: i64,
    /// The granted TTL of each lease.
    pub(crate) leases: BTreeMap<i64, i64>,
    /// The leases whose TTL a recorder had a reason to miss.
    pub(crate) unknown_ttls: BTreeSet<i64>,
    /// When each revision was acknowledged.
    pub(crate) written: BTreeMap<i64, Instant>,
}

impl Default for KeySpace {
    fn default() -> Self {
        Self {
            rows: Vec::new(),
            revision: 1,
            compacted: -1,
            leases: BTreeMap::new(),
            unknown_ttls: BTreeSet::new(),
            written: BTreeMap::new(),
        }
    }
}

/// Lease IDs are never reused, so an ID determines the TTL.
pub(crate) const fn ttl_of(lease: i64) -> i64 {
    60 + lease
}

impl KeySpace {
    /// Commits one transaction. A key without a value and a lease is deleted.
    pub(crate) fn commit(&mut self, changes: BTreeMap<Bytes, Option<(Bytes, i64)>>) {
        let (live, mod_revision) = (self.content_at(self.revision), self.revision + 1);
        let pairs = changes.into_iter().filter_map(|(key, change)| {
            let before = live.get(&key);
            let deletion = KeyValue { key, mod_revision, ..KeyValue::default() };
            let Some((value, lease)) = change else { return before.map(|_| deletion) };
            let (create_revision, version) =
                before.map_or((mod_revision, 1), |it| (it.create_revision, it.version + 1));
            Some(KeyValue { create_revision, version, value, lease, ..deletion })
        });
        let rows = Vec::from_iter(pairs.zip(0..).map(|(pair, sub)| Row { pair, sub }));
        if !rows.is_empty() {
            self.rows.extend(rows);
            self.revision = mod_revision;
            self.written.insert(mod_revision, Instant::now());
        }
    }

    pub(crate) fn content_at(&self, revision: i64) -> BTreeMap<Bytes, KeyValue> {
        let rows = self.stored(revision, revision);
        rows.into_iter().map(|it| (it.pair.key.clone(), it.pair)).collect()
    }

    /// The rows up to `revision` that remain after a compaction.
    pub(crate) fn stored(&self, revision: i64, compacted: i64) -> Vec<Row> {
        let mut superseded = BTreeSet::new();
        let rows = self.rows.iter().rev().filter(|it| it.pair.mod_revision <= revision);
        let kept = rows.filter(|it| {
            it.pair.mod_revision > compacted || superseded.insert(&it.pair.key) && !it.is_deletion()
        });
        let mut kept = Vec::from_iter(kept.cloned());
        kept.reverse();
        kept
    }

    pub(crate) fn hash(&self, revision: i64, compacted: i64) -> KeysHash {
        let rows = self.stored(revision, compacted);
        let hash =
            rows.iter().fold(0, |hash, it| crc32c::crc32c_append(hash, &it.pair.encode_to_vec()));
        KeysHash { hash, compact_revision: compacted }
    }

    /// The key space of a member that has stored wrong values since a revision.
    pub(crate) fn corrupted(&self, since: i64) -> Self {
        let mut wrong = self.clone();
        for row in
            wrong.rows.iter_mut().filter(|it| it.pair.mod_revision >= since && !it.is_deletion())
        {
            row.pair.value = Bytes::from_static(b"corrupt");
        }
        wrong
    }

    /// The key space of a member that lacks the revisions after this one.
    pub(crate) fn until(&self, revision: i64) -> Self {
        let (mut earlier, revision) = (self.clone(), revision.min(self.revision));
        earlier.rows.retain(|it| it.pair.mod_revision <= revision);
        let leases = self.leases_at(revision);
        Self { revision, compacted: self.compacted.min(revision), leases, ..earlier }
    }

    /// The current leases, and those that keys had at this revision.
    fn leases_at(&self, revision: i64) -> BTreeMap<i64, i64> {
        let attached = self.content_at(revision).into_values().map(|it| it.lease);
        let attached = attached.filter(|it| *it != 0).map(|it| (it, ttl_of(it)));
        self.leases.clone().into_iter().chain(attached).collect()
    }

    /// The start of a new generation, whose revision has been raised by `bump`.
    pub(crate) fn restarted(&self, revision: i64, bump: i64) -> Self {
        let leases = self.leases_at(revision);
        let substituted = self.leases.iter().filter(|it| *it.1 == backup::SUBSTITUTE_TTL);
        let (rows, revision) = (self.stored(revision, revision), revision + bump);
        Self {
            rows,
            revision,
            compacted: revision,
            leases,
            unknown_ttls: BTreeSet::from_iter(substituted.map(|it| *it.0)),
            written: [(revision, Instant::now())].into(),
        }
    }

    /// The file that a member sends as its snapshot.
    pub(crate) fn snapshot(&self) -> Bytes {
        let (disk, path) = (SimDisk::new(), Path::new("/snapshot"));
        let name = |revision: i64, sub: i64| {
            [&revision.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat()
        };
        let mut writer = bolt::Writer::create(&disk, path).unwrap();
        writer.bucket(b"key").unwrap();
        for row in self.stored(self.revision, self.compacted) {
            let (mut name, mut pair) = (name(row.pair.mod_revision, row.sub), row.pair.clone());
            if row.is_deletion() {
                name.push(b't');
                pair.mod_revision = 0;
            }
            writer.put(&name, &pair.encode_to_vec()).unwrap();
        }
        writer.bucket(b"lease").unwrap();
        for (&id, &ttl) in &self.leases {
            writer
                .put(&id.to_be_bytes(), &Lease { id, ttl, remaining_ttl: 0 }.encode_to_vec())
                .unwrap();
        }
        writer.bucket(b"meta").unwrap();
        if self.compacted > 0 {
            writer.put(b"finishedCompactRev", &name(self.compacted, 0)).unwrap();
        }
        writer.finish().unwrap();
        backup::seal_database(&disk, path).unwrap();
        disk::read(&disk, path).unwrap().into()
    }

    /// What a member would hold after a restore from a snapshot file.
    pub(crate) fn read(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let number = |bytes: &[u8]| i64::from_be_bytes(bytes[..8].try_into().unwrap());
        let mut found = Self::default();
        let reader = bolt::Reader::open(disk, path).map_err(io::Error::other)?;
        let scan = |bucket: &[u8], see: &mut dyn FnMut(&[u8], &[u8])| {
            let scanned = reader.scan(bucket, &mut |name, value| {
                see(name, value);
                ControlFlow::Continue(())
            });
            scanned.map_err(io::Error::other)
        };
        scan(b"key", &mut |name, value| {
            let pair = KeyValue { mod_revision: number(name), ..KeyValue::decode(value).unwrap() };
            found.revision = pair.mod_revision;
            found.rows.push(Row { pair, sub: number(&name[9..]) });
        })?;
        scan(b"lease", &mut |name, value| {
            found.leases.insert(number(name), Lease::decode(value).unwrap().ttl);
        })?;
        scan(b"meta", &mut |name, value| {
            if name == b"finishedCompactRev" {
                found.compacted = number(value);
            }
        })?;
        found.revision = found.revision.max(found.compacted);
        Ok(found)
    }

    /// How a restored member differs from this history at `revision`.
    pub(crate) fn difference(&self, revision: i64, restored: &Self) -> Option<String> {
        let (expected, found) = (self.content_at(revision), restored.content_at(restored.revision));
        if (restored.revision, self.revision >= revision) != (revision, true) {
            return Some(format!(
                "it has revision {}, and the cluster reached {}",
                restored.revision, self.revision
            ));
        }
        if let Some(key) =
            expected.keys().chain(found.keys()).find(|it| expected.get(*it) != found.get(*it))
        {
            return Some(format!("key {key:?} differs"));
        }
        let lacks = |id: &i64| {
            let may_be_unknown = self.unknown_ttls.contains(id) || !self.leases.contains_key(id);
            let is_right =
                |ttl| ttl == ttl_of(*id) || may_be_unknown && ttl == backup::SUBSTITUTE_TTL;
            !restored.leases.get(id).copied().is_some_and(is_right)
        };
        let lease = found.values().map(|it| it.lease).filter(|it| *it != 0).find(lacks)?;
        Some(format!("lease {lease} has the TTL {:?}", restored.leases.get(&lease)))
    }
}
