//! Merges sorted batches of rows into the list of all keys, from which the index is built.

use std::{cmp::Ordering, mem};

use super::batch::{Batch, Row};
use crate::kv::{
    chunk::{Chunk, Entry},
    history::History,
    index::Index,
};

/// The keys of all batches so far, in order.
#[derive(Debug, Default)]
pub(super) struct Keys {
    /// Blocks of 1 to [`Chunk::KEYS_MAX`] keys. A merge frees each block as it fills the next, so
    /// the list never exists twice.
    blocks: Vec<Vec<Key>>,
}

#[derive(Debug)]
struct Key {
    entry: Entry,
    /// The lease in the key's newest row.
    lease: i64,
}

impl Key {
    fn new(key: &[u8], row: &Row) -> Self {
        let history = if row.is_tombstone {
            History::new_tombstone(row.found.modified)
        } else {
            History::new(row.found)
        };
        Self { entry: Entry { key: Box::from(key), history }, lease: row.lease }
    }

    fn update(&mut self, row: &Row) {
        if row.is_tombstone {
            self.entry.history.tombstone(row.found.modified);
        } else {
            self.entry.history.put(row.found.modified);
        }
        self.lease = row.lease;
    }
}

impl Keys {
    /// Adds a sorted batch whose rows are newer than all earlier ones.
    pub(super) fn merge(&mut self, batch: &Batch) {
        let mut rows = batch.sorted().peekable();
        for block in mem::take(&mut self.blocks) {
            let is_affected =
                rows.peek().zip(block.last()).is_some_and(|(row, last)| *row.0 <= *last.entry.key);
            if !is_affected {
                self.blocks.push(block);
                continue;
            }
            for mut old in block {
                while let Some(&(key, row)) = rows.peek() {
                    match key.cmp(&old.entry.key) {
                        Ordering::Less => self.add(key, row),
                        Ordering::Equal => old.update(row),
                        Ordering::Greater => break,
                    }
                    rows.next();
                }
                self.push(old);
            }
        }
        for (key, row) in rows {
            self.add(key, row);
        }
    }

    /// Adds a row of the last key, or of a new key after it.
    fn add(&mut self, key: &[u8], row: &Row) {
        match self.blocks.last_mut().and_then(|block| block.last_mut()) {
            Some(last) if *last.entry.key == *key => last.update(row),
            _ => self.push(Key::new(key, row)),
        }
    }

    fn push(&mut self, key: Key) {
        match self.blocks.last_mut() {
            Some(block) if block.len() < Chunk::KEYS_MAX => block.push(key),
            _ => {
                let mut block = Vec::with_capacity(Chunk::KEYS_MAX);
                block.push(key);
                self.blocks.push(block);
            }
        }
    }

    /// Returns the keys that have a lease, in order, each with the lease's ID.
    pub(super) fn leased(&self) -> impl Iterator<Item = (&[u8], i64)> + Clone {
        let keys = self.blocks.iter().flatten();
        keys.filter(|key| key.lease != 0).map(|key| (&*key.entry.key, key.lease))
    }

    pub(super) fn into_index(self) -> Index {
        Index::from_sorted(self.blocks.into_iter().flatten().map(|key| key.entry))
    }
}
