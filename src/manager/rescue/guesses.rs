//! Guesses the outcome of logged requests that cannot be replayed, from what is known about their
//! keys. `infer` feeds it rows and entries in order, and applies the resulting changes. Pure.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    ops::Bound,
    rc::Rc,
};

use backend::Bucket;
use wire::etcdserverpb::compare::CompareResult;

use crate::{
    effects::{Branch, Comparison, Effect, Operand},
    log::{Logged, Permission},
    rows::{Content, KeyId, Origin, Pool, Row},
};

/// The place of an entry among the revisions.
pub(crate) struct Place<'a> {
    pub(crate) entry: &'a Logged,
    /// The lowest and highest revision that it can have created.
    pub(crate) low: i64,
    pub(crate) high: i64,
    /// The same, narrowed by the revisions that later comparisons name.
    pub(crate) likely: (i64, i64),
    /// The first lost revision that it can have created.
    pub(crate) hole: Option<i64>,
}

/// The last change of a key that no surviving row shows.
pub(crate) struct Change<'a> {
    pub(crate) entry: &'a Logged,
    pub(crate) revision: i64,
    /// `None` for a deletion.
    pub(crate) put: Option<Content>,
}

/// The last known state of a key.
#[derive(Clone, Copy)]
struct Known {
    key: KeyId,
    /// `None` if it is deleted.
    content: Option<Content>,
    origin: Origin,
    /// The likely bounds of its revision.
    likely: (i64, i64),
    highest: i64,
    /// The revisions that it can have instead, if the comparison of its last write failed after all.
    otherwise: Option<(i64, i64)>,
    created: Option<i64>,
    version: Option<i64>,
    /// The part of the log that shows all its later changes, if any does.
    run: Option<usize>,
}

pub(crate) struct Guesses<'a> {
    pub(crate) changes: BTreeMap<KeyId, Change<'a>>,
    /// The keys whose last request was probably refused.
    pub(crate) disputed: BTreeSet<KeyId>,
    pool: &'a Pool,
    /// The revision of each key's last surviving row.
    newest: HashMap<KeyId, i64>,
    /// Whether the revisions are compacted, so that a missing row proves nothing.
    is_compacted: bool,
    known: BTreeMap<Rc<[u8]>, Known>,
    /// The keys that each lease has had.
    leased: HashMap<i64, Vec<KeyId>>,
    /// Counts the gaps in the log. The fields below describe the entries since the last.
    run: usize,
    /// The likely revision before the first of them.
    start: i64,
    revoked: HashSet<i64>,
    alarms: HashSet<&'a [u8]>,
}

impl<'a> Guesses<'a> {
    pub(crate) fn new(pool: &'a Pool, newest: HashMap<KeyId, i64>, is_compacted: bool) -> Self {
        Self {
            changes: BTreeMap::new(),
            disputed: BTreeSet::new(),
            pool,
            newest,
            is_compacted,
            known: BTreeMap::new(),
            leased: HashMap::new(),
            run: 0,
            start: 0,
            revoked: HashSet::new(),
            alarms: HashSet::new(),
        }
    }

    /// Notes a gap in the log, which ends at about `revision`.
    pub(crate) fn skip_gap(&mut self, revision: i64) {
        (self.run, self.start) = (self.run + 1, revision);
        self.revoked.clear();
        self.alarms.clear();
    }

    /// `is_current` says that no later change of the key can hide in the last gap.
    pub(crate) fn add_row(&mut self, row: &Row, is_current: bool) {
        let (revision, is_exact) = (row.rev.main, row.origin != Origin::Inferred);
        self.set(Known {
            key: row.content.key,
            content: row.is_put().then_some(row.content),
            origin: row.origin,
            likely: (revision, revision),
            highest: revision,
            otherwise: None,
            created: is_exact.then_some(row.created),
            version: is_exact.then_some(row.version),
            run: (is_current && is_exact).then_some(self.run),
        });
    }

    /// Notes an entry whose result is in the rows, if it had one and no compaction has removed it.
    pub(crate) fn pass(&mut self, place: &Place<'a>) {
        for effect in &place.entry.effects {
            self.switch(place.entry, effect);
            if let Some(key) = effect.written_key().filter(|_| place.low <= place.high) {
                self.forget(key);
            }
        }
    }

