//! Copies a store file without filling its holes. Up to half of a redb file has never been written.

use std::io;

use disk::DiskFile;

const PAGE_BYTES: usize = 4096;
const CHUNK_BYTES: usize = 64 * PAGE_BYTES;

/// Copies `source` from `from` on to the end of `target`, without syncing. Returns a checksum of
/// the copied content.
pub(crate) fn append(source: &dyn DiskFile, from: u64, target: &dyn DiskFile) -> io::Result<u32> {
    let to = target.len()?;
    let (mut chunk, mut copied, mut checksum) = (vec![0; CHUNK_BYTES], 0, 0);
    loop {
        let count = source.read_at(&mut chunk, from + copied)?;
        if count == 0 {
            return target.set_len(to + copied).map(|()| checksum);
        }
        let last = chunk[..count].chunks(PAGE_BYTES).rposition(|page| page != [0; PAGE_BYTES]);
        if let Some(last) = last {
            let used = &chunk[..count.min((last + 1) * PAGE_BYTES)];
            target.write_at(used, to + copied)?;
            checksum = crc32c::crc32c_append(checksum, used);
        }
        copied += count as u64;
        checksum = crc32c::crc32c_append(checksum, &copied.to_be_bytes());
    }
}
