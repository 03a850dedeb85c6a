//! Tests of the early election after a leader starts to refuse connections.

use base::Term;
use raft::StateRole;
use wire::raftpb::{ConfChangeType, MessageType};

use super::cluster::{Cluster, ELECTION_TICKS};
use crate::{
    Status,
    owner::{LEASE_STEPS, Owner, STEPS_PER_TICK},
    shared::Input,
};

const TICK: usize = STEPS_PER_TICK as usize;
const TIMEOUT: usize = ELECTION_TICKS * TICK;

/// A cluster led by member 1, in which time passes in failover steps.
struct Run {
    cluster: Cluster,
    steps: usize,
    /// The term of member 1.
    term: u64,
}

impl Run {
    fn new(voters: u64, seed: u64) -> Self {
        let cluster = Cluster::led(voters, seed);
        let term = cluster.history.term();
        Self { cluster, steps: 0, term }
    }

    fn followers(&self) -> Vec<u64> {
        self.cluster.ids().split_off(1)
    }

    fn report(&mut self, at: &[u64], about: u64, is_refusing: bool) {
        for id in at.iter().filter(|id| **id != about) {
            self.cluster.input(*id, Input::Refusing(about, is_refusing));
        }
    }

    fn kill(&mut self, id: u64) {
        self.cluster.crash(id, 0);
        // The transport delivers a member's last messages before it reports refusals.
        self.cluster.settle();
        self.report(&self.cluster.ids(), id, true);
    }

    fn cut_from_leader(&mut self, followers: &[u64]) {
        self.cluster.cut.extend(followers.iter().flat_map(|id| [(1, *id), (*id, 1)]));
        self.report(followers, 1, true);
    }

    fn heal(&mut self) {
        self.cluster.cut.clear();
        for id in self.cluster.ids() {
            self.report(&self.cluster.ids(), id, false);
        }
    }

    /// Advances all clocks by one step, without delivering messages.
    fn step(&mut self) {
        self.steps += 1;
        if self.steps.is_multiple_of(TICK) {
            self.cluster.tick_all();
        }
        for id in self.cluster.ids() {
            self.cluster.act(id, Owner::step_failover);
        }
    }

    fn pass(&mut self, steps: usize) {
        for _ in 0..steps {
            self.cluster.settle();
            self.step();
        }
        self.cluster.settle();
    }

    /// Returns the number of steps until there is a leader in a later term.
    fn steps_to_new_leader(&mut self) -> usize {
        let start = self.steps;
        while self.cluster.leader().is_none() || self.cluster.history.term() == self.term {
            assert!(self.steps < start + 20 * TIMEOUT, "no leader was elected");
            self.pass(1);
        }
        self.steps - start
    }

    fn status(&self, id: u64) -> Status {
        self.cluster.members[&id].status.borrow().clone()
    }

    fn assert_undisturbed(&mut self) {
        self.heal();
        self.pass(3 * TIMEOUT);
        assert_eq!((self.cluster.leader(), self.cluster.history.term()), (Some(1), self.term));
        for id in self.cluster.ids() {
            let status = self.status(id);
            assert!(status.has_responsive_leader() && status.suspected_term.is_none());
            assert_eq!(self.cluster.members[&id].outside.lock().reads, [], "probes are hidden");
        }
    }
}

#[test]
fn a_dead_leader_is_replaced_in_the_first_turn() {
    for voters in [3, 5] {
        let mut run = Run::new(voters, 1);
        let value = run.cluster.propose_until_applied();
        run.kill(1);
        assert!(!run.status(2).has_responsive_leader());
        assert_eq!(run.steps_to_new_leader(), LEASE_STEPS + 1);
        assert_eq!((run.cluster.leader(), run.cluster.history.term()), (Some(2), run.term + 1));
        assert!(run.status(3).has_responsive_leader());
        assert_eq!(run.status(3).suspected_term, Some(Term::new(run.term)));
        run.cluster.input(2, Input::TransferLeader(3));
        run.cluster.settle();
        assert_eq!(run.status(3).suspected_term, None);
        assert!(run.cluster.heal_and_agree().values.contains(&value));
    }
}