    /// Follows an entry that may have created a lost or compacted revision.
    pub(crate) fn follow(&mut self, place: &Place<'a>, is_anchor: bool) {
        let effects = &place.entry.effects;
        let has_one_branch = !effects.iter().any(|it| it.branch() == Some(Branch::Failure));
        let holds = (is_anchor && has_one_branch)
            || place.entry.comparisons().all(|it| self.holds(it, place));
        let taken = if holds { Branch::Success } else { Branch::Failure };
        let is_rejected = effects.iter().any(|it| match it {
            Effect::Put(put, branch) if *branch == taken && !is_anchor => {
                !self.alarms.is_empty() || self.revoked.contains(&put.lease)
            }
            _ => false,
        });
        for effect in effects.iter().filter(|_| !is_rejected) {
            self.switch(place.entry, effect);
            match effect {
                Effect::Put(put, branch) if *branch == taken => self.put(place, *put),
                Effect::Put(put, Branch::Nested) => {
                    // If a tree has the key, the write most likely failed.
                    if self.get(put.key).is_none_or(|it| it.origin != Origin::Vouched) {
                        self.put(place, *put);
                    }
                    self.forget(put.key);
                }
                Effect::Delete(key, end, branch) if *branch == taken => {
                    self.range(*key, end).into_iter().for_each(|it| self.delete(place, it));
                }
                Effect::Keeps(Some(key)) | Effect::Delete(key, _, Branch::Nested) => {
                    self.forget(*key);
                }
                // A wrong guess about a guessed value must not reject all later writes too.
                Effect::Put(put, _) if self.changes.contains_key(&put.key) => {
                    let known = self.known.get_mut(&self.pool.name(put.key));
                    known.into_iter().for_each(|it| it.highest = place.high);
                }
                effect => effect.revoked_lease().into_iter().for_each(|it| self.revoke(place, it)),
            }
        }
    }

    fn revoke(&mut self, place: &Place<'a>, lease: i64) {
        for key in self.leased.get(&lease).cloned().unwrap_or_default() {
            let has_lease = |it: &Known| it.content.is_some_and(|it| it.lease == lease);
            let Some(known) = self.get(key).filter(has_lease) else { continue };
            self.delete(place, known);
            // A write in a gap may have detached the key, which a later comparison then shows.
            if known.run != Some(self.run) && self.get(key).is_some_and(|it| it.content.is_none()) {
                self.set(Known { content: None, run: None, ..known });
            }
        }
    }

    /// Without evidence to the contrary, a comparison holds.
    fn holds(&self, comparison: &Comparison, place: &Place<'_>) -> bool {
        let Comparison { key, result, operand } = *comparison;
        let expected = comparison.expected_revision();
        if expected.is_some_and(|it| it >= place.high) {
            return false;
        }
        let Some(known) = self.get(key) else { return true };
        let is_current = known.run == Some(self.run);
        let is = |ordering| state::satisfies(result.into(), ordering);
        let Some(content) = known.content else {
            return match operand {
                _ if !is_current => expected.is_none_or(|it| it > known.likely.0),
                Operand::Modified(it) | Operand::Created(it) | Operand::Version(it) => {
                    is(0.cmp(&it))
                }
                Operand::Value(..) => false,
                Operand::Other => true,
            };
        };
        let compare = |actual: Option<i64>, operand| {
            actual.filter(|_| is_current).is_none_or(|it: i64| is(it.cmp(&operand)))
        };
        match operand {
            Operand::Modified(0) | Operand::Created(0) | Operand::Version(0) => {
                is(Ordering::Greater)
            }
            Operand::Modified(it) if result == CompareResult::Equal => {
                (it >= known.likely.0 && (it <= known.highest || !is_current))
                    || known.otherwise.is_some_and(|(low, high)| (low..=high).contains(&it))
            }
            Operand::Modified(it) => {
                let highest = if is_current { known.highest } else { place.high };
                is(known.likely.0.cmp(&it)) || is(highest.cmp(&it))
            }
            Operand::Created(it) => compare(known.created, it),
            Operand::Version(it) => compare(known.version, it),
            Operand::Value(bytes, checksum) if is_current => {
                let is_equal = (content.bytes, content.checksum) == (bytes, checksum);
                if is_equal {
                    is(Ordering::Equal)
                } else {
                    is(Ordering::Less) || is(Ordering::Greater)
                }
            }
            Operand::Value(..) | Operand::Other => true,
        }
    }

