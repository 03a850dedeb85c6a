//! A candidate for the rescued state: the rows that it uses, and what is still unknown.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use backend::Bucket;

use crate::{
    anchors::Position,
    buckets::{AUTH, Tables},
    database::{Condition, Tree},
    evidence::Evidence,
    ranges::Ranges,
    report::{Doubt, Uncertainty},
    rows::{KeyId, Origin, Rev, Row},
};

pub(crate) struct Draft<'a> {
    pub(crate) evidence: &'a Evidence<'a>,
    pub(crate) newest: &'a Tree,
    /// The trees that vouch for their rows.
    pub(crate) trees: Vec<&'a Tree>,
    /// The source of users and roles.
    pub(crate) auth: &'a Tree,
    /// The source of leases and alarms.
    pub(crate) leases: &'a Tree,
    /// States before this revision cannot be rebuilt.
    pub(crate) compacted: i64,
    pub(crate) rows: BTreeMap<Rev, Row>,
    /// The revisions that nothing accounts for, including all future ones.
    pub(crate) lost: Ranges,
    /// For each replay, the index that it started after, and the last that it got right.
    pub(crate) replayed: Vec<(u64, u64)>,
    pub(crate) end: Position,
    /// Where the replay stopped, if the writes behind that gap in the log were merged.
    pub(crate) gap: Option<Position>,
    /// The small buckets at `end`.
    pub(crate) tables: Tables,
    pub(crate) doubts: BTreeMap<KeyId, BTreeSet<Doubt>>,
    pub(crate) uncertain: BTreeSet<Uncertainty>,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(evidence: &'a Evidence<'a>, all: &[&'a Tree]) -> Self {
        let newest = all[0];
        let latest = all.iter().copied().rev().max_by_key(|it| it.compacted()).unwrap_or(newest);
        let is_known = latest.has_whole(&[Bucket::Meta]);
        let compacted = if is_known { latest.compacted() } else { evidence.logged_compaction() };
        // A tree may hold keys whose tombstones another has compacted, so it must have those too.
        let is_current = |it: &&Tree| {
            unaccounted(evidence, &[it]).first_in(it.finished() + 1, compacted).is_none()
                && (it.compacted() == compacted || evidence.condition(it) != Condition::Mixed)
        };
        let mut trees: Vec<_> = all.iter().copied().filter(is_current).collect();
        if trees.is_empty() {
            trees.push(latest);
        }
        let mut disputed = BTreeSet::new();
        let (mixed, firm): (Vec<&Tree>, Vec<_>) =
            trees.iter().partition(|it| evidence.condition(it) == Condition::Mixed);
        for rev in mixed.iter().flat_map(|it| &it.rows).filter(|it| it.main <= compacted) {
            if evidence.was_removed(*rev) && !firm.iter().any(|it| it.has(*rev)) {
                disputed.insert(*rev);
            }
        }
        let settled = unaccounted(evidence, &firm).inverse();
        let lost = unaccounted(evidence, &trees)
            .with(disputed.iter().map(|it| (it.main, it.main)))
            .without(settled.iter());
        let rows = evidence.rows.iter().filter_map(|row| {
            let is_vouched = trees.iter().any(|it| it.has(row.rev)) && !disputed.contains(&row.rev);
            let origin = if is_vouched { Origin::Vouched } else { Origin::Loose };
            (is_vouched || row.rev.main > compacted || lost.contains(row.rev.main))
                .then_some((row.rev, Row { origin, ..*row }))
        });
        let has_leases = |it: &&Tree| {
            it.has_whole(&[Bucket::Lease, Bucket::Alarm]) && evidence.leads(it, newest.index)
        };
        let revision = evidence.files.values().map(|it| it.revision).max().unwrap_or(1).max(1);
        Self {
            evidence,
            newest,
            auth: all.iter().copied().find(|it| it.has_whole(&AUTH)).unwrap_or(newest),
            leases: all.iter().copied().find(has_leases).unwrap_or(newest),
            compacted,
            rows: rows.collect(),
            trees,
            lost,
            replayed: Vec::new(),
            end: Position { index: newest.index, revision },
            gap: None,
            tables: Tables::default(),
            doubts: BTreeMap::new(),
            uncertain: BTreeSet::new(),
        }
    }

    /// The newest row of each key that exists at `revision`, in the order of revisions.
    pub(crate) fn live(&self, revision: i64) -> Vec<&Row> {
        let rows = self.rows.range(..Rev::first(revision + 1)).map(|it| it.1);
        let newest: HashMap<KeyId, &Row> = rows.clone().map(|it| (it.content.key, it)).collect();
        rows.filter(|it| it.is_put() && newest[&it.content.key].rev == it.rev).collect()
    }

    pub(crate) fn doubt(&mut self, key: KeyId, doubt: Doubt) {
        self.doubts.entry(key).or_default().insert(doubt);
    }
}

/// The revisions that none of `trees` covers.
pub(crate) fn unaccounted(evidence: &Evidence<'_>, trees: &[&Tree]) -> Ranges {
    let add = |known: Ranges, tree: &&Tree| {
        let edges = tree.edges.iter().filter(|_| evidence.may_have_reused(tree));
        known.with(tree.covered.without(edges).iter())
    };
    trees.iter().fold(Ranges::default(), add).inverse()
}

/// The first unused place at the end of a revision.
pub(crate) fn free_rev<T>(rows: &BTreeMap<Rev, T>, main: i64) -> Rev {
    let last = rows.range(Rev::first(main)..Rev::first(main + 1)).next_back();
    Rev { main, sub: last.map_or(0, |it| it.0.sub + 1) }
}
