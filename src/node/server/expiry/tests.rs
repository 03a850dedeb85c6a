//! Tests of lease expiry with a simulated clock.

use std::path::Path;

use backend::{Backend, Options};
use base::{ClusterId, MemberId};
use disk::sim::SimDisk;
use prost::Message;
use state::{LeaseOptions, Machine, MachineOptions};
use wire::{
    etcdserverpb::{
        InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest,
        LeaseRevokeRequest,
    },
    raftpb::Entry,
};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const GRACE: Duration = Duration::from_secs(1);

/// A member that applies entries and passes lease changes to its `Expiry`.
struct World {
    machine: Machine,
    expiry: Expiry,
    index: u64,
    now: Instant,
}

/// An empty state machine on an in-memory disk.
pub(crate) fn machine() -> Machine {
    let disk: Arc<dyn disk::Disk> = Arc::new(SimDisk::new());
    let options = Options { flush_interval: Duration::from_secs(3600), ..Options::default() };
    let backend = Backend::open(disk, Path::new("state.redb"), options).unwrap();
    let options = MachineOptions {
        member: MemberId::new(1),
        cluster: ClusterId::new(2),
        quota_bytes: -1,
        bcrypt_cost: 4,
        leases: LeaseOptions::default(),
    };
    Machine::open(backend, options).unwrap()
}

/// Wraps a request in a log entry.
pub(crate) fn entry(index: u64, request: &InternalRaftRequest) -> Entry {
    let request = InternalRaftRequest { id: index, ..request.clone() };
    Entry { term: 1, index, data: Some(request.encode_to_vec().into()), ..Default::default() }
}

impl World {
    #[expect(clippy::disallowed_methods, reason = "any instant to begin with")]
    fn new(checkpoints: bool) -> Self {
        let machine = machine();
        let expiry = Expiry::new(&machine.lessor, checkpoints);
        Self { machine, expiry, index: 0, now: Instant::now() }
    }

    fn apply(&mut self, request: &InternalRaftRequest) {
        self.index += 1;
        let entry = entry(self.index, request);
        for change in self.machine.apply(&entry, &|_| true).unwrap().leases {
            self.expiry.follow(change, self.now);
        }
    }

    fn grant(&mut self, id: i64, ttl: i64) {
        let lease_grant = Some(LeaseGrantRequest { id, ttl });
        self.apply(&InternalRaftRequest { lease_grant, ..Default::default() });
    }

    fn revoke(&mut self, id: i64) {
        let lease_revoke = Some(LeaseRevokeRequest { id });
        self.apply(&InternalRaftRequest { lease_revoke, ..Default::default() });
    }

    fn note(&mut self, id: i64, remaining_ttl: i64) {
        let checkpoints = vec![LeaseCheckpoint { id, remaining_ttl }];
        let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
        self.apply(&InternalRaftRequest { lease_checkpoint, ..Default::default() });
    }

    fn lead(&mut self, term: u64) {
        self.expiry.follow_leadership(|| Some(term), self.now, GRACE);
    }

    fn ended(&self) -> Vec<i64> {
        self.expiry.ended(self.now, 10)
    }

    fn renew(&self, id: i64) -> Renewal {
        self.expiry.renew(id, self.now)
    }
}

#[test]
fn lease_expires_after_its_ttl_and_renewal_resets_it() {
    let mut world = World::new(false);
    world.lead(1);
    world.grant(7, 10);
    world.grant(8, 5);
    world.now += 4 * SECOND;
    assert_eq!(world.renew(8), Renewal::Renewed { ttl: 5, noted: false });
    assert_eq!(world.expiry.remaining(7, world.now), Some(Some(6 * SECOND)));
    world.now += 4 * SECOND;
    assert!(world.ended().is_empty());
    world.now += 2 * SECOND;
    assert_eq!(world.ended(), [8, 7]);
    assert_eq!(world.renew(7), Renewal::Ended);
    assert_eq!(world.expiry.remaining(7, world.now), Some(Some(Duration::ZERO)));
    world.revoke(7);
    assert_eq!((world.renew(7), world.ended()), (Renewal::Unknown, vec![8]));
    assert_eq!(world.expiry.remaining(7, world.now), Some(None));
}

#[test]
fn new_leader_resets_leases_to_ttl_plus_grace() {
    let mut world = World::new(false);
    world.grant(7, 10);
    assert_eq!(world.renew(7), Renewal::NotPrimary);
    assert_eq!(world.expiry.remaining(7, world.now), None);
    world.now += 60 * SECOND;
    assert!(world.ended().is_empty(), "it does not lead");
    world.lead(2);
    world.now += 10 * SECOND;
    assert!(world.ended().is_empty());
    world.lead(2);
    world.now += GRACE;
    assert_eq!(world.ended(), [7], "the same term keeps the deadline");
    world.lead(3);
    assert!(world.ended().is_empty(), "a new term resets the deadline");
    world.expiry.follow_leadership(|| None, world.now, GRACE);
    assert_eq!(world.renew(7), Renewal::NotPrimary);
}

#[test]
fn new_leader_resumes_from_checkpoints() {
    let mut world = World::new(true);
    world.lead(1);
    world.grant(7, 3600);
    world.grant(8, 200);
    assert!(world.expiry.checkpoints(world.now, 10).is_empty());
    world.now += CHECKPOINT_INTERVAL;
    assert_eq!(world.expiry.checkpoints(world.now, 10), [(7, 3300)], "8 is too short");
    world.note(7, 3300);
    world.now += CHECKPOINT_INTERVAL;
    assert_eq!(world.expiry.checkpoints(world.now, 10), [(7, 3000)]);
    world.note(7, 3000);
    world.lead(2);
    assert_eq!(world.expiry.remaining(7, world.now), Some(Some(3000 * SECOND + GRACE)));
    assert_eq!(world.renew(7), Renewal::Renewed { ttl: 3600, noted: true });
    world.note(7, 0);
    assert_eq!(world.renew(7), Renewal::Renewed { ttl: 3600, noted: false });
}

#[test]
fn no_checkpoints_without_the_flag() {
    let mut world = World::new(false);
    world.lead(1);
    world.grant(7, 3600);
    world.now += 2 * CHECKPOINT_INTERVAL;
    assert!(world.expiry.checkpoints(world.now, 10).is_empty());
}

#[test]
fn simultaneous_expiries_are_spread_out() {
    let mut world = World::new(false);
    let count = i64::try_from(3 * ENDS_PER_SECOND).unwrap();
    for id in 1..=count {
        world.grant(id, 10 + id % 2);
    }
    world.lead(1);
    world.now += 10 * SECOND + GRACE;
    let mut per_second = Vec::new();
    for _ in 0..4 {
        let due = world.expiry.ended(world.now, usize::MAX);
        per_second.push(due.len());
        for id in due {
            world.revoke(id);
        }
        world.now += SECOND;
    }
    assert_eq!(per_second, [750, 750, 750, 0]);
}

#[test]
fn maximum_and_negative_ttls_are_handled() {
    let mut world = World::new(true);
    world.lead(1);
    world.grant(7, 9_000_000_000);
    world.grant(i64::MIN, -3);
    assert_eq!(world.renew(7), Renewal::Renewed { ttl: 9_000_000_000, noted: false });
    world.now += 2 * SECOND;
    assert_eq!(world.ended(), [i64::MIN]);
}
