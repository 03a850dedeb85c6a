//! The nodes of the v2 tree: directories and files, with their creation and modification indices.

use std::collections::BTreeMap;

use super::event::{Expiration, NodeView};

/// A file or directory. Its path is given by its position in the tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) created: u64,
    pub(super) modified: u64,
    /// The expiry time in nanoseconds since 1970; `None` if the node never expires.
    pub(super) expires: Option<i64>,
    pub(super) content: Content,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Content {
    File(String),
    Directory(BTreeMap<String, Node>),
}

impl Node {
    pub(super) fn new(index: u64, content: Content) -> Self {
        Self { created: index, modified: index, expires: None, content }
    }

    pub(super) fn dir(index: u64) -> Self {
        Self::new(index, Content::Directory(BTreeMap::new()))
    }

    pub(super) fn is_dir(&self) -> bool {
        matches!(self.content, Content::Directory(_))
    }

    pub(super) fn children(&self) -> Option<&BTreeMap<String, Self>> {
        match &self.content {
            Content::Directory(children) => Some(children),
            Content::File(_) => None,
        }
    }

    pub(super) fn children_mut(&mut self) -> Option<&mut BTreeMap<String, Self>> {
        match &mut self.content {
            Content::Directory(children) => Some(children),
            Content::File(_) => None,
        }
    }

    /// Whether a node exists at a path relative to this one.
    pub(super) fn contains(&self, path: &str) -> bool {
        names(path).try_fold(self, |node, name| node.children()?.get(name)).is_some()
    }

    /// Returns the file's value, or an empty string for a directory, as in Go.
    pub(super) fn value(&self) -> &str {
        match &self.content {
            Content::File(value) => value,
            Content::Directory(_) => "",
        }
    }

    /// Returns a view of the node without its children.
    pub(super) fn view(&self, path: &str) -> NodeView {
        let value = match &self.content {
            Content::File(value) => Some(value.clone()),
            Content::Directory(_) => None,
        };
        NodeView {
            key: path.to_owned(),
            dir: value.is_none(),
            value,
            expiration: self.expires.map(Expiration),
            ttl: 0,
            nodes: Vec::new(),
            modified_index: self.modified,
            created_index: self.created,
        }
    }

    /// Returns a view of the node and its children, omitting hidden names (`_…`). Includes all
    /// descendants if `recursive` is set.
    pub(super) fn view_with_children(&self, path: &str, recursive: bool) -> NodeView {
        let mut view = self.view(path);
        for (name, child) in self.children().into_iter().flatten() {
            if name.starts_with('_') {
                continue;
            }
            let path = join(path, name);
            view.nodes.push(if recursive {
                child.view_with_children(&path, true)
            } else {
                child.view(&path)
            });
        }
        view
    }

    /// Calls `visit` with the expiry time and path of each expiring node in this subtree.
    pub(super) fn each_expiring(&self, path: &str, visit: &mut dyn FnMut(i64, &str)) {
        if let Some(expires) = self.expires {
            visit(expires, path);
        }
        for (name, child) in self.children().into_iter().flatten() {
            child.each_expiring(&join(path, name), visit);
        }
    }
}

/// Appends `name` to a directory's path.
pub(super) fn join(dir: &str, name: &str) -> String {
    let separator = if dir.ends_with('/') { "" } else { "/" };
    format!("{dir}{separator}{name}")
}

/// Returns the canonical absolute form of a path, resolving `.`, `..` and double slashes.
pub(super) fn clean(path: &str) -> String {
    let mut names: Vec<&str> = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => {
                names.pop();
            }
            _ => names.push(name),
        }
    }
    format!("/{}", names.join("/"))
}

/// Returns the components of a clean path.
pub(super) fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned_as_go_does() {
        for (path, cleaned) in [
            ("", "/"),
            ("/", "/"),
            ("a", "/a"),
            ("//a/./b/", "/a/b"),
            ("/a/../../b", "/b"),
            ("/..", "/"),
        ] {
            assert_eq!(clean(path), cleaned);
        }
    }

    #[test]
    fn hidden_names_are_not_listed() {
        let mut root = Node::dir(0);
        let children = root.children_mut().unwrap();
        children.insert("_h".to_owned(), Node::dir(1));
        children.insert("v".to_owned(), Node::new(2, Content::File("x".to_owned())));
        let view = root.view_with_children("/", true);
        assert_eq!(view.nodes.iter().map(|node| node.key.as_str()).collect::<Vec<_>>(), ["/v"]);
    }
}
