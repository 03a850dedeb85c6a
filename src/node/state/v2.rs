//! The v2 store: a tree of files in which etcd 3.4 and 3.5 keep the membership and the cluster
//! version, and the keys of API v2. Its JSON is the content of `.snap` files. Only the log changes
//! it. See docs/internals/etcd-behaviour.md, "The log's entries" and "Files".

mod content;
mod event;
mod node;
mod portable;
mod request;
mod save;
mod shared;
mod size;
mod time;
mod tree;
mod watchers;

use std::{collections::BTreeSet, sync::Arc};

use base::versions::Release;
use serde::{Deserialize, Serialize};

pub(crate) use self::request::{METHODS, Request};
pub use self::{
    content::v2_content,
    event::{Action, Event, Expiration, NodeView},
    portable::{v2_keys, with_v2_keys},
    request::{DEPTH_MAX, text_of},
    shared::{V2Store, Watch},
    watchers::{Sink, WatchOptions},
};
use self::{
    event::History,
    node::{Content, Node, clean, join},
    tree::event,
};

/// Directories that always exist and cannot themselves be modified.
const READ_ONLY: [&str; 3] = ["/", "/0", "/1"];

#[derive(Debug)]
pub(crate) struct Store {
    root: Node,
    /// Counts successful changes.
    index: u64,
    history: History,
    stats: Stats,
    /// The expiry time and path of each expiring node, earliest first.
    expiries: BTreeSet<(i64, String)>,
    /// An upper bound for the tree's size in a snapshot.
    bytes: usize,
    /// The time from which the `ttl` field of new events is computed.
    now: Option<i64>,
    /// Collects the changes of the request being applied, if watchers need them.
    changes: Option<Vec<Change>>,
}

#[derive(Debug)]
struct Change {
    event: Arc<Event>,
    /// The subtree that the event removed.
    removed: Option<Node>,
}

/// Counts of successful and failed operations. Part of the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Stats {
    pub(crate) gets_success: u64,
    pub(crate) gets_fail: u64,
    pub(crate) sets_success: u64,
    pub(crate) sets_fail: u64,
    pub(crate) delete_success: u64,
    pub(crate) delete_fail: u64,
    pub(crate) update_success: u64,
    pub(crate) update_fail: u64,
    pub(crate) create_success: u64,
    pub(crate) create_fail: u64,
    pub(crate) compare_and_swap_success: u64,
    pub(crate) compare_and_swap_fail: u64,
    pub(crate) compare_and_delete_success: u64,
    pub(crate) compare_and_delete_fail: u64,
    pub(crate) expire_count: u64,
    pub(crate) watchers: u64,
}

/// A rejected v2 operation, in the form of API v2's error body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{code}: {message} ({cause}) [{index}]")]
pub struct V2Error {
    /// The API v2 error code.
    #[serde(rename = "errorCode")]
    pub code: u16,
    /// The API v2 message for the code.
    pub message: &'static str,
    /// Usually the path.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cause: String,
    /// The store's index.
    pub index: u64,
}

impl V2Error {
    /// etcd's error for every failure that is not the store's own.
    #[must_use]
    pub const fn internal(cause: String) -> Self {
        Self { code: 300, message: "Raft Internal Error", cause, index: 0 }
    }
}

/// When a node is to expire.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Ttl {
    /// Nanoseconds since 1970.
    pub(crate) expires: Option<i64>,
    /// Only renew the TTL: keep the value and do not notify watchers.
    pub(crate) refresh: bool,
}

/// The precondition of a compare-and-swap or compare-and-delete. An empty value or zero index is
/// not compared.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Previous<'a> {
    pub(crate) value: &'a str,
    pub(crate) index: u64,
}

/// The kinds of node that a deletion may remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    File,
    EmptyDir,
    Tree,
}

/// The parameters of a node to create.
struct Creation<'a> {
    action: Action,
    content: Option<&'a str>,
    replace: bool,
    expires: Option<i64>,
}

