//! Watches: registers watchers and delivers their events. See
//! docs/internals/decisions/0019-watchers-read-the-history.md.
//!
//! ```text
//!  apply thread ── wakes ──> delivery thread ── reads pages of the history ──> groups ──> outbox of each stream ──> client
//!  compaction worker ── delivers what is due before it removes rows ──┘
//! ```
//!
//! There is no event queue between the store and the watchers: delivery reads the store's own rows.
//! The apply thread only wakes the delivery thread, and only if there are synced watchers.

pub(crate) mod content;
mod groups;
mod intervals;
mod keys;
mod outbox;
mod page;
mod span;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering, fence},
};

use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::{Mutex, MutexGuard};
use port::admission::{Account, Charge};
use state::{Auth, EventsError, Kv, StateError};
use wire::etcdserverpb::{WatchCreateRequest, watch_create_request::FilterType};

pub(crate) use self::{
    groups::{Census, Owner, WatchOptions},
    outbox::{End, Events, Outbox, Reply},
    page::{PAGE_BYTES_MAX, previous},
};
use self::{
    groups::{Groups, NewWatch},
    outbox::Tally,
    page::Page,
    span::Span,
};

/// The hub's handle to a client's watch stream.
#[derive(Debug, Clone)]
pub(crate) struct StreamHandle {
    number: u64,
    /// Responses waiting to be sent.
    pub(crate) outbox: Arc<Outbox>,
}

/// All watches of this member.
#[derive(Debug)]
pub(crate) struct Hub {
    kv: Arc<Kv>,
    outbox_bytes: usize,
    groups: Mutex<Groups>,
    /// Serializes dispatch, so that two threads cannot advance the position out of order.
    delivery: Mutex<()>,
    wake: Sender<()>,
    wakes: Receiver<()>,
    /// Whether applying a batch must wake the delivery thread.
    listening: AtomicBool,
    tally: Arc<Tally>,
}

impl Hub {
    /// `outbox_bytes` bounds the queued responses of each stream.
    pub(crate) fn new(kv: Arc<Kv>, auth: Arc<Auth>, outbox_bytes: usize) -> Self {
        // One token is enough to wake the thread.
        let (wake, wakes) = bounded(1);
        let groups = Mutex::new(Groups::new(kv.revision(), auth));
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

    /// Signals the delivery thread that [`Hub::run_round`] has work.
    pub(crate) fn wakes(&self) -> &Receiver<()> {
        &self.wakes
    }

    /// Called by the apply thread after it publishes a batch.
    pub(crate) fn applied(&self) {
        // The revision is stored before `listening` is loaded here, and `create` does the reverse,
        // so at least one side sees the other.
        fence(Ordering::SeqCst);
        if self.listening.load(Ordering::Relaxed) {
            self.wake_up();
        }
    }

    /// Called by the apply thread after a change of access control, before any later entry.
    pub(crate) fn auth_changed(&self) {
        drop(self.permitted_groups());
    }

    /// Locks the groups, without the watchers that have lost access. Call it after reading a page:
    /// the events of a leader's snapshot are visible before [`Hub::auth_changed`] runs.
    fn permitted_groups(&self) -> MutexGuard<'_, Groups> {
        let mut groups = self.groups.lock();
        groups.follow_auth(self.kv.revision());
        groups
    }

    fn wake_up(&self) {
        // A full channel means that a wake-up is already pending.
        self.wake.try_send(()).unwrap_or_default();
    }

    /// Opens a stream. Its watchers and queued responses are charged to `account`.
    pub(crate) fn open(&self, account: Option<&Account>) -> StreamHandle {
        let charge = || Charge::new(account);
        let outbox = Arc::new(Outbox::new(self.outbox_bytes, Arc::clone(&self.tally), charge()));
        let number = self.groups.lock().open(Arc::clone(&outbox), charge());
        StreamHandle { number, outbox }
    }

    /// Removes a stream and its watchers.
    pub(crate) fn close(&self, stream: &StreamHandle) {
        self.groups.lock().close(stream.number);
    }

    /// Creates a watcher. The response is queued on the stream before the first event.
    pub(crate) fn create(&self, stream: &StreamHandle, request: &WatchCreateRequest, owner: Owner) {
        let filters = |filter: FilterType| request.filters.contains(&filter.into());
        let desired = NewWatch {
            id: request.watch_id,
            span: Span::new(&request.key, &request.range_end),
            owner,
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
        groups.create(stream.number, desired, self.kv.revision());
        drop(groups);
        self.wake_up();
    }

    /// Rejects a create request.
    pub(crate) fn refuse(&self, stream: &StreamHandle, reason: &'static str) {
        stream.outbox.answer(Reply::Refused { reason, revision: self.kv.revision() });
    }

    /// Cancels a watcher. The stream gets a response only if the watcher exists.
    pub(crate) fn cancel(&self, stream: &StreamHandle, id: i64) {
        self.groups.lock().cancel(stream.number, id, self.kv.revision());
    }

    /// Requests a progress notification for a stream. It is sent once all of the stream's watchers
    /// are synced.
    pub(crate) fn request_progress(&self, stream: &StreamHandle) {
        self.groups.lock().request_progress(stream.number);
        self.wake_up();
    }

    /// Sends periodic progress notifications to the stream's watchers that requested them.
    pub(crate) fn report_progress(&self, stream: &StreamHandle) {
        self.groups.lock().report_progress(stream.number);
    }

    /// Reports that a full stream can accept events again.
    pub(crate) fn resume(&self, stream: &StreamHandle) {
        self.groups.lock().retry(stream.number);
        self.wake_up();
    }

    /// Counts streams and watchers.
    pub(crate) fn census(&self) -> Census {
        self.groups.lock().census()
    }

    /// The account and the number of watchers of each stream.
    pub(crate) fn by_account(&self) -> Vec<(Account, usize)> {
        self.groups.lock().by_account()
    }

    /// The number of pending events, and of events sent since startup.
    pub(crate) fn events(&self) -> (u64, u64) {
        let (pending, sent) = (&self.tally.pending, &self.tally.sent);
        (pending.load(Ordering::Relaxed), sent.load(Ordering::Relaxed))
    }

    /// Delivers all new events to the synced watchers. Returns the last revision delivered.
    ///
    /// # Errors
    /// The history cannot be read, and the node must stop.
    pub(crate) fn deliver(&self) -> Result<i64, StateError> {
        let _only = self.delivery.lock();
        loop {
            let (from, revision) = {
                let mut groups = self.groups.lock();
                self.listening.store(groups.is_listening(), Ordering::Relaxed);
                // Any batch applied after this point wakes the thread again, if there are synced
                // watchers.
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
                Ok(page) => {
                    let requested = self.groups.lock().requested_by_synced(&page);
                    let page = Page::read(&self.kv, page, &requested);
                    self.permitted_groups().dispatch(&page);
                }
                Err(EventsError::Removed) => self.groups.lock().lose_history(revision),
                // The member is stopping.
                Err(EventsError::Closed) => return Ok(from - 1),
                Err(EventsError::State(error)) => return Err(error),
            }
        }
    }

    /// Delivers new events, then one page of history to unsynced watchers. Returns true if work
    /// remains.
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
            Ok(page) => {
                let requested = self.groups.lock().requested_by_unsynced(&page);
                let page = Page::read(&self.kv, page, &requested);
                while self.permitted_groups().catch_up(&page) {}
            }
            // The next round cancels the affected watchers.
            Err(EventsError::Removed) => {}
            Err(EventsError::Closed) => return Ok(false),
            Err(EventsError::State(error)) => return Err(error),
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
