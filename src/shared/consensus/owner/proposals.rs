//! Batches proposals, and queues them while there is no leader.

use std::collections::VecDeque;

use raft::{
    StateRole,
    eraftpb::{Entry, EntryType, Message, MessageType},
};

use super::{Owner, start::UNCOMMITTED_BYTES_MAX};
use crate::Host;

/// The maximum payload of one batch.
const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of queued proposals.
const WAITING_MAX: usize = 16_384;
/// The maximum total payload of queued proposals.
const WAITING_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The maximum number of queued configuration changes.
const CHANGES_WAITING_MAX: usize = 128;
/// Proposals are dropped after this many election timeouts without a leader. Their proposers have
/// timed out by then.
const TIMEOUT_ELECTIONS: u64 = 5;

/// Proposals not yet given to raft.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    normal: Vec<Entry>,
    normal_bytes: usize,
    /// For each tick, the number of entries in `normal` that arrived in it, oldest first.
    ages: VecDeque<(u64, usize)>,
    /// Configuration changes with their arrival ticks. They are proposed one at a time.
    changes: VecDeque<(u64, Entry)>,
}

impl Proposals {
    pub(super) fn is_empty(&self) -> bool {
        self.normal.is_empty() && self.changes.is_empty()
    }

    /// Queues an entry, or drops it if the queue is full. Proposals may always be lost.
    pub(super) fn add(&mut self, entry: Entry, tick: u64) {
        if entry.entry_type != EntryType::EntryNormal {
            if self.changes.len() < CHANGES_WAITING_MAX {
                self.changes.push_back((tick, entry));
            }
            return;
        }
        if self.normal.len() >= WAITING_MAX || self.normal_bytes >= WAITING_BYTES_MAX {
            tracing::debug!("dropped a proposal because too many are waiting for a leader");
            return;
        }
        self.normal_bytes += entry.data.len();
        self.normal.push(entry);
        match self.ages.back_mut() {
            Some((at, count)) if *at == tick => *count += 1,
            _ => self.ages.push_back((tick, 1)),
        }
    }

    /// Drops proposals that have waited too long. `election` is the election timeout in ticks.
    pub(super) fn expire(&mut self, now: u64, election: u64) {
        let oldest = now.saturating_sub(election.saturating_mul(TIMEOUT_ELECTIONS));
        let mut expired = 0;
        while let Some((at, count)) = self.ages.front().copied()
            && at < oldest
        {
            expired += count;
            self.ages.pop_front();
        }
        for entry in self.normal.drain(..expired) {
            self.normal_bytes -= entry.data.len();
        }
        self.changes.retain(|(at, _)| *at >= oldest);
        if expired > 0 {
            tracing::warn!(expired, "dropped proposals that timed out waiting for a leader");
        }
    }

    /// The next entries to propose together.
    fn take_batch(&mut self) -> Vec<Entry> {
        if self.normal_bytes <= BATCH_BYTES_MAX {
            self.normal_bytes = 0;
            self.ages.clear();
            return std::mem::take(&mut self.normal);
        }
        let mut bytes = 0;
        let fits = self.normal.iter().take_while(|entry| {
            bytes += entry.data.len();
            bytes <= BATCH_BYTES_MAX
        });
        let count = fits.count().max(1);
        let rest = self.normal.split_off(count);
        let batch = std::mem::replace(&mut self.normal, rest);
        self.normal_bytes -= batch.iter().map(|entry| entry.data.len()).sum::<usize>();
        let mut left = count;
        while let Some((_, age)) = self.ages.front_mut()
            && left > 0
        {
            let taken = left.min(*age);
            *age -= taken;
            left -= taken;
            if *age == 0 {
                self.ages.pop_front();
            }
        }
        batch
    }
}

impl<H: Host> Owner<H> {
    /// Passes queued proposals to raft for as long as it accepts them.
    pub(super) fn propose_waiting(&mut self) {
        while !self.proposals.normal.is_empty() && self.takes_proposals() {
            let batch = self.proposals.take_batch();
            self.propose(batch);
        }
        while !self.proposals.changes.is_empty() && self.takes_changes() {
            let Some((_, change)) = self.proposals.changes.pop_front() else { return };
            self.propose(vec![change]);
        }
    }

    /// Bypasses the queue, which outlasts terms.
    pub(super) fn propose_as_leader(&mut self, term: u64, entry: Entry) {
        let raft = &self.raw.raft;
        if raft.state == StateRole::Leader && raft.term == term && self.takes_proposals() {
            self.propose(vec![entry]);
        }
    }

    fn propose(&mut self, entries: Vec<Entry>) {
        let message = Message {
            msg_type: MessageType::MsgPropose,
            from: self.raw.raft.id,
            entries: entries.into(),
            ..Message::default()
        };
        if let Err(error) = self.raw.raft.step(message) {
            tracing::debug!(%error, "raft rejected proposals");
        }
    }

    /// Whether raft would accept proposals, or knows a leader to forward them to.
    fn takes_proposals(&self) -> bool {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            return raft.leader_id != raft::INVALID_ID;
        }
        let uncommitted = u64::try_from(raft.uncommitted_size()).unwrap_or(u64::MAX);
        raft.lead_transferee.is_none()
            && raft.prs().get(raft.id).is_some()
            && uncommitted < UNCOMMITTED_BYTES_MAX
    }

    /// Whether raft would accept a configuration change. While one is pending, a leader silently
    /// replaces the next with an empty entry.
    fn takes_changes(&self) -> bool {
        let raft = &self.raw.raft;
        let in_flight = raft.state == StateRole::Leader && raft.has_pending_conf();
        self.takes_proposals() && !in_flight
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(bytes: usize) -> Entry {
        Entry { data: vec![0; bytes].into(), ..Entry::default() }
    }

    #[test]
    fn batches_are_limited_by_bytes_but_never_empty() {
        let mut proposals = Proposals::default();
        for bytes in [5, 1, 1, 3] {
            proposals.add(entry(bytes * 1024 * 1024), 0);
        }
        let batches: Vec<usize> = (0..4).map(|_| proposals.take_batch().len()).collect();
        assert_eq!(batches, [1, 2, 1, 0]);
        assert_eq!((proposals.normal_bytes, proposals.ages.len()), (0, 0));
    }

    #[test]
    fn proposals_expire_by_age_and_keep_count() {
        let mut proposals = Proposals::default();
        let mut change = entry(0);
        change.entry_type = EntryType::EntryConfChange;
        proposals.add(change, 0);
        for tick in [0, 0, 1, 60] {
            proposals.add(entry(10), tick);
        }
        proposals.expire(50, 10);
        assert_eq!((proposals.normal.len(), proposals.changes.len()), (4, 1));
        proposals.expire(61, 10);
        assert_eq!((proposals.normal.len(), proposals.normal_bytes), (1, 10));
        assert_eq!(proposals.changes.len(), 0);
        assert_eq!(proposals.take_batch().len(), 1);
    }

    #[test]
    fn proposals_beyond_the_queue_limits_are_dropped() {
        let mut proposals = Proposals::default();
        for _ in 0..WAITING_MAX + 5 {
            proposals.add(entry(1), 0);
        }
        assert_eq!(proposals.normal.len(), WAITING_MAX);
    }
}
