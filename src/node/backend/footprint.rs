//! The size of the store: the part of its file that redb has written. redb grows the file by
//! doubling, and the rest is normally a hole. A copy may fill the holes or add new ones, and a file
//! system may compress the file. The written pages are then found by their content.

use std::io;

use disk::DiskFile;

const PAGE_BYTES: usize = 4096;
const READ_BYTES: usize = 256 * PAGE_BYTES;

/// How the written part of a file is measured.
#[derive(Debug, Default)]
pub(crate) enum Footprint {
    /// By the blocks that the file system has allocated.
    #[default]
    Allocated,
    /// By a flag for each page, of which `count` are set.
    Counted { is_written: Vec<bool>, count: usize },
}

impl Footprint {
    /// Reads the whole file, unless its allocation is plausible for rows of `in_use_bytes`.
    pub(crate) fn of(file: &dyn DiskFile, in_use_bytes: u64) -> io::Result<Self> {
        let len = file.len()?;
        if (in_use_bytes - in_use_bytes / 10..len).contains(&file.allocated_bytes()?) {
            return Ok(Self::Allocated);
        }
        let mut footprint = Self::Counted { is_written: Vec::new(), count: 0 };
        let mut buffer = vec![0; READ_BYTES];
        for start in (0..len).step_by(READ_BYTES) {
            let filled = file.read_at(&mut buffer, start)?;
            for (offset, page) in
                (start..).step_by(PAGE_BYTES).zip(buffer[..filled].chunks(PAGE_BYTES))
            {
                if page != [0; PAGE_BYTES] {
                    let padded =
                        large_leaf_bytes(page, offset).filter(|bytes| offset + bytes <= len);
                    footprint.record_write(offset, padded.unwrap_or(1));
                }
            }
        }
        Ok(footprint)
    }

    pub(crate) fn bytes(&self, file: &dyn DiskFile) -> io::Result<u64> {
        match self {
            Self::Allocated => Ok(file.allocated_bytes()?.min(file.len()?)),
            Self::Counted { count, .. } => Ok(*count as u64 * PAGE_BYTES as u64),
        }
    }

    pub(crate) fn record_write(&mut self, offset: u64, bytes: u64) {
        let Self::Counted { is_written, count } = self else { return };
        let (first, end) = (pages(offset + 1) - 1, pages(offset + bytes));
        is_written.resize(end.max(is_written.len()), false);
        *count += is_written[first..end].iter().filter(|it| !**it).count();
        is_written[first..end].fill(true);
    }

    pub(crate) fn record_length(&mut self, len: u64) {
        let Self::Counted { is_written, count } = self else { return };
        *count -= is_written.drain(pages(len).min(is_written.len())..).filter(|it| *it).count();
    }
}

fn pages(bytes: u64) -> usize {
    usize::try_from(bytes.div_ceil(PAGE_BYTES as u64))
        .expect("a file has fewer pages than memory has bytes")
}

/// The size of the leaf that starts at this page, if it holds a single row. redb pads it with
/// zeroes to a power of two, and aligns it to that size after the file's first page.
fn large_leaf_bytes(page: &[u8], offset: u64) -> Option<u64> {
    // The page type, a spare byte, the number of rows, the end of the key and the end of the value.
    let [1, _, 1, 0, _, _, _, _, value_end @ ..] = page.first_chunk::<12>()? else { return None };
    let bytes = u64::from(u32::from_le_bytes(*value_end)).next_power_of_two();
    offset.checked_sub(PAGE_BYTES as u64)?.is_multiple_of(bytes).then_some(bytes)
}
