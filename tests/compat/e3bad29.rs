//! Golden files of release e3bad29: control logs, recovery records and backup manifests.
//! `tests/it/released/backups.rs` restores its backups and deltas.

use std::path::PathBuf;

use backup::{Manifest, Verified};
use control::{AbandonedGroup, ControlMark, LocalAgent, recovery::Phase};
use lineage::{Configuration, Fence, HighWater, Hold, Loss, Reservation, VoterReport};
use records::RecordHeader;

use crate::{
    golden::{Golden, items, read_only_file},
    round_trip,
};

const LOGS: [&str; 5] = ["adopted", "restored", "split-earlier", "split-later", "three-hosts"];

/// Every kind of entry that the release writes, by the version that it was written with.
const KINDS: [(u32, &str); 11] = [
    (
        1,
        "goal/converge goal/restart goal/start goal/stop happened intent lineage-formed \
         lineage-prepared lineage-started member-seen outcome settled/failed settled/held \
         settled/reached settled/refused spec",
    ),
    (
        2,
        "agent joined left order-done order/archive order/move-leader order/start order/stop \
         promoted reign settled/deferred",
    ),
    (3, "order/hook order/start paused resumed settled/postponed"),
    (4, "goal/destroy lineage-ended put-away spec"),
    (5, "order-done order/move spec"),
    (
        6,
        "settled/failed trial trial-ended/failed trial-ended/kept trial-ended/taken-back \
         trial-ended/void",
    ),
    (
        7,
        "auto-replaced epoch-used goal/converge group-given-up order/accept order/fence \
         order/image order/install order/stage recovery/abort recovery/accepted recovery/attested \
         recovery/begin recovery/chosen recovery/closed recovery/imaged recovery/installed \
         recovery/open recovery/silent recovery/staged recovery/told spec",
    ),
    (8, "adopted released"),
    (9, "backup/failed backup/taken backup/verified recovery/begin spec"),
    (10, "restore-awaited spec"),
    (11, "spec"),
];

const GOLDEN: Golden = Golden("e3bad29");

#[test]
fn every_kind_of_entry_is_written_with_the_same_bytes() {
    GOLDEN.assert_entries(&LOGS, &KINDS);
}

#[test]
fn replaying_the_log_gives_the_state_in_the_snapshot() {
    GOLDEN.assert_replay("three-hosts");
}

#[test]
fn the_state_of_three_hosts_has_its_recoveries_backups_and_members() {
    let state = GOLDEN.state_of("three-hosts");
    assert_eq!(state.entry_version, 11);
    let [aborted, closed] = &state.recoveries[..] else { panic!("{:?}", state.recoveries) };
    assert_eq!((aborted.phase, closed.phase), (Phase::Aborted, Phase::Closed));
    assert!(aborted.timeline.iter().any(|line| line.text.contains("n15 gives no image")));
    assert_eq!(closed.choice().map(|choice| choice.seed), closed.member_of("n15"));
    assert!(matches!(closed.chosen.as_ref().unwrap().loss, Loss::AtMost { .. }));
    assert!(matches!(
        closed.reports[&closed.member_of("n17").unwrap()],
        VoterReport::Unreachable { .. }
    ));
    assert_eq!(closed.built.keys().collect::<Vec<_>>(), ["n15", "n16"]);
    assert_eq!(state.lineage.unwrap().lineage.epoch.get(), 3);
    assert_eq!(state.replaced.iter().map(|member| &member.node).collect::<Vec<_>>(), ["n16"]);
    assert_eq!(state.nodes["n17"].data_dir.as_deref(), Some("/srv/three/moved/n17"));
    let backups = state.backup.unwrap();
    let (taken, verified) = (backups.taken.unwrap().0, backups.verified.unwrap().0);
    assert!(taken.id == verified && taken.id.ends_with("-e3-r3000000000"), "{taken:?} {verified}");
}

