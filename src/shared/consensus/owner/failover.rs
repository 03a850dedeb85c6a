//! Replaces a leader whose process has died, without waiting for the election timeout. See
//! docs/internals/decisions/0040-fast-failover.md.
//!
//! A follower suspects its leader when the leader starts to refuse connections. It then counts
//! steps of a quarter tick:
//!
//! 1. It probes the leader in each step. One message from the leader ends the suspicion.
//! 2. After [`LEASE_STEPS`] it gives up the leader's lease, so that it can grant votes.
//! 3. The voters start pre-votes in turn. One succeeds only if a quorum has given up the lease.
//!
//! Nothing here runs unless the host calls [`Raft::report_refusing`](crate::Raft::report_refusing).

use std::{cmp::Reverse, collections::BTreeSet, time::UNIX_EPOCH};

use base::Clock;
use raft::{INVALID_ID, StateRole};
use wire::raftpb::{Message, MessageType};

use super::{Owner, Step};
use crate::Host;

pub(crate) const STEPS_PER_TICK: u32 = 4;
/// The step in which the lease is given up. It lies beyond one tick, so that a regular heartbeat
/// ends the suspicion even if every probe is lost.
pub(crate) const LEASE_STEPS: usize = 5;
/// How long another member's election may run before this member starts its own.
const TIMEOUT_STEPS: usize = 8;
/// The start of a probe's read context.
const PROBE: &[u8] = b"leader-probe";

/// This member's evidence about dead peers, and its reaction.
#[derive(Debug)]
pub(super) struct Failover {
    /// The members that refuse connections.
    refusing: BTreeSet<u64>,
    suspicion: Option<Suspicion>,
    takeover: Option<Takeover>,
    /// The number of the last probe. It starts from the wall clock, because a read context must not
    /// repeat after a restart.
    probe: u128,
}

/// A leader that has sent nothing since it started to refuse connections.
#[derive(Debug, Clone, Copy)]
struct Suspicion {
    leader: u64,
    term: u64,
    /// The term of the next leader, once there is one.
    successor_term: Option<u64>,
}

/// The schedule for replacing a suspected leader, in steps.
#[derive(Debug, Clone, Copy)]
struct Takeover {
    steps: usize,
    /// The step of this member's next pre-vote.
    turn: usize,
    /// The term as of the last step.
    term: u64,
    /// How long the next real election may run. It doubles each time, for slow disks.
    timeout: usize,
}

impl Failover {
    pub(super) fn new(clock: &dyn Clock) -> Self {
        let probe = clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        Self { refusing: BTreeSet::new(), suspicion: None, takeover: None, probe }
    }

    pub(super) fn suspected_term(&self) -> Option<u64> {
        self.suspicion.map(|suspicion| suspicion.term)
    }
}

/// Whether a message is the response to a probe, which no reader waits for.
pub(super) fn answers_probe(message: &Message) -> bool {
    let context = message.entries.first().and_then(|entry| entry.data.as_ref());
    message.r#type() == MessageType::MsgReadIndexResp
        && context.is_some_and(|context| context.starts_with(PROBE))
}

impl<H: Host> Owner<H> {
    /// Whether [`Owner::step_failover`] must be called, [`STEPS_PER_TICK`] times per tick.
    pub(crate) fn is_failing_over(&self) -> bool {
        self.failover.takeover.is_some()
    }

    /// Records that a member has started or stopped refusing connections. The end of the refusals
    /// does not end a suspicion, because a restarted process is no longer the leader.
    pub(super) fn set_refusing(&mut self, id: u64, is_refusing: bool) {
        self.follow_succession();
        let (raft, failover) = (&self.raw.raft, &mut self.failover);
        failover.refusing.retain(|other| *other != id && raft.prs().get(*other).is_some());
        if !is_refusing {
            return;
        }
        failover.refusing.insert(id);
        // Without pre-vote, one follower's mistake would raise the term and depose the leader.
        let follows = raft.state == StateRole::Follower && raft.leader_id == id;
        if !follows || !raft.pre_vote || failover.takeover.is_some() {
            return;
        }
        tracing::info!(leader = format_args!("{id:x}"), "the leader refuses connections");
        let term = raft.term;
        failover.suspicion = Some(Suspicion { leader: id, term, successor_term: None });
        let turn = LEASE_STEPS + 1 + self.rank(&self.survivors());
        self.failover.takeover = Some(Takeover { steps: 0, turn, term, timeout: TIMEOUT_STEPS });
        self.probe_leader();
    }

