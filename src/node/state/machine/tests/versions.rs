//! Tests of the rules that depend on the cluster version.

use wire::etcdserverpb::DowngradeVersionTestRequest;

use super::*;

fn version(index: u64, ver: &str) -> Entry {
    let cluster_version_set = Some(membershippb::ClusterVersionSetRequest { ver: ver.to_owned() });
    v3(index, &InternalRaftRequest { cluster_version_set, ..Default::default() })
}

fn learner(index: u64, id: u64) -> Entry {
    let peer_urls = vec![format!("http://{id}")];
    let member = Member { id: MemberId::new(id), peer_urls, is_learner: true, ..Member::default() };
    conf(index, &change(ConfChangeType::ConfChangeAddLearnerNode, id, member.to_json()))
}

fn run(machine: &mut Machine, log: &[Entry]) {
    for entry in log {
        feed(machine, entry);
    }
    machine.finish_batch().unwrap();
    machine.align_backend().unwrap();
}

fn ids(machine: &Machine) -> Vec<u64> {
    machine.membership.members().iter().map(|member| member.id.get()).collect()
}

#[test]
fn the_storage_version_follows_the_cluster_version_and_is_not_hashed() {
    let mut machine = open(&Arc::new(SimDisk::new()));
    run(&mut machine, &[add(1, 1)]);
    let steps =
        [("3.5.0", None), ("3.7.0", Some("3.7.0")), ("3.6.0", Some("3.6.0")), ("3.5.0", None)];
    for (index, (cluster, expected)) in (2..).zip(steps) {
        feed(&mut machine, &version(index, cluster));
        machine.finish_batch().unwrap();
        let hash = machine.kv.hash_all().unwrap();
        assert!(machine.needs_alignment());
        machine.align_backend().unwrap();
        let row = machine.backend.get(Bucket::Meta, b"storageVersion").unwrap();
        assert_eq!(row.as_deref(), expected.map(str::as_bytes));
        assert_eq!(machine.kv.hash_all().unwrap(), hash);
    }
}

#[test]
fn v2_entries_are_obsolete_from_3_6_and_all_entries_at_a_downgrade() {
    let mut machine = open(&Arc::new(SimDisk::new()));
    run(&mut machine, &[add(1, 1), v2(2, "/0/version", "3.5.0"), v2(3, "/1/key", "secret")]);
    assert_eq!(machine.obsolete_through().get(), 0);
    assert_eq!(machine.v2_snapshot_to_send().unwrap(), machine.v2_snapshot().unwrap());

    run(&mut machine, &[version(4, "3.6.0"), add(5, 2), remove(6, 2)]);
    assert_eq!(machine.obsolete_through().get(), 3);
    assert!(machine.withholds_v2_content());
    let sent = machine.v2_snapshot_to_send().unwrap();
    assert!(!String::from_utf8_lossy(&sent).contains("secret"));
    assert_eq!(Roster::from_v2(&v2::Store::recover(&sent).unwrap()).unwrap(), machine.roster);

    let downgrade_version_test = Some(DowngradeVersionTestRequest::default());
    let test = InternalRaftRequest { downgrade_version_test, ..Default::default() };
    run(&mut machine, &[version(7, "3.5.0"), v3(8, &test)]);
    assert_eq!(machine.obsolete_through().get(), 7);
}

#[test]
fn a_changed_learner_limit_does_not_change_earlier_decisions() {
    let disk = Arc::new(SimDisk::new());
    let log = [
        add(1, 1),
        learner(2, 2),
        learner(3, 3),
        version(4, "3.6.0"),
        learner(5, 4),
        learner(6, 5),
    ];
    for limit in [2, 1, 5] {
        let mut machine = open(&disk).with_learners_max(limit);
        run(&mut machine, &log);
        assert_eq!(ids(&machine), [1, 2, 4], "{limit}");
        machine.backend.close().unwrap();
    }
}

#[test]
fn outdated_member_rows_are_repaired() {
    let mut machine = open(&Arc::new(SimDisk::new()));
    run(&mut machine, &[add(1, 1), add(2, 2), remove(3, 2)]);
    let stale =
        |id| Member { id: MemberId::new(id), is_learner: true, ..Member::default() }.to_json();
    machine.writer.batch.put(Bucket::Members, "1", stale(1));
    machine.writer.batch.put(Bucket::Members, "2", stale(2));
    machine.writer.batch.delete(Bucket::MembersRemoved, "2");
    run(&mut machine, &[version(4, "3.5.0")]);
    assert_eq!(Roster::from_backend(&machine.backend).unwrap(), machine.roster);
}

#[test]
fn a_restored_store_keeps_its_cluster_version_from_3_6_on() {
    let disk = Arc::new(SimDisk::new());
    let mut machine = open(&disk);
    run(&mut machine, &[add(1, 1)]);
    let tree = machine.v2_snapshot().unwrap();
    machine.writer.batch.put(Bucket::Cluster, "clusterVersion", "3.7.0");
    machine.finish_batch().unwrap();
    machine.backend.close().unwrap();
    let mut machine = open(&disk);
    machine.restore(&tree).unwrap();
    run(&mut machine, &[add(2, 2)]);
    assert_eq!(machine.membership.cluster_release(), Some(Release::V3_7));
    assert_eq!(machine.membership.storage_version(), Some(Release::V3_7));
}

#[test]
fn lease_checkpoints_are_always_persisted_from_3_6_on() {
    for (cluster, remaining_ttl) in [("3.5.0", 0), ("3.6.0", 30)] {
        let disk = Arc::new(SimDisk::new());
        let options = MachineOptions { leases: LeaseOptions::default(), ..options(-1) };
        let mut machine = Machine::open(open_backend(&disk, "state.redb"), options).unwrap();
        let lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 60 });
        let checkpoints = vec![LeaseCheckpoint { id: 7, remaining_ttl: 30 }];
        let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
        let grant = v3(2, &InternalRaftRequest { lease_grant, ..Default::default() });
        let checkpoint = v3(3, &InternalRaftRequest { lease_checkpoint, ..Default::default() });
        run(&mut machine, &[version(1, cluster), grant, checkpoint]);
        machine.backend.close().unwrap();
        assert_eq!(open(&disk).lessor.lookup(7).unwrap().remaining_ttl, remaining_ttl);
    }
}