    fn put(&mut self, place: &Place<'a>, put: Content) {
        let (key, before) = (put.key, self.get(put.key));
        let Some(revision) = place.hole else { return self.forget(key) };
        let is_last = self.newest.get(&key) < Some(&place.low);
        if place.entry.permission == Permission::Unlikely {
            self.disputed.extend(is_last.then_some(key));
            let is_unlikely = |it: &Change<'_>| it.entry.permission == Permission::Unlikely;
            if before.is_some() && !self.changes.get(&key).is_some_and(is_unlikely) {
                return self.forget(key);
            }
        } else {
            self.disputed.remove(&key);
        }
        let own = || place.entry.comparisons().filter(|it| it.key == key);
        let expected = own().find_map(Comparison::expected_revision);
        let current = before.filter(|it| it.run == Some(self.run));
        let version = own().find_map(Comparison::expected_version).or_else(|| current?.version);
        let (low, high) = current.map_or((0, self.start), |it| it.likely);
        self.set(Known {
            key,
            content: Some(put),
            origin: Origin::Inferred,
            likely: (
                place.likely.0.max(revision).max(expected.map_or(0, |it| it + 1)),
                place.likely.1,
            ),
            highest: place.high,
            otherwise: expected.map(|it| (low.max(it + 1), high)),
            created: current.filter(|it| it.content.is_some()).and_then(|it| it.created),
            version: version.map(|it| it.saturating_add(1)),
            run: Some(self.run),
        });
        if is_last {
            self.changes.insert(key, Change { entry: place.entry, revision, put: Some(put) });
        }
    }

    fn delete(&mut self, place: &Place<'a>, known: Known) {
        let key = known.key;
        let is_last = self.newest.get(&key) < Some(&place.low);
        if place.entry.permission == Permission::Unlikely {
            self.disputed.extend(is_last.then_some(key));
            return self.forget(key);
        }
        // A tree that has the key after the compaction shows that the deletion failed.
        if self.is_compacted && known.origin == Origin::Vouched && is_last {
            return;
        }
        self.set(Known {
            content: None,
            origin: Origin::Inferred,
            likely: place.likely,
            version: Some(0),
            run: Some(self.run),
            ..known
        });
        if is_last {
            self.disputed.remove(&key);
            self.changes.insert(key, Change { entry: place.entry, revision: place.low, put: None });
        }
    }

    /// Tracks the leases and alarms that make etcd reject a put.
    fn switch(&mut self, entry: &Logged, effect: &'a Effect) {
        match effect {
            _ if entry.permission.is_denied() => {}
            Effect::Switch(Bucket::Alarm, name, Some(_)) => drop(self.alarms.insert(name)),
            Effect::Switch(Bucket::Alarm, name, None) => drop(self.alarms.remove(&**name)),
            Effect::Switch(_, id, Some(_)) => {
                self.revoked.remove(&id[..].try_into().map_or(0, i64::from_be_bytes));
            }
            effect => self.revoked.extend(effect.revoked_lease()),
        }
    }

    /// The existing keys that a deletion covers.
    fn range(&self, key: KeyId, end: &[u8]) -> Vec<Known> {
        let key = &*self.pool.name(key);
        let end = match end {
            [] => Bound::Included(key),
            [0] => Bound::Unbounded,
            end => Bound::Excluded(end.max(key)),
        };
        let known = self.known.range::<[u8], _>((Bound::Included(key), end)).map(|it| *it.1);
        known.filter(|it| it.content.is_some()).collect()
    }

    fn get(&self, key: KeyId) -> Option<Known> {
        self.known.get(&self.pool.name(key)).copied()
    }

    fn set(&mut self, known: Known) {
        if let Some(content) = known.content.filter(|it| it.lease != 0) {
            self.leased.entry(content.lease).or_default().push(known.key);
        }
        self.known.insert(self.pool.name(known.key), known);
    }

    /// Notes that a key may have changed.
    fn forget(&mut self, key: KeyId) {
        self.known.get_mut(&self.pool.name(key)).into_iter().for_each(|it| it.run = None);
    }
}