const NOT_FOUND: (u16, &str) = (100, "Key not found");
const COMPARE_FAILED: (u16, &str) = (101, "Compare failed");
const NOT_FILE: (u16, &str) = (102, "Not a file");
const NOT_DIR: (u16, &str) = (104, "Not a directory");
const EXISTS: (u16, &str) = (105, "Key already exists");
const ROOT: (u16, &str) = (107, "Root is read only");
const NOT_EMPTY: (u16, &str) = (108, "Directory not empty");
const HISTORY_CLEARED: (u16, &str) = (401, "The event in requested index is outdated and cleared");

impl Default for Store {
    /// Creates a store with etcd's two namespaces, `/0` and `/1`.
    fn default() -> Self {
        let mut root = Node::dir(0);
        if let Some(children) = root.children_mut() {
            children.insert("0".to_owned(), Node::dir(0));
            children.insert("1".to_owned(), Node::dir(0));
        }
        Self {
            bytes: size::of_tree("/", &root),
            now: None,
            changes: None,
            root,
            index: 0,
            history: History::default(),
            stats: Stats::default(),
            expiries: BTreeSet::new(),
        }
    }
}

impl Store {
    #[cfg(test)]
    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    /// The value of a file; none if there is no such file.
    pub(crate) fn value(&self, path: &str) -> Option<&str> {
        match &self.find(&clean(path)).ok()?.content {
            Content::File(value) => Some(value),
            Content::Directory(_) => None,
        }
    }

    /// Returns the sorted names in a directory, or none if it does not exist.
    pub(crate) fn list(&self, path: &str) -> Vec<&str> {
        let node = self.find(&clean(path)).ok();
        let children = node.and_then(Node::children);
        children.into_iter().flatten().map(|(name, _)| name.as_str()).collect()
    }

    /// Reads a node and its children.
    pub(crate) fn get(&mut self, path: &str, recursive: bool) -> Result<Event, V2Error> {
        let mut event = self.view(path, recursive);
        count(&mut self.stats.gets_success, &mut self.stats.gets_fail, event.is_ok());
        event.iter_mut().for_each(|event| event.set_ttls(self.now));
        event
    }

    fn view(&self, path: &str, recursive: bool) -> Result<Event, V2Error> {
        let path = clean(path);
        let node = self.find(&path)?.view_with_children(&path, recursive);
        Ok(Event { store_index: self.index, ..event(Action::Get, node) })
    }

    /// Creates a file, or a directory if `value` is `None`, along with any missing parents.
    pub(crate) fn create(
        &mut self,
        path: &str,
        value: Option<&str>,
        expires: Option<i64>,
    ) -> Result<Event, V2Error> {
        let creation = Creation { action: Action::Create, content: value, replace: false, expires };
        let result = self.add_node(path, &creation);
        count(&mut self.stats.create_success, &mut self.stats.create_fail, result.is_ok());
        result.map(|event| self.record(event, None))
    }

    /// Like [`Store::create`], but names the node after the next index, forming an ordered queue.
    pub(crate) fn create_in_order(
        &mut self,
        dir: &str,
        value: Option<&str>,
        expires: Option<i64>,
    ) -> Result<Event, V2Error> {
        let name = format!("{:020}", self.index + 1);
        self.create(&join(dir, &name), value, expires)
    }

    /// Creates or replaces a file, or creates a directory.
    pub(crate) fn set(
        &mut self,
        path: &str,
        value: Option<&str>,
        ttl: Ttl,
    ) -> Result<Event, V2Error> {
        let result = self.set_uncounted(path, value, ttl);
        count(&mut self.stats.sets_success, &mut self.stats.sets_fail, result.is_ok());
        result
    }

