//! The row stream: a snapshot's database as `etcd-node` members send it to each other. The sender
//! needs one pass over its store, and the receiver builds its store, in its own format, as the rows
//! arrive.
//!
//! ```text
//!  stream = block* end
//!  block  = length:u32 checksum:u32 row+     the CRC-32C covers the rows of all blocks so far
//!  end    = 0:u32 checksum:u32
//!  row    = bucket:u8 key-length:u32 value-length:u32 key value
//! ```
//!
//! Numbers are big-endian, and `bucket` is the position in [`Bucket::ALL`]. Any change needs a new
//! path in the peer protocol.

use std::{
    io::{self, ErrorKind, Read},
    ops::{Bound, ControlFlow},
    path::Path,
    sync::Arc,
};

use backend::{Bucket, Options, View};
use disk::Disk;

use crate::import::NewStore;

/// A block ends with the row that reaches this size.
const BLOCK_BYTES: usize = 128 * 1024;
/// Larger than any raft message, and so than any row.
const BLOCK_BYTES_MAX: u32 = 1 << 30;

/// Writes all rows of `view` to `sink`.
///
/// # Errors
/// The sink fails, or the store cannot be read.
pub fn write(view: &View, sink: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut blocks = BlockWriter { sink, rows: Vec::new(), checksum: 0 };
    for (number, bucket) in (0..).zip(Bucket::ALL) {
        let mut result = Ok(());
        view.scan(bucket, Bound::Unbounded, Bound::Unbounded, &mut |key, value| {
            result = blocks.put(number, key, value);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
        .map_err(io::Error::other)?;
        result?;
    }
    if !blocks.rows.is_empty() {
        blocks.flush()?;
    }
    blocks.flush()
}

struct BlockWriter<'a> {
    sink: &'a mut dyn FnMut(&[u8]) -> io::Result<()>,
    rows: Vec<u8>,
    checksum: u32,
}

impl BlockWriter<'_> {
    fn put(&mut self, bucket: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.rows.push(bucket);
        self.rows.extend_from_slice(&length_of(key)?);
        self.rows.extend_from_slice(&length_of(value)?);
        self.rows.extend_from_slice(key);
        self.rows.extend_from_slice(value);
        if self.rows.len() >= BLOCK_BYTES { self.flush() } else { Ok(()) }
    }

    /// Writes a block, or the end of the stream if there are no rows.
    fn flush(&mut self) -> io::Result<()> {
        self.checksum = crc32c::crc32c_append(self.checksum, &self.rows);
        (self.sink)([length_of(&self.rows)?, self.checksum.to_be_bytes()].as_flattened())?;
        (self.sink)(&self.rows)?;
        self.rows.clear();
        Ok(())
    }
}

fn length_of(bytes: &[u8]) -> io::Result<[u8; 4]> {
    u32::try_from(bytes.len()).map(u32::to_be_bytes).map_err(io::Error::other)
}

/// Builds a store at `store` from the stream of the snapshot at `index`.
///
/// # Errors
/// The stream is damaged or incomplete, or the disk fails. The caller must remove the file.
pub fn load(
    disk: &Arc<dyn Disk>,
    input: &mut dyn Read,
    index: u64,
    store: &Path,
    options: Options,
) -> io::Result<()> {
    let mut new = NewStore::create(disk, store, options).map_err(io::Error::other)?;
    let (mut block, mut checksum) = (Vec::new(), 0);
    loop {
        let mut header = [[0; 4]; 2];
        input.read_exact(header.as_flattened_mut())?;
        let [length, expected] = header.map(u32::from_be_bytes);
        if length > BLOCK_BYTES_MAX {
            return Err(damaged("a block is too long"));
        }
        block.clear();
        // The buffer grows only with the bytes that arrive.
        if input.take(length.into()).read_to_end(&mut block)? < length as usize {
            return Err(damaged("it ends within a block"));
        }
        checksum = crc32c::crc32c_append(checksum, &block);
        if checksum != expected {
            return Err(damaged("a block does not match its checksum"));
        }
        if block.is_empty() {
            break;
        }
        let mut rest = block.as_slice();
        while !rest.is_empty() {
            let (bucket, key, value) =
                take_row(&mut rest).ok_or_else(|| damaged("a row is malformed"))?;
            new.put(bucket, key, value).map_err(io::Error::other)?;
        }
    }
    if input.read(&mut [0])? > 0 {
        return Err(damaged("data follows its end"));
    }
    new.finish(index).map_err(io::Error::other)
}

