//! Merges sorted batches of rows into the list of all keys, from which the index is built.

use std::{cmp::Ordering, mem, sync::Arc};

use super::batch::{Batch, Row};
use crate::{
    kv::{chunk::Entry, history::History, index::Index, revision::RowKey},
    lease::Bindings,
};

/// The maximum number of keys in a [`Block`].
const BLOCK_KEYS_MAX: usize = if cfg!(test) { 16 } else { 512 };

/// The keys of all batches so far, in order.
#[derive(Debug, Default)]
pub(super) struct Keys {
    /// None is empty. A merge frees each block as it fills the next, so the list never exists twice.
    blocks: Vec<Block>,
    /// Tombstones of keys that were already deleted. No history records them.
    pub(super) strays: Vec<RowKey>,
}

/// Adjacent keys. Their bytes share one allocation, so a merge reads memory sequentially and rarely
/// competes with other threads for the allocator's lock.
#[derive(Debug)]
struct Block {
    bytes: Vec<u8>,
    /// The length and state of each key.
    keys: Vec<(usize, KeyState)>,
}

#[derive(Debug)]
struct KeyState {
    history: History,
    /// The lease in the key's newest row.
    lease: i64,
}

impl KeyState {
    fn new(row: &Row) -> Self {
        let history = if row.is_tombstone {
            History::new_tombstone(row.found.modified)
        } else {
            History::new(row.found)
        };
        Self { history, lease: row.lease }
    }

    fn update(&mut self, row: &Row, strays: &mut Vec<RowKey>) {
        if !row.is_tombstone {
            self.history.put(row.found.modified);
        } else if !self.history.tombstone(row.found.modified) {
            strays.push(RowKey::tombstone(row.found.modified));
        }
        self.lease = row.lease;
    }
}

impl Block {
    fn last(&mut self) -> Option<(&[u8], &mut KeyState)> {
        let (len, state) = self.keys.last_mut()?;
        Some((&self.bytes[self.bytes.len() - *len..], state))
    }

    /// Passes the keys to `take` in order.
    fn drain(self, mut take: impl FnMut(&[u8], KeyState)) {
        let mut start = 0;
        for (len, state) in self.keys {
            take(&self.bytes[start..start + len], state);
            start += len;
        }
    }
}

impl Keys {
    /// Adds a sorted batch whose rows are newer than all earlier ones.
    pub(super) fn merge(&mut self, batch: &Batch) {
        let mut rows = batch.sorted().peekable();
        for mut block in mem::take(&mut self.blocks) {
            if rows.peek().zip(block.last()).is_none_or(|(row, last)| row.0 > last.0) {
                self.blocks.push(block);
                continue;
            }
            block.drain(|old, mut state| {
                while let Some(&(key, row)) = rows.peek() {
                    match key.cmp(old) {
                        Ordering::Less => self.add(key, row),
                        Ordering::Equal => state.update(row, &mut self.strays),
                        Ordering::Greater => break,
                    }
                    rows.next();
                }
                self.push(old, state);
            });
        }
        for (key, row) in rows {
            self.add(key, row);
        }
    }

    /// Adds a row of the last key, or of a new key after it.
    fn add(&mut self, key: &[u8], row: &Row) {
        match self.blocks.last_mut().and_then(Block::last) {
            Some((last, state)) if last == key => state.update(row, &mut self.strays),
            _ => self.push(key, KeyState::new(row)),
        }
    }

    fn push(&mut self, key: &[u8], state: KeyState) {
        if self.blocks.last().is_none_or(|block| block.keys.len() == BLOCK_KEYS_MAX) {
            // Neighboring blocks usually have keys of similar lengths.
            let bytes = Vec::with_capacity(self.blocks.last().map_or(0, |last| last.bytes.len()));
            self.blocks.push(Block { bytes, keys: Vec::with_capacity(BLOCK_KEYS_MAX) });
        }
        let block = self.blocks.last_mut().expect("a block with space was ensured above");
        block.bytes.extend_from_slice(key);
        block.keys.push((key.len(), state));
    }

    /// Returns the number of keys that have a lease.
    fn leased(&self) -> usize {
        let keys = self.blocks.iter().flat_map(|block| &block.keys);
        keys.filter(|(_, state)| state.lease != 0).count()
    }

    /// Returns the index, and the keys that have a lease.
    pub(super) fn finish(self) -> (Index, Bindings) {
        let mut bindings = Bindings::with_capacity(self.leased());
        let entries = self.blocks.into_iter().flat_map(|block| {
            let mut entries = Vec::with_capacity(block.keys.len());
            block.drain(|key, KeyState { history, lease }| {
                entries.push(Entry { key: Box::from(key), history, lease });
                if lease != 0 {
                    bindings.push((Arc::from(key), lease));
                }
            });
            entries
        });
        (Index::from_sorted(entries), bindings)
    }
}
