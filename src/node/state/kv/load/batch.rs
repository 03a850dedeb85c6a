//! A batch of consecutive rows of the `key` bucket, sorted by key for merging into the index.

use std::{mem, ops::Range};

use crate::kv::{history::Found, record::Outline, revision::Rev};

/// The number of key bytes in one [`digit`].
const DIGIT_BYTES: usize = 7;

/// Rows without their values. The keys share one allocation.
#[derive(Debug, Default)]
pub(super) struct Batch {
    keys: Vec<u8>,
    rows: Vec<Row>,
    /// The length of the prefix that all keys share.
    shared: usize,
    /// After [`Batch::sort`], the last digit that each row was sorted by, and its position in `rows`.
    order: Vec<(u64, usize)>,
}

/// The indexed fields of a row.
#[derive(Debug)]
pub(super) struct Row {
    /// The position of the key in [`Batch::keys`].
    key: Range<usize>,
    pub(super) found: Found,
    /// Zero for a tombstone.
    pub(super) lease: i64,
    pub(super) is_tombstone: bool,
}

impl Batch {
    /// Appends a row. Rows must arrive in revision order.
    pub(super) fn push(&mut self, rev: Rev, is_tombstone: bool, outline: Outline<'_>) {
        let Outline { key, created, version, lease } = outline;
        let prefix = &self.keys[..self.shared];
        if self.rows.is_empty() {
            self.shared = key.len();
        } else if !key.starts_with(prefix) {
            self.shared = key.iter().zip(prefix).take_while(|(a, b)| a == b).count();
        }
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.rows.push(Row {
            key: start..self.keys.len(),
            found: Found { modified: rev, created, version },
            lease: if is_tombstone { 0 } else { lease },
            is_tombstone,
        });
    }

    /// Removes all rows and keeps the memory.
    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.rows.clear();
        self.order.clear();
        self.shared = 0;
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.keys.len()
    }

    fn get(&self, position: usize) -> (&[u8], &Row) {
        let row = &self.rows[position];
        (&self.keys[row.key.clone()], row)
    }

    /// Sorts by the first digit of the keys, then each group of equal digits by the next, and so
    /// on. Keys usually share long prefixes, which a comparison of whole keys would read every time.
    pub(super) fn sort(&mut self) {
        let mut order = mem::take(&mut self.order);
        order.extend((0..self.rows.len()).map(|position| (0, position)));
        let mut unsorted = vec![(0..order.len(), self.shared)];
        while let Some((range, depth)) = unsorted.pop() {
            let mut start = range.start;
            let group = &mut order[range];
            for (next, position) in &mut *group {
                *next = digit(&self.get(*position).0[depth..]);
            }
            group.sort_unstable();
            for equal in group.chunk_by(|a, b| a.0 == b.0) {
                if equal.len() > 1 && self.get(equal[0].1).0.len() > depth + DIGIT_BYTES {
                    unsorted.push((start..start + equal.len(), depth + DIGIT_BYTES));
                }
                start += equal.len();
            }
        }
        self.order = order;
    }

    /// After [`Self::sort`], returns the rows with their keys, by key and then by revision.
    pub(super) fn sorted(&self) -> impl Iterator<Item = (&[u8], &Row)> {
        self.order.iter().map(|(_, position)| self.get(*position))
    }
}

/// Packs the first [`DIGIT_BYTES`] of `rest` into a number with the same order. The lowest byte is
/// the length of `rest`, up to `DIGIT_BYTES + 1`, so that a key sorts before its extensions by
/// zeroes.
fn digit(rest: &[u8]) -> u64 {
    let mut bytes = [0; DIGIT_BYTES + 1];
    match rest.first_chunk() {
        Some(first) => bytes = *first,
        None => bytes[..rest.len()].copy_from_slice(rest),
    }
    bytes[DIGIT_BYTES] = u8::try_from(rest.len().min(DIGIT_BYTES + 1)).unwrap_or(u8::MAX);
    u64::from_be_bytes(bytes)
}
