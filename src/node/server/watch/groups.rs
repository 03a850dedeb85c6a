//! Tracks every watcher and its state. This module does no I/O: callers read the history and send
//! the responses.
//!
//! ```text
//!             start in the past            history read up to the position
//!   create ──────────────────> unsynced ────────────────────────────────────> synced
//!     │                         ▲    │ stream full        stream full │         ▲
//!     │                         │    └──────────> blocked <───────────┘         │
//!     │                         └── has space ───────┘                          │
//!     └─────────────────────────── start now or later ──────────────────────────┘
//! ```
//!
//! A synced watcher has received all events up to `position`, and each new page is dispatched to
//! synced watchers by key. Every other watcher stores the first revision that it lacks. No events
//! are buffered for a slow watcher.

mod access;
mod progress;
mod rounds;
mod watcher;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use bytes::Bytes;
use port::admission::{Account, Charge};
use state::{Auth, Readable};

pub(crate) use self::watcher::{Owner, WatchOptions};
use self::watcher::{Stream, Watcher, WatcherState};
use super::{
    keys::{KeyIndex, Number},
    outbox::{Outbox, Reply},
    span::Span,
};

/// Approximate memory per watcher across all tables, excluding its keys.
const WATCHER_BYTES: usize = 512;

/// Counts for metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Census {
    pub(crate) streams: usize,
    pub(crate) watchers: usize,
    /// Unsynced and blocked watchers.
    pub(crate) slow: usize,
}

/// The watcher groups, guarded by a single lock.
#[derive(Debug)]
pub(super) struct Groups {
    auth: Arc<Auth>,
    /// The auth revision and switch for which all watchers were last checked.
    checked_auth: (u64, bool),
    /// For each user with watchers: their number, and what the user could read at that check.
    owners: HashMap<Bytes, (usize, Readable)>,
    watchers: HashMap<Number, Watcher>,
    /// The number of watchers that need previous values.
    with_previous: usize,
    streams: HashMap<Number, Stream>,
    synced: KeyIndex,
    unsynced: BTreeSet<(i64, Number)>,
    /// All synced watchers have received the events up to this revision.
    position: i64,
    /// Catch-up is round-robin: from this revision to the newest, then from the oldest again.
    cursor: i64,
    last_number: Number,
    slow: usize,
    /// Streams with pending progress requests.
    asking: BTreeSet<Number>,
    /// Streams that have blocked watchers and can accept events again.
    retrying: BTreeSet<Number>,
}

impl Groups {
    pub(super) fn new(position: i64, auth: Arc<Auth>) -> Self {
        Self {
            auth,
            checked_auth: (0, false),
            owners: HashMap::new(),
            watchers: HashMap::new(),
            with_previous: 0,
            streams: HashMap::new(),
            synced: KeyIndex::default(),
            unsynced: BTreeSet::new(),
            position,
            cursor: 0,
            last_number: 0,
            slow: 0,
            asking: BTreeSet::new(),
            retrying: BTreeSet::new(),
        }
    }

    pub(super) fn census(&self) -> Census {
        Census { streams: self.streams.len(), watchers: self.watchers.len(), slow: self.slow }
    }

    pub(super) fn by_account(&self) -> Vec<(Account, usize)> {
        self.streams.values().filter_map(|it| Some((it.charge.payer()?, it.ids.len()))).collect()
    }

    pub(super) fn position(&self) -> i64 {
        self.position
    }

    /// Whether any watcher is synced and waiting for the next event.
    pub(super) fn is_listening(&self) -> bool {
        !self.synced.is_empty()
    }

