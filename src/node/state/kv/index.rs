//! The in-memory key index: every key that appears in a readable revision, with its [`History`].

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
};

use super::{
    chunk::{self, Chunk, Entry},
    history::{Found, History},
    revision::{Rev, RowKey},
};

/// Keys in byte order. Grouping them into [`Chunk`]s allows counting a range without visiting every
/// key.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The chunks by their lower bound. The first chunk's bound is the empty key.
    chunks: BTreeMap<Box<[u8]>, Chunk>,
}

/// The bounds of a scan over the keys.
pub(crate) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// A requested range, with `range_end` interpreted as in etcd.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Span<'a> {
    /// One key.
    Point(&'a [u8]),
    /// `[from, to)`.
    Interval(&'a [u8], &'a [u8]),
    /// All keys from one on (range end `\0`).
    From(&'a [u8]),
}

impl<'a> Span<'a> {
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => Self::Point(key),
            [0] => Self::From(key),
            _ => Self::Interval(key, range_end),
        }
    }

    /// Returns the bounds to scan, or `None` if the range is empty.
    fn bounds(self) -> Option<Bounds<'a>> {
        match self {
            Self::Point(key) => Some((Bound::Included(key), Bound::Included(key))),
            Self::From(key) => Some((Bound::Included(key), Bound::Unbounded)),
            Self::Interval(from, to) => {
                (from < to).then_some((Bound::Included(from), Bound::Excluded(to)))
            }
        }
    }

    /// Returns the bounds of the part of the span after the key `seen`.
    pub(crate) fn bounds_after<'k>(self, seen: Option<&'k [u8]>) -> Option<Bounds<'k>>
    where
        'a: 'k,
    {
        let (from, to) = self.bounds()?;
        match seen {
            None => Some((from, to)),
            Some(_) if matches!(self, Self::Point(_)) => None,
            Some(seen) => Some((Bound::Excluded(seen), to)),
        }
    }
}

fn up_to(key: &[u8]) -> Bounds<'_> {
    (Bound::Unbounded, Bound::Included(key))
}

impl Index {
    /// Builds an index of full chunks. The keys must be distinct and ascending.
    pub(super) fn from_sorted(mut entries: impl Iterator<Item = Entry>) -> Self {
        let mut chunks = Vec::new();
        while let Some(first) = entries.next() {
            let least = if chunks.is_empty() { Box::default() } else { first.key.clone() };
            let mut chunk = Vec::with_capacity(Chunk::KEYS_MAX);
            chunk.push(first);
            chunk.extend(entries.by_ref().take(Chunk::KEYS_MAX - 1));
            chunks.push((least, Chunk::new(chunk)));
        }
        Self { chunks: chunks.into_iter().collect() }
    }

    /// The chunk into which a key belongs.
    fn chunk(&self, key: &[u8]) -> Option<&Chunk> {
        let (_, chunk) = self.chunks.range::<[u8], _>(up_to(key)).next_back()?;
        Some(chunk)
    }

    fn chunk_mut(&mut self, key: &[u8]) -> &mut Chunk {
        if self.chunks.is_empty() {
            self.chunks.insert(Box::default(), Chunk::default());
        }
        let (_, chunk) =
            self.chunks.range_mut::<[u8], _>(up_to(key)).next_back().expect("one is there");
        chunk
    }

    /// Returns the chunks that overlap the bounds. Only the first and last may hold keys outside
    /// them.
    fn chunks_between(&self, (from, to): Bounds<'_>) -> impl Iterator<Item = &Chunk> {
        let first = match from {
            Bound::Included(key) | Bound::Excluded(key) => {
                let first = self.chunks.range::<[u8], _>(up_to(key)).next_back();
                first.map_or(Bound::Unbounded, |(least, _)| Bound::Included(least.as_ref()))
            }
            Bound::Unbounded => Bound::Unbounded,
        };
        self.chunks.range::<[u8], _>((first, to)).map(|(_, chunk)| chunk)
    }

    fn between(&self, bounds: Bounds<'_>) -> impl Iterator<Item = &Entry> {
        self.chunks_between(bounds).flat_map(move |chunk| chunk.between(bounds))
    }

    pub(crate) fn get(&self, key: &[u8], at: i64) -> Option<Found> {
        self.chunk(key)?.get(key)?.get(at)
    }

    pub(crate) fn put(&mut self, key: &[u8], rev: Rev, lease: i64) -> Found {
        let chunk = self.chunk_mut(key);
        let position = match chunk.position(key) {
            Ok(position) => return chunk.put(position, rev, lease),
            Err(position) => position,
        };
        let first = Found { modified: rev, created: rev.main, version: 1 };
        let entry = Entry { key: Box::from(key), history: History::new(first), lease };
        if let Some(behind) = chunk.insert(position, entry, rev)
            && let Some(least) = behind.entries().first()
        {
            self.chunks.insert(least.key.clone(), behind);
        }
        first
    }

