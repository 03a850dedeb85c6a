//! Finds the rows that a snapshot without history leaves out. The keys go through an external sort, so memory grows by one bit per row.

use std::{borrow::Cow, convert::Infallible, io, path::Path};

use disk::{Cursor, Disk};
use grenad::{ChunkCreator, MergeFunction, Sorter};

use crate::scratch::{INDEX_LEVELS, unlinked_file};

/// Memory for one sorted run.
const RUN_BYTES: usize = 16 << 20;
/// Runs that are merged at once.
const RUNS_MAX: usize = 64;
const NUMBER_BYTES: usize = 8;

/// The origin of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Snapshot,
    Put,
    Deletion,
}

/// Collects the keys of the snapshot's rows and then of the deltas' rows, in order.
pub(super) struct RowKeys<'a> {
    sorter: Sorter<Unique, Files<'a>>,
    count: u64,
}

impl<'a> RowKeys<'a> {
    /// Temporary files are created in `directory`.
    pub(super) fn new(disk: &'a dyn Disk, directory: &'a Path) -> Self {
        let mut builder = Sorter::builder(Unique).chunk_creator(Files { disk, directory });
        builder.dump_threshold(RUN_BYTES).allow_realloc(false).max_nb_chunks(RUNS_MAX);
        builder.index_levels(INDEX_LEVELS);
        Self { sorter: builder.build(), count: 0 }
    }

    pub(super) fn push(&mut self, key: &[u8], origin: Origin) -> io::Result<()> {
        // The length keeps the rows of a key together, and the inverted number puts the last one first.
        let record =
            [&(key.len() as u64).to_be_bytes()[..], key, &(!self.count).to_be_bytes()].concat();
        self.count += 1;
        self.sorter.insert(record, [origin as u8]).map_err(sort_failed)
    }

    /// Marks every row of a key that the deltas change, except for a final put.
    pub(super) fn superseded(self) -> io::Result<Superseded> {
        let mut bits = vec![0_u64; word_of(self.count) + 1];
        let mut records = self.sorter.into_stream_merger_iter().map_err(sort_failed)?;
        let (mut current, mut is_changed) = (Vec::<u8>::new(), false);
        while let Some((record, origin)) = records.next().map_err(sort_failed)? {
            let (key, number) =
                record.split_last_chunk::<NUMBER_BYTES>().ok_or(io::ErrorKind::UnexpectedEof)?;
            let is_superseded = if key == current {
                is_changed
            } else {
                key.clone_into(&mut current);
                is_changed = origin != [Origin::Snapshot as u8];
                origin == [Origin::Deletion as u8]
            };
            let row = !u64::from_be_bytes(*number);
            let word = bits.get_mut(word_of(row)).ok_or(io::ErrorKind::UnexpectedEof)?;
            *word |= u64::from(is_superseded) << (row % 64);
        }
        Ok(Superseded { bits, row: 0 })
    }
}

/// One bit for each row, in the order in which they were pushed.
pub(super) struct Superseded {
    bits: Vec<u64>,
    row: u64,
}

impl Superseded {
    /// Whether the next row is left out.
    pub(super) fn skips_next(&mut self) -> bool {
        let row = self.row;
        self.row += 1;
        self.bits.get(word_of(row)).is_some_and(|word| (word >> (row % 64)) & 1 == 1)
    }
}

fn word_of(row: u64) -> usize {
    usize::try_from(row / 64).unwrap_or(usize::MAX)
}

/// Keeps the kind of an I/O error, so that a full disk is recognised.
fn sort_failed(error: grenad::Error) -> io::Error {
    match error {
        grenad::Error::Io(error) => error,
        other => io::Error::other(other),
    }
}

struct Files<'a> {
    disk: &'a dyn Disk,
    directory: &'a Path,
}

impl ChunkCreator for Files<'_> {
    type Chunk = Cursor;
    type Error = io::Error;

    fn create(&self) -> io::Result<Cursor> {
        unlinked_file(self.disk, self.directory).map(Cursor::new)
    }
}

/// No two records are equal, so there is nothing to merge.
struct Unique;

impl MergeFunction for Unique {
    type Error = Infallible;

    fn merge<'a>(&self, _: &[u8], values: &[Cow<'a, [u8]>]) -> Result<Cow<'a, [u8]>, Infallible> {
        Ok(values.first().cloned().unwrap_or_default())
    }
}