#[test]
fn a_member_that_lacks_a_committed_entry_loses_its_turn() {
    for (voters, behind) in [(3, vec![2]), (5, vec![2, 3])] {
        let mut run = Run::new(voters, 2);
        run.cluster.cut.extend(behind.iter().map(|id| (1, *id)));
        let value = run.cluster.propose(1);
        run.cluster.settle();
        assert!(run.cluster.members[&1].machine().values.contains(&value));
        run.kill(1);
        assert_eq!(run.steps_to_new_leader(), LEASE_STEPS + 1 + behind.len());
        assert!(run.cluster.heal_and_agree().values.contains(&value));
    }
}

#[test]
fn five_voters_survive_two_leaders_in_a_row() {
    let mut run = Run::new(5, 3);
    for leader in [1, 2] {
        run.kill(leader);
        assert_eq!(run.steps_to_new_leader(), LEASE_STEPS + 1);
        run.term += 1;
    }
    assert_eq!(run.cluster.leader(), Some(3));
}

#[test]
fn a_leader_that_restarts_at_once_is_still_replaced_early() {
    let mut run = Run::new(3, 4);
    run.kill(1);
    run.pass(1);
    run.cluster.start(1);
    run.heal();
    assert_eq!(run.steps_to_new_leader(), LEASE_STEPS);
}

#[test]
fn a_follower_that_notices_late_delays_the_election_only_that_long() {
    for late in 1..12 {
        let mut run = Run::new(3, 5);
        run.cluster.crash(1, 0);
        run.report(&[2], 1, true);
        run.pass(late);
        assert_eq!(run.cluster.history.term(), run.term, "member 3 still holds the lease");
        run.report(&[3], 1, true);
        assert!((LEASE_STEPS..=LEASE_STEPS + 1).contains(&run.steps_to_new_leader()));
    }
}

#[test]
fn pre_votes_that_cross_on_a_slow_network_do_not_split_the_vote() {
    for voters in [3, 5] {
        let mut run = Run::new(voters, 6);
        run.kill(1);
        while run.cluster.leader().is_none() {
            assert!(run.steps < TIMEOUT - TICK, "no early election");
            // Each message takes up to three steps.
            (0..3).for_each(|_| run.step());
            (0..run.cluster.wire.len()).for_each(|_| run.cluster.deliver(0));
        }
        assert_eq!(run.cluster.history.term(), run.term + 1);
    }
}

#[test]
fn a_failed_election_is_repeated_before_the_timeout() {
    let mut run = Run::new(3, 7);
    run.kill(1);
    run.pass(LEASE_STEPS);
    run.step();
    while run.cluster.wire[0].r#type() != MessageType::MsgVote {
        run.cluster.deliver(0);
    }
    run.cluster.wire.clear();
    assert!(run.steps_to_new_leader() < TIMEOUT / 2);
}

#[test]
fn a_silent_leader_is_replaced_after_the_election_timeout() {
    for voters in [3, 5] {
        let mut run = Run::new(voters, 8);
        run.cluster.isolate(1);
        assert!(run.steps_to_new_leader() >= TIMEOUT);
    }
}

/// Members without a report behave like stock etcd.
#[test]
fn a_minority_with_evidence_neither_hastens_nor_delays_the_election() {
    for (voters, informed) in [(3, vec![2]), (3, vec![3]), (5, vec![2, 4])] {
        for seed in 0..10 {
            let mut run = Run::new(voters, seed);
            run.cluster.crash(1, 0);
            run.report(&informed, 1, true);
            run.pass(TIMEOUT - 1);
            assert_eq!(run.cluster.history.term(), run.term);
            for id in run.followers() {
                let owner = run.cluster.members[&id].owner.as_ref().expect("it runs");
                assert_eq!(owner.raw.raft.election_elapsed, ELECTION_TICKS - 1, "member {id}");
            }
            run.steps_to_new_leader();
        }
    }
}

