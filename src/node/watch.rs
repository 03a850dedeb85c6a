//! Watches: who waits for changes of which keys, and how they get them. docs/decisions/0019-watchers-read-the-history.md
//!
//! ```text
//!  apply thread ── wakes ──> delivery thread ── reads pages of the history ──> groups ──> outbox of each stream ──> client
//!  compaction worker ── delivers what is due before it removes rows ──┘
//! ```
//!
//! Nothing is queued between the store and the watchers: the store's own rows are the queue. The apply thread does no more
//! than wake the delivery thread, and that only if somebody watches.

mod groups;
mod intervals;
mod keys;
mod outbox;
mod span;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering, fence},
};

use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use port::admission::{Account, Charge};
use state::{EventsError, Kv, StateError};
use wire::etcdserverpb::{WatchCreateRequest, watch_create_request::FilterType};

pub(crate) use self::{
    groups::{Census, WatchOptions},
    outbox::{End, Events, Outbox, Reply},
};
use self::{
    groups::{Groups, Wanted},
    outbox::Tally,
    span::Span,
};

/// A stream of a client, as the hub knows it.
#[derive(Debug, Clone)]
pub(crate) struct StreamHandle {
    number: u64,
    /// What is to be sent.
    pub(crate) outbox: Arc<Outbox>,
}

/// All watches of this member.
#[derive(Debug)]
pub(crate) struct Hub {
    kv: Arc<Kv>,
    outbox_bytes: usize,
    groups: Mutex<Groups>,
    /// Held by whoever moves the position: two threads that dispatch must not overtake each other.
    delivery: Mutex<()>,
    wake: Sender<()>,
    wakes: Receiver<()>,
    /// Whether the delivery thread has to be told of what is applied.
    listening: AtomicBool,
    tally: Arc<Tally>,
}

impl Hub {
    /// `outbox_bytes` bounds what waits on each stream.
    pub(crate) fn new(kv: Arc<Kv>, outbox_bytes: usize) -> Self {
        // One token is enough to wake the thread.
        let (wake, wakes) = bounded(1);
        let groups = Mutex::new(Groups::new(kv.revision()));
        Self {
            kv,
            outbox_bytes,
            groups,
            delivery: Mutex::new(()),
            wake,
            wakes,
            listening: AtomicBool::new(false),
            tally: Arc::default(),
        }
    }

    /// What the delivery thread waits for: then [`Hub::run_round`] has work.
    pub(crate) fn wakes(&self) -> &Receiver<()> {
        &self.wakes
    }

    /// Told by the apply thread after each batch that readers see.
    pub(crate) fn applied(&self) {
        // The new revision is visible before this looks; a watcher says that it listens before it looks at the revision.
        fence(Ordering::SeqCst);
        if self.listening.load(Ordering::Relaxed) {
            self.wake_up();
        }
    }

    fn wake_up(&self) {
        // If it is full the thread is about to look anyway.
        self.wake.try_send(()).unwrap_or_default();
    }

    /// Begins a stream. Its watchers and the replies that wait are charged to the account.
    pub(crate) fn open(&self, account: Option<&Account>) -> StreamHandle {
        let charge = || Charge::new(account);
        let outbox = Arc::new(Outbox::new(self.outbox_bytes, Arc::clone(&self.tally), charge()));
        let number = self.groups.lock().open(Arc::clone(&outbox), charge());
        StreamHandle { number, outbox }
    }

    /// Forgets a stream and its watchers.
    pub(crate) fn close(&self, stream: &StreamHandle) {
        self.groups.lock().close(stream.number);
    }

