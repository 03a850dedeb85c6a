//! The revisions of one key, grouped into generations from creation to deletion, as in etcd's key
//! index.
//!
//! Most keys in a compacted store have a single live revision. That case takes 24 bytes.

use std::num::NonZeroI64;

use super::revision::{Rev, RowKey};

/// A key's state at some revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Found {
    /// The revision of the last change, which identifies the row to read.
    pub(crate) modified: Rev,
    /// Main revision of its creation.
    pub(crate) created: i64,
    /// Number of puts since its creation.
    pub(crate) version: i64,
}

/// All known revisions of a key, oldest first. Never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum History {
    /// One live revision and no past.
    One { main: NonZeroI64, created: i64, sub: u32, version: u32 },
    /// Anything else. The last generation is empty if the key is deleted.
    #[expect(clippy::box_collection, reason = "a thin pointer keeps the common case small")]
    Many(Box<Vec<Generation>>),
}

/// One lifetime of a key. Every generation but the last ends with a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Generation {
    created: i64,
    /// The number of changes, including the tombstone and compacted ones.
    version: i64,
    revs: Vec<Rev>,
}

impl Generation {
    const EMPTY: Self = Self { created: 0, version: 0, revs: Vec::new() };
}

impl History {
    /// A key whose oldest known revision is a put.
    pub(crate) fn new(found: Found) -> Self {
        let Found { modified, created, version } = found;
        let narrow =
            (NonZeroI64::new(modified.main), u32::try_from(modified.sub), u32::try_from(version));
        if let (Some(main), Ok(sub), Ok(version)) = narrow {
            return Self::One { main, created, sub, version };
        }
        Self::Many(Box::new(vec![Generation { created, version, revs: vec![modified] }]))
    }

    /// A key whose oldest known revision is a tombstone.
    pub(crate) fn new_tombstone(rev: Rev) -> Self {
        let ended = Generation { created: 0, version: 1, revs: vec![rev] };
        Self::Many(Box::new(vec![ended, Generation::EMPTY]))
    }

    /// Adds a put and returns the key's new state.
    pub(crate) fn put(&mut self, rev: Rev) -> Found {
        let generation = self.last_generation();
        if generation.revs.is_empty() {
            generation.created = rev.main;
        }
        generation.revs.push(rev);
        generation.version += 1;
        Found { modified: rev, created: generation.created, version: generation.version }
    }

    /// Adds a deletion. Returns false if the key does not exist.
    pub(crate) fn tombstone(&mut self, rev: Rev) -> bool {
        let generation = self.last_generation();
        if generation.revs.is_empty() {
            return false;
        }
        generation.revs.push(rev);
        generation.version += 1;
        self.generations_mut().push(Generation::EMPTY);
        true
    }

    /// Returns the key's state at main revision `at`, if it existed then.
    pub(crate) fn get(&self, at: i64) -> Option<Found> {
        let generations = match self {
            Self::One { main, created, sub, version } => {
                return (main.get() <= at).then(|| Found {
                    modified: Rev::new(main.get(), i64::from(*sub)),
                    created: *created,
                    version: i64::from(*version),
                });
            }
            Self::Many(generations) => generations,
        };
        let last = generations.len() - 1;
        for (position, generation) in generations.iter().enumerate().rev() {
            let (Some(first), Some(end)) = (generation.revs.first(), generation.revs.last()) else {
                continue;
            };
            if position != last && end.main <= at {
                return None;
            }
            if first.main <= at {
                return generation.at(at);
            }
        }
        None
    }

    /// Whether the key exists now.
    pub(crate) fn lives(&self) -> bool {
        match self {
            Self::One { .. } => true,
            Self::Many(generations) => generations.last().is_some_and(|last| !last.revs.is_empty()),
        }
    }

    /// Returns the main revision from which [`Self::lives`] holds unchanged: that of the key's
    /// deletion, or of the oldest known put since its creation.
    pub(crate) fn changed(&self) -> i64 {
        let rev = match self {
            Self::One { main, .. } => return main.get(),
            Self::Many(generations) => match generations.as_slice() {
                [.., ended, last] if last.revs.is_empty() => ended.revs.last(),
                all => all.last().and_then(|last| last.revs.first()),
            },
        };
        rev.map_or(0, |rev| rev.main)
    }

    /// Whether `rev` is the key's last change.
    pub(crate) fn is_newest(&self, rev: Rev) -> bool {
        self.get(i64::MAX).is_some_and(|newest| newest.modified == rev)
    }

