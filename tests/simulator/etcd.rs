//! A model of one generation of an etcd cluster. While a majority of its voters is up, it has a
//! leader, accepts writes and replicates them instantly.

use base::{Epoch, Index, MemberId, Term};
use client::Member;
use lineage::{Configuration, EntryId, Reservation};
use spec::Lineage;

use super::{
    node::{Node, ProcessState},
    storage::keys::KeySpace,
};

pub(super) const FIRST_ENTRY: EntryId = EntryId { term: Term::new(1), index: Index::new(1) };
/// How far a member's reservation is ahead of its log.
const RESERVED_ENTRIES: u64 = 5;

pub(super) struct Generation {
    pub(super) epoch: Epoch,
    pub(super) members: Vec<Member>,
    pub(super) leader: Option<MemberId>,
    /// The last acknowledged entry.
    pub(super) last: EntryId,
    pub(super) configurations: Vec<Configuration>,
    /// It stays empty unless the cluster has backups.
    pub(super) keys: KeySpace,
}

pub(super) fn new_member(id: MemberId, peer_urls: &[String]) -> Member {
    Member {
        id,
        name: String::new(),
        peer_urls: peer_urls.to_vec(),
        client_urls: Vec::new(),
        is_learner: true,
    }
}

impl Generation {
    pub(super) fn new(lineage: &Lineage) -> Self {
        let members = lineage.initial_cluster.iter().map(|(name, urls)| {
            let (_, id) = lineage.bootstrap_member(name).unwrap();
            Member { name: name.clone(), is_learner: false, ..new_member(id, urls) }
        });
        let last = EntryId { index: Index::new(0), ..FIRST_ENTRY };
        let mut generation = Self {
            epoch: lineage.epoch,
            members: members.collect(),
            leader: None,
            last,
            configurations: Vec::new(),
            keys: KeySpace::default(),
        };
        generation.commit_configuration();
        generation
    }

    pub(super) fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|it| it.id == id)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|it| !it.is_learner)
    }

    pub(super) fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// The number of voters whose data still exists.
    pub(super) fn intact_voters(&self, nodes: &[Node]) -> usize {
        self.voters().filter(|voter| nodes.iter().any(|node| node.holds(voter.id))).count()
    }

    /// Appends an entry for the current member list.
    pub(super) fn commit_configuration(&mut self) {
        self.last.index = Index::new(self.last.index.get() + 1);
        self.configurations.push(Configuration {
            index: self.last.index,
            term: self.last.term,
            voters: self.voters().map(|it| it.id).collect(),
            learners: self.members.iter().filter(|it| it.is_learner).map(|it| it.id).collect(),
        });
    }

    /// Elects a leader if necessary, and commits one client write if there is one.
    pub(super) fn step(&mut self, nodes: &mut [Node]) {
        let active = nodes.iter().filter_map(Node::active_member);
        let voters: Vec<_> =
            active.filter(|it| self.voters().any(|voter| voter.id == it.member)).collect();
        if voters.len() < self.quorum() {
            self.leader = None;
            return self.reject_removed(nodes);
        }
        if !voters.iter().any(|it| Some(it.member) == self.leader) {
            self.leader = voters.iter().max_by_key(|it| it.last).map(|it| it.member);
            self.last.term = Term::new(self.last.term.get() + 1);
        }
        self.last.index = Index::new(self.last.index.get() + 1);
        self.replicate(nodes);
    }

    /// A member that has applied the present configuration rejects removed members even without a leader,
    /// and they exit.
    fn reject_removed(&self, nodes: &mut [Node]) {
        let active = |node: &Node| node.active_member().filter(|it| it.epoch == self.epoch);
        let changed_at = self.configurations.last().map(|it| it.index);
        let mut peers = nodes.iter().filter_map(active);
        if peers.any(|it| self.member(it.member).is_some() && Some(it.last.index) >= changed_at) {
            for node in nodes {
                if active(node).is_some_and(|it| self.member(it.member).is_none()) {
                    node.process = ProcessState::Removed;
                }
            }
        }
    }

    pub(super) fn replicate(&mut self, nodes: &mut [Node]) {
        for node in nodes {
            let Some(mut stored) = node.active_member().filter(|it| it.epoch == self.epoch) else {
                continue;
            };
            let Some(member) = self.members.iter_mut().find(|it| it.id == stored.member) else {
                node.process = ProcessState::Removed;
                continue;
            };
            if member.client_urls.is_empty() {
                member.name.clone_from(&node.name);
                member.client_urls = vec![format!("http://{}:2379", node.host)];
            }
            stored.last = self.last;
            if self.keys.revision > 1 {
                node.revision = self.keys.revision;
            }
            (node.disk.member, node.was_ready) = (Some(stored), true);
            let record = node.record.as_mut().expect("a running node has a record");
            if record.configurations.last() != self.configurations.last() {
                record.configurations = Vec::from_iter(self.configurations.last().cloned());
            }
            let index = Index::new(self.last.index.get() + RESERVED_ENTRIES);
            record.reservation = Some(Reservation { term: self.last.term, index });
        }
    }
}