    /// Makes a watcher; the answer comes by the stream, before its first event.
    pub(crate) fn create(&self, stream: &StreamHandle, request: &WatchCreateRequest) {
        let filters = |filter: FilterType| request.filters.contains(&filter.into());
        let wanted = Wanted {
            id: request.watch_id,
            span: Span::new(&request.key, &request.range_end),
            start: request.start_revision,
            options: WatchOptions {
                no_put: filters(FilterType::Noput),
                no_delete: filters(FilterType::Nodelete),
                prev_kv: request.prev_kv,
                fragment: request.fragment,
                progress: request.progress_notify,
            },
        };
        let mut groups = self.groups.lock();
        self.listening.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        groups.create(stream.number, wanted, self.kv.revision());
        drop(groups);
        self.wake_up();
    }

    /// Answers that a watcher was not made.
    pub(crate) fn refuse(&self, stream: &StreamHandle, reason: &'static str) {
        stream.outbox.answer(Reply::Refused { reason, revision: self.kv.revision() });
    }

    /// Ends a watcher; a known one is answered by the stream.
    pub(crate) fn cancel(&self, stream: &StreamHandle, id: i64) {
        self.groups.lock().cancel(stream.number, id, self.kv.revision());
    }

    /// Asks for the progress of all watchers of a stream. It is answered once none of them lacks anything.
    pub(crate) fn request_progress(&self, stream: &StreamHandle) {
        self.groups.lock().request_progress(stream.number);
        self.wake_up();
    }

    /// Tells the watchers of a stream that want it how far they are.
    pub(crate) fn report_progress(&self, stream: &StreamHandle) {
        self.groups.lock().report_progress(stream.number);
    }

    /// A stream that turned events away has room again.
    pub(crate) fn has_room(&self, stream: &StreamHandle) {
        self.groups.lock().retry(stream.number);
        self.wake_up();
    }

    /// How many watch.
    pub(crate) fn census(&self) -> Census {
        self.groups.lock().census()
    }

    /// Events that wait to be sent, and events sent since the start.
    pub(crate) fn events(&self) -> (u64, u64) {
        let (pending, sent) = (&self.tally.pending, &self.tally.sent);
        (pending.load(Ordering::Relaxed), sent.load(Ordering::Relaxed))
    }

    /// Gives all synced watchers what happened up to now. Returns the revision up to which that is done.
    ///
    /// # Errors
    /// The history cannot be read: the node must stop.
    pub(crate) fn deliver(&self) -> Result<i64, StateError> {
        let _only = self.delivery.lock();
        loop {
            let (from, revision) = {
                let mut groups = self.groups.lock();
                self.listening.store(groups.is_listening(), Ordering::Relaxed);
                // What is applied after this look wakes us again, if somebody listens.
                fence(Ordering::SeqCst);
                let revision = self.kv.revision();
                groups.skip_to(revision);
                if groups.position() >= revision {
                    groups.answer_progress();
                    return Ok(groups.position());
                }
                (groups.position() + 1, revision)
            };
            match self.kv.events(from, revision) {
                Ok(page) => self.groups.lock().dispatch(&page),
                Err(EventsError::Removed) => self.groups.lock().lose_history(revision),
                // The member ends.
                Err(EventsError::Closed) => return Ok(from - 1),
                Err(EventsError::State(error)) => return Err(error),
            }
        }
    }

    /// Delivers what is due, and reads a page of the past for those who lack it. True if there is more to do.
    ///
    /// # Errors
    /// As [`Hub::deliver`].
    pub(crate) fn run_round(&self) -> Result<bool, StateError> {
        self.deliver()?;
        let (from, to) = {
            let mut groups = self.groups.lock();
            groups.unblock();
            if groups.end_compacted(self.kv.compacted()) {
                return Ok(true);
            }
            let Some(from) = groups.catch_up_from() else {
                return Ok(groups.is_retrying());
            };
            (from, groups.position())
        };
        match self.kv.events(from, to) {
            Ok(page) => while self.groups.lock().catch_up(&page, self.kv.revision()) {},
            // The next round ends those whom it concerns.
            Err(EventsError::Removed) => {}
            Err(EventsError::Closed) => return Ok(false),
            Err(EventsError::State(error)) => return Err(error),
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
