//! The raft status that the owner publishes.

use base::{Index, MemberId, Term};

/// A snapshot of raft's state. Term, leader, role and transferee are published on every change, and
/// log positions once per tick. [`Raft::commit`](crate::Raft::commit) has the latest commit index.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// This member.
    pub id: MemberId,
    /// Current term.
    pub term: Term,
    /// The leader of this term, if known.
    pub leader: Option<MemberId>,
    pub role: Role,
    /// Highest committed index known here.
    pub commit: Index,
    /// Last index that the apply thread reported.
    pub applied: Index,
    /// Last index in the log.
    pub last_index: Index,
    /// The term of the last entry.
    pub last_term: Term,
    /// On a leader, each member's match index, ordered by ID. Otherwise empty.
    pub progress: Vec<(MemberId, Index)>,
    /// The target of a leadership transfer in progress.
    pub transferee: Option<MemberId>,
    /// The term of a leader that refused connections and has sent nothing since. It remains set
    /// during the term of the next leader. Published on every change.
    pub suspected_term: Option<Term>,
}

impl Status {
    /// Whether a leader is known and not suspected to be dead.
    #[must_use]
    pub fn has_responsive_leader(&self) -> bool {
        self.leader.is_some() && self.suspected_term != Some(self.term)
    }
}

/// A member's raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// Follows a leader or waits for one.
    #[default]
    Follower,
    /// Runs a pre-vote round.
    PreCandidate,
    Candidate,
    Leader,
}
