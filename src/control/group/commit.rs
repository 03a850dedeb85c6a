//! Proposes entries and waits until they are applied here; notes how far this member has come.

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

/// Longest wait for a commit: one sync of the disk. A disk that takes longer is as good as dead.
const COMMIT_MAX: Duration = Duration::from_secs(30);
/// The same among several agents: an election and a round trip. After that it may still be committed.
const COMMIT_MANY_MAX: Duration = Duration::from_secs(8);
/// How long what an earlier leader was given may take to be committed by the next one, if that one has it.
const ORPHANED_MAX: Duration = Duration::from_secs(2);
/// How long agents that have just come may take to say what they understand.
const TELL_MAX: Duration = Duration::from_secs(5);
/// Pause between two marks.
const MARK_INTERVAL: Duration = Duration::from_secs(1);

impl Control {
    /// Commits an entry that decides nothing; returns the state right after it.
    ///
    /// # Errors
    /// [`ControlError::Rejected`] if it has no effect; see [`ControlError::is_fatal`].
    pub async fn commit(&self, entry: Entry) -> Result<Arc<ControlState>, ControlError> {
        self.commit_in_term(None, entry).await
    }

    /// Returns once all is applied here that was committed before the call. An agent that has just started goes through
    /// its log again, and sees on the way what was true long ago.
    ///
    /// # Errors
    /// As [`Control::commit`].
    pub async fn catch_up(&self) -> Result<(), ControlError> {
        // The end of an order that was never given: it has no effect.
        let (node, text) = (String::new(), String::new());
        let nothing = Entry::OrderDone { node, id: 0, done: false, text, untouched: false };
        match self.commit(nothing).await {
            Ok(_) | Err(ControlError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Commits an entry; with a term, as a decision of the agent that leads in it.
    ///
    /// # Errors
    /// As [`Control::commit`].
    pub async fn commit_in_term(
        &self,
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
            entry,
        };
        let payload = serde_json::to_vec(&envelope).map_err(ControlError::Encode)?;
        let leader = self.leadership();
        let (answer, answered) = oneshot::channel();
        group.shared.waiters.lock().insert(proposal, answer);
        let _registration = Registration { waiters: &group.shared.waiters, proposal };
        let mut broken = group.shared.broken.subscribe();
        let is_broken = broken.wait_for(Option::is_some);
        if let Err(busy) = running.raft.propose(payload.into()) {
            return Err(match busy {
                consensus::Busy::Full if !is_alone => ControlError::Unanswered(busy.to_string()),
                _ => ControlError::Broken(self.reason(busy.to_string())),
            });
        }
        let limit = if is_alone { COMMIT_MAX } else { COMMIT_MANY_MAX };
        tokio::select! {
            answer = answered => match answer {
                Ok(Ok(state)) => Ok(state),
                Ok(Err(rejected)) => Err(rejected.into()),
                Err(_gone) => Err(ControlError::Broken(self.reason("the applier ended".into()))),
            },
            _ = is_broken => Err(ControlError::Broken(self.reason("it ended".into()))),
            () = self.orphaned(leader), if !is_alone => {
                Err(ControlError::Unanswered("another agent leads meanwhile".to_owned()))
            }
            () = tokio::time::sleep(limit) => {
                let text = format!("no commit within {limit:?}");
                if is_alone { Err(ControlError::Broken(text)) }
                else { Err(ControlError::Unanswered(text)) }
            }
        }
    }

    /// Returns some time after another agent than this has come to lead: what that one does not hold is lost.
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

    /// An agent ends at an entry that it does not understand: so it is not written while there is one.
    ///
    /// # Errors
    /// `NotYet`, with their hosts.
    pub async fn all_understand(&self, version: u32) -> Result<(), ControlError> {
        let mut states = self.watch();
        if states.borrow().group.understands(version) {
            return Ok(());
        }
        let told =
            states.wait_for(|state| state.group.understands(version) || state.group.is_told());
        // What counts is what they have said by then.
        drop(tokio::time::timeout(TELL_MAX, told).await);
        let hosts = self.state().group.lacking(version);
        if hosts.is_empty() { Ok(()) } else { Err(ControlError::NotYet { hosts }) }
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

/// Notes about once a second how far this member has come, outside the state dir (R17), until its agent ends. A mark that cannot be written is an old one: it shows less, and never something wrong.
pub async fn keep_mark(control: Control, marks: Marks) {
    // It was read when the group was opened.
    let mut written = marks.read().ok().flatten();
    let mut is_told = false;
    loop {
        tokio::time::sleep(MARK_INTERVAL).await;
        let mark = control.mark().map(|mark| mark.after(written.as_ref()));
        let Some(mark) = mark.filter(|mark| Some(*mark) != written) else { continue };
        let place = marks.clone();
        let done = tokio::task::spawn_blocking(move || place.write(&mark)).await;
        match done {
            Ok(Ok(())) => written = Some(mark),
            Ok(Err(error)) if !is_told => {
                is_told = true;
                tracing::warn!("the mark of the control state cannot be written: {error}");
            }
            Ok(Err(_)) | Err(_) => {}
        }
    }
}