    /// Drops the revisions that a compaction at `at` makes unreadable, and adds their rows to
    /// `removed`. Returns true if nothing is left and the key can be removed.
    pub(crate) fn compact(&mut self, at: i64, removed: &mut Vec<RowKey>) -> bool {
        let (generation, position) = self.survivor(at);
        let Self::Many(generations) = self else { return false };
        for mut ended in generations.drain(..generation) {
            removed.extend(ended.revs.pop().map(RowKey::tombstone));
            removed.extend(ended.revs.into_iter().map(RowKey::put));
        }
        if let Some(position) = position {
            removed.extend(generations[0].revs.drain(..position).map(RowKey::put));
        }
        if generations.len() == 1 && generations[0].revs.is_empty() {
            return true;
        }
        self.narrow();
        false
    }

    /// Returns the row that a compaction at `at` would keep, for hashing. A tombstone that ends a
    /// generation is excluded, so that all etcd versions get the same hash.
    pub(crate) fn kept(&self, at: i64) -> Option<Rev> {
        let (generation, position) = self.survivor(at);
        if let Self::Many(generations) = self {
            let ends = position.is_some_and(|at| at + 1 == generations[generation].revs.len());
            if ends && generation + 1 != generations.len() {
                return None;
            }
        }
        self.rev(generation, position)
    }

    /// Whether the transaction at `at` deleted the key and put it again.
    pub(crate) fn is_recreated(&self, at: i64) -> bool {
        let Self::Many(generations) = self else { return false };
        let is_at = |rev: Option<&Rev>| rev.is_some_and(|rev| rev.main == at);
        generations.windows(2).any(|pair| is_at(pair[0].revs.last()) && is_at(pair[1].revs.first()))
    }

    /// Returns the first generation that does not end before `at`, and the position of its last
    /// revision up to `at`.
    fn survivor(&self, at: i64) -> (usize, Option<usize>) {
        let generations = match self {
            Self::One { main, .. } => return (0, (main.get() <= at).then_some(0)),
            Self::Many(generations) => generations,
        };
        // A generation deleted at exactly `at` is dropped if the same transaction recreated the
        // key. etcd since 3.5.16 checks only the tombstone, and so loses the new row.
        let over = |pair: &&[Generation]| match (pair[0].revs.last(), pair[1].revs.first()) {
            (Some(end), Some(next)) if next.main <= at => end.main <= at,
            (Some(end), _) => end.main < at,
            (None, _) => true,
        };
        let index = generations.windows(2).take_while(over).count();
        (index, generations[index].revs.iter().rposition(|rev| rev.main <= at))
    }

    fn rev(&self, generation: usize, position: Option<usize>) -> Option<Rev> {
        let position = position?;
        match self {
            Self::One { main, sub, .. } => Some(Rev::new(main.get(), i64::from(*sub))),
            Self::Many(generations) => generations[generation].revs.get(position).copied(),
        }
    }

    fn generations_mut(&mut self) -> &mut Vec<Generation> {
        if let Self::One { main, created, sub, version } = *self {
            let revs = vec![Rev::new(main.get(), i64::from(sub))];
            let generation = Generation { created, version: i64::from(version), revs };
            *self = Self::Many(Box::new(vec![generation]));
        }
        match self {
            Self::Many(generations) => generations,
            Self::One { .. } => unreachable!("turned into many above"),
        }
    }

    fn last_generation(&mut self) -> &mut Generation {
        self.generations_mut().last_mut().expect("a history has a generation")
    }

    /// Switches to the compact form if possible, and otherwise frees spare capacity.
    fn narrow(&mut self) {
        let Self::Many(generations) = self else { return };
        if let [Generation { created, version, revs }] = generations.as_slice()
            && let [modified] = revs.as_slice()
        {
            *self = Self::new(Found { modified: *modified, created: *created, version: *version });
            return;
        }
        for generation in generations.iter_mut() {
            generation.revs.shrink_to_fit();
        }
        generations.shrink_to_fit();
    }
}

impl Generation {
    fn at(&self, at: i64) -> Option<Found> {
        let count = self.revs.partition_point(|rev| rev.main <= at);
        let modified = *self.revs.get(count.checked_sub(1)?)?;
        let later = i64::try_from(self.revs.len() - count).unwrap_or(i64::MAX);
        Some(Found { modified, created: self.created, version: self.version - later })
    }
}

#[cfg(test)]
mod tests;
