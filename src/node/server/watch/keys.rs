//! Finds the watchers of a key, using a hash map for single keys and an interval tree for ranges.
//! Lookups do not scan unrelated watchers.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use wire::mvccpb::Event;

use super::{
    intervals::Intervals,
    span::{End, Span},
};

/// The internal ID of a watcher or stream. Never reused.
pub(super) type Number = u64;

/// The watchers of one key or range. Usually there is only one.
#[derive(Debug, Default)]
enum Numbers {
    #[default]
    None,
    One(Number),
    Many(BTreeSet<Number>),
}

impl Numbers {
    fn insert(&mut self, number: Number) {
        match self {
            Self::None => *self = Self::One(number),
            Self::One(first) => *self = Self::Many(BTreeSet::from([*first, number])),
            Self::Many(all) => {
                all.insert(number);
            }
        }
    }

    /// Returns true if the set is now empty.
    fn remove(&mut self, number: Number) -> bool {
        match self {
            Self::Many(all) => {
                all.remove(&number);
            }
            Self::One(only) if *only == number => *self = Self::None,
            Self::One(_) | Self::None => {}
        }
        match self {
            Self::None => true,
            Self::One(_) => false,
            Self::Many(all) => all.is_empty(),
        }
    }

    fn iter(&self) -> impl Iterator<Item = Number> {
        let (one, many) = match self {
            Self::None => (None, None),
            Self::One(number) => (Some(number), None),
            Self::Many(all) => (None, Some(all)),
        };
        one.into_iter().chain(many.into_iter().flatten()).copied()
    }
}

/// The watchers of one key or range, and the positions of the events in it.
#[derive(Debug)]
pub(super) struct Match {
    pub(super) watchers: Vec<Number>,
    pub(super) events: Vec<usize>,
}

/// Watchers indexed by key or range.
#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    points: HashMap<Arc<[u8]>, Numbers>,
    ranges: Intervals<Numbers>,
    count: usize,
}

impl KeyIndex {
    /// Adds a watcher, which must not be in the index.
    pub(super) fn insert(&mut self, span: &Span, number: Number) {
        self.count += 1;
        if span.end == End::Point {
            self.points.entry(Arc::clone(&span.from)).or_default().insert(number);
        } else {
            self.ranges.entry(span).insert(number);
        }
    }

    /// Removes a watcher, which must be in the index.
    pub(super) fn remove(&mut self, span: &Span, number: Number) {
        self.count -= 1;
        if span.end == End::Point {
            if self.points.get_mut(&span.from).is_some_and(|numbers| numbers.remove(number)) {
                self.points.remove(&span.from);
            }
        } else if self.ranges.get_mut(span).is_some_and(|numbers| numbers.remove(number)) {
            self.ranges.remove(span);
        }
    }

    /// Finds the watchers of `events`. Those of one key or range are visited once, not per event.
    pub(super) fn matching(&self, events: &[Event]) -> Vec<Match> {
        let mut by_first_watcher = BTreeMap::new();
        for (at, event) in events.iter().enumerate() {
            let Some(kv) = &event.kv else { continue };
            let mut add = |numbers: &Numbers| {
                let new = || Match { watchers: numbers.iter().collect(), events: Vec::new() };
                by_first_watcher.entry(numbers.iter().next()).or_insert_with(new).events.push(at);
            };
            if let Some(numbers) = self.points.get(&kv.key[..]) {
                add(numbers);
            }
            self.ranges.stab(&kv.key, &mut add);
        }
        by_first_watcher.into_values().collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }
}
