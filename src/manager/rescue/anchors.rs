//! Relates log entries to revisions, by the puts whose key and value occur exactly once. This does
//! not depend on a consistent index, which may be lost or belong to another moment.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    io,
};

use prost::Message;
use wire::mvccpb::KeyValue;

use crate::{
    effects::Effect,
    log::{Log, Logged, effects},
    ranges::END,
    rows::{Content, KeyId, Pool, Proof, Row},
};

/// Fewer estimates than this can agree by chance.
const ESTIMATES_MIN: usize = 3;

/// The revision after an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) index: u64,
    pub(crate) revision: i64,
}

impl Position {
    /// The revision at `index`, if every entry in between created one.
    pub(crate) fn extended_to(self, index: u64) -> i64 {
        self.revision + (index.cast_signed() - self.index.cast_signed())
    }
}

/// The puts of a log.
pub(crate) struct Puts<'a> {
    by_content: HashMap<Content, Vec<u64>>,
    /// By key and length.
    by_shape: HashMap<(KeyId, u32), Vec<(&'a Logged, Content)>>,
    /// The keys that can have a value which the log does not show.
    opaque: HashSet<Option<KeyId>>,
}

impl<'a> Puts<'a> {
    pub(crate) fn of(log: &'a Log) -> Self {
        let mut puts =
            Self { by_content: HashMap::new(), by_shape: HashMap::new(), opaque: HashSet::new() };
        for (entry, effect) in effects(&log.entries) {
            match effect {
                Effect::Put(put, _) => {
                    puts.by_content.entry(*put).or_default().push(entry.index);
                    puts.by_shape.entry((put.key, put.bytes)).or_default().push((entry, *put));
                }
                Effect::Keeps(key) => drop(puts.opaque.insert(*key)),
                _ => {}
            }
        }
        puts
    }

    /// The entries that could have written `row`.
    pub(crate) fn matching(&self, row: &Row) -> &[u64] {
        self.by_content.get(&row.content).filter(|_| row.is_put()).map_or(&[], Vec::as_slice)
    }

    fn is_opaque(&self, row: &Row) -> bool {
        self.opaque.contains(&None) || self.opaque.contains(&Some(row.content.key))
    }
}

/// Entries with the revisions that they created. Both ascend.
#[derive(Debug, Default)]
pub(crate) struct Anchors(pub(crate) Vec<Position>);

impl Anchors {
    pub(crate) fn find(rows: &[Row], puts: &Puts<'_>) -> Self {
        let rows = rows.iter().filter(|it| puts.matching(it).len() == 1);
        let rows = rows.filter(|it| !puts.opaque.contains(&Some(it.content.key)));
        let mut counts: HashMap<Content, usize> = HashMap::new();
        rows.clone().for_each(|it| *counts.entry(it.content).or_default() += 1);
        let position = |it: &Row| Position { index: puts.matching(it)[0], revision: it.rev.main };
        let mut all: Vec<_> = rows.filter(|it| counts[&it.content] == 1).map(position).collect();
        all.dedup_by_key(|it| it.revision);
        // A request that repeats an older row gives a false match.
        Self::longest_chain(&all)
    }

    /// Estimates further positions: a comparison usually names the revision of its key's last put.
    /// Nothing proves these, so they serve only for guesses.
    pub(crate) fn estimate(&self, log: &Log) -> Self {
        let (mut written, mut all) = (HashMap::<KeyId, u64>::new(), Vec::new());
        for (entry, effect) in effects(&log.entries) {
            if let Effect::Compare(it) = effect
                && let Some((revision, index)) =
                    it.expected_revision().zip(written.get(&it.key).copied())
                && log.is_whole(index, entry.index)
            {
                all.push(Position { index, revision });
            }
            written.extend(effect.written_key().map(|it| (it, entry.index)));
        }
        all.retain(|it| self.allow(*it));
        all.extend(&self.0);
        all.sort_unstable_by_key(|it| (it.revision, Reverse(it.index)));
        all.dedup();
        let chain = Self::longest_chain(&all);
        if chain.0.len() < ESTIMATES_MIN { Self::default() } else { chain }
    }

    /// An entry creates at most one revision, so true positions form a chain in which index minus
    /// revision never falls. `all` is sorted by revision.
    fn longest_chain(all: &[Position]) -> Self {
        let (mut ends, mut previous) = (Vec::<usize>::new(), Vec::new());
        for (number, it) in all.iter().enumerate() {
            let length = ends.partition_point(|end| all[*end].extended_to(it.index) >= it.revision);
            previous.push(length.checked_sub(1).map(|it| ends[it]));
            match ends.get_mut(length) {
                Some(end) => *end = number,
                None => ends.push(number),
            }
        }
        let chain = std::iter::successors(ends.last().copied(), |it| previous[*it]);
        let mut chain: Vec<_> = chain.map(|it| all[it]).collect();
        chain.reverse();
        Self(chain)
    }

    /// The lowest and highest revision that the cluster can have had after an entry.
    pub(crate) fn bounds(&self, index: u64) -> (i64, i64) {
        let (earlier, later) = self.0.split_at(self.0.partition_point(|it| it.index <= index));
        let before = earlier.last().map_or((1, END), |it| (it.revision, it.extended_to(index)));
        let after = later.first().map_or((1, END), |it| (it.extended_to(index), it.revision - 1));
        (before.0.max(after.0), before.1.min(after.1))
    }

    pub(crate) fn has(&self, index: u64) -> bool {
        self.0.binary_search_by_key(&index, |it| it.index).is_ok()
    }

    pub(crate) fn allow(&self, position: Position) -> bool {
        let (low, high) = self.bounds(position.index);
        (low..=high).contains(&position.revision)
    }

    /// Compares a row with the entries that can have written it, and repairs it if there is only
    /// one. Returns false if the log contradicts it.
    pub(crate) fn confirm(
        &self,
        row: &mut Row,
        puts: &Puts<'_>,
        log: &Log,
        pool: &Pool,
    ) -> io::Result<bool> {
        let before = self.0[..self.0.partition_point(|it| it.revision <= row.rev.main)].last();
        let after = self.0.get(self.0.partition_point(|it| it.revision < row.rev.main));
        let index = |it: &Position| it.index.saturating_add_signed(row.rev.main - it.revision);
        let (first, last) = (before.map_or(0, index), after.map_or(u64::MAX, index));
        let matching = puts.matching(row);
        if matching.get(matching.partition_point(|it| *it < first)).is_some_and(|it| *it <= last) {
            row.proof = Proof::Confirmed;
        }
        let is_covered = first > 0 && log.is_whole(first - 1, last);
        if row.proof == Proof::Confirmed || !row.is_put() || !is_covered || puts.is_opaque(row) {
            return Ok(true);
        }
        row.proof = Proof::Damaged;
        let similar = puts.by_shape.get(&(row.content.key, row.content.bytes));
        let similar = similar.map_or(&[][..], Vec::as_slice);
        let end = |index| similar.partition_point(|it| it.0.index <= index);
        if let Some([(entry, put)]) = similar.get(end(first - 1)..end(last)) {
            let value = log.value(entry, *put, pool)?;
            let record = KeyValue { value, lease: put.lease, ..pool.outline(row) };
            *row = pool.spill(&row.rev.encode(false), &record.encode_to_vec())?.unwrap_or(*row);
        }
        Ok(false)
    }
}
