//! Groups keys by prefix and keeps the top rows. Keys arrive in order, so only the groups that
//! contain the current key are open, however many prefixes exist. Pure.

use std::{cmp::Reverse, collections::BTreeMap, ops::AddAssign};

use serde::Serialize;

/// Longer names are truncated. A key can be as long as a request.
const NAME_BYTES_MAX: usize = 1024;
/// The length of the two lists of keys.
const KEYS_LISTED: usize = 5;

/// The prefixes to list.
#[derive(Debug, Clone)]
pub struct UsageQuery {
    /// An empty prefix selects all keys.
    pub prefix: Vec<u8>,
    /// The number of path segments after `prefix` that form a group.
    pub depth: usize,
    pub limit: usize,
    pub order: UsageOrder,
}

/// The figure by which prefixes are ranked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UsageOrder {
    /// Current data and old revisions together.
    Size,
    Old,
    Keys,
    Growth,
    Writes,
}

/// The figures of a key or a group of keys. Sizes include the key and etcd's metadata.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct UsageCounts {
    pub keys: u64,
    pub leased_keys: u64,
    /// The size of the current versions.
    pub bytes: u64,
    /// The size of the replaced versions and the tombstones.
    pub old_bytes: u64,
    /// The change of `bytes` in the period.
    pub growth_bytes: i64,
    /// Puts and deletions in the period.
    pub writes: u64,
}

/// A key or a prefix with its figures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageRow {
    pub name: Vec<u8>,
    pub is_truncated: bool,
    /// Whether some keys with this prefix are counted under longer prefixes instead.
    pub is_partial: bool,
    pub counts: UsageCounts,
}

/// The result of a [`UsageQuery`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeyUsage {
    /// All keys, regardless of the query's prefix.
    pub store: UsageCounts,
    /// The keys with the query's prefix: the sum of `prefixes` and `unlisted`.
    pub selected: UsageCounts,
    pub prefixes: Vec<UsageRow>,
    pub unlisted: UsageCounts,
    pub unlisted_prefixes: u64,
    pub largest_keys: Vec<UsageRow>,
    pub most_written_keys: Vec<UsageRow>,
}

pub(super) struct Tally<'a> {
    query: &'a UsageQuery,
    usage: KeyUsage,
    last_key: Vec<u8>,
    /// Groups whose names are prefixes of `last_key`, shortest first.
    open: Vec<Group>,
    prefixes: Top,
    largest: Top,
    most_written: Top,
}

#[derive(Clone, Copy)]
struct Group {
    name_bytes: usize,
    is_partial: bool,
    counts: UsageCounts,
}

impl<'a> Tally<'a> {
    pub(super) fn new(query: &'a UsageQuery) -> Self {
        Self {
            query,
            usage: KeyUsage::default(),
            last_key: Vec::new(),
            open: Vec::new(),
            prefixes: Top::new(query.limit),
            largest: Top::new(KEYS_LISTED),
            most_written: Top::new(KEYS_LISTED),
        }
    }

    /// Adds a key that is greater than the previous one.
    pub(super) fn add(&mut self, key: &[u8], counts: UsageCounts) {
        self.usage.store += counts;
        if !key.starts_with(&self.query.prefix) || counts == UsageCounts::default() {
            return;
        }
        self.usage.selected += counts;
        let alone = Group { name_bytes: key.len(), is_partial: false, counts };
        if counts.keys > 0 {
            self.largest.offer(counts.bytes.into(), key, alone);
        }
        if counts.writes > 1 {
            self.most_written.offer(counts.writes.into(), key, alone);
        }
        let shared = key.iter().zip(&self.last_key).take_while(|(a, b)| a == b).count();
        while let Some(group) = self.open.pop_if(|group| group.name_bytes > shared) {
            self.close(group);
        }
        let name_bytes = self.query.group_bytes(key);
        match self.open.last_mut() {
            Some(group) if group.name_bytes == name_bytes => group.counts += counts,
            parent => {
                if let Some(parent) = parent {
                    parent.is_partial = true;
                }
                let is_partial = !self.last_key.is_empty() && shared >= name_bytes;
                self.open.push(Group { name_bytes, is_partial, counts });
            }
        }
        key.clone_into(&mut self.last_key);
    }

    pub(super) fn finish(mut self) -> KeyUsage {
        while let Some(group) = self.open.pop() {
            self.close(group);
        }
        KeyUsage {
            prefixes: self.prefixes.into_rows(),
            largest_keys: self.largest.into_rows(),
            most_written_keys: self.most_written.into_rows(),
            ..self.usage
        }
    }

    fn close(&mut self, group: Group) {
        let rank = match self.query.order {
            UsageOrder::Size => (group.counts.bytes + group.counts.old_bytes).into(),
            UsageOrder::Old => group.counts.old_bytes.into(),
            UsageOrder::Keys => group.counts.keys.into(),
            UsageOrder::Growth => group.counts.growth_bytes.into(),
            UsageOrder::Writes => group.counts.writes.into(),
        };
        if let Some(evicted) = self.prefixes.offer(rank, &self.last_key, group) {
            self.usage.unlisted += evicted;
            self.usage.unlisted_prefixes += 1;
        }
    }
}

impl UsageQuery {
    /// The length of the prefix under which a key is counted. A leading slash ends no segment.
    fn group_bytes(&self, key: &[u8]) -> usize {
        let start = self.prefix.len() + usize::from(key.get(self.prefix.len()) == Some(&b'/'));
        let slashes = (start..key.len()).filter(|at| key[*at] == b'/');
        slashes.take(self.depth).last().map_or(start, |at| at + 1)
    }
}

/// The rows with the highest ranks. The earlier row wins a tie.
struct Top {
    limit: usize,
    offered: u64,
    rows: BTreeMap<(Reverse<i128>, u64), UsageRow>,
}

impl Top {
    const fn new(limit: usize) -> Self {
        Self { limit, offered: 0, rows: BTreeMap::new() }
    }

    /// Returns the figures of the row that does not fit, if any.
    fn offer(&mut self, rank: i128, key: &[u8], group: Group) -> Option<UsageCounts> {
        let Group { name_bytes, is_partial, counts } = group;
        self.offered += 1;
        let (position, is_full) = ((Reverse(rank), self.offered), self.rows.len() >= self.limit);
        if is_full && self.rows.last_key_value().is_none_or(|(last, _)| *last < position) {
            return Some(counts);
        }
        let name = key[..name_bytes.min(NAME_BYTES_MAX)].to_vec();
        let is_truncated = name_bytes > NAME_BYTES_MAX;
        self.rows.insert(position, UsageRow { name, is_truncated, is_partial, counts });
        if is_full { self.rows.pop_last().map(|(_, row)| row.counts) } else { None }
    }

    fn into_rows(self) -> Vec<UsageRow> {
        self.rows.into_values().collect()
    }
}

impl AddAssign for UsageCounts {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.leased_keys += other.leased_keys;
        self.bytes += other.bytes;
        self.old_bytes += other.old_bytes;
        self.growth_bytes += other.growth_bytes;
        self.writes += other.writes;
    }
}
