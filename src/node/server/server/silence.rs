//! Tells a leader that fell silent, as after a power failure, from one that handed over its
//! leadership. Only the second forwards the proposals that it still holds.

use std::time::{Duration, Instant};

use base::Term;
use parking_lot::Mutex;
use wire::raftpb::{self, MessageType};

#[derive(Debug)]
pub(super) struct Silence {
    /// A pause of this length is explained only by a failure.
    length: Duration,
    state: Mutex<Heard>,
}

#[derive(Debug, Default)]
struct Heard {
    /// The term and time of the last message from the current leader.
    leader: Option<(u64, Instant)>,
    silent_term: Option<Term>,
}

impl Silence {
    /// Raft counts the election timeout in ticks, so an election may start slightly before it.
    pub(super) fn new(election: Duration, heartbeat: Duration) -> Self {
        Self { length: election.saturating_sub(2 * heartbeat), state: Mutex::default() }
    }

    /// Records a message from a peer.
    pub(super) fn observe(&self, message: &raftpb::Message, now: impl FnOnce() -> Instant) {
        let is_from_leader = match message.r#type() {
            MessageType::MsgHeartbeat | MessageType::MsgApp => true,
            MessageType::MsgVote | MessageType::MsgVoteResp => false,
            _ => return,
        };
        let (mut heard, now) = (self.state.lock(), now());
        if let Some((term, at)) = heard.leader.take_if(|(term, _)| *term < message.term)
            && now.saturating_duration_since(at) >= self.length
        {
            heard.silent_term = Some(Term::new(term));
        }
        if is_from_leader && heard.leader.is_none_or(|(term, _)| term == message.term) {
            heard.leader = Some((message.term, now));
        }
    }

    /// The last term whose leader was silent when a later term began.
    pub(super) fn term(&self) -> Option<Term> {
        self.state.lock().silent_term
    }
}

#[cfg(test)]
mod tests {
    use base::{Clock, SystemClock};

    use super::*;

    #[test]
    fn only_a_pause_before_the_next_term_counts() {
        let silence = Silence::new(Duration::from_secs(1), Duration::from_millis(100));
        let start = SystemClock.now();
        let after = |kind: MessageType, term, ms| {
            let message = raftpb::Message { r#type: kind.into(), term, ..Default::default() };
            silence.observe(&message, || start + Duration::from_millis(ms));
            silence.term().map(Term::get)
        };
        assert_eq!(after(MessageType::MsgHeartbeat, 2, 0), None);
        assert_eq!(after(MessageType::MsgPreVote, 3, 1500), None);
        assert_eq!(after(MessageType::MsgHeartbeat, 2, 2000), None);
        assert_eq!(after(MessageType::MsgVote, 3, 2100), None, "a transfer");
        assert_eq!(after(MessageType::MsgApp, 3, 4000), None, "a slow election");
        assert_eq!(after(MessageType::MsgVoteResp, 4, 5000), Some(3));
    }
}
