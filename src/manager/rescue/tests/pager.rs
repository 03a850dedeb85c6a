//! Updates a file as bbolt does: changed pages move to the lowest free place, and freed pages keep
//! their content. Branches are narrow, so that a small tree has several levels.

use std::collections::{BTreeMap, BTreeSet};

use backend::Bucket;

use crate::buckets::Tables;

pub(super) const PAGE: usize = 4096;
const CHILDREN_MAX: usize = 8;

/// Keys with their values, or with the numbers of their child pages.
type Elements = Vec<(Vec<u8>, Vec<u8>)>;

/// A tree, and a height in it. `None` is the tree of buckets.
type Level = (Option<Bucket>, usize);

#[derive(Default)]
pub(super) struct Pager {
    pub(super) file: Vec<u8>,
    /// The nodes of each level of each tree, with their first pages.
    levels: BTreeMap<Level, Vec<(Elements, usize)>>,
    used: BTreeSet<usize>,
    transaction: usize,
}

fn word(number: usize) -> [u8; 8] {
    (number as u64).to_le_bytes()
}

fn size(elements: &[(Vec<u8>, Vec<u8>)]) -> usize {
    16 + elements.iter().map(|it| 16 + it.0.len() + it.1.len()).sum::<usize>()
}

fn encode(elements: &Elements, page: usize, (tree, level): Level) -> Vec<u8> {
    let (kind, overflow) = (if level == 0 { 2 } else { 1 }, (size(elements) - 1) / PAGE);
    let mut table =
        [&word(page)[..], &[kind, 0], &word(elements.len())[..2], &word(overflow)[..4]].concat();
    let mut body = Vec::new();
    for (position, (key, value)) in elements.iter().enumerate() {
        let distance = (elements.len() - position) * 16 + body.len();
        let fields = [usize::from(tree.is_none()), distance, key.len(), value.len()];
        let fields = if level == 0 { &fields[..] } else { &fields[1..3] };
        fields.iter().for_each(|it| table.extend(&word(*it)[..4]));
        body.extend(key);
        if level == 0 { &mut body } else { &mut table }.extend(value);
    }
    [table, body].concat()
}

impl Pager {
    /// Here, `tables` includes the `key` bucket.
    pub(super) fn commit(&mut self, tables: &Tables) {
        let mut buckets = Elements::new();
        for bucket in Bucket::ALL {
            let rows = Elements::from_iter(tables[bucket].clone());
            let value = if size(&rows) <= PAGE / 4 {
                self.levels.retain(|it, _| it.0 != Some(bucket));
                [vec![0; 16], encode(&rows, 0, (Some(bucket), 0))].concat()
            } else {
                [word(self.tree(Some(bucket), 0, rows)), [0; 8]].concat()
            };
            buckets.push((bucket.name().into(), value));
        }
        let root = self.tree(None, 0, buckets);
        let nodes = self.levels.values().flatten();
        self.used = nodes.flat_map(|(it, page)| *page..page + size(it).div_ceil(PAGE)).collect();
        self.transaction += 1;
        let fields =
            [0x2_ED0C_DAED, PAGE, root, 0, usize::MAX, self.file.len() / PAGE, self.transaction];
        let meta = fields.map(word).concat();
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let checksum = meta.iter().fold(0xcbf2_9ce4_8422_2325, step).to_le_bytes();
        let page = self.transaction % 2;
        self.write(page, [&word(page)[..], &word(4), &meta, &checksum].concat());
    }

    fn tree(&mut self, tree: Option<Bucket>, level: usize, mut elements: Elements) -> usize {
        let old = self.levels.remove(&(tree, level)).unwrap_or_default();
        let mut groups = Vec::new();
        for (node, _) in old.iter().skip(1).rev() {
            let at = elements.partition_point(|it| it.0 < node[0].0);
            if at >= 2 && elements.len() - at >= 2 {
                groups.push(elements.split_off(at));
            }
        }
        groups.push(elements);
        let mut nodes = Vec::new();
        while let Some(mut node) = groups.pop() {
            if node.len() > 4 && (size(&node) > PAGE || (level > 0 && node.len() > CHILDREN_MAX)) {
                groups.extend([node.split_off(node.len() / 2), node]);
                continue;
            }
            let page = old
                .iter()
                .find(|it| it.0 == node)
                .map_or_else(|| self.add(&node, tree, level), |it| it.1);
            nodes.push((node, page));
        }
        let parents: Elements =
            nodes.iter().map(|it| (it.0[0].0.clone(), word(it.1).into())).collect();
        let first = nodes[0].1;
        self.levels.insert((tree, level), nodes);
        if parents.len() > 1 {
            return self.tree(tree, level + 1, parents);
        }
        self.levels.retain(|it, _| it.0 != tree || it.1 <= level);
        first
    }

    fn add(&mut self, node: &Elements, tree: Option<Bucket>, level: usize) -> usize {
        let count = size(node).div_ceil(PAGE);
        let page = (2..).find(|it| self.used.range(*it..it + count).next().is_none()).unwrap();
        self.used.extend(page..page + count);
        self.write(page, encode(node, page, (tree, level)));
        page
    }

    fn write(&mut self, page: usize, mut bytes: Vec<u8>) {
        bytes.resize(bytes.len().next_multiple_of(PAGE), 0);
        self.file.resize(self.file.len().max(page * PAGE + bytes.len()), 0);
        self.file[page * PAGE..][..bytes.len()].copy_from_slice(&bytes);
    }
}
