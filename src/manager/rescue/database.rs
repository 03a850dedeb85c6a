//! Examines one database file: its rows, its trees, and the revisions that each tree accounts for.

use std::{cmp::Reverse, collections::HashSet, io};

use backend::Bucket;
use bolt::tolerant::{Fault, Pages, Root};

use crate::{
    buckets::{Buckets, FINISHED, INDEX, SCHEDULED, TERM, lacks_keys},
    pages::Scan,
    ranges::{END, Ranges},
    report::DamageKind,
    rows::{Pool, Proof, Rev, Row},
};

/// The most trees that are read from one file.
const TREES_MAX: usize = 4;
/// The most unreferenced root pages whose age is compared.
const ROOTS_MAX: usize = 4096;
/// Enough pages to reach the `meta` bucket.
const ROOT_PAGES: usize = 4;

/// The state of a file, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    Checksummed,
    Sound,
    /// Pages are blank or missing.
    Holed,
    /// It has content of different ages.
    Mixed,
}

/// The state that one root page describes.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Tree {
    /// The file's number in the pool.
    pub(crate) file: usize,
    pub(crate) buckets: Buckets,
    /// The last entry that it has applied.
    pub(crate) index: u64,
    /// Its revision, unless its end is lost.
    pub(crate) revision: Option<i64>,
    /// Whether `index` is known to refer to the log at hand.
    pub(crate) matches_log: bool,
    /// Whether it joined the log without a term that could confirm that.
    pub(crate) lacks_term: bool,
    /// Whether the newest meta page names it, and no root is newer.
    pub(crate) is_latest: bool,
    /// Whether bbolt has released its pages, and may have reused some.
    pub(crate) is_abandoned: bool,
    pub(crate) rows: Vec<Rev>,
    /// The revisions of which it has every row that is not compacted.
    pub(crate) covered: Ranges,
    /// The part of `covered` that depends on the tree being more than a subtree.
    pub(crate) edges: Ranges,
}

impl Tree {
    pub(crate) fn of_new_cluster() -> Self {
        let mut tree = Self { revision: Some(1), matches_log: true, ..Self::default() };
        tree.buckets.whole.extend(Bucket::ALL);
        tree.buckets.tables[Bucket::Meta].insert(TERM.to_vec(), 1_u64.to_be_bytes().to_vec());
        tree
    }

    /// Stands in if no root page survives.
    pub(crate) fn unknown() -> Self {
        Self::default()
    }

    /// Rows up to this revision may have been removed.
    pub(crate) fn compacted(&self) -> i64 {
        self.buckets.tables.revision(SCHEDULED).max(self.finished())
    }

    /// Obsolete rows up to this revision have all been removed.
    pub(crate) fn finished(&self) -> i64 {
        self.buckets.tables.revision(FINISHED)
    }

    /// Whether etcd has created its buckets, and has applied nothing to them.
    pub(crate) fn is_new(&self) -> bool {
        let is_empty = |it: Bucket| self.buckets.tables[it].is_empty();
        (self.index, self.compacted()) == (0, 0)
            && self.rows.is_empty()
            && self.buckets.faults.is_empty()
            && [Bucket::AuthUsers, Bucket::AuthRoles, Bucket::Lease].into_iter().all(is_empty)
    }

    pub(crate) fn has(&self, rev: Rev) -> bool {
        self.rows.binary_search(&rev).is_ok()
    }

    pub(crate) fn has_whole(&self, buckets: &[Bucket]) -> bool {
        buckets.iter().all(|it| self.buckets.whole.contains(it))
    }
}

pub(crate) struct Database {
    pub(crate) rows: Vec<Row>,
    /// Newest first. A sound file has one.
    pub(crate) trees: Vec<Tree>,
    pub(crate) neighbours: Vec<(Rev, Rev)>,
    pub(crate) condition: Condition,
    pub(crate) damage: Vec<DamageKind>,
}

struct Examination<'a> {
    pages: Pages<'a>,
    scan: Scan,
    pool: &'a Pool,
    file: usize,
    is_checksummed: bool,
}

