//! Proposes entries and waits until they are applied locally. Also maintains this member's
//! high-water mark.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::sync::oneshot;

use crate::{
    applier::Waiters,
    entry::{Entry, Envelope},
    error::ControlError,
    group::{Control, Leadership},
    mark::Marks,
    state::ControlState,
};

/// Commit timeout of an embedded agent. A commit is one disk sync, so a longer wait means that the
/// disk has failed.
const COMMIT_MAX: Duration = Duration::from_secs(30);
/// Commit timeout in a multi-host group: enough for an election and a round trip. The entry may
/// still be committed afterwards.
const COMMIT_MANY_MAX: Duration = Duration::from_secs(8);
/// How long a new leader gets to commit a proposal that was sent to its predecessor.
const ORPHANED_MAX: Duration = Duration::from_secs(2);
/// How long new agents get to announce their entry version.
const ANNOUNCE_MAX: Duration = Duration::from_secs(5);
/// Interval between writes of the high-water mark.
const MARK_INTERVAL: Duration = Duration::from_secs(1);

impl Control {
    /// Commits an entry that does not depend on leadership, and returns the state right after it.
    ///
    /// # Errors
    /// [`ControlError::Rejected`] if it has no effect; see [`ControlError::is_fatal`].
    pub async fn commit(&self, entry: Entry) -> Result<Arc<ControlState>, ControlError> {
        self.commit_in_term(None, entry).await
    }

