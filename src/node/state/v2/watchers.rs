//! The watchers of the v2 store, and the rules for which events each one receives.

use std::{collections::BTreeMap, fmt, sync::Arc};

use super::event::{Event, History};

/// Receives a watcher's events on the apply thread, so it must not block. Returning false ends the
/// watcher.
pub type Sink = Box<dyn FnMut(&Arc<Event>) -> bool + Send>;

/// The parameters of a wait.
#[derive(Debug, Clone, Copy, Default)]
pub struct WatchOptions {
    /// Includes the events below the path.
    pub recursive: bool,
    /// Continues after the first event.
    pub stream: bool,
    /// The lowest index of interest. Zero means the next one.
    pub since: u64,
}

pub(super) struct Watcher {
    pub(super) options: WatchOptions,
    pub(super) sink: Sink,
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.fmt(f)
    }
}

impl Watcher {
    /// Sends the matching events of the history. Returns whether the watcher is still open.
    ///
    /// As in etcd, the history includes hidden keys, and the removal of a directory matches every
    /// path below it, whether or not that path existed.
    pub(super) fn replay(&mut self, path: &str, history: &History) -> bool {
        let WatchOptions { recursive, since, .. } = self.options;
        let matches = |event: &&Arc<Event>| {
            let key = event.node.key.as_str();
            key == path
                || recursive && below(path, key).is_some()
                || event.removes_directory() && below(key, path).is_some()
        };
        history.since(since).filter(matches).all(|event| self.send(event))
    }

    /// Returns whether the watcher is still open.
    fn send(&mut self, event: &Arc<Event>) -> bool {
        let is_skipped = event.refresh || event.node.modified_index < self.options.since;
        is_skipped || (self.sink)(event) && self.options.stream
    }
}

/// The open watchers, by path and ID.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    by_path: BTreeMap<String, BTreeMap<u64, Watcher>>,
    last_id: u64,
}

impl Watchers {
    /// Returns a new ID, and registers the watcher under it unless it has already ended.
    pub(super) fn add(&mut self, path: &str, watcher: Option<Watcher>) -> u64 {
        self.last_id += 1;
        if let Some(watcher) = watcher {
            self.by_path.entry(path.to_owned()).or_default().insert(self.last_id, watcher);
        }
        self.last_id
    }

    pub(super) fn remove(&mut self, path: &str, id: u64) {
        self.edit(path, |watchers| drop(watchers.remove(&id)));
    }

    pub(super) fn clear(&mut self) {
        self.by_path.clear();
    }

    pub(super) fn count(&self) -> u64 {
        self.by_path.values().map(|watchers| watchers.len() as u64).sum()
    }

    /// Sends an event to the watchers of its key, to the recursive watchers of its parents unless
    /// the key is hidden from them, and to the watchers of nodes that were removed with it.
    /// `was_removed` takes a path relative to the key.
    pub(super) fn notify(&mut self, event: &Arc<Event>, was_removed: impl Fn(&str) -> bool) {
        let key = event.node.key.as_str();
        for (at, _) in key.match_indices('/') {
            let (parent, rest) = key.split_at(at);
            self.edit(parent, |watchers| {
                if !rest.contains("/_") {
                    watchers.retain(|_, it| !it.options.recursive || it.send(event));
                }
            });
        }
        let paths = self.by_path.range(format!("{key}/")..).map(|(path, _)| path);
        let inside = paths.map_while(|path| Some((path, below(key, path)?)));
        let removed = inside.filter(|(_, rest)| was_removed(rest)).map(|(path, _)| path.clone());
        let paths: Vec<String> = removed.chain([key.to_owned()]).collect();
        for path in paths {
            self.edit(&path, |watchers| watchers.retain(|_, it| it.send(event)));
        }
    }

    fn edit(&mut self, path: &str, change: impl FnOnce(&mut BTreeMap<u64, Watcher>)) {
        let Some(watchers) = self.by_path.get_mut(path) else { return };
        change(watchers);
        if watchers.is_empty() {
            self.by_path.remove(path);
        }
    }
}

/// Returns `path` relative to `directory`, if it is inside it.
fn below<'a>(directory: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(directory)?.strip_prefix('/')
}