    fn number(&mut self) -> Number {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn open(&mut self, outbox: Arc<Outbox>, charge: Charge) -> Number {
        let number = self.number();
        self.streams.insert(number, Stream::new(outbox, charge));
        number
    }

    pub(super) fn close(&mut self, stream: Number) {
        let ids = self.streams.get_mut(&stream).map(|stream| std::mem::take(&mut stream.ids));
        for number in ids.unwrap_or_default().into_values() {
            self.forget(number);
        }
        self.streams.remove(&stream);
        self.asking.remove(&stream);
        self.retrying.remove(&stream);
    }

    /// Creates a watcher and queues the response. `revision` is the store's current revision. A
    /// start revision of zero means the next revision.
    pub(super) fn create(&mut self, stream: Number, desired: NewWatch, revision: i64) {
        let number = self.number();
        let Some(entry) = self.streams.get_mut(&stream) else { return };
        let Some(span) = desired.span else {
            return entry.outbox.answer(Reply::Refused { reason: EMPTY_RANGE, revision });
        };
        let Some(id) = entry.choose(desired.id) else {
            return entry.outbox.answer(Reply::Refused { reason: DUPLICATE_ID, revision });
        };
        entry.ids.insert(id, number);
        entry.charge.set(entry.charge.bytes() + WATCHER_BYTES + span.bytes());
        if desired.options.progress {
            entry.reporting.insert(number);
        }
        entry.outbox.answer(Reply::Created { watch_id: id, revision });
        let next = if desired.start == 0 { revision + 1 } else { desired.start };
        if !self.is_listening() {
            // No watcher is synced, so the position can skip ahead.
            self.position = self.position.max(revision);
        }
        let watcher = Watcher {
            stream,
            id,
            owner: desired.owner,
            span,
            options: desired.options,
            next,
            state: WatcherState::Ended,
            quiet: true,
        };
        self.add_owner(&watcher.owner);
        self.with_previous += usize::from(watcher.options.prev_kv);
        self.watchers.insert(number, watcher);
        self.settle(number);
        // Access may have been removed since the request was permitted.
        self.check_access(number, revision);
    }

    /// Cancels a watcher. As in etcd, an unknown ID gets no response.
    pub(super) fn cancel(&mut self, stream: Number, id: i64, revision: i64) {
        let Some(entry) = self.streams.get_mut(&stream) else { return };
        let Some(number) = entry.ids.remove(&id) else { return };
        entry.outbox.answer(Reply::Canceled { watch_id: id, revision });
        self.forget(number);
    }

    fn forget(&mut self, number: Number) {
        self.set_state(number, WatcherState::Ended);
        let Some(watcher) = self.watchers.remove(&number) else { return };
        self.remove_owner(&watcher.owner);
        self.with_previous -= usize::from(watcher.options.prev_kv);
        if let Some(stream) = self.streams.get_mut(&watcher.stream) {
            stream.reporting.remove(&number);
            stream.charge.set(stream.charge.bytes() - WATCHER_BYTES - watcher.span.bytes());
        }
    }

    /// Moves a watcher to the synced or unsynced group, according to its next revision.
    fn settle(&mut self, number: Number) {
        let Some(watcher) = self.watchers.get(&number) else { return };
        let state = if watcher.next > self.position {
            WatcherState::Synced
        } else {
            WatcherState::Unsynced
        };
        self.set_state(number, state);
    }

    /// Moves a watcher between groups; all moves go through here. `next` may change only while the
    /// watcher is in no group.
    fn set_state(&mut self, number: Number, state: WatcherState) {
        let Some(watcher) = self.watchers.get_mut(&number) else { return };
        let Some(stream) = self.streams.get_mut(&watcher.stream) else { return };
        match watcher.state {
            WatcherState::Synced => self.synced.remove(&watcher.span, number),
            WatcherState::Unsynced => {
                self.unsynced.remove(&(watcher.next, number));
            }
            // Stale entries in the blocked queue are skipped when they are dequeued.
            WatcherState::Blocked | WatcherState::Ended => {}
        }
        let lacks = |state| matches!(state, WatcherState::Unsynced | WatcherState::Blocked);
        if lacks(watcher.state) {
            stream.behind -= 1;
            self.slow -= 1;
        }
        if lacks(state) {
            stream.behind += 1;
            self.slow += 1;
        }
        match state {
            WatcherState::Synced => self.synced.insert(&watcher.span, number),
            WatcherState::Unsynced => {
                self.unsynced.insert((watcher.next, number));
            }
            WatcherState::Blocked => stream.blocked.push_back(number),
            WatcherState::Ended => {}
        }
        watcher.state = state;
    }

    /// Advances the position to `revision` if no watcher is synced.
    pub(super) fn skip_to(&mut self, revision: i64) {
        if !self.is_listening() {
            self.position = self.position.max(revision);
        }
    }

    /// Records that a watcher has all events before `next`, and regroups it.
    fn advance(&mut self, number: Number, next: i64) {
        self.set_state(number, WatcherState::Ended);
        if let Some(watcher) = self.watchers.get_mut(&number) {
            watcher.next = watcher.next.max(next);
        }
        self.settle(number);
    }

    /// Blocks a watcher whose stream is full, until the stream reports free space.
    fn block(&mut self, number: Number, next: i64) {
        self.set_state(number, WatcherState::Ended);
        let Some(watcher) = self.watchers.get_mut(&number) else { return };
        watcher.next = next;
        self.set_state(number, WatcherState::Blocked);
    }
}

/// The parameters of a create request.
#[derive(Debug)]
pub(super) struct NewWatch {
    /// Zero lets the server choose.
    pub(super) id: i64,
    /// `None` if the range is empty.
    pub(super) span: Option<Span>,
    pub(super) owner: Owner,
    pub(super) start: i64,
    pub(super) options: WatchOptions,
}

/// etcd's error texts.
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
