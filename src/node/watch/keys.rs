//! Finds the watchers of a key, using a hash map for single keys and an interval tree for ranges.
//! Lookups do not scan unrelated watchers.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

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

    fn visit(&self, visit: &mut dyn FnMut(Number)) {
        match self {
            Self::None => {}
            Self::One(number) => visit(*number),
            Self::Many(all) => all.iter().copied().for_each(visit),
        }
    }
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

    /// Calls `visit` with each watcher of a key.
    pub(super) fn watchers_of(&self, key: &[u8], visit: &mut dyn FnMut(Number)) {
        if let Some(numbers) = self.points.get(key) {
            numbers.visit(visit);
        }
        self.ranges.stab(key, &mut |numbers| numbers.visit(visit));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }
}