#[test]
fn released_and_destroyed_clusters_stay_unmanaged() {
    let released = GOLDEN.state_of("adopted");
    assert_eq!((released.entry_version, released.lineage), (8, None));
    let destroyed = GOLDEN.state_of("restored");
    assert_eq!((destroyed.awaits_restore, destroyed.lineage), (false, None));
    let record = destroyed.destroyed.unwrap();
    assert_eq!((record.cluster.as_str(), record.epoch), ("copy", 2));
}

#[test]
fn both_sides_of_a_split_remember_it() {
    let later = GOLDEN.state_of("split-later");
    let abandoned: AbandonedGroup = round_trip(&GOLDEN.path("transient/given-up-1"));
    assert_eq!(later.group.former, [abandoned.group].into());
    let [recovery] = &later.recoveries[..] else { panic!("{:?}", later.recoveries) };
    let confirmed_lost = ["n16", "n17"].map(|node| recovery.member_of(node).unwrap());
    assert_eq!(recovery.request.confirmed, confirmed_lost.into());
    assert_eq!(recovery.chosen.as_ref().unwrap().loss, Loss::Unknown);
    let earlier = GOLDEN.state_of("split-earlier");
    assert_eq!(earlier.next_epoch().get(), 3, "the other side has used epoch 2");
    assert_eq!(earlier.lineage.unwrap().lineage.epoch.get(), 1);
    for log in ["split-earlier", "split-later", "three-hosts"] {
        round_trip::<LocalAgent>(&GOLDEN.path("control").join(log).join("seat"));
    }
}

#[test]
fn node_records_before_and_after_a_recovery_are_written_the_same() {
    let cluster = GOLDEN.state_of("three-hosts").lineage.unwrap().lineage.uuid.to_string();
    let archived = items(&GOLDEN.path("records/archive").join(&cluster), |_| true).remove(0);
    for (record, epoch) in [(archived, 1), (GOLDEN.path("records").join(&cluster).join("n15"), 3)] {
        let header: RecordHeader = round_trip(&record.join("charter"));
        assert_eq!((header.node.as_str(), header.identity.epoch.get()), ("n15", epoch));
        assert_eq!(round_trip::<Fence>(&record.join("fence")).cluster.to_string(), cluster);
        let configurations: Vec<Configuration> = round_trip(&record.join("configurations"));
        assert_eq!(configurations.last().map(|newest| newest.voters.len()), Some(3));
        round_trip::<Reservation>(&record.join("reservation"));
        round_trip::<HighWater>(&record.join("mark"));
    }
    round_trip::<ControlMark>(&GOLDEN.path("records/control-10.0.34.15"));
}

#[test]
fn fences_in_each_phase_of_a_recovery_are_written_the_same() {
    let describe = |file: &PathBuf| {
        let fence: Fence = round_trip(file);
        let hold = match &fence.hold {
            Hold::Free => "free".to_owned(),
            Hold::Promised => "promised".to_owned(),
            Hold::Accepted(accepted) => format!("accepted {}", accepted.choice.lineage.token),
        };
        format!("epoch {}: {hold}", fence.lineage.get())
    };
    let files = items(&GOLDEN.path("transient"), |name| name.starts_with("fence-"));
    let expected = [
        "epoch 1: free",
        "epoch 1: promised",
        "epoch 1: accepted shop-2",
        "epoch 1: free",
        "epoch 1: promised",
        "epoch 1: accepted shop-3",
        "epoch 3: free",
    ];
    assert_eq!(files.iter().map(describe).collect::<Vec<_>>(), expected);
}

#[test]
fn backup_manifests_are_read_completely() {
    for (name, schema, recipients) in [("plain", 1, 0), ("encrypted", 2, 1)] {
        let directory = items(&GOLDEN.path("backups").join(name), |_| true).remove(0);
        let manifest: Manifest = read_only_file(&directory, "-r6.json");
        assert_eq!((manifest.schema, manifest.recipients.len()), (schema, recipients));
        assert_eq!((manifest.cluster.as_str(), manifest.keys), ("shop", Some(5)));
        assert_eq!((manifest.facts.revision, manifest.facts.leases), (6, 2));
        assert_eq!(read_only_file::<Verified>(&directory, ".verified.json").fault, None);
    }
}
