//! The state of one watcher and one stream.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque, btree_map::Entry},
    sync::Arc,
};

use bytes::Bytes;
use port::admission::Charge;
use wire::mvccpb::{Event, event::EventType};

use crate::watch::{
    content::Content,
    keys::Number,
    outbox::{Events, Outbox, Reply},
    page::{Page, revision_of},
    span::Span,
};

/// A watcher's options, apart from its key range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the request has as many")]
pub(crate) struct WatchOptions {
    pub(crate) no_put: bool,
    pub(crate) no_delete: bool,
    pub(crate) prev_kv: bool,
    pub(crate) fragment: bool,
    pub(crate) progress: bool,
}

/// The user whose permissions a watcher depends on.
#[derive(Debug, Clone)]
pub(crate) enum Owner {
    User(Bytes),
    /// The watcher was created while authentication was disabled. The name is that of the client's
    /// certificate, or empty.
    Presumed(Bytes),
}

impl Owner {
    pub(super) const fn name(&self) -> &Bytes {
        let (Self::User(name) | Self::Presumed(name)) = self;
        name
    }
}

/// Which group a watcher is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WatcherState {
    Synced,
    Unsynced,
    Blocked,
    /// The watcher's next revision was compacted. As in etcd, its ID stays reserved until the
    /// client cancels it.
    Ended,
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) stream: Number,
    pub(super) id: i64,
    pub(super) owner: Owner,
    pub(super) span: Span,
    pub(super) options: WatchOptions,
    /// The first revision that the watcher still needs. For a synced watcher, the groups' position
    /// may be later.
    pub(super) next: i64,
    pub(super) state: WatcherState,
    /// No events were sent since the stream's last progress tick.
    pub(super) quiet: bool,
}

impl Watcher {
    /// Whether a client that resumes after `revision` would get events from before this watcher's start.
    pub(super) const fn starts_after(&self, revision: i64) -> bool {
        self.next > revision + 1
    }
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) outbox: Arc<Outbox>,
    pub(super) ids: HashMap<i64, Number>,
    pub(super) next_id: i64,
    /// Blocked watchers, oldest first. May contain stale entries.
    pub(super) blocked: VecDeque<Number>,
    /// Number of unsynced and blocked watchers.
    pub(super) behind: usize,
    /// Number of unanswered progress requests.
    pub(super) progress_requests: u32,
    /// Watchers that requested periodic progress notifications.
    pub(super) reporting: BTreeSet<Number>,
    /// Memory charged for the stream's watchers.
    pub(super) charge: Charge,
}

impl Stream {
    pub(super) fn new(outbox: Arc<Outbox>, charge: Charge) -> Self {
        Self {
            outbox,
            ids: HashMap::new(),
            next_id: 0,
            blocked: VecDeque::new(),
            behind: 0,
            progress_requests: 0,
            reporting: BTreeSet::new(),
            charge,
        }
    }

    /// Assigns the ID of a new watcher. Returns `None` if the requested ID is in use.
    pub(super) fn choose(&mut self, requested: i64) -> Option<i64> {
        if requested != 0 {
            return (!self.ids.contains_key(&requested)).then_some(requested);
        }
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Some(self.next_id - 1)
    }
}

/// The events that were encoded for the watchers of one range: by first position, filters and
/// `prev_kv`.
pub(super) type Shared = BTreeMap<(usize, [bool; 3]), Arc<Content>>;

/// Why a watcher lacks the events from a revision on.
#[derive(Debug, Clone, Copy)]
pub(super) enum Unsent {
    StreamFull(i64),
    /// The watcher was created after the page's previous values were read.
    NoPreviousValues(i64),
}

impl Watcher {
    fn wants(&self, event: &Event) -> bool {
        let put = event.r#type == i32::from(EventType::Put);
        let filtered = if put { self.options.no_put } else { self.options.no_delete };
        !filtered && revision_of(event) >= self.next
    }

    /// Sends those of the page's `events` that pass the watcher's filters.
    pub(super) fn send(
        &mut self,
        outbox: &Outbox,
        (page, events): (&Page, &[usize]),
        shared: &mut Shared,
        revision: i64,
    ) -> Result<(), Unsent> {
        let mut events =
            events.iter().copied().filter(|at| self.wants(&page.events[*at])).peekable();
        let Some(&start) = events.peek() else { return Ok(()) };
        let first = revision_of(&page.events[start]);
        let WatchOptions { no_put, no_delete, prev_kv, fragment, .. } = self.options;
        let content = match shared.entry((start, [no_put, no_delete, prev_kv])) {
            Entry::Occupied(encoded) => encoded.into_mut(),
            Entry::Vacant(_) if outbox.is_full() => return Err(Unsent::StreamFull(first)),
            Entry::Vacant(entry) => {
                entry.insert(page.content(events, prev_kv).ok_or(Unsent::NoPreviousValues(first))?)
            }
        };
        let (revision, content) = (revision.max(content.last_revision), Arc::clone(content));
        if !outbox.offer(Reply::Events(Events { watch_id: self.id, revision, content, fragment })) {
            return Err(Unsent::StreamFull(first));
        }
        self.quiet = false;
        Ok(())
    }
}
