//! The control group: a raft group of agents that commits entries and publishes the resulting
//! state. A single agent also runs a group, so commands take the same path for any number of
//! agents.

pub(crate) mod commit;
pub mod external;
mod log;

#[cfg(test)]
mod tests;

use std::{
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use base::Clock;
use consensus::{Config, Raft, Role};
use disk::Disk;
use parking_lot::Mutex;
use tokio::sync::watch;
use wire::raftpb;

use self::log::Log;
use crate::{
    applier::{Applier, RaftCallbacks, Shared, Transport},
    entry::Entry,
    error::ControlError,
    local_agent::{self, LocalAgent},
    mark::{ControlMark, Marks},
    state::ControlState,
    storage::{Layout, Opened, abandoned::AbandonedGroup},
};

/// The raft tick of an embedded agent. It has no peers to time out on, so a slow tick saves
/// wake-ups.
const TICK: Duration = Duration::from_millis(500);
const ELECTION_TICKS: usize = 10;
/// Batches of committed entries waiting for the applier.
const APPLY_QUEUE_MAX: usize = 64;
/// Log segments and snapshots kept.
const WALS_KEPT: usize = 2;
const SNAPS_KEPT: usize = 2;
/// The raft tick of a multi-host group. A failed leader is detected after 1.5 to 3 seconds.
const TICK_MANY: Duration = Duration::from_millis(100);
const ELECTION_TICKS_MANY: usize = 15;
const HEARTBEAT_TICKS_MANY: usize = 3;
/// How often an agent without a group checks whether it has joined one.
const JOIN_PAUSE: Duration = Duration::from_millis(100);

/// A handle to the control group. Cheap to clone; the group stops when the last handle is dropped.
#[derive(Debug, Clone)]
pub struct Control {
    group: Arc<Group>,
}

#[derive(Debug)]
struct Group {
    /// Unset until a multi-host agent has joined a group.
    running: OnceLock<Running>,
    disk: Arc<dyn Disk>,
    layout: Layout,
    clock: Arc<dyn Clock>,
    process_nonce: u64,
    proposals: AtomicU64,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Running {
    log: Log,
    member: u64,
    /// The group's ID.
    number: u64,
    /// Whether the group can have other members.
    is_many: bool,
}

/// The group's leader, as far as this agent knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leadership {
    /// This agent is in no group yet.
    NoGroup,
    /// No leader is known.
    Nobody,
    /// The agent with this control member ID is the leader.
    Other(u64),
    /// This agent is the leader, in the given raft term.
    Own(u64),
}

impl Control {
    /// Whether a process has the log below `dir` open for writing.
    #[must_use]
    pub fn is_in_use(disk: &dyn Disk, dir: &Path) -> bool {
        Layout::new(dir).is_in_use(disk)
    }

    /// Opens an embedded agent's single-member group in `dir` and waits until its whole log is
    /// applied. Creates a new group only if there is no trace of an earlier one (R13).
    ///
    /// # Errors
    /// Fails if the stored state is damaged, incomplete or inaccessible. An operator must
    /// intervene.
    pub async fn open(
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        dir: &Path,
    ) -> Result<Self, ControlError> {
        let layout = Layout::new(dir);
        let opened = layout.open(&disk)?;
        let control = Self::idle(disk, clock, layout);
        control.run(opened, None)?;
        // Once this entry of a new term is applied, so is everything before it.
        control.commit(begins()).await?;
        Ok(control)
    }

    /// Opens a multi-host agent's log and waits until every entry known to be committed is applied,
    /// so that no decision is based on stale state. An agent that has no group yet starts
    /// participating with [`Control::join_group`].
    ///
    /// # Errors
    /// Fails if the stored state is damaged, incomplete or inaccessible. An operator must
    /// intervene.
    pub async fn open_in_group(
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        dir: &Path,
        marks: &Marks,
        transport: impl FnOnce(&LocalAgent) -> Arc<dyn Transport>,
    ) -> Result<(Self, LocalAgent), ControlError> {
        let layout = Layout::new(dir);
        let (local, opened) = layout.open_in_group(&disk, marks)?;
        let control = Self::idle(disk, clock, layout);
        let transport = transport(&local);
        if let Some(opened) = opened {
            let committed = opened.durable.hard_state.commit;
            control.run(opened, Some(transport))?;
            tokio::select! {
                () = control.applied(committed) => {}
                reason = control.broken() => return Err(ControlError::Broken(reason)),
            }
        }
        Ok((control, local))
    }

    /// Saves this agent's record, and starts raft if the record names a group.
    ///
    /// # Errors
    /// Fails if the record or the log cannot be written. The agent must exit unless nothing was
    /// written.
    pub fn join_group(
        &self,
        local: &LocalAgent,
        transport: Arc<dyn Transport>,
    ) -> Result<(), ControlError> {
        let group = &self.group;
        local_agent::write(&*group.disk, &group.layout.root, local)?;
        if local.group().is_none() || group.running.get().is_some() {
            return Ok(());
        }
        let opened = group.layout.take(&group.disk, local)?;
        self.run(opened, Some(transport))
    }

    /// Returns the random number that identifies this process in its entries.
    #[must_use]
    pub fn process_nonce(&self) -> u64 {
        self.group.process_nonce
    }

    fn idle(disk: Arc<dyn Disk>, clock: Arc<dyn Clock>, layout: Layout) -> Self {
        let (publish, _) = watch::channel(Arc::new(ControlState::default()));
        let (broken, _) = watch::channel(None);
        let checkpoint = Mutex::new(None);
        let shared = Arc::new(Shared {
            publish,
            broken,
            is_rolled_back: false.into(),
            waiters: Mutex::default(),
            checkpoint,
        });
        let group = Group {
            running: OnceLock::new(),
            disk,
            layout,
            clock,
            process_nonce: rand::random(),
            proposals: AtomicU64::new(0),
            shared,
        };
        Self { group: Arc::new(group) }
    }

    /// Starts raft and the applier.
    fn run(
        &self,
        mut opened: Opened,
        transport: Option<Arc<dyn Transport>>,
    ) -> Result<(), ControlError> {
        let group = &self.group;
        let shared = &group.shared;
        let known = &opened.durable.snapshot.conf_state;
        let members: Vec<u64> = known.voters.iter().chain(&known.learners).copied().collect();
        opened.state.group_changed(&known.voters, &members);
        shared.publish.send_replace(Arc::new(opened.state.clone()));
        let (to_applier, work) = crossbeam_channel::bounded(APPLY_QUEUE_MAX);
        let is_alone = transport.is_none();
        let config = Config {
            id: opened.member,
            tick: if is_alone { TICK } else { TICK_MANY },
            election_ticks: if is_alone { ELECTION_TICKS } else { ELECTION_TICKS_MANY },
            heartbeat_ticks: if is_alone { 1 } else { HEARTBEAT_TICKS_MANY },
            pre_vote: true,
            fast_forward_election: true,
            max_wals: WALS_KEPT,
            max_snaps: SNAPS_KEPT,
            clock: group.clock.clone(),
        };
        let reports = Arc::default();
        let callbacks = RaftCallbacks {
            to_applier,
            shared: shared.clone(),
            transport,
            reports: Arc::clone(&reports),
        };
        let snapshot = opened.durable.snapshot.clone();
        let (raft, _owner) = Raft::start(config, opened.durable, callbacks)?;
        reports.set(raft.clone()).map_err(|_twice| ControlError::NoGroup)?;
        let applier = Applier {
            raft: raft.clone(),
            shared: shared.clone(),
            snaps: wal::snap::SnapDir::new(group.disk.clone(), &group.layout.snap),
            state: opened.state,
            voters: snapshot.conf_state,
            snapshot_at: snapshot.index,
            process_nonce: group.process_nonce,
        };
        applier.spawn(work)?;
        let running = Running {
            log: Log::Raft(raft),
            member: opened.member.get(),
            number: opened.group,
            is_many: !is_alone,
        };
        group.running.set(running).map_err(|_twice| ControlError::NoGroup)
    }

    /// Reads the committed state without starting raft. No agent may be running on `dir`.
    ///
    /// # Errors
    /// Fails if the log is locked, or the stored state is damaged or incomplete.
    pub fn read(disk: &Arc<dyn Disk>, dir: &Path) -> Result<ControlState, ControlError> {
        Layout::new(dir).read(disk)
    }

    /// Returns the latest applied state.
    #[must_use]
    pub fn state(&self) -> Arc<ControlState> {
        self.group.shared.publish.borrow().clone()
    }

    /// Subscribes to changes of the state.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<ControlState>> {
        self.group.shared.publish.subscribe()
    }

    /// Returns this agent's control member ID and its group's ID.
    #[must_use]
    pub fn membership(&self) -> Option<(u64, u64)> {
        self.group.running.get().map(|running| (running.member, running.number))
    }

    #[must_use]
    pub fn leadership(&self) -> Leadership {
        let Some(running) = self.group.running.get() else { return Leadership::NoGroup };
        let status = running.log.status();
        let status = status.borrow();
        match (status.role, status.leader) {
            (Role::Leader, _) => Leadership::Own(status.term.get()),
            (_, Some(leader)) if leader.get() != running.member => Leadership::Other(leader.get()),
            _ => Leadership::Nobody,
        }
    }

    /// Returns this member's current high-water mark, or `None` before it joins a group.
    #[must_use]
    pub(crate) fn mark(&self) -> Option<ControlMark> {
        let running = self.group.running.get()?;
        let term = running.log.status().borrow().term.get();
        Some(ControlMark::of(running.member, term, self.state().applied))
    }

    /// Returns the term and index of the last entry in this agent's log, committed or not. Returns
    /// `None` before the agent joins a group.
    #[must_use]
    pub fn log_end(&self) -> Option<(u64, u64)> {
        let status = self.group.running.get()?.log.status();
        let status = status.borrow();
        Some((status.last_term.get(), status.last_index.get()))
    }

    /// Waits until the leadership may have changed.
    pub async fn leadership_changed(&self) {
        let Some(running) = self.group.running.get() else {
            return tokio::time::sleep(JOIN_PAUSE).await;
        };
        let mut status = running.log.status();
        let seen = |status: &consensus::Status| (status.role, status.leader, status.term);
        let now = seen(&status.borrow_and_update());
        // Fails only if raft has stopped, which `broken` reports.
        if status.wait_for(|status| seen(status) != now).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns the highest index known to be replicated to `member`, or `None` unless this agent is
    /// the leader.
    #[must_use]
    pub fn progress_of(&self, member: u64) -> Option<u64> {
        let running = self.group.running.get()?;
        let status = running.log.status();
        let status = status.borrow();
        let found = status.progress.iter().find(|(id, _)| id.get() == member);
        found.map(|(_, index)| index.get())
    }

    /// Passes a message from another agent to raft.
    pub fn step(&self, message: raftpb::Message) {
        if let Some(raft) = self.group.raft()
            && let Err(busy) = raft.step(message)
        {
            tracing::debug!(%busy, "dropped a raft message from another agent");
        }
    }

    /// Reports a send result to raft. `None` means that `member` is unreachable; `Some(sent)` is
    /// the result of sending it a snapshot.
    pub fn report(&self, member: u64, snapshot: Option<bool>) {
        let Some(raft) = self.group.raft() else { return };
        match snapshot {
            Some(sent) => raft.report_snapshot(member.into(), sent),
            None => raft.report_unreachable(member.into()),
        }
    }

    /// Proposes a membership change. Watch the state to learn whether it was committed.
    pub fn propose_change(&self, change: raftpb::ConfChange) {
        if let Some(raft) = self.group.raft()
            && let Err(busy) = raft.propose_conf_change(change)
        {
            tracing::debug!(%busy, "cannot propose a control group membership change");
        }
    }

    /// Starts an election without waiting for the election timeout.
    pub fn campaign(&self) {
        if let Some(raft) = self.group.raft() {
            raft.campaign();
        }
    }

    /// Asks raft to transfer leadership to an up-to-date voter. Check [`Control::leadership`] for
    /// the result.
    pub fn hand_over(&self, member: u64) {
        if let Some(raft) = self.group.raft() {
            raft.transfer_leader(member.into());
        }
    }

    /// Waits until the group fails permanently, and returns the reason.
    pub async fn broken(&self) -> String {
        let mut broken = self.group.shared.broken.subscribe();
        let reason = broken.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }

    /// If the group has failed because this host was rolled back (R17), makes the agent's next start
    /// archive the control state and rejoin under a new ID. Returns whether it did.
    ///
    /// # Errors
    /// Fails if the decision cannot be stored.
    pub fn leave_if_rolled_back(&self) -> Result<bool, ControlError> {
        let Group { shared, disk, layout, clock, .. } = &*self.group;
        let is_rolled_back = shared.is_rolled_back.load(Ordering::Acquire);
        let Some((_, group)) = self.membership().filter(|_| is_rolled_back) else {
            return Ok(false);
        };
        let reason = "this host was rolled back".to_owned();
        AbandonedGroup::new(group, None, reason, base::unix_ms(clock.wall()))
            .write(&**disk, &layout.root)?;
        Ok(true)
    }

    /// Waits until `index` is applied.
    pub async fn applied(&self, index: u64) {
        let mut states = self.watch();
        if states.wait_for(|state| state.applied >= index).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    fn reason(&self, otherwise: String) -> String {
        self.group.shared.broken.borrow().clone().unwrap_or(otherwise)
    }
}

/// The entry that an embedded agent commits at startup.
fn begins() -> Entry {
    Entry::event(format!("agent {} started", crate::build_name::build_name()))
}

impl Group {
    fn raft(&self) -> Option<&Raft> {
        self.running.get()?.log.raft()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(raft) = self.raft() {
            raft.stop();
        }
    }
}
