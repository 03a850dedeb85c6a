//! Compares a composed snapshot with a manifest, without starting a member on it.

use std::{io, ops::ControlFlow, path::Path};

use base::Revision;
use disk::Disk;
use prost::Message as _;
use wire::mvccpb::KeyValue;

use super::superseded::{Origin, RowKeys};
use crate::{
    manifest::Manifest,
    snapshot::{bolt_error, is_tombstone},
};

/// Whether a snapshot has the revision, the number of keys and the hash that the cluster reported
/// for a backup. `false` proves no difference: the manifest may lack a value, and etcd's releases
/// differ in the rows that they hash around a compaction.
pub fn has_keys_of(disk: &dyn Disk, snapshot: &Path, manifest: &Manifest) -> io::Result<bool> {
    let (Some(keys), Some(hash)) = (manifest.keys, manifest.hash) else { return Ok(false) };
    let reader = bolt::Reader::open(disk, snapshot).map_err(bolt_error)?;
    let mut rows = RowKeys::new(disk, snapshot.parent().unwrap_or(snapshot));
    for_each_row(&reader, |row, value| {
        let origin = if is_tombstone(row) { Origin::Deletion } else { Origin::Put };
        rows.push(&KeyValue::decode(value)?.key, origin)
    })?;
    let mut superseded = rows.superseded()?;
    let (mut revision, mut count, mut checksum) = (0, 0, crc32c::crc32c(b"key"));
    for_each_row(&reader, |row, value| {
        let is_current = !superseded.skips_next();
        revision = Revision::of_row(row).map_or(0, Revision::get);
        count += u64::from(is_current);
        // etcd's `HashKV` also omits a row that survived the compaction and was overwritten later.
        if is_current || revision > hash.compact_revision {
            checksum = crc32c::crc32c_append(crc32c::crc32c_append(checksum, row), value);
        }
        Ok(())
    })?;
    Ok((revision, count, checksum) == (manifest.facts.revision, keys, hash.hash))
}

fn for_each_row(
    reader: &bolt::Reader,
    mut visit: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut visited = Ok(());
    let scanned = reader.scan(b"key", &mut |row, value| {
        visited = visit(row, value);
        if visited.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    scanned.map_err(bolt_error)?;
    visited
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::sim::SimDisk;

    use super::*;
    use crate::{
        KeysHash, Store,
        fixture::{backup, history, snapshot},
    };

    #[test]
    fn another_value_count_or_compaction_is_no_match() {
        let (disk, right, wrong) =
            (SimDisk::new(), Path::new("/scratch/a"), Path::new("/scratch/b"));
        disk.create_dir_all("/scratch".as_ref()).unwrap();
        let writes =
            |value| history(&[(1, 0, false), (1, value, false), (2, 0, false)].map(|it| vec![it]));
        let store = Store::new(Arc::new(disk.clone()), "/b".as_ref(), "c", "0e88c01b");
        let manifest = backup(&disk, &store, &writes(0), 4);
        snapshot(&disk, &writes(0), 4, right);
        snapshot(&disk, &writes(4), 4, wrong);
        let mut rows = Vec::new();
        let collect = |row: &[u8], value: &[u8]| {
            rows.push([row, value].concat());
            Ok(())
        };
        for_each_row(&bolt::Reader::open(&disk, right).unwrap(), collect).unwrap();
        // A compaction at revision 3 removes the first row.
        rows[0] = b"key".to_vec();
        let matches = |path, keys, compact_revision| {
            let hash = Some(KeysHash { hash: crc32c::crc32c(&rows.concat()), compact_revision });
            has_keys_of(&disk, path, &Manifest { keys: Some(keys), hash, ..manifest.clone() })
                .unwrap()
        };
        assert!(matches(right, 2, 3) && matches(right, 2, 2));
        assert_eq!([matches(wrong, 2, 3), matches(right, 3, 3), matches(right, 2, 1)], [false; 3]);
    }
}
