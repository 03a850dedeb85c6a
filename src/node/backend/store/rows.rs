//! Writes rows to a bucket's table, and keeps the store's counters current.

use std::ops::Bound;

use redb::{ReadableTable, Table, WriteTransaction};

use super::{sizes::Usage, table};
use crate::{
    Bucket,
    layer::BucketLayer,
    pieces::{self, Row},
};

/// Fewer rows are inserted one by one. Each use of the cursor may leave a page half full, so small
/// commits would waste space. Tests use the cursor sooner.
const APPEND_ROWS_MIN: usize = if cfg!(test) { 8 } else { 256 };
/// The same limit for large rows.
const APPEND_BYTES_MIN: usize = 256 << 10;
/// Rows that are at most this many revisions apart are removed in one pass.
const CLOSE_REVISIONS: u64 = 8;

/// A bucket's table in a write transaction.
pub(super) struct RowWriter<'a> {
    bucket: Bucket,
    table: Table<'a, &'static [u8], &'static [u8]>,
    usage: &'a mut Usage,
}

impl<'a> RowWriter<'a> {
    pub(super) fn open(
        transaction: &'a WriteTransaction,
        bucket: Bucket,
        usage: &'a mut Usage,
    ) -> Result<Self, redb::Error> {
        Ok(Self { bucket, table: transaction.open_table(table(bucket))?, usage })
    }

    /// Inserts, replaces and deletes rows.
    pub(super) fn apply(&mut self, rows: &BucketLayer) -> Result<(), redb::Error> {
        let bucket = self.bucket;
        let last = self.table.last()?.map(|(key, _)| pieces::row_key(bucket, key.value()).to_vec());
        if let Some(last) = &last {
            let old = || rows.range(Bound::Unbounded, Bound::Included(last));
            let keys: Vec<&[u8]> = old().map(|(key, _)| &key[..]).collect();
            keys.chunk_by(|a, b| bucket == Bucket::Key && are_close(a, b))
                .try_for_each(|run| self.remove(run))?;
            old().try_for_each(|(key, value)| value.map_or(Ok(()), |it| self.insert((key, it))))?;
        }
        let from = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        // A new row without a value was deleted before it was ever stored.
        let new = || {
            rows.range(from, Bound::Unbounded).filter_map(|(key, it)| Some((&key[..], &it?[..])))
        };
        if new().nth(APPEND_ROWS_MIN - 1).is_some()
            || new().map(|(_, value)| value.len()).sum::<usize>() >= APPEND_BYTES_MIN
        {
            return self.append(new());
        }
        new().try_for_each(|row| self.insert(row))
    }

    /// Adds rows that sort after all stored ones, as new revisions do. The cursor builds each page
    /// once, whereas an insert searches the tree and rewrites a page for every row.
    pub(super) fn append<'r>(
        &mut self,
        rows: impl Iterator<Item = Row<'r>>,
    ) -> Result<(), redb::Error> {
        let mut end = self.table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
        for row in rows {
            encode(self.bucket, row, self.usage, |key, value| Ok(end.insert_before(key, value)?))?;
        }
        Ok(end.close()?)
    }

    /// The row must not exist.
    fn insert(&mut self, row: Row<'_>) -> Result<(), redb::Error> {
        encode(self.bucket, row, self.usage, |key, value| {
            Ok(self.table.insert(key, value).map(drop)?)
        })
    }

    /// Removes ascending rows in one pass over their range, which rewrites each page once.
    fn remove(&mut self, keys: &[&[u8]]) -> Result<(), redb::Error> {
        let (Some(&first), Some(&last)) = (keys.first(), keys.last()) else { return Ok(()) };
        let (bucket, usage) = (self.bucket, &mut *self.usage);
        let has_pieces = pieces::is_revision(bucket, last) || pieces::is_piece(bucket, last);
        let after = has_pieces.then(|| pieces::after_pieces(last));
        let end = after.as_ref().map_or(Bound::Included(last), |it| Bound::Excluded(&it[..]));
        let (mut keys, mut count, mut bytes) = (keys.iter().copied().peekable(), 0, 0);
        self.table.retain_in((Bound::Included(first), end), |key, value| {
            let row = pieces::row_key(bucket, key);
            while keys.next_if(|key| *key < row).is_some() {}
            if keys.peek() != Some(&row) {
                return true;
            }
            if !pieces::is_piece(bucket, key) {
                usage.subtract(key.len(), value.len());
                return false;
            }
            (count, bytes) = (count + 1, bytes + value.len());
            if pieces::remaining_bytes(key) == Some(value.len()) {
                usage.subtract_split(std::mem::take(&mut bytes), std::mem::take(&mut count));
            }
            false
        })?;
        Ok(())
    }
}

/// Whether few rows lie between two ascending keys of the key bucket.
fn are_close(first: &[u8], second: &[u8]) -> bool {
    let main = |key: &[u8]| key.first_chunk().copied().map(u64::from_be_bytes);
    main(first).zip(main(second)).is_some_and(|(first, second)| second - first <= CLOSE_REVISIONS)
}

/// Passes the entries that store a row to `put`, in ascending order.
fn encode(
    bucket: Bucket,
    (key, value): Row<'_>,
    usage: &mut Usage,
    mut put: impl FnMut(&[u8], &[u8]) -> Result<(), redb::Error>,
) -> Result<(), redb::Error> {
    if pieces::is_piece(bucket, key) {
        let what = format!("a key of {} bytes in the key bucket is not a revision", key.len());
        return Err(redb::Error::Corrupted(what));
    }
    let may_split = bucket == Bucket::Key;
    if !(may_split && pieces::is_split(key.len(), value.len())) {
        if may_split {
            usage.last_leaf.push(key.len() + value.len());
        }
        usage.add(key.len(), value.len());
        return put(key, value);
    }
    let (mut rest, mut count) = (value, 0);
    while !rest.is_empty() {
        let (piece, after) = rest.split_at(usage.last_leaf.next_piece(rest.len()));
        put(&pieces::piece_key(key, rest.len())?, piece)?;
        usage.last_leaf.push(pieces::PIECE_KEY_BYTES + piece.len());
        (rest, count) = (after, count + 1);
    }
    usage.add_split(value.len(), count);
    Ok(())
}
