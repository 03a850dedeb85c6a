//! The handle for sending inputs to the owner thread.

use std::{sync::Arc, thread::JoinHandle, time::Duration};

use base::{Index, MemberId, Term};
use bytes::Bytes;
use crossbeam_channel::{RecvTimeoutError, Sender, TrySendError};
use prost::Message as _;
use tokio::sync::watch;
use wire::{raftpb, walpb};

use crate::{
    Busy, Config, ConsensusError, Durable, Host, Status,
    owner::{self, Lender},
    shared::{ChangeApplied, Input, Shared},
};

/// How often a waiting apply thread checks whether raft has stopped.
const STOP_POLL: Duration = Duration::from_millis(100);

/// A handle to the owner thread. Cheap to clone; the thread exits when the last handle is dropped.
///
/// No method blocks, except [`Raft::conf_change_applied`]. [`Raft::step`] and
/// [`Raft::read_index`] may call the [`Host`] before they return.
#[derive(Debug, Clone)]
pub struct Raft {
    pub(crate) inbox: Sender<Input>,
    pub(crate) changes: Sender<ChangeApplied>,
    pub(crate) lender: Arc<dyn Lender>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) status: watch::Receiver<Status>,
}

impl Raft {
    /// Starts the owner thread.
    ///
    /// # Errors
    /// `Inconsistent` if the parts of `durable` contradict each other, `Start` if the configuration
    /// is invalid, or `Thread` if the thread cannot be spawned.
    #[expect(clippy::needless_pass_by_value, reason = "the configuration is given away")]
    pub fn start(
        config: Config,
        durable: Durable,
        host: impl Host,
    ) -> Result<(Self, JoinHandle<()>), ConsensusError> {
        owner::start(&config, durable, host)
    }

    /// Proposes a normal entry. Without a leader, the proposal is queued for a few election
    /// timeouts. It may be lost or delayed; only its application shows that it was committed.
    ///
    /// # Errors
    /// See [`Busy`].
    pub fn propose(&self, payload: Bytes) -> Result<(), Busy> {
        self.offer(Input::Propose(payload))
    }

    /// Appends a normal entry if this member is still the leader of `term`, and drops it otherwise.
    /// It is never forwarded, so it is committed before a later leader's first entry, or not at all.
    ///
    /// # Errors
    /// See [`Busy`].
    pub fn propose_as_leader(&self, term: Term, payload: Bytes) -> Result<(), Busy> {
        self.offer(Input::ProposeAsLeader(term.get(), payload))
    }

    /// Proposes a configuration change, like [`Raft::propose`]. A leader queues it until the
    /// previous change is applied. A remote leader may drop it instead.
    ///
    /// # Errors
    /// See [`Busy`].
    #[expect(clippy::needless_pass_by_value, reason = "the change is given away")]
    pub fn propose_conf_change(&self, change: raftpb::ConfChange) -> Result<(), Busy> {
        self.offer(Input::ProposeConfChange(change.encode_to_vec().into()))
    }

    /// Requests the index that a linearizable read must wait for. The result goes to
    /// [`Host::reads`] with the same context. The request may be lost, so retry after a timeout.
    /// Contexts must be unique across members.
    ///
    /// # Errors
    /// See [`Busy`].
    pub fn read_index(&self, context: Bytes) -> Result<(), Busy> {
        self.handle_or_offer(Input::ReadIndex(context))
    }

    /// Delivers a message from another member. Malformed messages are logged and dropped.
    ///
    /// # Errors
    /// See [`Busy`].
    pub fn step(&self, message: raftpb::Message) -> Result<(), Busy> {
        let bytes = message.encoded_len();
        if !self.shared.reserve_inbox(bytes) {
            return Err(Busy::Full);
        }
        self.handle_or_offer(Input::Step(Box::new(message)))
            .inspect_err(|_| self.shared.release_inbox(bytes))
    }

    /// Requests a leadership transfer, forwarding the request if this member is not the leader.
    /// Best effort.
    pub fn transfer_leader(&self, to: MemberId) {
        self.notify(Input::TransferLeader(to.get()));
    }

