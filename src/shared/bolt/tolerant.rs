//! Reads single pages of a damaged file, without trusting its tree. Only a rescue uses this;
//! everything else needs the guarantees of [`crate::Reader`].

use std::{cmp::Reverse, io, ops::Range};

use disk::DiskFile;

use crate::{
    format::{
        BUCKET_BYTES, ELEMENT_BUCKET, ELEMENT_BYTES, FLAG_BRANCH, FLAG_LEAF, HEADER_BYTES, Meta,
        PAGE_BYTES, u16_at, u32_at, u64_at,
    },
    reader::read_meta,
};

/// Follows the refusal of a damaged database or log.
pub const RESCUE_ADVICE: &str = "If there is no intact copy or backup, `etcd-manager rescue PATH` saves what is left (docs/handbook/rescue.md)";

/// The usual size comes last, so that it wins a tie.
const PAGE_SIZES: [usize; 7] = [1024, 2048, 65536, 32768, 16384, 8192, PAGE_BYTES];
/// Without a meta page, this many pages are sampled to find the page size.
const SAMPLES: u64 = 512;
/// The most that is read of one page and its overflow.
const NODE_BYTES_MAX: usize = 256 << 20;

/// A file as a sequence of pages.
#[derive(Debug)]
pub struct Pages<'a> {
    file: &'a dyn DiskFile,
    bytes: u64,
    page_bytes: usize,
    /// The valid ones, newest first.
    metas: Vec<Meta>,
}

/// Why a page is not part of a tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// It is zeroed, unreadable or beyond the end of the file.
    Blank,
    /// It has other content.
    Foreign,
}

/// A branch or a leaf, with as much of its overflow as survives.
#[derive(Debug)]
pub struct Node {
    pub bytes: Vec<u8>,
    /// The position of `bytes` in the file.
    pub offset: u64,
    pub is_leaf: bool,
}

/// An element of a node. The ranges refer to [`Node::bytes`].
#[derive(Debug, Clone)]
pub struct Element {
    pub key: Range<usize>,
    /// Empty in a branch.
    pub value: Range<usize>,
    /// Zero in a leaf.
    pub child: u64,
    pub is_bucket: bool,
}

/// Where the rows of a bucket are.
#[derive(Debug)]
pub enum Root {
    Page(u64),
    Inline(Node),
}

impl<'a> Pages<'a> {
    /// Fails only if the file's length is unknown.
    pub fn new(file: &'a dyn DiskFile) -> io::Result<Self> {
        let offsets = [0].into_iter().chain(PAGE_SIZES);
        let mut metas: Vec<_> = offsets.filter_map(|at| read_meta(file, at).ok()?).collect();
        metas.sort_by_key(|it| Reverse(it.transaction));
        let bytes = file.len()?;
        let hits = |page_bytes: &usize| {
            let pages = Self { file, bytes, page_bytes: *page_bytes, metas: Vec::new() };
            let step = pages.count().div_ceil(SAMPLES).max(1);
            (0..SAMPLES).filter(|it| is_node(&pages.read(it * step), it * step)).count()
        };
        let stated = metas.first().map(|it| it.page_bytes);
        let page_bytes = stated.or_else(|| PAGE_SIZES.into_iter().max_by_key(hits));
        Ok(Self { file, bytes, page_bytes: page_bytes.unwrap_or(PAGE_BYTES), metas })
    }

    #[must_use]
    pub fn count(&self) -> u64 {
        self.bytes.div_ceil(self.page_bytes as u64)
    }

    /// The root pages that the valid meta pages name, newest first.
    #[must_use]
    pub fn roots(&self) -> Vec<u64> {
        self.metas.iter().map(|it| it.root).collect()
    }

    /// How much shorter the file is than its newest meta page states.
    #[must_use]
    pub fn missing_bytes(&self) -> u64 {
        let pages = self.metas.first().map_or(0, |it| it.high_water);
        pages.saturating_mul(self.page_bytes as u64).saturating_sub(self.bytes)
    }