    /// Records a deletion. Returns false if the key does not exist.
    pub(crate) fn tombstone(&mut self, key: &[u8], rev: Rev) -> bool {
        let chunk = self.chunk_mut(key);
        chunk.position(key).is_ok_and(|position| chunk.tombstone(position, rev))
    }

    /// Calls `visit` in key order for each key within the bounds that exists at `at`, examining at
    /// most `steps` entries. Returns the last key examined if the scan is incomplete.
    pub(super) fn walk<'i>(
        &'i self,
        bounds: Bounds<'_>,
        at: i64,
        steps: usize,
        visit: &mut dyn FnMut(&'i Entry, Found) -> ControlFlow<()>,
    ) -> Option<&'i [u8]> {
        for (passed, entry) in (1..).zip(self.between(bounds)) {
            if let Some(found) = entry.history.get(at)
                && visit(entry, found).is_break()
            {
                return None;
            }
            if passed == steps {
                return Some(&entry.key);
            }
        }
        None
    }

    /// Adds to `count` the keys within the bounds that exist at `at`, examining at most `steps`
    /// entries plus one chunk. Returns the last key counted if more may remain. A whole chunk that
    /// is unchanged since `at` takes one step.
    pub(crate) fn count<'i>(
        &'i self,
        bounds: Bounds<'_>,
        at: i64,
        steps: usize,
        count: &mut usize,
    ) -> Option<&'i [u8]> {
        let mut chunks = self.chunks_between(bounds).peekable();
        let (mut is_first, mut passed) = (true, 0);
        while let Some(chunk) = chunks.next() {
            let is_whole = !is_first && chunks.peek().is_some();
            is_first = false;
            let entries = if is_whole { chunk.entries() } else { chunk.between(bounds) };
            let (living, looked_at) =
                if is_whole { chunk.count(at) } else { chunk::count(entries, at) };
            *count += living;
            passed += looked_at;
            if passed >= steps
                && let Some(last) = entries.last()
            {
                return Some(&last.key);
            }
        }
        None
    }

    /// Prunes the histories after the key `after` for a compaction at `at`, examining at most
    /// `steps` entries plus one chunk. Returns the last key examined if more may remain.
    pub(crate) fn compact(
        &mut self,
        at: i64,
        after: Option<&[u8]>,
        steps: usize,
        removed: &mut Vec<RowKey>,
    ) -> Option<Box<[u8]>> {
        let first = after.and_then(|after| self.chunks.range::<[u8], _>(up_to(after)).next_back());
        let first = first.map_or_else(Box::default, |(least, _)| least.clone());
        let (mut passed, mut last) = (0, None);
        let mut small = Vec::new();
        for (least, chunk) in
            self.chunks.range_mut::<[u8], _>((Bound::Included(&*first), Bound::Unbounded))
        {
            let position = after
                .map_or(0, |after| chunk.entries().partition_point(|entry| *entry.key <= *after));
            passed += chunk.entries().len() - position;
            let end = chunk.entries().last().map(|entry| entry.key.clone());
            chunk.compact(position, at, removed);
            if chunk.entries().len() < Chunk::KEYS_MAX / 4 {
                small.push(least.clone());
            }
            if passed >= steps && end.is_some() {
                last = end;
                break;
            }
        }
        for least in small {
            self.merge(&least);
        }
        last
    }

    /// Merges a chunk into its predecessor if the result is at most half full.
    fn merge(&mut self, least: &[u8]) {
        let Some(chunk) = self.chunks.remove(least) else { return };
        let before = self
            .chunks
            .range_mut::<[u8], _>((Bound::Unbounded, Bound::Excluded(least)))
            .next_back();
        match before {
            Some((_, before))
                if before.entries().len() + chunk.entries().len() <= Chunk::KEYS_MAX / 2 =>
            {
                before.append(chunk);
            }
            _ => drop(self.chunks.insert(Box::from(least), chunk)),
        }
    }

    /// Calls `visit` with [`History::kept`] of up to `steps` keys after `after`. Returns the last
    /// key examined if more may remain.
    pub(crate) fn kept(
        &self,
        at: i64,
        after: Option<&[u8]>,
        steps: usize,
        visit: &mut dyn FnMut(Rev, &History),
    ) -> Option<Box<[u8]>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        for (passed, entry) in (1..).zip(self.between((from, Bound::Unbounded))) {
            if let Some(rev) = entry.history.kept(at) {
                visit(rev, &entry.history);
            }
            if passed == steps {
                return Some(entry.key.clone());
            }
        }
        None
    }

    /// How many keys exist now.
    pub(crate) fn living(&self) -> usize {
        self.chunks.values().map(|chunk| chunk.count(i64::MAX).0).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(keys: &[&str]) -> Index {
        let mut index = Index::default();
        for (main, key) in (2..).zip(keys) {
            index.put(key.as_bytes(), Rev::new(main, 0), 0);
        }
        index
    }

    fn listed(index: &Index, key: &str, end: &str, at: i64) -> Vec<String> {
        let mut names = Vec::new();
        let span = Span::new(key.as_bytes(), end.as_bytes());
        let mut seen: Option<Vec<u8>> = None;
        while let Some(bounds) = span.bounds_after(seen.as_deref()) {
            let last = index.walk(bounds, at, 2, &mut |entry, _| {
                names.push(String::from_utf8(entry.key.to_vec()).unwrap());
                ControlFlow::Continue(())
            });
            match last {
                Some(key) => seen = Some(key.to_vec()),
                None => break,
            }
        }
        names
    }

    #[test]
    fn range_ends_are_read_as_etcd_does() {
        let index = filled(&["a", "b", "c", "d", "e"]);
        assert_eq!(listed(&index, "b", "", 9), ["b"]);
        assert_eq!(listed(&index, "b", "d", 9), ["b", "c"]);
        assert_eq!(listed(&index, "b", "\0", 9), ["b", "c", "d", "e"]);
        assert_eq!(listed(&index, "\0", "\0", 9).len(), 5);
        assert!(listed(&index, "d", "b", 9).is_empty());
        assert!(listed(&index, "b", "b", 9).is_empty());
        assert_eq!(listed(&index, "a", "\0", 3), ["a", "b"]);
    }

    fn counted(index: &Index, key: &str, end: &str, at: i64) -> usize {
        let span = Span::new(key.as_bytes(), end.as_bytes());
        let (mut count, mut seen) = (0, None::<Vec<u8>>);
        while let Some(bounds) = span.bounds_after(seen.as_deref()) {
            match index.count(bounds, at, 3, &mut count) {
                Some(key) => seen = Some(key.to_vec()),
                None => break,
            }
        }
        count
    }

    /// Creates and deletes keys at random across many chunks, with compactions in between.
    #[test]
    fn counting_agrees_with_scanning() {
        use rand::{RngExt, SeedableRng};
        let mut random = rand::rngs::StdRng::seed_from_u64(7);
        let mut index = Index::default();
        let name = |number: u32| format!("{:04}", number % 3000);
        let (mut compacted, mut living) = (1, std::collections::BTreeSet::new());
        for main in 2..20_000_i64 {
            let key = match main {
                ..1500 => name(u32::try_from(main).unwrap()),
                _ => name(random.random()),
            };
            if main > 1500 && random.random_ratio(2, 3) {
                assert_eq!(index.tombstone(key.as_bytes(), Rev::new(main, 0)), living.remove(&key));
            } else {
                index.put(key.as_bytes(), Rev::new(main, 0), 0);
                living.insert(key);
            }
            if main % 4000 == 0 {
                compacted = main - 500;
                let mut last: Option<Box<[u8]>> = None;
                loop {
                    last = index.compact(compacted, last.as_deref(), 100, &mut Vec::new());
                    if last.is_none() {
                        break;
                    }
                }
            }
            if main % 250 == 0 {
                let at = random.random_range(compacted..=main);
                let (from, to) = (name(random.random()), name(random.random()));
                for (from, to, at) in [(&*from, &*to, at), (&from, &to, main), ("\0", "\0", at)] {
                    let found = listed(&index, from, to, at).len();
                    assert_eq!(counted(&index, from, to, at), found, "{from} to {to} at {at}");
                }
                assert!(listed(&index, "\0", "\0", main).iter().eq(&living));
            }
        }
        let keys: usize = index.chunks.values().map(|chunk| chunk.entries().len()).sum();
        assert!(index.chunks.len() > 5 && index.chunks.len() < 1 + keys / 20, "{keys} keys");
    }

    #[test]
    fn compaction_in_steps_prunes_every_key_once() {
        let mut index = filled(&["a", "b", "c", "d", "e"]);
        assert!(index.tombstone(b"b", Rev::new(7, 0)) && index.tombstone(b"c", Rev::new(8, 0)));
        index.put(b"d", Rev::new(9, 0), 0);
        let mut removed = Vec::new();
        let mut last: Option<Box<[u8]>> = None;
        loop {
            last = index.compact(9, last.as_deref(), 2, &mut removed);
            if last.is_none() {
                break;
            }
        }
        removed.sort_unstable();
        assert!(removed.iter().map(|row| row.rev.main).eq([3, 4, 5, 7, 8]));
        let keys: usize = index.chunks.values().map(|chunk| chunk.entries().len()).sum();
        assert_eq!(keys, 3);
    }
}
