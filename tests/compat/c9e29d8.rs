//! The control entries, job records and stored binaries of release c9e29d8. `testdata/README.md` names
//! the tests of its other golden files.

use std::{path::Path, sync::Arc};

use backup::{Manifest, Store};
use disk::RealDisk;

use crate::golden::{Golden, items, read_only_file};

const GOLDEN: Golden = Golden("c9e29d8");

/// The kinds of entries in the logs, by the version that they were written with.
const KINDS: &[(u32, &str)] = &[
    (
        1,
        "goal/converge goal/restart goal/start goal/stop happened intent lineage-formed \
         lineage-prepared lineage-started member-seen outcome settled/reached spec",
    ),
    (
        2,
        "agent joined left order-done order/archive order/move-leader order/start order/stop \
         promoted reign",
    ),
    (3, "paused resumed"),
    (6, "trial trial-ended/kept"),
    (
        7,
        "auto-replaced goal/converge order/accept order/fence order/image order/install \
         order/stage recovery/accepted recovery/attested recovery/begin recovery/chosen \
         recovery/closed recovery/installed recovery/open recovery/staged",
    ),
    (8, "adopted"),
    (9, "backup/taken backup/verified recovery/begin"),
    (
        12,
        "divergence/examined divergence/found divergence/resolved recovery/flushed \
         recovery/salvaged recovery/verified",
    ),
    (13, "trust/host-removed trust/issuer"),
    (14, "order/convert recovery/attested recovery/imaged spec"),
    (15, "accounts auth-awaited defragmentation trust/holder-revoked trust/registered"),
    (16, "trust/ca-stored"),
    (17, "drain/advance drain/lock"),
    (18, "hung-restart"),
    (19, "recovery/begin spec"),
];

#[test]
fn entries_are_written_with_the_same_bytes() {
    GOLDEN.assert_entries(&["production", "stock", "limits"], KINDS);
}

#[test]
fn the_state_has_the_ceiling_of_its_restore() {
    let state = GOLDEN.state_of("limits");
    assert!(state.recoveries[0].request.revision_ceiling() > Some(5_000_000_000_000));
}

#[test]
fn job_records_are_read_completely() {
    let directory = items(&GOLDEN.path("backups/job"), |_| true).remove(0);
    for (revision, keys) in [(21, 20), (22, 0)] {
        let manifest: Manifest = read_only_file(&directory, &format!("-r{revision}.json"));
        let job = manifest.unmanaged.unwrap().job.unwrap();
        assert_eq!((&*job.owner, job.epoch_cause.is_some()), ("hourly", keys == 0));
        assert_eq!(job.files.map(|it| (it.count, it.is_complete)), Some((1, true)));
        assert_eq!(serde_json::to_value(job.sample).unwrap()["keys"], keys);
    }
}

#[test]
fn the_stored_binary_is_found_by_its_path_and_matches_its_digest() {
    let store = Store::new(Arc::new(RealDisk), &GOLDEN.path("backups/binary"), "shop", "fd3160f4");
    let path = Path::new("/srv/bin/small-etcd");
    let [digest] = &store.binaries(path).unwrap()[..] else { panic!("one copy is stored") };
    assert!(store.read_binary(path, digest).unwrap().starts_with(b"\x7fELF"));
}