    /// Waits until every entry committed before the call is applied locally. A restarted agent
    /// replays its log, so its state is stale until then.
    ///
    /// # Errors
    /// As [`Control::commit`].
    pub async fn catch_up(&self) -> Result<(), ControlError> {
        // Completing a task that was never assigned is a no-op.
        let (node, text) = (String::new(), String::new());
        let nothing = Entry::TaskDone { node, id: 0, done: false, text, untouched: false };
        match self.commit(nothing).await {
            Ok(_) | Err(ControlError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Commits an entry. With `leader_term`, the entry takes effect only while that term's leader
    /// is in office.
    ///
    /// # Errors
    /// As [`Control::commit`].
    pub async fn commit_in_term(
        &self,
        leader_term: Option<u64>,
        entry: Entry,
    ) -> Result<Arc<ControlState>, ControlError> {
        self.propose(None, leader_term, entry).await
    }

    /// Like [`Control::commit_in_term`], and names `requester` in the entry's event.
    ///
    /// # Errors
    /// As [`Control::commit`].
    pub async fn commit_for(
        &self,
        requester: &str,
        leader_term: Option<u64>,
        entry: Entry,
    ) -> Result<Arc<ControlState>, ControlError> {
        self.propose(Some(requester), leader_term, entry).await
    }

    async fn propose(
        &self,
        requester: Option<&str>,
        leader_term: Option<u64>,
        entry: Entry,
    ) -> Result<Arc<ControlState>, ControlError> {
        let group = &self.group;
        let running = group.running.get().ok_or(ControlError::NoGroup)?;
        let is_alone = !running.is_many;
        self.all_understand(entry.version()).await?;
        let proposal = group.proposals.fetch_add(1, Ordering::Relaxed);
        let envelope = Envelope {
            version: entry.version(),
            proposal,
            process_nonce: group.process_nonce,
            at_ms: base::unix_ms(group.clock.wall()),
            leader_term,
            requester: requester.map(str::to_owned),
            entry,
        };
        let payload = serde_json::to_vec(&envelope).map_err(ControlError::Encode)?;
        let leader = self.leadership();
        let (answer, answered) = oneshot::channel();
        group.shared.waiters.lock().insert(proposal, answer);
        let _registration = Registration { waiters: &group.shared.waiters, proposal };
        let mut broken = group.shared.broken.subscribe();
        let is_broken = broken.wait_for(Option::is_some);
        if let Err(busy) = running.log.propose(payload.into()) {
            return Err(match busy {
                consensus::Busy::Full if !is_alone => ControlError::Unanswered(busy.to_string()),
                _ => ControlError::Broken(self.reason(busy.to_string())),
            });
        }
        let limit = if is_alone { COMMIT_MAX } else { COMMIT_MANY_MAX };
        tokio::select! {
            biased;
            answer = answered => match answer {
                Ok(Ok(state)) => Ok(state),
                Ok(Err(rejected)) => Err(rejected.into()),
                Err(_gone) => Err(ControlError::Broken(self.reason("the applier thread has exited".into()))),
            },
            _ = is_broken => Err(ControlError::Broken(self.reason("raft was shut down".into()))),
            () = self.orphaned(leader), if !is_alone => {
                Err(ControlError::Unanswered("the leader changed during the request".to_owned()))
            }
            () = tokio::time::sleep(limit) => {
                let text = format!("the change was not committed within {limit:?}");
                if is_alone { Err(ControlError::Broken(text)) }
                else { Err(ControlError::Unanswered(text)) }
            }
        }
    }

    /// Completes shortly after the leader changes. A proposal that is still uncommitted by then was
    /// probably lost.
    async fn orphaned(&self, before: Leadership) {
        loop {
            let now = self.leadership();
            let is_led = matches!(now, Leadership::Own(_) | Leadership::Other(_));
            if is_led && now != before {
                return tokio::time::sleep(ORPHANED_MAX).await;
            }
            self.leadership_changed().await;
        }
    }

    /// Checks that every agent understands entry `version`. An agent exits on an entry that it
    /// cannot read, so such an entry must not be proposed.
    ///
    /// # Errors
    /// [`ControlError::NotYet`], listing the agents that are not known to understand it.
    pub async fn all_understand(&self, version: u32) -> Result<(), ControlError> {
        let mut states = self.watch();
        if states.borrow().group.understands(version) {
            return Ok(());
        }
        let announced =
            states.wait_for(|state| state.group.understands(version) || state.group.is_reported());
        // After a timeout, decide on the announcements received so far.
        drop(tokio::time::timeout(ANNOUNCE_MAX, announced).await);
        let hosts = self.state().group.lacking(version);
        if hosts.is_empty() { Ok(()) } else { Err(ControlError::NotYet { hosts }) }
    }

    /// Like [`Self::all_understand`], but gives an agent that was just upgraded time to announce it.
    pub async fn all_understand_soon(&self, version: u32) -> Result<(), ControlError> {
        let mut states = self.watch();
        let announced = states.wait_for(|state| state.group.understands(version));
        drop(tokio::time::timeout(ANNOUNCE_MAX / 2, announced).await);
        self.all_understand(version).await
    }
}

/// Removes a proposal's waiter however the commit ends. If the caller is canceled and raft drops the proposal, nothing else
/// would remove it.
struct Registration<'a> {
    waiters: &'a Waiters,
    proposal: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.waiters.lock().remove(&self.proposal);
    }
}

/// Writes this member's high-water mark outside the state directory about once a second (R17).
/// Never returns. A failed write leaves an older mark, which detects fewer rollbacks but raises no
/// false alarm.
/// `pause` trims a period, so that the agent's tasks wake together.
pub async fn keep_mark(control: Control, marks: Marks, pause: impl Fn(Duration) -> Duration) {
    // Opening the group already reported any read error.
    let mut written = marks.read().ok().flatten();
    let mut has_warned = false;
    loop {
        tokio::time::sleep(pause(MARK_INTERVAL)).await;
        let mark = control.mark().map(|mark| mark.after(written.as_ref()));
        let Some(mark) = mark.filter(|mark| Some(*mark) != written) else { continue };
        let path = marks.clone();
        let done = tokio::task::spawn_blocking(move || path.write(&mark)).await;
        match done {
            Ok(Ok(())) => written = Some(mark),
            Ok(Err(error)) if !has_warned => {
                has_warned = true;
                tracing::warn!("cannot write the control state's high-water mark: {error}");
            }
            Ok(Err(_)) | Err(_) => {}
        }
    }
}