    /// Advances the takeover by one step. It ends after one election timeout, when raft's own timer
    /// takes over.
    pub(crate) fn step_failover(&mut self) -> Step {
        self.follow_succession();
        let Some(mut takeover) = self.failover.takeover.take() else { return Ok(()) };
        takeover.steps += 1;
        let survivors = self.survivors();
        let ticks = takeover.steps / STEPS_PER_TICK as usize;
        // If most voters refuse connections, the likely cause is the network or a shared proxy.
        // When that returns, a pre-vote could overtake the heartbeat of a healthy leader.
        if survivors.len() <= self.raw.store().conf_state().voters.len() / 2 {
            tracing::info!("too many voters refuse connections for an early election");
            return Ok(());
        }
        if ticks >= self.raw.raft.election_timeout() {
            return Ok(());
        }
        if self.raw.raft.term != takeover.term {
            takeover.term = self.raw.raft.term;
            takeover.turn = takeover.steps + takeover.timeout + self.rank(&survivors);
            takeover.timeout = takeover.timeout.saturating_mul(2);
        }
        let is_turn = takeover.steps >= takeover.turn;
        if is_turn {
            takeover.turn = takeover.steps + survivors.len();
        }
        self.failover.takeover = Some(takeover);
        if takeover.steps < LEASE_STEPS {
            self.probe_leader();
        } else if takeover.steps == LEASE_STEPS {
            // The response to this last probe can still arrive before the first pre-vote.
            self.probe_leader();
            tracing::info!("the leader does not respond; allowing an early election");
            // Unlike `become_follower`, this keeps the election timer running.
            self.raw.raft.leader_id = INVALID_ID;
        } else if is_turn {
            self.campaign()?;
        }
        Ok(())
    }

    /// Updates the suspicion with a valid message, before raft handles it.
    pub(super) fn observe_message(&mut self, message: &Message) {
        use MessageType::{MsgApp, MsgHeartbeat, MsgPreVote, MsgReadIndexResp, MsgSnap};
        let Some(suspicion) = self.failover.suspicion else { return };
        let term = self.raw.raft.term;
        match message.r#type() {
            MsgApp | MsgHeartbeat | MsgSnap | MsgReadIndexResp
                if (message.from, message.term, term)
                    == (suspicion.leader, term, suspicion.term) =>
            {
                tracing::info!("the leader is still active");
                self.failover.suspicion = None;
                self.failover.takeover = None;
            }
            MsgPreVote if message.term == term + 1 => self.defer_to_better_candidate(message),
            _ => {}
        }
    }

    /// Ends the takeover once there is a new leader, and forgets the suspicion after that leader's
    /// term.
    pub(super) fn follow_succession(&mut self) {
        let raft = &self.raw.raft;
        let Some(suspicion) = &mut self.failover.suspicion else { return };
        match suspicion.successor_term {
            None if raft.term > suspicion.term && raft.leader_id != INVALID_ID => {
                suspicion.successor_term = Some(raft.term);
                self.failover.takeover = None;
            }
            Some(term) if raft.term > term => self.failover.suspicion = None,
            _ => {}
        }
    }

    /// Withdraws in favour of a member with a longer log, or an equal log and a lower ID. Otherwise
    /// two pre-votes that cross on a slow network would both succeed, and split the real vote.
    fn defer_to_better_candidate(&mut self, request: &Message) {
        let raft = &mut self.raw.raft;
        let Some(takeover) = &mut self.failover.takeover else { return };
        let own = (raft.raft_log.last_term(), raft.raft_log.last_index(), Reverse(raft.id));
        if (request.log_term, request.index, Reverse(request.from)) < own {
            return;
        }
        takeover.turn = takeover.turn.max(takeover.steps + TIMEOUT_STEPS);
        if raft.state == StateRole::PreCandidate {
            let (term, elapsed) = (raft.term, raft.election_elapsed);
            raft.become_follower(term, INVALID_ID);
            raft.election_elapsed = elapsed;
        }
    }

    /// Requests a read index, which makes any leader send heartbeats at once. Stock etcd also needs
    /// a few failed writes before it abandons a broken stream for another connection.
    fn probe_leader(&mut self) {
        self.failover.probe += 1;
        let (id, number) = (self.raw.raft.id.to_be_bytes(), self.failover.probe.to_be_bytes());
        self.read_index([PROBE, id.as_slice(), number.as_slice()].concat().into());
    }

    /// The voters that may take part in the election.
    fn survivors(&self) -> Vec<u64> {
        let leader = self.failover.suspicion.map(|suspicion| suspicion.leader);
        let voters = self.raw.store().conf_state().voters.iter().copied();
        voters.filter(|id| Some(*id) != leader && !self.failover.refusing.contains(id)).collect()
    }

    fn rank(&self, survivors: &[u64]) -> usize {
        survivors.iter().filter(|id| **id < self.raw.raft.id).count()
    }
}
