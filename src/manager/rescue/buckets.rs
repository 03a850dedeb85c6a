//! Reads the small buckets of a damaged file: all but `key`.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    ops::{Index, IndexMut},
};

use backend::Bucket;
use bolt::tolerant::{Element, Node, Pages, Root};
use prost::Message;
use wire::{authpb, etcdserverpb::AlarmMember, leasepb::Lease};

use crate::{
    pages::{BLOCK_BYTES, DEPTH_MAX},
    ranges::END,
    rows::Rev,
};

pub(crate) const AUTH: [Bucket; 3] = [Bucket::Auth, Bucket::AuthRoles, Bucket::AuthUsers];
pub(crate) const AUTH_ENABLED: &[u8] = b"authEnabled";
const AUTH_REVISION: &[u8] = b"authRevision";
pub(crate) const INDEX: &[u8] = b"consistent_index";
pub(crate) const TERM: &[u8] = b"term";
pub(crate) const SCHEDULED: &[u8] = b"scheduledCompactRev";
pub(crate) const FINISHED: &[u8] = b"finishedCompactRev";

pub(crate) type Table = BTreeMap<Vec<u8>, Vec<u8>>;

/// The rows of every bucket but `key`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tables([Table; Bucket::ALL.len()]);

impl Index<Bucket> for Tables {
    type Output = Table;

    fn index(&self, bucket: Bucket) -> &Table {
        &self.0[bucket as usize]
    }
}

impl IndexMut<Bucket> for Tables {
    fn index_mut(&mut self, bucket: Bucket) -> &mut Table {
        &mut self.0[bucket as usize]
    }
}

impl Tables {
    pub(crate) fn only(&self, buckets: &[Bucket]) -> Self {
        let mut tables = Self::default();
        buckets.iter().for_each(|it| tables[*it].clone_from(&self[*it]));
        tables
    }

    pub(crate) fn number(&self, name: &[u8]) -> u64 {
        self[Bucket::Meta].get(name).and_then(|it| number(it)).unwrap_or(0)
    }

    pub(crate) fn revision(&self, name: &[u8]) -> i64 {
        self[Bucket::Meta].get(name).and_then(|it| Rev::decode(it)).map_or(0, |it| it.main)
    }

    pub(crate) fn set_compacted(&mut self, revision: i64) {
        for name in [SCHEDULED, FINISHED].into_iter().filter(|_| revision > 1) {
            self[Bucket::Meta].insert(name.to_vec(), Rev::first(revision).encode(false));
        }
    }

    pub(crate) fn auth_revision(&self) -> u64 {
        self[Bucket::Auth].get(AUTH_REVISION).and_then(|it| number(it)).unwrap_or(0)
    }

    pub(crate) fn is_auth_enabled(&self) -> bool {
        self[Bucket::Auth].get(AUTH_ENABLED).is_some_and(|it| *it == [1])
    }
}

/// What one root page leads to.
#[derive(Debug, Default)]
pub(crate) struct Buckets {
    pub(crate) tables: Tables,
    /// The buckets that were read completely.
    pub(crate) whole: BTreeSet<Bucket>,
    /// Those that share a disk block with the consistent index, and so cannot be older than it.
    pub(crate) current: BTreeSet<Bucket>,
    pub(crate) keys: Option<Root>,
    /// The pages that do not hold what their parents expect.
    pub(crate) faults: Vec<u64>,
}

impl Buckets {
    /// Follows at most `pages_max` pages. Returns `None` unless the `meta` bucket is readable.
    pub(crate) fn read(pages: &Pages<'_>, root: u64, pages_max: usize) -> Option<Self> {
        let mut walk = Walk { pages, seen: HashSet::new(), pages_max, faults: Vec::new() };
        let (mut found, mut roots) = (Self::default(), BTreeMap::new());
        walk.page(root, (None, None), 0, &mut |node, element| {
            let Some(root) = node.bucket(element) else { return false };
            let block = (element.value.end <= BLOCK_BYTES).then_some(node.offset);
            let bucket = Bucket::from_name(&node.bytes[element.key.clone()]);
            roots.extend(bucket.map(|it| (it, (root, block))));
            true
        });
        let meta_block = roots.get(&Bucket::Meta)?.1;
        found.keys = roots.remove(&Bucket::Key).map(|it| it.0);
        for (bucket, (start, block)) in roots {
            let before = walk.faults.len();
            let mut add = |node: &Node, element: &Element| {
                let [key, value] = [&element.key, &element.value].map(|it| &node.bytes[it.clone()]);
                !element.is_bucket
                    && belongs(bucket, key, value)
                    && found.tables[bucket].insert(key.to_vec(), value.to_vec()).is_none()
            };
            match &start {
                Root::Page(page) => walk.page(*page, (None, None), 0, &mut add),
                Root::Inline(node) if walk.node(node, (None, None), 0, &mut add) => {
                    found.current.extend(block.filter(|_| block == meta_block).map(|_| bucket));
                }
                Root::Inline(_) => walk.faults.push(root),
            }
            found.whole.extend((walk.faults.len() == before).then_some(bucket));
        }
        found.faults = walk.faults;
        found.whole.contains(&Bucket::Meta).then_some(found)
    }
}