    /// Reads a node. Its overflow ends where another node begins, so reading every page of a file
    /// takes linear time whatever the headers claim.
    pub fn node(&self, page: u64) -> Result<Node, Fault> {
        let mut bytes = self.read(page);
        if !is_node(&bytes, page) {
            return Err(if bytes.iter().all(|it| *it == 0) {
                Fault::Blank
            } else {
                Fault::Foreign
            });
        }
        for next in page + 1..=page + u64::from(u32_at(&bytes, 12).unwrap_or(0)) {
            let more = self.read(next);
            if more.is_empty() || is_node(&more, next) || bytes.len() >= NODE_BYTES_MAX {
                break;
            }
            bytes.extend_from_slice(&more);
        }
        let is_leaf = u16_at(&bytes, 8) == Some(FLAG_LEAF);
        Ok(Node { bytes, offset: page * self.page_bytes as u64, is_leaf })
    }

    /// Returns nothing for a bad sector.
    fn read(&self, page: u64) -> Vec<u8> {
        if page >= self.count() {
            return Vec::new();
        }
        let mut bytes = vec![0; self.page_bytes];
        let count = self.file.read_at(&mut bytes, page * self.page_bytes as u64);
        bytes.truncate(count.unwrap_or(0));
        bytes
    }
}

fn is_node(bytes: &[u8], page: u64) -> bool {
    page >= 2
        && bytes.len() >= HEADER_BYTES
        && u64_at(bytes, 0) == Some(page)
        && matches!(u16_at(bytes, 8), Some(FLAG_BRANCH | FLAG_LEAF))
}

impl Node {
    /// The elements in order. One that leaves the node, or overlaps an earlier one, is `None`.
    #[must_use]
    pub fn elements(&self) -> Vec<Option<Element>> {
        let count = usize::from(u16_at(&self.bytes, 10).unwrap_or(0));
        let count = count.min(self.bytes.len() / ELEMENT_BYTES);
        let table_end = HEADER_BYTES + count * ELEMENT_BYTES;
        let mut end = table_end;
        let next = |position| {
            let element = self.element(HEADER_BYTES + position * ELEMENT_BYTES)?;
            // The first key follows the table directly, which exposes a wrong count.
            if element.key.start < end || (position == 0 && element.key.start != table_end) {
                return None;
            }
            end = element.value.end;
            Some(element)
        };
        (0..count).map(next).collect()
    }

    fn element(&self, at: usize) -> Option<Element> {
        let field = |offset| usize::try_from(u32_at(&self.bytes, at + offset)?).ok();
        let (distance, key_bytes, value_bytes, child) = if self.is_leaf {
            (field(4)?, field(8)?, field(12)?, 0)
        } else {
            (field(0)?, field(4)?, 0, u64_at(&self.bytes, at + 8)?)
        };
        let start = at.checked_add(distance)?;
        let key = start..start.checked_add(key_bytes)?;
        let value = key.end..key.end.checked_add(value_bytes)?;
        let is_bucket = self.is_leaf && u32_at(&self.bytes, at) == Some(ELEMENT_BUCKET);
        (key_bytes > 0 && value.end <= self.bytes.len()).then_some(Element {
            key,
            value,
            child,
            is_bucket,
        })
    }

    /// The bucket that one of this node's elements describes.
    #[must_use]
    pub fn bucket(&self, element: &Element) -> Option<Root> {
        let value = self.bytes.get(element.value.clone()).filter(|_| element.is_bucket)?;
        if let page @ 1.. = u64_at(value, 0)? {
            return Some(Root::Page(page));
        }
        let bytes = value.get(BUCKET_BYTES..)?.to_vec();
        let offset = self.offset + (element.value.start + BUCKET_BYTES) as u64;
        (bytes.len() >= HEADER_BYTES && u16_at(&bytes, 8)? == FLAG_LEAF)
            .then_some(Root::Inline(Self { bytes, offset, is_leaf: true }))
    }
}
