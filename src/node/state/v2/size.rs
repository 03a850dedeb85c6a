//! Upper bounds for the snapshot bytes of nodes. A follower receives the whole v2 store
//! in one raft message, so its size must be limited.

use super::{
    Store,
    node::{Node, join, names},
};

/// The JSON of a node without its path, name and value, with the longest numbers.
const NODE_BYTES: usize = 176;

impl Store {
    /// Returns by how much the tree grows if `path` becomes a file with `value`.
    pub(super) fn growth(&self, path: &str, value: &str) -> usize {
        let (mut node, mut seen, mut bytes) = (Some(&self.root), String::new(), escaped(value));
        for name in names(path) {
            seen = join(&seen, name);
            node = node.and_then(|parent| parent.children()?.get(name));
            if node.is_none() {
                bytes += of_node(&seen, "");
            }
        }
        bytes.saturating_sub(node.map_or(0, |node| escaped(node.value())))
    }
}

/// The size of one node, whose name is at most as long as its path.
pub(super) fn of_node(path: &str, value: &str) -> usize {
    NODE_BYTES + 2 * escaped(path) + escaped(value)
}

pub(super) fn of_tree(path: &str, node: &Node) -> usize {
    let children = node.children().into_iter().flatten();
    let below: usize = children.map(|(name, child)| of_tree(&join(path, name), child)).sum();
    of_node(path, node.value()) + below
}

/// The length of `text` inside a JSON string that Go writes, or slightly more.
pub(super) fn escaped(text: &str) -> usize {
    let length = |byte: u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
        ..0x20 | b'<' | b'>' | b'&' => 6,
        // The first byte of U+2028 and U+2029.
        0xe2 => 4,
        _ => 1,
    };
    text.bytes().map(length).sum()
}