    fn set_uncounted(
        &mut self,
        path: &str,
        value: Option<&str>,
        ttl: Ttl,
    ) -> Result<Event, V2Error> {
        let current = match self.find(&clean(path)) {
            Ok(node) => Some(node.value().to_owned()),
            Err(error) if error.code == NOT_FOUND.0 && !ttl.refresh => None,
            Err(error) => return Err(error),
        };
        let content = match (&current, ttl.refresh) {
            (Some(current), true) => value.map(|_| current.as_str()),
            _ => value,
        };
        let creation =
            Creation { action: Action::Set, content, replace: true, expires: ttl.expires };
        let event = self.add_node(path, &creation)?;
        Ok(self.record(Event { refresh: ttl.refresh, ..event }, None))
    }

    /// Updates a file, or the TTL of a directory, in place.
    pub(crate) fn update(&mut self, path: &str, value: &str, ttl: Ttl) -> Result<Event, V2Error> {
        let path = clean(path);
        let result = self
            .check_writable(&path)
            .and_then(|()| self.check_updatable(&path, value))
            .and_then(|()| self.change(Action::Update, &path, value, ttl));
        count(&mut self.stats.update_success, &mut self.stats.update_fail, result.is_ok());
        result
    }

    /// etcd 3.4 updates a directory's TTL, and 3.5 fails with an internal error. The cluster version
    /// decides, so that the members of either version agree with this store.
    fn check_updatable(&self, path: &str, value: &str) -> Result<(), V2Error> {
        if !self.find(path)?.is_dir() {
            return Ok(());
        }
        if !value.is_empty() {
            return Err(self.error(NOT_FILE, path));
        }
        let release = self.value("/0/version").and_then(Release::parse);
        if release.is_some_and(|release| release < Release::V3_5) {
            return Ok(());
        }
        Err(V2Error::internal(format!("nodePath {path} : Not a file ()")))
    }

    /// Updates a file in place if it matches `previous`.
    pub(crate) fn compare_and_swap(
        &mut self,
        path: &str,
        previous: Previous<'_>,
        value: &str,
        ttl: Ttl,
    ) -> Result<Event, V2Error> {
        let path = clean(path);
        let result = self
            .check_writable(&path)
            .and_then(|()| self.compare(&path, previous))
            .and_then(|()| self.change(Action::CompareAndSwap, &path, value, ttl));
        let stats = &mut self.stats;
        let counters = (&mut stats.compare_and_swap_success, &mut stats.compare_and_swap_fail);
        count(counters.0, counters.1, result.is_ok());
        result
    }

    /// Removes a node, if `removal` allows its kind.
    pub(crate) fn delete(&mut self, path: &str, removal: Removal) -> Result<Event, V2Error> {
        let path = clean(path);
        let result = self
            .check_writable(&path)
            .and_then(|()| self.check_removable(&path, removal))
            .and_then(|()| self.remove(Action::Delete, &path));
        count(&mut self.stats.delete_success, &mut self.stats.delete_fail, result.is_ok());
        result
    }

    /// Removes a file if it matches `previous`.
    pub(crate) fn compare_and_delete(
        &mut self,
        path: &str,
        previous: Previous<'_>,
    ) -> Result<Event, V2Error> {
        let path = clean(path);
        let result = self
            .compare(&path, previous)
            .and_then(|()| self.remove(Action::CompareAndDelete, &path));
        let stats = &mut self.stats;
        let counters = (&mut stats.compare_and_delete_success, &mut stats.compare_and_delete_fail);
        count(counters.0, counters.1, result.is_ok());
        result
    }

    /// Removes the nodes that expire by `cutoff` (nanoseconds since 1970), with one event each.
    pub(crate) fn expire(&mut self, cutoff: i64) {
        while let Some((expires, path)) = self.expiries.first().cloned() {
            if expires > cutoff {
                break;
            }
            self.expiries.remove(&(expires, path.clone()));
            if self.remove(Action::Expire, &path).is_ok() {
                self.stats.expire_count += 1;
            }
        }
    }
}

fn count(success: &mut u64, failure: &mut u64, succeeded: bool) {
    let counter = if succeeded { success } else { failure };
    *counter += 1;
}

#[cfg(test)]
mod tests;
