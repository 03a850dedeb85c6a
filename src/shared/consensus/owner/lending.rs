//! Lends the owner to other threads while its own sleeps. The thread that has an input then handles
//! it itself, which costs less than waking the owner thread.
//!
//! A borrower never waits. It handles only reads, heartbeats, acknowledgements and commit notices,
//! and leaves every write and configuration change that follows from them to the owner thread. It
//! does not overtake inputs in the inbox, so a busy member still works in batches.

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
};

use parking_lot::Mutex;
use wire::raftpb::MessageType;

use super::{Halt, Owner, Step, run::panicked};
use crate::{Host, shared::Input};

/// A borrower leaves the work to the owner thread if more entries than this are not handed over.
const ENTRIES_MAX: u64 = 64;

/// The owner, behind a lock that its thread releases only while it sleeps.
pub(crate) struct Slot<H> {
    /// `None` before the thread starts and after it exits.
    pub(super) owner: Option<Owner<H>>,
    /// A borrower's fatal error, which the owner thread must report.
    pub(super) halt: Option<Halt>,
}

/// A [`Slot`] for any host.
pub(crate) trait Lender: fmt::Debug + Send + Sync {
    /// Handles an input on this thread if possible. Returns the input to put in the inbox, if any:
    /// the same one, or a wake-up for the work that is left.
    fn try_handle(&self, input: Input) -> Option<Input>;
}

impl<H> fmt::Debug for Slot<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Slot").field("halt", &self.halt).finish_non_exhaustive()
    }
}

impl<H: Host> Lender for Mutex<Slot<H>> {
    fn try_handle(&self, input: Input) -> Option<Input> {
        let Some(mut slot) = self.try_lock().filter(|slot| slot.halt.is_none()) else {
            return Some(input);
        };
        let Some(owner) = slot.owner.as_mut().filter(|owner| owner.may_lend_for(&input)) else {
            return Some(input);
        };
        match catch_unwind(AssertUnwindSafe(|| owner.handle_borrowed(input))) {
            Ok(Ok(false)) => return None,
            Ok(Ok(true)) => {}
            Ok(Err(halt)) => slot.halt = Some(halt),
            Err(panic) => slot.halt = Some(panicked(panic.as_ref()).into()),
        }
        Some(Input::Wake)
    }
}

impl<H: Host> Owner<H> {
    pub(crate) fn may_lend_for(&self, input: &Input) -> bool {
        use MessageType::{
            MsgApp, MsgAppResp, MsgHeartbeat, MsgHeartbeatResp, MsgReadIndex, MsgReadIndexResp,
        };
        let is_brief = match input {
            Input::ReadIndex(_) => true,
            Input::Step(message) => match message.r#type() {
                MsgHeartbeat | MsgHeartbeatResp | MsgReadIndex | MsgReadIndexResp | MsgAppResp => {
                    true
                }
                MsgApp => message.entries.is_empty(),
                _ => false,
            },
            _ => false,
        };
        is_brief
            && !self.shared.has_queued_inputs()
            && self.proposals.is_empty()
            && self.backlog.is_empty()
            && !self.is_failing_over()
            && self.host.accepts_any_thread()
    }

    /// Handles an input for which [`Owner::may_lend_for`] holds. Returns whether work is left for the
    /// owner thread.
    pub(crate) fn handle_borrowed(&mut self, input: Input) -> Step<bool> {
        self.handle(input)?;
        if self.could_wait() {
            return Ok(true);
        }
        if self.raw.has_ready() {
            self.handle_ready()?;
        }
        self.publish();
        Ok(self.raw.has_ready())
    }

    /// Whether the next `Ready` could wait for a disk or for the apply thread. The external record
    /// already covers a durable term and log.
    fn could_wait(&self) -> bool {
        let (log, handed_over) = (self.raw.store(), self.raw.raft.raft_log.applied);
        !self.is_durable()
            || self.is_unrecorded
            || log.last().saturating_sub(handed_over) > ENTRIES_MAX
            || log.has_change_after(handed_over)
    }
}