    /// Reports that a message to member `id` could not be sent.
    pub fn report_unreachable(&self, id: MemberId) {
        self.notify(Input::Unreachable(id.get()));
    }

    /// Reports that member `id` has started or stopped refusing connections. If it is the leader
    /// and stays silent, this member votes and campaigns before the election timeout. Report a start
    /// only after passing all messages received from that member to [`Raft::step`].
    pub fn report_refusing(&self, id: MemberId, is_refusing: bool) {
        self.notify(Input::Refusing(id.get(), is_refusing));
    }

    /// Reports the result of sending a `MsgSnap`. Must be called once for each such message.
    pub fn report_snapshot(&self, id: MemberId, ok: bool) {
        self.shared.leave_errand(|errands| {
            errands.sent.insert(id.get(), ok);
        });
        self.notify(Input::Wake);
    }

    /// Starts an election now, if this member is a voter.
    pub fn campaign(&self) {
        self.notify(Input::Campaign);
    }

    /// Advances raft's clock by `ticks`. This shortens the first election after a start, once the
    /// peers are connected and no leader has been heard.
    pub fn advance_ticks(&self, ticks: usize) {
        self.notify(Input::AdvanceTicks(ticks));
    }

    /// Reports the applied index. The apply thread calls this after each batch.
    pub fn applied(&self, index: Index) {
        if self.shared.set_applied(index.get()) {
            self.notify(Input::Wake);
        }
    }

    /// Applies a committed configuration change to raft, and returns the resulting configuration.
    /// Pass `None` if the state machine rejected the change. The apply thread must call this once
    /// for each `EntryConfChange`, in order. Blocks until the owner responds.
    ///
    /// # Errors
    /// `Stopped`.
    pub fn conf_change_applied(
        &self,
        change: Option<raftpb::ConfChange>,
    ) -> Result<raftpb::ConfState, Busy> {
        let (reply, answer) = crossbeam_channel::bounded(1);
        self.changes.send(ChangeApplied { change, reply }).map_err(|_gone| Busy::Stopped)?;
        loop {
            match answer.recv_timeout(STOP_POLL) {
                Ok(state) => return Ok(state),
                Err(RecvTimeoutError::Timeout) if !self.shared.stopping() => {}
                Err(_) => return Err(Busy::Stopped),
            }
        }
    }

    /// Reports that a `.snap` file is durable. The owner writes its marker to the log and may purge
    /// older files.
    pub fn snapshot_saved(&self, mark: walpb::Snapshot) {
        self.shared.leave_errand(|errands| errands.saved = Some(mark));
        self.notify(Input::Wake);
    }

    /// Drops entries up to this index from memory. Members that need them get a snapshot.
    pub fn compact_log(&self, up_to: Index) {
        self.shared.leave_errand(|errands| errands.compact_to = Some(up_to.get()));
        self.notify(Input::Wake);
    }

    /// Subscribes to raft's status.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Returns the latest commit index. [`Status::commit`] may be a tick behind.
    #[must_use]
    pub fn commit(&self) -> Index {
        Index::new(self.shared.commit())
    }

    /// Asks the owner thread to exit, without waiting for it.
    pub fn stop(&self) {
        self.shared.stop();
        self.notify(Input::Wake);
    }

    fn handle_or_offer(&self, input: Input) -> Result<(), Busy> {
        match self.lender.try_handle(input) {
            None => {}
            // If the inbox is full, the owner thread is awake anyway.
            Some(Input::Wake) => self.notify(Input::Wake),
            Some(input) => self.offer(input)?,
        }
        Ok(())
    }

    fn offer(&self, input: Input) -> Result<(), Busy> {
        self.shared.add_input();
        self.inbox.try_send(input).map_err(|refused| {
            self.shared.remove_inputs(1);
            match refused {
                TrySendError::Full(_) => Busy::Full,
                TrySendError::Disconnected(_) => Busy::Stopped,
            }
        })
    }

    /// Sends an input that may be dropped, either harmlessly or because it is also stored in
    /// `Errands`.
    fn notify(&self, input: Input) {
        if let Err(busy) = self.offer(input) {
            tracing::debug!(%busy, "dropped a notification to raft");
        }
    }
}
