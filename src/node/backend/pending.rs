//! Collects page writes, so that adjacent pages reach the file in one system call. redb writes each
//! page separately and out of order.

use std::{collections::BTreeMap, io, ops::Range};

/// Small enough to stay in the processor's cache.
const RUN_BYTES_MAX: usize = 256 << 10;
const PENDING_BYTES_MAX: usize = 8 << 20;

/// Writes that do not overlap each other.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    bytes: Vec<u8>,
    /// Parts of `bytes` by their offset in the file.
    writes: BTreeMap<u64, Range<usize>>,
}

impl Pending {
    pub(crate) fn overlaps(&self, offset: u64, len: usize) -> bool {
        let before_end = self.writes.range(..offset.saturating_add(len as u64)).next_back();
        before_end.is_some_and(|(start, part)| start + part.len() as u64 > offset)
    }

    /// Whether a write may be added without writing the others first.
    pub(crate) fn accepts(&self, offset: u64, len: usize) -> bool {
        self.bytes.len() + len <= PENDING_BYTES_MAX && !self.overlaps(offset, len)
    }

    pub(crate) fn push(&mut self, offset: u64, bytes: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        self.writes.insert(offset, start..self.bytes.len());
    }

    /// Passes each run of adjacent writes to `write`.
    pub(crate) fn write_runs(
        &self,
        mut write: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut run = Vec::with_capacity(self.bytes.len().min(RUN_BYTES_MAX));
        let mut writes = self.writes.iter().peekable();
        while let Some((&start, first)) = writes.next() {
            run.clear();
            run.extend_from_slice(&self.bytes[first.clone()]);
            while let Some((_, part)) = writes.next_if(|(offset, part)| {
                **offset == start + run.len() as u64 && run.len() + part.len() <= RUN_BYTES_MAX
            }) {
                run.extend_from_slice(&self.bytes[part.clone()]);
            }
            write(start, &run)?;
        }
        Ok(())
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.writes.clear();
    }
}
