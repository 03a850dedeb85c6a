//! A copy-on-write image of a backend file in use, from which a scrub reads while commits continue.
//!
//! A read transaction keeps redb from reusing the pages that hold rows, but not its own bookkeeping pages. Those are reused by
//! the next few commits, so the first overwritten pages are kept in memory. Later ones were almost certainly free when the
//! image was taken, and are only marked as lost.

use std::{collections::BTreeMap, io, ops::Range};

use disk::DiskFile;

const PAGE_BYTES: u64 = 4096;
/// 16 MiB.
const KEPT_PAGES_MAX: usize = 4096;

/// The differences between the file at the time of the image and the file now.
#[derive(Debug)]
pub(crate) struct Frozen {
    len: u64,
    /// The shortest length that the file has had since.
    shortest: u64,
    /// Old contents by page number.
    kept: BTreeMap<u64, Box<[u8]>>,
    /// One bit per page that was overwritten and not kept.
    lost: BTreeMap<u64, u64>,
}

impl Frozen {
    pub(crate) const fn new(len: u64) -> Self {
        Self { len, shortest: len, kept: BTreeMap::new(), lost: BTreeMap::new() }
    }

    /// Must precede every write to the file. A failure here costs the scrub, never the write.
    pub(crate) fn before_write(&mut self, file: &dyn DiskFile, offset: u64, len: usize) {
        let end = offset.saturating_add(widen(len)).min(self.shortest);
        for page in pages(offset..end) {
            if self.kept.contains_key(&page) || self.is_lost(page) {
                continue;
            }
            let old = (self.kept.len() < KEPT_PAGES_MAX).then(|| read_page(file, page));
            match old {
                Some(Ok(old)) => drop(self.kept.insert(page, old)),
                Some(Err(_)) | None => *self.lost.entry(page / 64).or_default() |= 1 << (page % 64),
            }
        }
    }

    /// Must precede every change of the file's length.
    pub(crate) fn before_set_len(&mut self, len: u64) {
        self.shortest = self.shortest.min(len);
    }

    /// Fills `out` from the image. Returns false if a part of the range is lost.
    pub(crate) fn read(
        &self,
        file: &dyn DiskFile,
        offset: u64,
        out: &mut [u8],
    ) -> io::Result<bool> {
        let end = offset.saturating_add(widen(out.len()));
        if end > self.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        file.read_at(out, offset)?;
        for page in pages(offset..end) {
            let start = page * PAGE_BYTES;
            let (from, to) = (start.max(offset), (start + PAGE_BYTES).min(end));
            match self.kept.get(&page) {
                Some(old) => out[narrow(from - offset)..narrow(to - offset)]
                    .copy_from_slice(&old[narrow(from - start)..narrow(to - start)]),
                None if self.is_lost(page) || to > self.shortest => return Ok(false),
                None => {}
            }
        }
        Ok(true)
    }

    fn is_lost(&self, page: u64) -> bool {
        self.lost.get(&(page / 64)).is_some_and(|bits| bits & (1 << (page % 64)) != 0)
    }
}

fn pages(bytes: Range<u64>) -> Range<u64> {
    if bytes.is_empty() { 0..0 } else { bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES) }
}

fn read_page(file: &dyn DiskFile, page: u64) -> io::Result<Box<[u8]>> {
    let mut content = vec![0; narrow(PAGE_BYTES)].into_boxed_slice();
    file.read_at(&mut content, page * PAGE_BYTES)?;
    Ok(content)
}

fn widen(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

fn narrow(len: u64) -> usize {
    usize::try_from(len).unwrap_or(usize::MAX)
}
