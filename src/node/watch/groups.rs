//! All watchers and where each stands. Pure: who reads the history and who sends is elsewhere.
//!
//! ```text
//!             start in the past            history read up to the position
//!   create ──────────────────> unsynced ────────────────────────────────────> synced
//!     │                         ▲    │ stream full        stream full │         ▲
//!     │                         │    └──────────> blocked <───────────┘         │
//!     │                         └── room again ──────┘                          │
//!     └─────────────────────────── start now or later ──────────────────────────┘
//! ```
//!
//! A synced watcher has been given all that happened up to `position`; the next page is dispatched to the synced ones
//! by key. The others know from which revision on they lack events. Nothing is kept for a slow watcher but that number.

mod progress;
mod rounds;
mod watcher;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use port::admission::Charge;

pub(crate) use self::watcher::WatchOptions;
use self::watcher::{Place, Stream, Watcher};
use super::{
    keys::{KeyIndex, Number},
    outbox::{Outbox, Reply},
    span::Span,
};

/// About what a watcher takes in all tables, besides its keys.
const WATCHER_BYTES: usize = 512;

/// How many there are, for metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Census {
    pub(crate) streams: usize,
    pub(crate) watchers: usize,
    /// Those that lack events.
    pub(crate) slow: usize,
}

/// The groups. One lock guards them.
#[derive(Debug)]
pub(super) struct Groups {
    watchers: HashMap<Number, Watcher>,
    streams: HashMap<Number, Stream>,
    synced: KeyIndex,
    unsynced: BTreeSet<(i64, Number)>,
    /// All synced watchers have been given what happened up to here.
    position: i64,
    /// Catching up goes round: from here to the newest, then from the oldest again.
    cursor: i64,
    last_number: Number,
    slow: usize,
    /// Streams with requests for progress.
    asking: BTreeSet<Number>,
    /// Streams with blocked watchers and room for their events.
    retrying: BTreeSet<Number>,
}

impl Groups {
    pub(super) fn new(position: i64) -> Self {
        Self {
            watchers: HashMap::new(),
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

    pub(super) fn position(&self) -> i64 {
        self.position
    }

    /// Whether somebody waits for the next event.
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

    /// Makes a watcher and answers its client. `revision` is the store's, `start` the first revision wanted; zero is the
    /// next.
    pub(super) fn create(&mut self, stream: Number, wanted: Wanted, revision: i64) {
        let number = self.number();
        let Some(entry) = self.streams.get_mut(&stream) else { return };
        let Some(span) = wanted.span else {
            return entry.outbox.answer(Reply::Refused { reason: EMPTY_RANGE, revision });
        };
        let Some(id) = entry.choose(wanted.id) else {
            return entry.outbox.answer(Reply::Refused { reason: DUPLICATE_ID, revision });
        };
        entry.ids.insert(id, number);
        entry.charge.set(entry.charge.bytes() + WATCHER_BYTES + span.bytes());
        if wanted.options.progress {
            entry.reporting.insert(number);
        }
        entry.outbox.answer(Reply::Created { watch_id: id, revision });
        let next = if wanted.start == 0 { revision + 1 } else { wanted.start };
        if !self.is_listening() {
            // Nobody waits for what lies between.
            self.position = self.position.max(revision);
        }
        let watcher = Watcher {
            stream,
            id,
            span,
            options: wanted.options,
            next,
            place: Place::Ended,
            quiet: true,
        };
        self.watchers.insert(number, watcher);
        self.settle(number);
    }

    /// Ends a watcher for its client; an unknown id gets no answer, as upstream.
    pub(super) fn cancel(&mut self, stream: Number, id: i64, revision: i64) {
        let Some(entry) = self.streams.get_mut(&stream) else { return };
        let Some(number) = entry.ids.remove(&id) else { return };
        entry.outbox.answer(Reply::Canceled { watch_id: id, revision });
        self.forget(number);
    }

    fn forget(&mut self, number: Number) {
        self.place(number, Place::Ended);
        let Some(watcher) = self.watchers.remove(&number) else { return };
        if let Some(stream) = self.streams.get_mut(&watcher.stream) {
            stream.reporting.remove(&number);
            stream.charge.set(stream.charge.bytes() - WATCHER_BYTES - watcher.span.bytes());
        }
    }

    /// Puts a watcher where its next revision belongs.
    fn settle(&mut self, number: Number) {
        let Some(watcher) = self.watchers.get(&number) else { return };
        let place = if watcher.next > self.position { Place::Synced } else { Place::Unsynced };
        self.place(number, place);
    }

    /// The only way from one group to another. `next` may change only while the watcher is in none.
    fn place(&mut self, number: Number, place: Place) {
        let Some(watcher) = self.watchers.get_mut(&number) else { return };
        let Some(stream) = self.streams.get_mut(&watcher.stream) else { return };
        match watcher.place {
            Place::Synced => self.synced.remove(&watcher.span, number),
            Place::Unsynced => {
                self.unsynced.remove(&(watcher.next, number));
            }
            // It is passed over when its turn comes.
            Place::Blocked | Place::Ended => {}
        }
        let lacks = |place| matches!(place, Place::Unsynced | Place::Blocked);
        if lacks(watcher.place) {
            stream.behind -= 1;
            self.slow -= 1;
        }
        if lacks(place) {
            stream.behind += 1;
            self.slow += 1;
        }
        match place {
            Place::Synced => self.synced.insert(&watcher.span, number),
            Place::Unsynced => {
                self.unsynced.insert((watcher.next, number));
            }
            Place::Blocked => stream.blocked.push_back(number),
            Place::Ended => {}
        }
        watcher.place = place;
    }

    /// With nobody listening the position is where the store is.
    pub(super) fn skip_to(&mut self, revision: i64) {
        if !self.is_listening() {
            self.position = self.position.max(revision);
        }
    }

    /// Notes that a watcher lacks nothing before a revision, and puts it where that belongs.
    fn advance(&mut self, number: Number, next: i64) {
        self.place(number, Place::Ended);
        if let Some(watcher) = self.watchers.get_mut(&number) {
            watcher.next = watcher.next.max(next);
        }
        self.settle(number);
    }

    /// Sets a watcher aside whose stream turned its events away; the stream tells when there is room.
    fn block(&mut self, number: Number, next: i64) {
        self.place(number, Place::Ended);
        let Some(watcher) = self.watchers.get_mut(&number) else { return };
        watcher.next = next;
        self.place(number, Place::Blocked);
    }
}

/// A watcher as its client asks for it.
#[derive(Debug)]
pub(super) struct Wanted {
    /// Zero lets the server choose.
    pub(super) id: i64,
    /// None if no key can lie in it.
    pub(super) span: Option<Span>,
    pub(super) start: i64,
    pub(super) options: WatchOptions,
}

/// Upstream's texts.
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