/// Whether the root is sound, and has no bucket for keys. etcd creates that once it has joined a cluster.
pub(crate) fn lacks_keys(pages: &Pages<'_>, root: u64) -> bool {
    let mut walk = Walk { pages, seen: HashSet::new(), pages_max: 1, faults: Vec::new() };
    walk.page(root, (None, None), 0, &mut |node, element| {
        node.bucket(element).is_some()
            && Bucket::from_name(&node.bytes[element.key.clone()]) != Some(Bucket::Key)
    });
    walk.faults.is_empty()
}

struct Walk<'a> {
    pages: &'a Pages<'a>,
    seen: HashSet<u64>,
    pages_max: usize,
    faults: Vec<u64>,
}

/// The first key of a page, and that of the next.
type Bounds<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);
/// Returns whether the row is valid.
type Visit<'a> = dyn FnMut(&Node, &Element) -> bool + 'a;

impl Walk<'_> {
    fn page(&mut self, page: u64, bounds: Bounds<'_>, depth: usize, visit: &mut Visit<'_>) {
        let is_sound = depth < DEPTH_MAX
            && self.seen.len() < self.pages_max
            && self.seen.insert(page)
            && self.pages.node(page).is_ok_and(|node| self.node(&node, bounds, depth, visit));
        self.faults.extend((!is_sound).then_some(page));
    }

    fn node(
        &mut self,
        node: &Node,
        bounds: Bounds<'_>,
        depth: usize,
        visit: &mut Visit<'_>,
    ) -> bool {
        let Some(elements) = node.elements().into_iter().collect::<Option<Vec<_>>>() else {
            return false;
        };
        let keys: Vec<&[u8]> = elements.iter().map(|it| &node.bytes[it.key.clone()]).collect();
        if bounds.0.is_some_and(|first| keys.first() != Some(&first))
            || !keys.iter().chain(&bounds.1).is_sorted_by(|a, b| a < b)
        {
            return false;
        }
        if node.is_leaf {
            return elements.iter().filter(|it| !visit(node, it)).count() == 0;
        }
        for (position, element) in elements.iter().enumerate() {
            let bounds = (Some(keys[position]), keys.get(position + 1).copied().or(bounds.1));
            self.page(element.child, bounds, depth + 1, visit);
        }
        !elements.is_empty()
    }
}

fn number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().map(u64::from_be_bytes).ok().filter(|it| *it < END.unsigned_abs())
}

/// Whether a row has the form of its bucket. A lost write can leave a page of any other bucket.
fn belongs(bucket: Bucket, key: &[u8], value: &[u8]) -> bool {
    match (bucket, key) {
        _ if key.len() > 1 << 15 => false,
        (Bucket::Alarm, _) => value.is_empty() && AlarmMember::decode(key).is_ok(),
        (Bucket::Auth, AUTH_ENABLED) => matches!(value, [0 | 1]),
        (Bucket::Auth, AUTH_REVISION) | (Bucket::Meta, INDEX | TERM) => number(value).is_some(),
        (Bucket::Auth | Bucket::Key, _) => false,
        (Bucket::AuthRoles, _) => authpb::Role::decode(value).is_ok_and(|it| it.name == key),
        (Bucket::AuthUsers, _) => authpb::User::decode(value)
            .is_ok_and(|it| it.name == key && it.password.first().is_none_or(|it| *it == b'$')),
        (Bucket::Lease, _) => Lease::decode(value).is_ok_and(|it| it.id.to_be_bytes() == key),
        (Bucket::Members, _) => serde_json::from_slice::<state::Member>(value).is_ok(),
        (Bucket::MembersRemoved, _) => value == b"removed",
        (Bucket::Meta, SCHEDULED | FINISHED) => Rev::decode(value).is_some(),
        (Bucket::Cluster | Bucket::Meta, _) => key.is_ascii() && value.is_ascii(),
    }
}
