//! A chunk of the index: adjacent keys in one allocation, with a count of the live ones.

use std::ops::Bound;

use super::{
    history::{Found, History},
    index::Bounds,
    revision::{Rev, RowKey},
};

/// A key and its history. The key is copied into its own allocation, so it never keeps a receive
/// buffer alive.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) key: Box<[u8]>,
    pub(super) history: History,
    /// The lease of the last put, so that a list of keys needs no rows.
    pub(super) lease: i64,
}

/// Adjacent keys, in order.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    entries: Vec<Entry>,
    /// The number of keys that currently exist.
    living: usize,
    /// No key in this chunk was created or deleted after this revision.
    changed: i64,
}

impl Chunk {
    /// The maximum number of keys in a chunk.
    pub(super) const KEYS_MAX: usize = 256;

    /// Creates a chunk from at most [`Self::KEYS_MAX`] entries in key order.
    pub(super) fn new(entries: Vec<Entry>) -> Self {
        let histories = entries.iter().map(|entry| &entry.history);
        let living = histories.clone().filter(|history| history.lives()).count();
        let changed = histories.map(History::changed).max().unwrap_or(0);
        Self { entries, living, changed }
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&History> {
        let at = self.position(key).ok()?;
        Some(&self.entries[at].history)
    }

    pub(super) fn position(&self, key: &[u8]) -> Result<usize, usize> {
        self.entries.binary_search_by(|entry| entry.key.as_ref().cmp(key))
    }

    /// Returns the entries within the bounds.
    pub(super) fn between(&self, (from, to): Bounds<'_>) -> &[Entry] {
        let before = |entry: &Entry| match from {
            Bound::Included(from) => *entry.key < *from,
            Bound::Excluded(from) => *entry.key <= *from,
            Bound::Unbounded => false,
        };
        let not_behind = |entry: &Entry| match to {
            Bound::Included(to) => *entry.key <= *to,
            Bound::Excluded(to) => *entry.key < *to,
            Bound::Unbounded => true,
        };
        let rest = &self.entries[self.entries.partition_point(before)..];
        &rest[..rest.partition_point(not_behind)]
    }

    /// Returns the number of keys that exist at `at`, and the number of steps that counting took.
    pub(super) fn count(&self, at: i64) -> (usize, usize) {
        if self.changed <= at { (self.living, 1) } else { count(&self.entries, at) }
    }

    /// Records a put of the key at `position`.
    pub(super) fn put(&mut self, position: usize, rev: Rev, lease: i64) -> Found {
        self.entries[position].lease = lease;
        let found = self.entries[position].history.put(rev);
        if found.version == 1 {
            self.living += 1;
            self.changed = rev.main;
        }
        found
    }

    /// Records a deletion of the key at `position`. Returns false if the key does not exist.
    pub(super) fn tombstone(&mut self, position: usize, rev: Rev) -> bool {
        let existed = self.entries[position].history.tombstone(rev);
        if existed {
            self.living -= 1;
            self.changed = rev.main;
        }
        existed
    }

    /// Inserts a new key. If the chunk is full, splits it and returns the upper part.
    pub(super) fn insert(&mut self, position: usize, entry: Entry, rev: Rev) -> Option<Self> {
        let mut behind = None;
        if self.entries.len() == Self::KEYS_MAX {
            // Split at the end for ascending inserts, so that they fill each chunk completely.
            let middle = if position == Self::KEYS_MAX { position } else { Self::KEYS_MAX / 2 };
            let entries = self.entries.split_off(middle);
            self.entries.shrink_to_fit();
            let living = entries.iter().filter(|entry| entry.history.lives()).count();
            self.living -= living;
            behind = Some(Self { entries, living, changed: self.changed });
        }
        match &mut behind {
            Some(behind) if position >= self.entries.len() => {
                behind.add(position - self.entries.len(), entry, rev);
            }
            _ => self.add(position, entry, rev),
        }
        behind
    }

    fn add(&mut self, position: usize, entry: Entry, rev: Rev) {
        self.living += usize::from(entry.history.lives());
        self.changed = self.changed.max(rev.main);
        self.entries.insert(position, entry);
    }

    /// Prunes the histories from `position` on for a compaction at `at`.
    pub(super) fn compact(&mut self, position: usize, at: i64, removed: &mut Vec<RowKey>) {
        let mut passed = 0;
        self.entries.retain_mut(|entry| {
            passed += 1;
            passed <= position || !entry.history.compact(at, removed)
        });
        if self.entries.len() < self.entries.capacity() / 2 {
            self.entries.shrink_to_fit();
        }
    }

    /// Merges the following chunk into this one.
    pub(super) fn append(&mut self, mut behind: Self) {
        self.entries.append(&mut behind.entries);
        self.living += behind.living;
        self.changed = self.changed.max(behind.changed);
    }
}

/// Returns the number of keys that exist at `at`, and the number of entries examined.
pub(super) fn count(entries: &[Entry], at: i64) -> (usize, usize) {
    let living = entries.iter().filter(|entry| entry.history.get(at).is_some()).count();
    (living, entries.len())
}