fn take_row<'a>(block: &mut &'a [u8]) -> Option<(Bucket, &'a [u8], &'a [u8])> {
    let (bucket, rest) = block.split_first()?;
    let (key_bytes, rest) = rest.split_first_chunk()?;
    let (value_bytes, rest) = rest.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(u32::from_be_bytes(*key_bytes) as usize)?;
    let (value, rest) = rest.split_at_checked(u32::from_be_bytes(*value_bytes) as usize)?;
    *block = rest;
    Some((*Bucket::ALL.get(usize::from(*bucket))?, key, value))
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the snapshot's row stream is damaged: {what}"))
}

#[cfg(test)]
mod tests {
    use backend::{Backend, WriteBatch};
    use disk::sim::SimDisk;

    use super::*;
    use crate::{import::CONSISTENT_INDEX, import_snapshot_db};

    fn stream_of(backend: &Backend) -> Vec<u8> {
        let mut stream = Vec::new();
        backend.flush().unwrap();
        write(&backend.view().unwrap(), &mut |bytes| io::Write::write_all(&mut stream, bytes))
            .unwrap();
        stream
    }

    fn open(disk: Arc<dyn Disk>, path: &str) -> Backend {
        Backend::open(disk, path.as_ref(), Options::default()).unwrap()
    }

    /// Three blocks, with rows in every bucket.
    fn sample() -> Vec<u8> {
        let (backend, mut batch) = (open(Arc::new(SimDisk::new()), "/a"), WriteBatch::default());
        for bucket in Bucket::ALL {
            batch.put(bucket, bucket.name(), "");
        }
        batch.put(Bucket::Key, "a", vec![1; BLOCK_BYTES]);
        batch.put(Bucket::Key, "b", vec![2; 3 * BLOCK_BYTES]);
        batch.put(Bucket::Meta, CONSISTENT_INDEX, 7_u64.to_be_bytes().to_vec());
        backend.write(batch).unwrap();
        stream_of(&backend)
    }

    fn loaded(mut stream: &[u8], index: u64) -> io::Result<Arc<dyn Disk>> {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        load(&disk, &mut stream, index, "/b".as_ref(), Options::default()).map(|()| disk)
    }

    #[test]
    fn the_receiver_gets_the_same_rows_and_can_import_them_like_a_bbolt_file() {
        let stream = sample();
        assert_eq!(&stream[8..22], b"\0\0\0\0\x05\0\0\0\0alarm");
        let disk = loaded(&stream, 7).unwrap();
        import_snapshot_db(&disk, "/b".as_ref(), 7, "/c".as_ref(), Options::default()).unwrap();
        for path in ["/b", "/c"] {
            assert!(stream_of(&open(Arc::clone(&disk), path)) == stream, "{path}");
        }
        let raised = open(loaded(&stream, 9).unwrap(), "/b");
        assert_eq!(state::Machine::stored_index(&raised).unwrap().get(), 9);
    }

    #[test]
    fn a_damaged_or_incomplete_stream_is_refused() {
        let stream = sample();
        let second = 8 + u32::from_be_bytes(*stream.first_chunk().unwrap()) as usize;
        let end = stream.len() - 8;
        for at in [0, 1, 3, 4, 8, 12, 1000, second, end - 1, end, end + 7] {
            assert!(loaded(&stream[..at], 7).is_err(), "cut at {at}");
            let mut changed = stream.clone();
            changed[at] ^= 0x40;
            assert!(loaded(&changed, 7).is_err(), "changed at {at}");
        }
        assert!(loaded(&stream[second..], 7).is_err(), "without the first block");
        assert!(loaded(&[&stream[..second], &stream[end..]].concat(), 7).is_err());
        assert!(loaded(&[&stream[..], &[0]].concat(), 7).is_err());
    }
}