pub(crate) fn examine(
    pool: &Pool,
    file: usize,
    is_checksummed: bool,
    progress: &dyn Fn(u64),
) -> io::Result<Database> {
    let pages = Pages::new(&*pool.files[file])?;
    let scan = Scan::of(&pages, file, pool, progress);
    let (named, missing) = (pages.roots(), pages.missing_bytes());
    let age = |root: &u64| Some(Buckets::read(&pages, *root, ROOT_PAGES)?.tables.number(INDEX));
    let others = scan.roots.iter().filter(|it| named.first() != Some(it)).take(ROOTS_MAX);
    let mut others: Vec<_> = others.filter_map(|it| Some((Reverse(age(it)?), *it))).collect();
    others.sort_unstable();
    let roots = named.first().copied().into_iter().chain(others.iter().map(|it| it.1));

    let is_unused =
        named.len() == 2 && missing == 0 && scan.rows.is_empty() && lacks_keys(&pages, named[0]);

    let mut work = Examination { pages, scan, pool, file, is_checksummed };
    let (mut trees, mut damage, mut condition) = (Vec::new(), Vec::new(), Condition::Holed);
    for (position, root) in roots.take(TREES_MAX).enumerate() {
        let (mut tree, is_consistent) = work.tree(root, position > 0 && !named.contains(&root));
        if position == 0 {
            let faults = &tree.buckets.faults;
            let is_blank = |page: &u64| matches!(work.pages.node(*page), Err(Fault::Blank));
            condition = match faults.as_slice() {
                [] if is_checksummed => Condition::Checksummed,
                _ if !is_consistent || !faults.iter().all(is_blank) => Condition::Mixed,
                [] => Condition::Sound,
                _ => Condition::Holed,
            };
            let count = faults.len() as u64;
            damage.extend((count > 0).then_some(DamageKind::Pages { count }));
            tree.is_latest = !named.is_empty() && others.iter().all(|it| it.0.0 <= tree.index);
        }
        tree.is_abandoned |= position > 0 && !is_consistent;
        trees.extend(Some(tree).filter(|it| it.has_whole(&[Bucket::Meta])));
        if condition <= Condition::Sound {
            break;
        }
    }
    trees.sort_by_key(|it| Reverse(it.index));
    let (neighbours, mut rows) = (work.scan.neighbours(), work.scan.rows);
    if condition == Condition::Checksummed {
        // A snapshot's free pages were being overwritten while it was taken.
        rows.retain(|it| it.is_reachable);
        rows.iter_mut().for_each(|it| it.proof = Proof::Confirmed);
    }
    damage.extend((missing > 0).then_some(DamageKind::Truncated { bytes: missing }));
    if named.is_empty() && trees.is_empty() && rows.is_empty() {
        damage.push(DamageKind::DatabaseUnreadable);
    } else if named.len() < 2 {
        damage.push(DamageKind::Header);
    } else if is_unused {
        (damage, condition) = (vec![DamageKind::DatabaseUnused], Condition::Holed);
    }
    Ok(Database { rows, trees, neighbours, condition, damage })
}

impl Examination<'_> {
    /// Also returns whether the rows agree with the compacted revision.
    fn tree(&mut self, root: u64, is_abandoned: bool) -> (Tree, bool) {
        let lost = || Buckets { faults: vec![root], ..Buckets::default() };
        let buckets = Buckets::read(&self.pages, root, usize::MAX).unwrap_or_else(lost);
        let index = buckets.tables.number(INDEX);
        let mut tree = Tree { file: self.file, index, buckets, is_abandoned, ..Tree::default() };
        if self.is_checksummed && tree.buckets.faults.is_empty() {
            tree.buckets.whole.extend(Bucket::ALL);
        }
        let page = match tree.buckets.keys.take() {
            Some(Root::Page(page)) => page,
            Some(Root::Inline(node)) => {
                self.scan.add(root, &node, self.file, self.pool);
                root
            }
            None => {
                tree.buckets.faults = vec![root];
                return (tree, true);
            }
        };
        let is_consistent = self.add_keys(&mut tree, page);
        if page != root && self.scan.may_be_subtree(page) {
            tree.edges = Ranges::new([(0, tree.rows.first().map_or(END, |it| it.main))]);
        }
        let last = tree.rows.last().map_or(0, |it| it.main);
        if page != root && self.scan.rows.iter().any(|it| it.rev.main > last) {
            tree.edges = tree.edges.with([(last, END)]);
        }
        (tree, is_consistent)
    }

    fn add_keys(&mut self, tree: &mut Tree, root: u64) -> bool {
        let (compacted, finished) = (tree.compacted().max(1), tree.finished());
        let (mut holes, mut kept) = (Vec::new(), HashSet::new());
        let (mut is_continuous, mut is_compacted) = (true, true);
        // The row before the next one, or `None` after a hole.
        let mut before = Some(Rev::first(0));
        let skips = |before: Rev, next: Rev| {
            let is_first = before.main <= compacted && next == Rev::first(compacted + 1);
            next.main > compacted && !next.follows(before) && !is_first && !self.is_checksummed
        };
        for span in self.scan.walk(root) {
            let rows = &mut self.scan.rows[span.rows.clone().unwrap_or_default()];
            let hole = span.from.filter(|_| span.rows.is_none());
            for next in rows.iter().map(|it| it.rev).chain(hole) {
                if let Some(before) = before.replace(next).filter(|it| skips(*it, next)) {
                    holes.push((before.main, next.main));
                    is_continuous = false;
                }
            }
            for row in rows {
                row.is_reachable |= !tree.is_abandoned;
                tree.rows.push(row.rev);
                is_compacted &=
                    row.rev.main >= finished || (!row.is_tombstone && kept.insert(row.content.key));
            }
            if span.rows.is_none() {
                let last = span.until.map_or(END, |it| it.main - i64::from(it.sub == 0));
                holes.push((span.from.map_or(0, |it| it.main), last));
                tree.buckets.faults.push(span.page);
                before = None;
            }
        }
        if !is_compacted && !self.is_checksummed {
            // Some of its pages are older than the compaction, and it is unknown which.
            holes.push((0, finished));
            tree.rows.retain(|it| it.main > finished);
        }
        tree.revision = before.map(|it| it.main.max(compacted));
        tree.covered = Ranges::new([(0, tree.revision.unwrap_or(END))]).without(holes);
        is_continuous && is_compacted
    }
}