#[test]
fn followers_with_refused_connections_keep_a_leader_that_reaches_them() {
    for (voters, refused) in [(3, vec![2]), (3, vec![2, 3]), (5, vec![2, 3, 4, 5])] {
        let mut run = Run::new(voters, 9);
        run.report(&refused, 1, true);
        run.cluster.settle();
        assert!(run.status(2).has_responsive_leader(), "the probe needs no tick");
        // The refusals continue, but they no longer count when the leader stalls.
        run.cluster.isolate(1);
        run.pass(TIMEOUT / 2);
        run.assert_undisturbed();
    }
}

#[test]
fn a_heartbeat_ends_the_suspicion_if_all_probes_are_lost() {
    for phase in 0..TICK {
        let mut run = Run::new(3, 10);
        run.pass(phase);
        run.cluster.cut.extend([(2, 1), (3, 1)]);
        run.report(&[2, 3], 1, true);
        run.pass(3 * TICK);
        run.assert_undisturbed();
    }
}

#[test]
fn a_partitioned_minority_does_not_depose_the_leader() {
    for (voters, minority) in [(3, vec![2]), (3, vec![3]), (5, vec![2, 3])] {
        for steps in [LEASE_STEPS + 3, 5 * TIMEOUT] {
            let mut run = Run::new(voters, 11);
            run.cut_from_leader(&minority);
            run.pass(steps);
            assert_eq!(run.status(minority[0]).leader, None);
            run.assert_undisturbed();
        }
    }
}

#[test]
fn flapping_links_do_not_depose_the_leader() {
    for voters in [3, 5] {
        for down in 1..3 * TICK {
            let mut run = Run::new(voters, 12);
            for id in run.followers().repeat(4) {
                run.cut_from_leader(&[id]);
                run.pass(down);
                run.heal();
                run.pass(TICK);
            }
            run.assert_undisturbed();
        }
    }
}

#[test]
fn a_short_outage_of_all_the_leaders_links_does_not_depose_it() {
    for voters in [3, 5] {
        let mut run = Run::new(voters, 13);
        for _ in 0..10 {
            run.cut_from_leader(&run.followers());
            run.pass(LEASE_STEPS - 1);
            run.heal();
            run.pass(2);
        }
        run.assert_undisturbed();
    }
}

#[test]
fn a_restart_of_a_proxy_for_all_members_does_not_depose_the_leader() {
    for voters in [3, 5] {
        let mut run = Run::new(voters, 14);
        for id in run.cluster.ids() {
            run.cluster.isolate(id);
            run.report(&run.cluster.ids(), id, true);
        }
        run.pass(3 * TICK);
        // The followers reconnect to each other first.
        run.heal();
        run.cluster.isolate(1);
        run.pass(3 * TICK);
        run.assert_undisturbed();
    }
}

#[test]
fn without_pre_vote_refusals_change_nothing() {
    let mut run = Run::new(3, 15);
    for id in run.cluster.ids() {
        let member = run.cluster.members.get_mut(&id).expect("a member");
        member.owner.as_mut().expect("it runs").raw.raft.pre_vote = false;
    }
    run.cut_from_leader(&[2]);
    run.pass(TIMEOUT / 2);
    run.assert_undisturbed();
}

#[test]
fn a_learner_suspects_the_leader_but_never_campaigns() {
    let mut run = Run::new(3, 16);
    run.cluster.propose_change(1, ConfChangeType::ConfChangeAddLearnerNode, 4);
    run.cluster.join(4);
    run.pass(2 * TICK);
    run.cut_from_leader(&[4]);
    run.pass(TIMEOUT / 2);
    assert_eq!(run.status(4).suspected_term, Some(Term::new(run.term)));
    assert_eq!(run.cluster.members[&4].role(), Some(StateRole::Follower));
    run.assert_undisturbed();
}
