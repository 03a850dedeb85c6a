//! The bucket in which a snapshot carries the keys of API v2, which etcd keeps outside its database.
//!
//! The first row repeats the database's consistent index, and the others hold the content in pieces.
//! `etcdutl snapshot restore` keeps buckets that it does not know, so later snapshots of that cluster
//! contain an outdated copy. They have another consistent index, and their copy is ignored.

use std::{ops::ControlFlow, path::Path};

use disk::Disk;

use crate::{BoltError, Reader, Writer};

/// Sorts after all of etcd's buckets.
const NAME: &[u8] = b"v2Keys";
const CHUNK_BYTES: usize = 64 << 10;

/// Returns the content of the bucket, unless it is absent or outdated.
///
/// # Errors
/// `Read` or `Damaged`.
pub fn read(reader: &Reader) -> Result<Option<Vec<u8>>, BoltError> {
    let (mut index, mut content) = (None, Vec::new());
    reader.scan(NAME, &mut |_, value| {
        match index {
            None => index = Some(value.to_vec()),
            Some(_) => content.extend_from_slice(value),
        }
        ControlFlow::Continue(())
    })?;
    let Some(index) = index else { return Ok(None) };
    Ok((index == consistent_index(reader)?).then_some(content))
}

/// Adds the bucket to a database whose `consistent_index` row has the given value.
///
/// # Errors
/// `Write`, or `Order` if a later bucket has been written.
pub fn write(writer: &mut Writer, index: &[u8], content: &[u8]) -> Result<(), BoltError> {
    writer.bucket(NAME)?;
    let rows = std::iter::once(index).chain(content.chunks(CHUNK_BYTES));
    (0_u64..).zip(rows).try_for_each(|(number, row)| writer.put(&number.to_be_bytes(), row))
}

/// Copies a database to `to`, with `content` in the bucket or else without the bucket.
///
/// # Errors
/// `Read`, `Damaged` or `Write`.
pub fn replace(
    disk: &dyn Disk,
    reader: &Reader,
    to: &Path,
    content: Option<&[u8]>,
) -> Result<(), BoltError> {
    let mut writer = Writer::create(disk, to)?;
    let buckets = reader.buckets()?;
    for name in buckets.iter().filter(|name| name.as_slice() < NAME) {
        copy_bucket(reader, &mut writer, name)?;
    }
    if let Some(content) = content {
        write(&mut writer, &consistent_index(reader)?, content)?;
    }
    for name in buckets.iter().filter(|name| name.as_slice() > NAME) {
        copy_bucket(reader, &mut writer, name)?;
    }
    writer.finish().map(|_layout| ())
}

fn copy_bucket(reader: &Reader, writer: &mut Writer, name: &[u8]) -> Result<(), BoltError> {
    writer.bucket(name)?;
    let mut written = Ok(());
    reader.scan(name, &mut |key, value| {
        written = writer.put(key, value);
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    written
}

/// The row's value; empty if the database has none.
fn consistent_index(reader: &Reader) -> Result<Vec<u8>, BoltError> {
    let mut found = Vec::new();
    reader.scan(b"meta", &mut |key, value| {
        if key == b"consistent_index" {
            found = value.to_vec();
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;

    fn database(disk: &SimDisk, index: &[u8], bucket_index: &[u8]) -> Reader {
        let mut writer = Writer::create(disk, Path::new("/db")).unwrap();
        writer.bucket(b"meta").unwrap();
        writer.put(b"consistent_index", index).unwrap();
        write(&mut writer, bucket_index, b"old").unwrap();
        writer.bucket(b"zone").unwrap();
        writer.finish().unwrap();
        Reader::open(disk, Path::new("/db")).unwrap()
    }

    #[test]
    fn a_bucket_that_survived_a_restore_by_etcdutl_is_ignored() {
        assert_eq!(read(&database(&SimDisk::new(), b"7", b"7")).unwrap().unwrap(), b"old");
        assert_eq!(read(&database(&SimDisk::new(), b"9", b"7")).unwrap(), None);
    }

    #[test]
    fn the_content_can_be_replaced_and_removed() {
        let (disk, to) = (SimDisk::new(), Path::new("/copy"));
        let reader = database(&disk, b"9", b"7");
        let large: Vec<u8> = (0..=250).cycle().take(3 * CHUNK_BYTES + 5).collect();
        for (content, buckets) in [(Some(large.as_slice()), 3), (None, 2)] {
            replace(&disk, &reader, to, content).unwrap();
            let copy = Reader::open(&disk, to).unwrap();
            assert_eq!(read(&copy).unwrap().as_deref(), content);
            assert_eq!(copy.buckets().unwrap().len(), buckets);
        }
    }
}
