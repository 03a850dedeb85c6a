//! Finds the pages of the `key` bucket in a file, whether or not they are reachable, and walks them.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    ops::Range,
};

use bolt::tolerant::{Element, Node, Pages};

use crate::rows::{Pool, Proof, Rev, Row};

/// The unit in which a disk loses writes.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// A sound value may well end with fewer zeroes than this.
const ZEROES_MIN: usize = 8;
pub(crate) const DEPTH_MAX: usize = 16;
/// bbolt merges a branch that is less than a quarter full.
const CHILDREN_MIN: usize = 24;

enum Page {
    /// Positions in [`Scan::rows`].
    Leaf(Range<usize>),
    Branch(Vec<(Rev, u64)>),
}

#[derive(Default)]
pub(crate) struct Scan {
    /// Includes the readable rows of damaged leaves.
    pub(crate) rows: Vec<Row>,
    /// Only the pages that are valid throughout.
    pages: BTreeMap<u64, Page>,
    /// The pages that may be the root of all buckets.
    pub(crate) roots: Vec<u64>,
}

/// A place in a tree, which should hold the rows from `from` to just before `until`.
pub(crate) struct Span {
    pub(crate) page: u64,
    pub(crate) from: Option<Rev>,
    pub(crate) until: Option<Rev>,
    /// `None` if the page does not fit there.
    pub(crate) rows: Option<Range<usize>>,
    depth: usize,
}

impl Scan {
    pub(crate) fn of(pages: &Pages<'_>, file: usize, pool: &Pool, progress: &dyn Fn(u64)) -> Self {
        let mut scan = Self::default();
        for page in 2..pages.count() {
            let Ok(node) = pages.node(page) else { continue };
            progress(node.offset);
            if scan.add(page, &node, file, pool) {
                continue;
            }
            let first = node.elements().into_iter().next().flatten();
            if first.is_some_and(|it| node.bytes[it.key] == *b"alarm") {
                scan.roots.push(page);
            }
        }
        scan.rate_leaves();
        scan
    }

    fn rate_leaves(&mut self) {
        let mut rates = BTreeMap::new();
        for children in self.branches() {
            let intact =
                children.iter().filter(|it| self.fitting(it.1, Some(it.0), None).is_some());
            let rate = u8::try_from(intact.clone().count() * 100 / children.len()).unwrap_or(0);
            for (_, page) in intact {
                rates.entry(*page).and_modify(|it| *it = rate.max(*it)).or_insert(rate);
            }
        }
        for (page, rate) in rates {
            if let Page::Leaf(rows) = &self.pages[&page] {
                self.rows[rows.clone()].iter_mut().for_each(|it| it.support = rate);
            }
        }
    }

    /// Returns whether the node is a valid part of the `key` bucket.
    pub(crate) fn add(&mut self, page: u64, node: &Node, file: usize, pool: &Pool) -> bool {
        let (elements, start) = (node.elements(), self.rows.len());
        let found = if node.is_leaf {
            self.rows.extend(elements.iter().enumerate().filter_map(|(position, it)| {
                let row = row(node, it.as_ref()?, pool)?;
                let is_torn = ends_in_foreign_block(node, it.as_ref()?, elements.get(position + 1));
                Some(Row { file, proof: if is_torn { Proof::Damaged } else { row.proof }, ..row })
            }));
            let rows = &self.rows[start..];
            (rows.len() == elements.len() && rows.is_sorted_by(|a, b| a.rev < b.rev))
                .then_some(Page::Leaf(start..self.rows.len()))
        } else {
            let child = |it: &Element| Some((Rev::decode(&node.bytes[it.key.clone()])?, it.child));
            let children: Vec<_> = elements.iter().flatten().filter_map(child).collect();
            (children.len() == elements.len().max(1) && children.is_sorted_by(|a, b| a.0 < b.0))
                .then_some(Page::Branch(children))
        };
        found.map(|it| self.pages.insert(page, it)).is_some()
    }

    /// The leaves and holes below `root`, in order.
    pub(crate) fn walk(&self, root: u64) -> Vec<Span> {
        let mut open = vec![Span { page: root, from: None, until: None, rows: None, depth: 0 }];
        let (mut spans, mut seen) = (Vec::new(), HashSet::new());
        while let Some(span) = open.pop() {
            let page = self.fitting(span.page, span.from, span.until);
            match page.filter(|_| span.depth < DEPTH_MAX && seen.insert(span.page)) {
                Some(Page::Branch(children)) => {
                    let (mut until, depth) = (span.until, span.depth + 1);
                    for &(from, page) in children.iter().rev() {
                        open.push(Span { page, from: Some(from), until, rows: None, depth });
                        until = Some(from);
                    }
                }
                Some(Page::Leaf(rows)) => spans.push(Span { rows: Some(rows.clone()), ..span }),
                None => spans.push(span),
            }
        }
        // A branch and its first child begin with the same key, so only the depth tells them apart.
        let depth = spans.iter().filter(|it| it.rows.is_some()).map(|it| it.depth).max();
        spans.iter_mut().filter(|it| Some(it.depth) != depth).for_each(|it| it.rows = None);
        spans
    }

    /// bbolt files each page under exactly its first key.
    fn fitting(&self, page: u64, from: Option<Rev>, until: Option<Rev>) -> Option<&Page> {
        let page = self.pages.get(&page)?;
        let (first, last) = match page {
            Page::Leaf(rows) => {
                let rows = &self.rows[rows.clone()];
                (rows.first().map(|it| it.rev), rows.last().map(|it| it.rev))
            }
            Page::Branch(all) => (all.first().map(|it| it.0), all.last().map(|it| it.0)),
        };
        ((from.is_none() || from == first) && (until.is_none() || last < until)).then_some(page)
    }

