//! The tree primitives of the v2 store: finding, inserting, updating and removing nodes.

use std::sync::Arc;

use super::{
    COMPARE_FAILED, Change, Creation, EXISTS, NOT_DIR, NOT_EMPTY, NOT_FILE, NOT_FOUND, Previous,
    READ_ONLY, ROOT, Removal, Store, Ttl, V2Error,
    event::{Action, Event, NodeView},
    node::{Content, Node, clean, join, names},
    size, time,
};

impl Store {
    pub(super) fn error(&self, (code, message): (u16, &'static str), cause: &str) -> V2Error {
        V2Error { code, message, cause: cause.to_owned(), index: self.index }
    }

    pub(super) fn check_writable(&self, path: &str) -> Result<(), V2Error> {
        if READ_ONLY.contains(&path) { Err(self.error(ROOT, "/")) } else { Ok(()) }
    }

    pub(super) fn find(&self, path: &str) -> Result<&Node, V2Error> {
        let mut node = &self.root;
        let mut seen = String::from("/");
        for name in names(path) {
            let Some(children) = node.children() else {
                return Err(self.error(NOT_DIR, &seen));
            };
            seen = join(&seen, name);
            node = children.get(name).ok_or_else(|| self.error(NOT_FOUND, &seen))?;
        }
        Ok(node)
    }

    fn find_mut(&mut self, path: &str) -> Option<&mut Node> {
        names(path).try_fold(&mut self.root, |node, name| node.children_mut()?.get_mut(name))
    }

    /// Completes an event and adds it to the history.
    pub(super) fn record(&mut self, mut event: Event, removed: Option<Node>) -> Event {
        event.set_ttls(self.now);
        let shared = Arc::new(event.clone());
        self.history.push(Arc::clone(&shared));
        if let Some(changes) = &mut self.changes {
            changes.push(Change { event: shared, removed });
        }
        event
    }

    /// Creates a node. The caller records the returned event.
    pub(super) fn add_node(
        &mut self,
        path: &str,
        creation: &Creation<'_>,
    ) -> Result<Event, V2Error> {
        let path = clean(path);
        self.check_writable(&path)?;
        let next = self.index + 1;
        let prev_node = match self.find(&path) {
            Ok(_) if !creation.replace => return Err(self.error(EXISTS, &path)),
            Ok(node) if node.is_dir() => return Err(self.error(NOT_FILE, &path)),
            Ok(node) => Some(node.view(&path)),
            Err(error) if error.code == NOT_FOUND.0 => None,
            Err(error) => return Err(error),
        };
        if prev_node.is_some() {
            self.take(&path);
        }
        let content = match creation.content {
            Some(value) => Content::File(value.to_owned()),
            None => Node::dir(next).content,
        };
        let mut node = Node::new(next, content);
        node.expires = creation.expires.filter(|at| *at >= time::EXPIRATION_MIN);
        if let Some(at) = node.expires {
            self.expiries.insert((at, path.clone()));
        }
        let event =
            Event { prev_node, store_index: next, ..event(creation.action, node.view(&path)) };
        self.bytes += self.growth(&path, node.value());
        self.insert(&path, node);
        self.index = next;
        Ok(event)
    }

    /// Inserts a node, creating missing parents. `find` has already checked that no parent is a
    /// file.
    fn insert(&mut self, path: &str, node: Node) {
        let next = self.index + 1;
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        let mut at = &mut self.root;
        for name in names(dir) {
            let Some(children) = at.children_mut() else { return };
            at = children.entry(name.to_owned()).or_insert_with(|| Node::dir(next));
        }
        if let Some(children) = at.children_mut() {
            children.insert(name.to_owned(), node);
        }
    }

    /// Writes a node's TTL in place, and its value and modification index if it is a file.
    pub(super) fn change(
        &mut self,
        action: Action,
        path: &str,
        value: &str,
        ttl: Ttl,
    ) -> Result<Event, V2Error> {
        let next = self.index + 1;
        let node = self.find(path)?;
        let (prev_node, old_expiry) = (node.view(path), node.expires);
        let value = if ttl.refresh { node.value() } else { value }.to_owned();
        self.bytes = self.bytes + size::escaped(&value) - size::escaped(node.value());
        let Some(node) = self.find_mut(path) else { return Err(self.error(NOT_FOUND, path)) };
        if !node.is_dir() {
            node.content = Content::File(value);
            node.modified = next;
        }
        node.expires = ttl.expires;
        let view = NodeView { modified_index: next, ..node.view(path) };
        if let Some(at) = old_expiry {
            self.expiries.remove(&(at, path.to_owned()));
        }
        if let Some(at) = ttl.expires {
            self.expiries.insert((at, path.to_owned()));
        }
        self.index = next;
        let event = Event {
            prev_node: Some(prev_node),
            store_index: next,
            refresh: ttl.refresh,
            ..event(action, view)
        };
        Ok(self.record(event, None))
    }

    pub(super) fn check_removable(&self, path: &str, removal: Removal) -> Result<(), V2Error> {
        let Some(children) = self.find(path)?.children() else { return Ok(()) };
        if removal == Removal::File {
            return Err(self.error(NOT_FILE, path));
        }
        if !children.is_empty() && removal != Removal::Tree {
            return Err(self.error(NOT_EMPTY, path));
        }
        Ok(())
    }

    /// Removes a node of any kind, with its whole subtree.
    pub(super) fn remove(&mut self, action: Action, path: &str) -> Result<Event, V2Error> {
        let Some(node) = self.take(path) else { return Err(self.error(NOT_FOUND, path)) };
        self.index += 1;
        let prev = node.view(path);
        let view = NodeView {
            key: path.to_owned(),
            dir: prev.dir && action != Action::CompareAndDelete,
            modified_index: self.index,
            created_index: node.created,
            ..NodeView::default()
        };
        let event = Event { prev_node: Some(prev), store_index: self.index, ..event(action, view) };
        Ok(self.record(event, Some(node)))
    }

    /// Detaches a subtree and removes its nodes from `expiries`.
    fn take(&mut self, path: &str) -> Option<Node> {
        let (dir, name) = path.rsplit_once('/')?;
        let node = self.find_mut(dir)?.children_mut()?.remove(name)?;
        self.bytes -= size::of_tree(path, &node);
        let expiries = &mut self.expiries;
        node.each_expiring(path, &mut |at, path| {
            expiries.remove(&(at, path.to_owned()));
        });
        Some(node)
    }

    pub(super) fn compare(&self, path: &str, previous: Previous<'_>) -> Result<(), V2Error> {
        let node = self.find(path)?;
        if node.is_dir() {
            return Err(self.error(NOT_FILE, path));
        }
        let index_differs = previous.index != 0 && previous.index != node.modified;
        let value_differs = !previous.value.is_empty() && previous.value != node.value();
        let values = format!("[{} != {}]", previous.value, node.value());
        let indices = format!("[{} != {}]", previous.index, node.modified);
        let cause = match (value_differs, index_differs) {
            (false, false) => return Ok(()),
            (true, false) => values,
            (false, true) => indices,
            (true, true) => format!("{values} {indices}"),
        };
        Err(self.error(COMPARE_FAILED, &cause))
    }
}

/// Creates an event without a previous node.
pub(super) fn event(action: Action, node: NodeView) -> Event {
    Event { action, node, prev_node: None, refresh: false, store_index: 0 }
}
