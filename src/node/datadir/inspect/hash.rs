//! Computes HashKV from a stopped member's store file, ours or a Go etcd's, without a server or its index.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    path::Path,
};

use backend::{Bucket, Inspection, Visit};
use base::Revision;
use bytes::Bytes;
use disk::Disk;
use prost::Message as _;
use wire::mvccpb::KeyValue;

use super::report::{Engine, Store};

/// Length of the row key of a deletion.
const TOMBSTONE_BYTES: usize = 18;

/// Returns the hash at `revision`, or `None` if the store is damaged or compacted beyond that
/// revision.
pub(super) fn hash_kv(disk: &dyn Disk, store: &Store, revision: i64) -> Option<u32> {
    let (path, compacted) = (Path::new(&store.path), store.compacted_revision.unwrap_or(0));
    if compacted > revision {
        return None;
    }
    let bounds = Bounds { compacted, revision };
    if store.engine == Engine::Redb {
        let file = Inspection::open(disk, path).ok()?;
        bounds.hash(&|visit| file.scan(Bucket::Key, visit).ok())
    } else {
        let file = bolt::Reader::open(disk, path).ok()?;
        bounds.hash(&|visit| file.scan(Bucket::Key.name().as_bytes(), visit).ok().map(drop))
    }
}

/// Visits the rows of the key bucket in order.
type Scan<'a> = &'a dyn Fn(&mut Visit<'_>) -> Option<()>;

struct Bounds {
    compacted: i64,
    revision: i64,
}

impl Bounds {
    /// Follows etcd's rules: see docs/internals/etcd-behaviour.md, "Hashes and snapshots".
    fn hash(&self, scan: Scan<'_>) -> Option<u32> {
        let live = if self.compacted > 0 { self.live_rows(scan)? } else { BTreeSet::new() };
        let mut hash = crc32c::crc32c(Bucket::Key.name().as_bytes());
        scan(&mut |row, value| {
            let main = main_revision(row);
            let is_compacted = main <= self.compacted && !live.is_empty() && !live.contains(row);
            let is_last_tombstone = main == self.compacted && row.len() == TOMBSTONE_BYTES;
            if main <= self.revision && !is_compacted && !is_last_tombstone {
                hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, row), value);
            }
            ControlFlow::Continue(())
        })?;
        Some(hash)
    }

    /// Returns the newest row of each key that exists at the revision.
    fn live_rows(&self, scan: Scan<'_>) -> Option<BTreeSet<Vec<u8>>> {
        let mut newest: BTreeMap<Bytes, Vec<u8>> = BTreeMap::new();
        scan(&mut |row, value| {
            if main_revision(row) <= self.revision {
                let key = KeyValue::decode(value).unwrap_or_default().key;
                if row.len() == TOMBSTONE_BYTES {
                    newest.remove(&key);
                } else {
                    newest.insert(key, row.to_vec());
                }
            }
            ControlFlow::Continue(())
        })?;
        Some(newest.into_values().collect())
    }
}

fn main_revision(row: &[u8]) -> i64 {
    Revision::of_row(row).map_or(0, Revision::get)
}
