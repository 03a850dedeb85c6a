//! Splits large revisions into pieces, and joins them again.
//!
//! redb never splits an entry: it leaves the rest of a page empty, or rounds the entry up to a power
//! of two. The store therefore cuts a large value wherever a page ends. The pieces are adjacent
//! entries of the key bucket's table. Each has this key, which sorts where the revision would:
//!
//! ```text
//! revision (17 bytes) | 0 | !(bytes from this piece to the value's end), as a big-endian u32
//! ```

use std::ops::Bound;

use redb::{AccessGuard, ReadOnlyTable, ReadableTable, StorageError};

use crate::Bucket;

pub(crate) type ReadTable = ReadOnlyTable<&'static [u8], &'static [u8]>;
type Guard<'t> = AccessGuard<'t, &'static [u8]>;

const REVISION_BYTES: usize = 17;
pub(crate) const PIECE_KEY_BYTES: usize = REVISION_BYTES + 5;
/// Smaller values fill pages well enough without splitting.
const SPLIT_BYTES_MIN: usize = 512;
/// A smaller gap at the end of a page is left empty.
const GAP_BYTES_MIN: usize = 64;

const PAGE_BYTES: usize = 4096;
const LEAF_HEADER_BYTES: usize = 4;
/// The offsets of an entry's key and value.
const ENTRY_HEADER_BYTES: usize = 8;
pub(crate) const PIECE_OVERHEAD_BYTES: usize = ENTRY_HEADER_BYTES + PIECE_KEY_BYTES;
/// A long value fills leaves of these sizes first, because each leaf costs a read.
const LARGE_LEAF_BYTES: [usize; 2] = [64 << 10, 16 << 10];

/// Whether a row with this key may be stored in pieces.
pub(crate) fn is_revision(bucket: Bucket, key: &[u8]) -> bool {
    bucket == Bucket::Key && key.len() == REVISION_BYTES
}

/// Whether a row of the key bucket with these lengths is stored in pieces.
pub(crate) const fn is_split(key: usize, value: usize) -> bool {
    key == REVISION_BYTES && value >= SPLIT_BYTES_MIN
}

/// Whether the key is reserved for pieces. etcd has no such key: a tombstone ends with `t`.
pub(crate) fn is_piece(bucket: Bucket, key: &[u8]) -> bool {
    bucket == Bucket::Key && key.get(REVISION_BYTES) == Some(&0)
}

/// The key of the row that an entry belongs to.
pub(crate) fn row_key(bucket: Bucket, key: &[u8]) -> &[u8] {
    if is_piece(bucket, key) { &key[..REVISION_BYTES] } else { key }
}

pub(crate) fn piece_key(
    revision: &[u8],
    remaining: usize,
) -> Result<[u8; PIECE_KEY_BYTES], StorageError> {
    let Ok(remaining) = u32::try_from(remaining) else {
        return Err(StorageError::ValueTooLarge(remaining));
    };
    let mut key = [0; PIECE_KEY_BYTES];
    key[..REVISION_BYTES].copy_from_slice(revision);
    key[REVISION_BYTES + 1..].copy_from_slice(&(!remaining).to_be_bytes());
    Ok(key)
}

pub(crate) fn remaining_bytes(piece_key: &[u8]) -> Option<usize> {
    let inverted = piece_key.get(REVISION_BYTES + 1..)?.try_into().ok()?;
    usize::try_from(!u32::from_be_bytes(inverted)).ok()
}

/// The first key after all pieces of the revision that `key` starts with.
pub(crate) fn after_pieces(key: &[u8]) -> [u8; REVISION_BYTES + 1] {
    let mut after = [1; REVISION_BYTES + 1];
    after[..REVISION_BYTES].copy_from_slice(&key[..REVISION_BYTES]);
    after
}

/// Predicts the free space in a table's last leaf. redb fills leaves greedily, so a wrong prediction
/// wastes at most one page.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LastLeaf {
    free_bytes: usize,
}

