//! The backend's own table, with the format version and the space that the rows need. It is updated
//! in the same transaction as the rows.

use redb::{
    Database, ReadableDatabase, ReadableTable, TableDefinition, TableError, WriteTransaction,
};

use crate::pieces::{self, LastLeaf};

/// The format in which a store is written. Format 1 has no pieces, so its rows are valid in this one,
/// and the next commit converts the file. See docs/etcd-node/store-format.md.
pub const FORMAT: u64 = 2;

const TABLE: TableDefinition<'static, &str, u64> = TableDefinition::new("backend");

const PAGE_BYTES: u64 = 4096;
/// The overhead of a leaf page, and of each row in it: two offsets of 4 bytes.
const LEAF_HEADER_BYTES: u64 = 8;
const ROW_HEADER_BYTES: u64 = 8;
/// A leaf that fits at least this many rows is treated as full.
const ROWS_PER_LEAF_MANY: u64 = 16;

/// The store's counters.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    /// The space that the rows need.
    pub(crate) in_use_bytes: u64,
    /// The number of rows that are stored in pieces, and of their pieces.
    pub(crate) split_rows: u64,
    pub(crate) pieces: u64,
    /// The end of the key bucket. Not stored.
    pub(super) last_leaf: LastLeaf,
}

impl Usage {
    pub(super) fn add(&mut self, key: usize, value: usize) {
        self.in_use_bytes = self.in_use_bytes.saturating_add(entry_bytes(key, value));
    }

    pub(super) fn subtract(&mut self, key: usize, value: usize) {
        self.in_use_bytes = self.in_use_bytes.saturating_sub(entry_bytes(key, value));
    }

    pub(super) fn add_split(&mut self, value: usize, pieces: u64) {
        self.in_use_bytes = self.in_use_bytes.saturating_add(split_bytes(value));
        self.split_rows += 1;
        self.pieces += pieces;
    }

    pub(super) fn subtract_split(&mut self, value: usize, pieces: u64) {
        self.in_use_bytes = self.in_use_bytes.saturating_sub(split_bytes(value));
        self.split_rows = self.split_rows.saturating_sub(1);
        self.pieces = self.pieces.saturating_sub(pieces);
    }
}

/// Estimates the space that a row with these lengths needs.
#[must_use]
pub fn row_bytes(key: usize, value: usize) -> u64 {
    if pieces::is_split(key, value) { split_bytes(value) } else { entry_bytes(key, value) }
}

/// Each page adds the key of a piece and an entry in a branch, which is 2% together.
const fn split_bytes(value: usize) -> u64 {
    let length = (value + pieces::PIECE_OVERHEAD_BYTES) as u64;
    length + length / 50
}

/// Estimates an unsplit row's share of the tree's pages, with a few percent for branches. redb fills each
/// page with as many rows as fit. A row larger than a page gets a power of two of pages.
fn entry_bytes(key: usize, value: usize) -> u64 {
    let length = u64::try_from(key.saturating_add(value)).unwrap_or(u64::MAX / 4);
    let length = length + ROW_HEADER_BYTES;
    match (PAGE_BYTES - LEAF_HEADER_BYTES) / length {
        0 => (length + LEAF_HEADER_BYTES).next_power_of_two(),
        few @ 1..ROWS_PER_LEAF_MANY => PAGE_BYTES / few,
        _ => length + length / 16,
    }
}

/// Fails if the file is not a backend of a known format.
pub(crate) fn load(database: &Database) -> Result<Usage, redb::Error> {
    let table = match database.begin_read()?.open_table(TABLE) {
        Ok(table) => table,
        Err(TableError::TableDoesNotExist(_)) => {
            return Err(redb::Error::Corrupted("the file is not an etcd-node backend".to_owned()));
        }
        Err(error) => return Err(error.into()),
    };
    let number = |name: &str| -> Result<u64, redb::Error> {
        table
            .get(name)?
            .map(|number| number.value())
            .ok_or_else(|| redb::Error::Corrupted(format!("{name} is missing")))
    };
    let (split_rows, pieces) = match number("format")? {
        1 => (0, 0),
        FORMAT => (number("split_rows")?, number("pieces")?),
        other => {
            let what = format!("the file has format {other}; this version reads 1 and 2");
            return Err(redb::Error::Corrupted(what));
        }
    };
    let in_use_bytes = number("in_use_bytes")?;
    Ok(Usage { in_use_bytes, split_rows, pieces, last_leaf: LastLeaf::default() })
}

pub(super) fn save(transaction: &WriteTransaction, usage: Usage) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(TABLE)?;
    table.insert("format", FORMAT)?;
    // Without it, release 1.3 would write new rows in format 1.
    table.insert("write_format", FORMAT)?;
    table.insert("in_use_bytes", usage.in_use_bytes)?;
    table.insert("split_rows", usage.split_rows)?;
    table.insert("pieces", usage.pieces)?;
    Ok(())
}