    /// Whether `root` may be only a part of a tree, which a lost write has left in the root's place.
    pub(crate) fn may_be_subtree(&self, root: u64) -> bool {
        let Some(Page::Branch(own)) = self.pages.get(&root) else { return true };
        let height = self.height(own);
        let mut earlier = self.branches().filter(|it| it[0].0 < own[0].0);
        // Its parent or an earlier sibling would show that.
        earlier.any(|it| self.height(it) + usize::from(it[it.len() - 1].0 < own[0].0) > height)
    }

    /// The number of levels of branches, as far as a path to a leaf survives.
    fn height(&self, children: &[(Rev, u64)]) -> usize {
        let path = std::iter::successors(Some(children), |children| {
            match children
                .iter()
                .take(CHILDREN_MIN)
                .find_map(|it| self.fitting(it.1, Some(it.0), None))?
            {
                Page::Branch(children) => Some(children),
                Page::Leaf(_) => None,
            }
        });
        path.take(DEPTH_MAX).count()
    }

    fn branches(&self) -> impl Iterator<Item = &[(Rev, u64)]> {
        self.pages.values().filter_map(|page| match page {
            Page::Branch(children) => Some(children.as_slice()),
            Page::Leaf(_) => None,
        })
    }

    /// The last and first rows of branches that leave no room for a third, for when their parent is lost.
    fn neighbouring_branches(&self) -> Vec<(Rev, Rev)> {
        let rows_of = |page: &Page| match page {
            Page::Leaf(rows) => &self.rows[rows.clone()],
            Page::Branch(_) => &[],
        };
        let leaves: BTreeSet<Rev> =
            self.pages.values().filter_map(|it| Some(rows_of(it).first()?.rev)).collect();
        let wide = || self.branches().filter(|it| it.len() >= CHILDREN_MIN);
        let firsts: BTreeSet<Rev> = wide().map(|it| it[0].0).collect();
        let ends = wide().filter_map(|children| {
            let (from, page) = *children.last()?;
            rows_of(self.fitting(page, Some(from), None)?).last().filter(|it| it.support == 100)
        });
        let pair = |last: Rev| {
            let mut later = leaves.range(last..).take(CHILDREN_MIN);
            later.find(|it| firsts.contains(it)).map(|next| (last, *next))
        };
        ends.map(|it| it.rev).chain([Rev::first(0)]).filter_map(pair).collect()
    }

    /// Pairs of rows that were once neighbours. Whatever lies between them has been compacted, no
    /// matter how old the page is that shows it.
    pub(crate) fn neighbours(&self) -> Vec<(Rev, Rev)> {
        let (mut pairs, mut bounded) = (self.neighbouring_branches(), HashSet::new());
        for pair in self.branches().flat_map(|children| children.windows(2)) {
            let (mut child, (until, next)) = (pair[0], pair[1]);
            if self.fitting(next, Some(until), None).is_none() {
                continue;
            }
            for _ in 0..DEPTH_MAX {
                match self.fitting(child.1, Some(child.0), Some(until)) {
                    Some(Page::Branch(children)) => child = children[children.len() - 1],
                    Some(Page::Leaf(rows)) => {
                        pairs.push((self.rows[rows.end - 1].rev, until));
                        bounded.insert(child.1);
                        break;
                    }
                    None => break,
                }
            }
        }
        for (number, page) in &self.pages {
            let Page::Leaf(rows) = page else { continue };
            // Without a bound, a later block might belong to another leaf with rows of equal sizes.
            let is_safe = |it: &&[Row]| bounded.contains(number) || it[0].proof >= Proof::OneBlock;
            let rows = self.rows[rows.clone()].windows(2).filter(is_safe);
            pairs.extend(rows.map(|it| (it[0].rev, it[1].rev)));
        }
        pairs.retain(|(before, after)| *after != Rev { sub: before.sub + 1, ..*before });
        pairs
    }
}

/// Whether a value's last block belongs to another page: it lacks the next row's revision, or the
/// zeroes that follow the last row.
fn ends_in_foreign_block(node: &Node, element: &Element, next: Option<&Option<Element>>) -> bool {
    let value = &element.value;
    let end = value.end.next_multiple_of(BLOCK_BYTES);
    value.start + BLOCK_BYTES < end
        && match next {
            Some(Some(next)) => {
                next.key.start == value.end
                    && next.key.end <= end
                    && Rev::decode(&node.bytes[next.key.clone()]).is_none()
            }
            Some(None) => false,
            None => node.bytes.get(value.end..end).is_some_and(|it| it.iter().any(|it| *it != 0)),
        }
}

fn row(node: &Node, element: &Element, pool: &Pool) -> Option<Row> {
    let Element { key, value, .. } = element.clone();
    let row = pool.parse(&node.bytes[key], &node.bytes[value.clone()])?;
    let is_zero = |bytes: &[u8]| bytes.iter().all(|it| *it == 0);
    let mut later = (value.start.next_multiple_of(BLOCK_BYTES)..value.end).step_by(BLOCK_BYTES);
    let has_zeroed_block = later.any(|start| {
        start + ZEROES_MIN <= value.end
            && is_zero(&node.bytes[start..node.bytes.len().min(start + BLOCK_BYTES)])
    });
    let proof = match value.end {
        _ if has_zeroed_block => Proof::Damaged,
        ..=BLOCK_BYTES => Proof::OneBlock,
        _ => Proof::Spanning,
    };
    Some(Row { proof, offset: node.offset + value.start as u64, ..row })
}