impl LastLeaf {
    /// Records an entry whose key and value have this combined length.
    pub(crate) fn push(&mut self, bytes: usize) {
        let bytes = bytes + ENTRY_HEADER_BYTES;
        let in_new_leaf = (PAGE_BYTES - LEAF_HEADER_BYTES).saturating_sub(bytes);
        self.free_bytes = self.free_bytes.checked_sub(bytes).unwrap_or(in_new_leaf);
    }

    /// The length of the next piece of a value, of which `remaining` bytes are left.
    pub(crate) fn next_piece(self, remaining: usize) -> usize {
        if self.free_bytes >= GAP_BYTES_MIN {
            return remaining.min(self.free_bytes - PIECE_OVERHEAD_BYTES);
        }
        let capacity = |leaf| leaf - LEAF_HEADER_BYTES - PIECE_OVERHEAD_BYTES;
        let large = LARGE_LEAF_BYTES.into_iter().map(capacity).find(|it| *it <= remaining);
        large.unwrap_or_else(|| remaining.min(capacity(PAGE_BYTES)))
    }
}

/// Stored rows, ascending.
pub(crate) struct StoredRows<'t> {
    bucket: Bucket,
    entries: redb::Range<'t, &'static [u8], &'static [u8]>,
    current: Option<(Guard<'t>, Guard<'t>)>,
    /// The current value, if it has several pieces.
    joined: Vec<u8>,
}

/// A key and its value.
pub(crate) type Row<'a> = (&'a [u8], &'a [u8]);

impl<'t> StoredRows<'t> {
    /// The rows between two bounds, which must not cross.
    pub(crate) fn new(
        table: &'t ReadTable,
        bucket: Bucket,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> Result<Self, StorageError> {
        // A bound just after a revision moves behind its pieces.
        let moved = |bound: Bound<&[u8]>, is_after_key: bool| match bound {
            Bound::Included(key) | Bound::Excluded(key) => {
                let moves = is_piece(bucket, key) || is_after_key && is_revision(bucket, key);
                moves.then(|| after_pieces(key))
            }
            Bound::Unbounded => None,
        };
        let start = moved(from, matches!(from, Bound::Excluded(_)));
        let end = moved(to, matches!(to, Bound::Included(_)));
        let from = start.as_ref().map_or(from, |key| Bound::Included(&key[..]));
        let to = end.as_ref().map_or(to, |key| Bound::Excluded(&key[..]));
        let entries = table.range((from, to))?;
        Ok(Self { bucket, entries, current: None, joined: Vec::new() })
    }

    pub(crate) fn next_row(&mut self) -> Result<Option<Row<'_>>, StorageError> {
        self.joined.clear();
        self.current = self.entries.next().transpose()?;
        let Some((key, value)) = &self.current else { return Ok(None) };
        let (key, value) = (key.value(), value.value());
        if !is_piece(self.bucket, key) {
            return Ok(Some((key, value)));
        }
        let revision = &key[..REVISION_BYTES];
        let broken = || {
            StorageError::Corrupted(format!("the pieces of revision {revision:02x?} do not match"))
        };
        let length = remaining_bytes(key).ok_or_else(broken)?;
        if length == value.len() {
            return Ok(Some((revision, value)));
        }
        // The length may be damaged.
        self.joined.reserve(length.min(2 << 20));
        self.joined.extend_from_slice(value);
        while self.joined.len() != length {
            let remaining = length.checked_sub(self.joined.len()).ok_or_else(broken)?;
            let (key, piece) = self.entries.next().ok_or_else(broken)??;
            if key.value() != piece_key(revision, remaining)? {
                return Err(broken());
            }
            self.joined.extend_from_slice(piece.value());
        }
        Ok(Some((revision, &self.joined)))
    }

    pub(crate) fn into_first_value(mut self) -> Result<Option<Vec<u8>>, StorageError> {
        self.next_row()?;
        let Self { current, joined, .. } = self;
        Ok(current
            .map(|(_, first)| if joined.is_empty() { first.value().to_vec() } else { joined }))
    }
}
