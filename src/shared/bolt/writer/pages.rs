//! Allocates page numbers and writes pages sequentially through a buffer.

use std::io;

use super::target::Target;
use crate::format::{HEADER_BYTES, Meta, PAGE_BYTES, header};

/// Bytes gathered before a write.
const BUFFER_BYTES: usize = 1 << 20;

/// The file's pages, from page 2 on.
#[derive(Debug)]
pub(super) struct Pages {
    target: Target,
    /// Pages not yet written.
    buffer: Vec<u8>,
    /// The file offset of the buffer's first byte.
    offset: u64,
    next_page: u64,
}

impl Pages {
    pub(super) fn new(target: Target) -> Self {
        let offset = 2 * u64::try_from(PAGE_BYTES).expect("a page size is small");
        Self { target, buffer: Vec::new(), offset, next_page: 2 }
    }

    /// Number of the page to be written next.
    pub(super) const fn next_page(&self) -> u64 {
        self.next_page
    }

    /// Writes a node, whose body is given in two parts, to as many pages as it needs. Returns the
    /// first page's number.
    pub(super) fn write_node(
        &mut self,
        flags: u16,
        count: u16,
        body: [&[u8]; 2],
    ) -> io::Result<u64> {
        let page = self.next_page;
        let pages = (HEADER_BYTES + body[0].len() + body[1].len()).div_ceil(PAGE_BYTES);
        let overflow = u32::try_from(pages - 1).map_err(io::Error::other)?;
        self.next_page += u64::from(overflow) + 1;
        if matches!(self.target, Target::Nowhere) {
            self.offset += (pages * PAGE_BYTES) as u64;
            return Ok(page);
        }
        let start = self.buffer.len();
        self.buffer.extend_from_slice(&header(page, flags, count, overflow));
        self.buffer.extend_from_slice(body[0]);
        self.buffer.extend_from_slice(body[1]);
        self.buffer.resize(start + pages * PAGE_BYTES, 0);
        if self.buffer.len() >= BUFFER_BYTES {
            self.write_buffer()?;
        }
        Ok(page)
    }

    /// Writes the remaining pages and the metas, and syncs. Returns the file's length.
    pub(super) fn finish(mut self, metas: [Meta; 2]) -> io::Result<u64> {
        self.write_buffer()?;
        self.target.finish(&encode_metas(metas))?;
        Ok(self.offset)
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        self.target.write(&self.buffer, self.offset)?;
        self.offset += u64::try_from(self.buffer.len()).map_err(io::Error::other)?;
        self.buffer.clear();
        self.buffer.shrink_to(2 * BUFFER_BYTES);
        Ok(())
    }
}

/// Encodes the file's first two pages.
pub(super) fn encode_metas(metas: [Meta; 2]) -> Vec<u8> {
    metas.map(|meta| meta.encode_page()).concat()
}
