//! The v2 store as the apply thread and the request handlers share it.

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::{
    Change, Event, Request, Stats, Store, V2Error,
    node::clean,
    watchers::{Sink, WatchOptions, Watcher, Watchers},
};

/// Returns nanoseconds since 1970.
type WallClock = Box<dyn Fn() -> i64 + Send + Sync>;

/// The v2 store and its watchers. Paths are those of the store, where client keys are below `/1`.
#[derive(Default)]
pub struct V2Store {
    store: RwLock<Store>,
    /// Locked after `store`, so that a new watcher misses no event.
    watchers: Mutex<Watchers>,
    clock: OnceLock<WallClock>,
    gets_success: AtomicU64,
    gets_fail: AtomicU64,
}

impl fmt::Debug for V2Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("V2Store").finish_non_exhaustive()
    }
}

/// A registered watcher. Dropping it removes the watcher.
#[derive(Debug)]
pub struct Watch {
    store: Arc<V2Store>,
    path: String,
    id: u64,
    /// The store's index at the registration.
    pub start_index: u64,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.store.watchers.lock().remove(&self.path, self.id);
    }
}

impl V2Store {
    /// Sets the source of the time from which the `ttl` field of events is computed. It never
    /// affects the keys. Only the first call has an effect.
    pub fn set_clock(&self, nanos: impl Fn() -> i64 + Send + Sync + 'static) {
        self.clock.get_or_init(|| Box::new(nanos));
    }

    /// Reads a node and its visible children.
    ///
    /// # Errors
    /// The node does not exist, or a parent is a file.
    pub fn get(&self, path: &str, recursive: bool) -> Result<Event, V2Error> {
        let found = self.read().view(path, recursive);
        let counter = if found.is_ok() { &self.gets_success } else { &self.gets_fail };
        counter.fetch_add(1, Ordering::Relaxed);
        let mut event = found?;
        event.set_ttls(self.now());
        Ok(event)
    }

    pub fn is_directory(&self, path: &str) -> bool {
        self.read().find(&clean(path)).is_ok_and(super::Node::is_dir)
    }

    /// Whether v2 authentication is enabled.
    pub fn is_auth_enabled(&self) -> bool {
        self.read().value("/2/enabled") == Some("true")
    }

    /// The earliest expiry time of any node, in nanoseconds since 1970.
    pub fn next_expiry(&self) -> Option<i64> {
        self.read().expiries.first().map(|(at, _)| *at)
    }

    /// Whether storing `value` at `path` keeps the tree's snapshot within `bytes_max`, or at least
    /// does not enlarge it.
    pub fn has_space_for(&self, path: &str, value: &str, bytes_max: usize) -> bool {
        let store = self.read();
        let growth = store.growth(&clean(path), value);
        growth == 0 || store.bytes + growth <= bytes_max
    }

    /// The operation counts, including this process's local reads and its current watchers.
    pub fn stats(&self) -> Stats {
        let mut stats = self.read().stats;
        stats.gets_success += self.gets_success.load(Ordering::Relaxed);
        stats.gets_fail += self.gets_fail.load(Ordering::Relaxed);
        stats.watchers = self.watchers.lock().count();
        stats
    }

    /// Passes the events at `path` to `sink`, starting with those in the history. The sink is
    /// dropped when the watcher ends.
    ///
    /// # Errors
    /// The history no longer reaches back to `options.since`.
    pub fn watch(
        self: &Arc<Self>,
        path: &str,
        options: WatchOptions,
        sink: Sink,
    ) -> Result<Watch, V2Error> {
        let (path, store) = (clean(path), self.read());
        let since = if options.since == 0 { store.index + 1 } else { options.since };
        let first = store.history.start_index;
        if since < first {
            let cause = format!("the requested history has been cleared [{first}/{since}]");
            return Err(store.error(super::HISTORY_CLEARED, &cause));
        }
        let mut watcher = Watcher { options: WatchOptions { since, ..options }, sink };
        let is_open = watcher.replay(&path, &store.history);
        let id = self.watchers.lock().add(&path, is_open.then_some(watcher));
        Ok(Watch { store: Arc::clone(self), path, id, start_index: store.index })
    }

    /// Applies a logged request and notifies the watchers.
    pub(crate) fn apply(&self, request: &Request) -> Result<Option<Event>, V2Error> {
        let mut store = self.write();
        store.now = self.now();
        store.changes = Some(Vec::new());
        let result = store.apply(request);
        let mut watchers = self.watchers.lock();
        for Change { event, removed } in store.changes.take().unwrap_or_default() {
            watchers.notify(&event, |rest| removed.as_ref().is_some_and(|it| it.contains(rest)));
        }
        result
    }

    /// Switches to the store of a snapshot. Watchers receive the events that they missed, or end if
    /// its history lacks some.
    pub(crate) fn replace(&self, new: Store) {
        let mut store = self.write();
        let (mut watchers, next) = (self.watchers.lock(), store.index + 1);
        if new.history.start_index > next || new.index < store.index {
            watchers.clear();
        }
        for event in new.history.since(next) {
            watchers.notify(event, |_| event.removes_directory());
        }
        *store = new;
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Store> {
        self.store.read()
    }

    /// For changes to the membership, which clients cannot watch.
    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Store> {
        self.store.write()
    }

    fn now(&self) -> Option<i64> {
        self.clock.get().map(|nanos| nanos())
    }
}

#[cfg(test)]
mod tests;
