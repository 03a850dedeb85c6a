//! State that the handles share with the owner outside the inbox: log positions, and requests that
//! must not be lost when the inbox is full.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
};

use bytes::Bytes;
use crossbeam_channel::Sender;
use parking_lot::Mutex;
use wire::{raftpb, walpb};

/// The size of the peers' messages that may wait for the owner, for example behind a slow disk.
pub(crate) const INBOX_BYTES_MAX: usize = 256 * 1024 * 1024;

/// A message in the owner's inbox. Kept small, because the inbox is preallocated.
#[derive(Debug)]
pub(crate) enum Input {
    /// A normal entry's payload.
    Propose(Bytes),
    /// A payload that only the leader of this term may append.
    ProposeAsLeader(u64, Bytes),
    /// An encoded configuration change.
    ProposeConfChange(Bytes),
    /// A read request's context.
    ReadIndex(Bytes),
    /// A message from another member, not yet validated.
    Step(Box<raftpb::Message>),
    /// Move leadership to this member.
    TransferLeader(u64),
    /// A message to this member was lost.
    Unreachable(u64),
    /// This member has started or stopped refusing connections.
    Refusing(u64, bool),
    /// Start an election.
    Campaign,
    /// Advance the clock by this many ticks.
    AdvanceTicks(usize),
    /// Process the pending [`Errands`].
    Wake,
}

/// The apply thread's result for the next configuration change.
#[derive(Debug)]
pub(crate) struct ChangeApplied {
    /// `None` if the change was rejected.
    pub(crate) change: Option<raftpb::ConfChange>,
    /// Receives the resulting configuration. The channel has capacity for it.
    pub(crate) reply: Sender<raftpb::ConfState>,
}

#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// Written by the apply thread.
    applied: AtomicU64,
    /// Written by the owner.
    commit: AtomicU64,
    /// Whether the owner is waiting for space in the apply queue.
    needs_space: AtomicBool,
    stopping: AtomicBool,
    errands: Mutex<Errands>,
    /// The size of the peers' messages in the inbox.
    queued_bytes: AtomicUsize,
    /// The inputs in the inbox, and those that the owner thread has taken but not handled.
    queued_inputs: AtomicUsize,
}

/// Deferred requests to the owner. Unlike inputs, they are never dropped.
#[derive(Debug, Default)]
pub(crate) struct Errands {
    /// A snapshot marker to write to the log. A newer one supersedes an older one.
    pub(crate) saved: Option<walpb::Snapshot>,
    /// Entries up to this index may be dropped from memory.
    pub(crate) compact_to: Option<u64>,
    /// The result of sending a snapshot, by member.
    pub(crate) sent: BTreeMap<u64, bool>,
}

impl Shared {
    /// Counts a message that is about to enter the inbox. Returns false if it does not fit. A single
    /// message always fits.
    pub(crate) fn reserve_inbox(&self, bytes: usize) -> bool {
        let add = |queued: usize| {
            Some(queued + bytes).filter(|total| queued == 0 || *total <= INBOX_BYTES_MAX)
        };
        self.queued_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    pub(crate) fn release_inbox(&self, bytes: usize) {
        let subtract = |queued: usize| Some(queued.saturating_sub(bytes));
        let updated = self.queued_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        debug_assert!(updated.is_ok());
    }

    /// Counts an input that is about to enter the inbox.
    pub(crate) fn add_input(&self) {
        self.queued_inputs.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn remove_inputs(&self, count: usize) {
        self.queued_inputs.fetch_sub(count, Ordering::AcqRel);
    }

    pub(crate) fn has_queued_inputs(&self) -> bool {
        self.queued_inputs.load(Ordering::Acquire) > 0
    }

    pub(crate) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Advances the applied index, which never decreases. Returns whether the owner needs a
    /// wake-up.
    pub(crate) fn set_applied(&self, index: u64) -> bool {
        self.applied.fetch_max(index, Ordering::AcqRel);
        self.needs_space.load(Ordering::Acquire) && self.needs_space.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn commit(&self) -> u64 {
        self.commit.load(Ordering::Acquire)
    }

    pub(crate) fn set_commit(&self, index: u64) {
        self.commit.store(index, Ordering::Release);
    }

    pub(crate) fn request_space(&self) {
        self.needs_space.store(true, Ordering::Release);
    }

    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    pub(crate) fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub(crate) fn leave_errand(&self, change: impl FnOnce(&mut Errands)) {
        change(&mut self.errands.lock());
    }

    pub(crate) fn take_errands(&self) -> Errands {
        std::mem::take(&mut *self.errands.lock())
    }
}
