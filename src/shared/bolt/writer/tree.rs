//! A B+tree built by appending. Full nodes are written out, and their first keys are added to the
//! level above.

use std::io;

use super::pages::Pages;
use crate::format::{ELEMENT_BYTES, FLAG_BRANCH, FLAG_LEAF, HEADER_BYTES, PAGE_BYTES, header};

/// bbolt's minimum for every node except the root.
const ELEMENTS_MIN: usize = 2;
/// Keeps a node's 16-bit count below 0xFFFF, which bbolt uses as an overflow marker.
const ELEMENTS_MAX: usize = 0xFFF0;

/// The levels of a tree, leaves first.
#[derive(Debug)]
pub(super) struct Tree {
    levels: Vec<Level>,
    /// Flags of each leaf element.
    flags: u32,
    last_key: Option<Vec<u8>>,
}

/// The rightmost nodes of one level.
#[derive(Debug, Default)]
struct Level {
    /// A full node, held back until the next one has the minimum number of elements.
    full: Option<Node>,
    /// The node being filled.
    open: Node,
}

#[derive(Debug, Default)]
struct Node {
    elements: Vec<Element>,
    /// Each element's key followed by its value, in order.
    bodies: Vec<u8>,
}

#[derive(Debug, Clone, Copy)]
struct Element {
    key_bytes: usize,
    content: Content,
}

#[derive(Debug, Clone, Copy)]
enum Content {
    /// A value of this length.
    Value(usize),
    /// A child at this page.
    Child(u64),
}

impl Tree {
    pub(super) fn new(flags: u32) -> Self {
        Self { levels: vec![Level::default()], flags, last_key: None }
    }

    /// Whether `key` is greater than every key so far.
    pub(super) fn takes(&self, key: &[u8]) -> bool {
        self.last_key.as_deref().is_none_or(|last| last < key)
    }

    /// Appends a row. The key must satisfy [`Tree::takes`].
    pub(super) fn put(&mut self, key: &[u8], value: &[u8], pages: &mut Pages) -> io::Result<()> {
        let last_key = self.last_key.get_or_insert_default();
        last_key.clear();
        last_key.extend_from_slice(key);
        self.append(0, key, value, Content::Value(value.len()), pages)
    }

    /// Encodes the tree as an inline leaf, if it is one leaf of at most `bytes_max` bytes.
    pub(super) fn image(&self, bytes_max: usize) -> Option<Vec<u8>> {
        let [Level { full: None, open }] = self.levels.as_slice() else { return None };
        if HEADER_BYTES + open.bytes() > bytes_max {
            return None;
        }
        let mut image = header(0, FLAG_LEAF, open.count(), 0);
        image.extend_from_slice(&open.table(self.flags));
        image.extend_from_slice(&open.bodies);
        Some(image)
    }

    /// Writes the remaining nodes, and returns the root's page.
    pub(super) fn finish(mut self, pages: &mut Pages) -> io::Result<u64> {
        let mut level = 0;
        loop {
            let Level { full, mut open } = std::mem::take(&mut self.levels[level]);
            if let Some(mut full) = full {
                while open.elements.len() < ELEMENTS_MIN && full.elements.len() > ELEMENTS_MIN {
                    open.take_last_of(&mut full);
                }
                self.write(level, &full, pages)?;
            }
            if level + 1 == self.levels.len() {
                return self.write_node(level, &open, pages);
            }
            self.write(level, &open, pages)?;
            level += 1;
        }
    }

    fn append(
        &mut self,
        level: usize,
        key: &[u8],
        value: &[u8],
        content: Content,
        pages: &mut Pages,
    ) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Level::default());
        }
        let edge = &mut self.levels[level];
        let mut done = None;
        if edge.open.is_full_for(key.len() + value.len()) {
            let next = Node {
                elements: Vec::with_capacity(edge.open.elements.len()),
                bodies: Vec::with_capacity(PAGE_BYTES),
            };
            done = edge.full.replace(std::mem::replace(&mut edge.open, next));
        }
        edge.open.push(key, value, content);
        match done {
            Some(node) => self.write(level, &node, pages),
            None => Ok(()),
        }
    }

    /// Writes a non-root node, and adds it to the level above.
    fn write(&mut self, level: usize, node: &Node, pages: &mut Pages) -> io::Result<()> {
        let page = self.write_node(level, node, pages)?;
        let Some(first) = node.elements.first() else { return Ok(()) };
        let key = &node.bodies[..first.key_bytes];
        self.append(level + 1, key, &[], Content::Child(page), pages)
    }

    fn write_node(&self, level: usize, node: &Node, pages: &mut Pages) -> io::Result<u64> {
        let flags = if level == 0 { FLAG_LEAF } else { FLAG_BRANCH };
        pages.write_node(flags, node.count(), [&node.table(self.flags), &node.bodies])
    }
}

impl Node {
    fn bytes(&self) -> usize {
        self.elements.len() * ELEMENT_BYTES + self.bodies.len()
    }

    fn count(&self) -> u16 {
        self.elements.len().try_into().expect("a node has at most ELEMENTS_MAX elements")
    }

    /// Whether an element with `bytes` of key and value must start a new node.
    fn is_full_for(&self, bytes: usize) -> bool {
        let count = self.elements.len();
        count >= ELEMENTS_MIN
            && (count >= ELEMENTS_MAX
                || HEADER_BYTES + self.bytes() + ELEMENT_BYTES + bytes > PAGE_BYTES)
    }

    fn push(&mut self, key: &[u8], value: &[u8], content: Content) {
        self.elements.push(Element { key_bytes: key.len(), content });
        self.bodies.extend_from_slice(key);
        self.bodies.extend_from_slice(value);
    }

    /// Moves the last element of the left neighbour to the front.
    fn take_last_of(&mut self, left: &mut Self) {
        if let Some(element) = left.elements.pop() {
            let body = left.bodies.split_off(left.bodies.len() - element.body_bytes());
            self.bodies.splice(0..0, body);
            self.elements.insert(0, element);
        }
    }

    /// Encodes the element table, which lies between the header and the bodies. Each offset is
    /// relative to its own element.
    fn table(&self, value_flags: u32) -> Vec<u8> {
        let count = self.elements.len();
        let mut table = Vec::with_capacity(count * ELEMENT_BYTES);
        let mut before = 0;
        for (position, element) in self.elements.iter().enumerate() {
            let offset = number((count - position) * ELEMENT_BYTES + before);
            let key_bytes = number(element.key_bytes);
            match element.content {
                Content::Value(bytes) => {
                    for field in [value_flags, offset, key_bytes, number(bytes)] {
                        table.extend_from_slice(&field.to_le_bytes());
                    }
                }
                Content::Child(page) => {
                    for field in [offset, key_bytes] {
                        table.extend_from_slice(&field.to_le_bytes());
                    }
                    table.extend_from_slice(&page.to_le_bytes());
                }
            }
            before += element.body_bytes();
        }
        table
    }
}

impl Element {
    fn body_bytes(&self) -> usize {
        match self.content {
            Content::Value(bytes) => self.key_bytes + bytes,
            Content::Child(_) => self.key_bytes,
        }
    }
}

/// Converts an offset or length to the format's 32 bits.
fn number(value: usize) -> u32 {
    u32::try_from(value).expect("two values of at most 2 GiB fit in 32 bits")
}
