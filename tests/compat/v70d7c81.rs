//! The control entries, numbered rebuild kits and backups by endpoints of release 70d7c81.
//! `testdata/README.md` names the tests of its other golden files.

use std::{fs, sync::Arc};

use backup::{KIT_FILE, Manifest, Store, Verified};
use disk::{Disk, RealDisk};

use crate::{
    golden::{Golden, items, read_only_file},
    stable::{OFFLINE_KEY, keyring, read_kit},
};

const GOLDEN: Golden = Golden("70d7c81");

/// The kinds of entries in the logs, by the version that they were written with.
const KINDS: &[(u32, &str)] = &[
    (
        1,
        "goal/converge goal/restart goal/stop happened intent lineage-formed lineage-prepared \
         lineage-started member-seen outcome settled/reached spec",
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
    (18, "ejected hung-restart spec"),
];

#[test]
fn entries_are_written_with_the_same_bytes() {
    GOLDEN.assert_entries(&["production", "stock", "ejected"], KINDS);
}

#[test]
fn the_states_have_the_hung_restart_and_the_ejection() {
    assert_eq!(GOLDEN.state_of("production").hung_restarts_ms.len(), 1);
    assert!(GOLDEN.state_of("ejected").is_ejected());
}

#[test]
fn numbered_kits_are_read_in_order_and_continued() {
    let newest = read_kit(GOLDEN, "production/off-host", OFFLINE_KEY);
    let copy = GOLDEN.copy_of("production/off-host");
    let store = Store::new(Arc::new(RealDisk), copy.path(), &newest.cluster, &newest.uuid)
        .with_keyring(keyring(GOLDEN, OFFLINE_KEY));
    let times = || {
        let history = store.kits().unwrap().history(Some(&newest.uuid), usize::MAX).unwrap();
        Vec::from_iter(history.kits.iter().map(|kit| kit.written_ms))
    };
    assert_eq!(times()[0], newest.written_ms);
    RealDisk.remove_file(&store.dir().join(KIT_FILE)).unwrap();
    let recorded = times();
    assert_eq!((recorded.len(), recorded[0]), (10, newest.written_ms));
    assert!(recorded.is_sorted_by(|newer, older| newer >= older), "{recorded:?}");

    backup::Directory::claim(store.clone()).write_kit(&newest, "host").unwrap();
    assert_eq!(items(&store.dir().join("kits"), |name| name.starts_with("0000000015-")).len(), 1);
}

#[test]
fn manifests_of_backups_by_endpoints_are_read_completely() {
    let directory = items(&GOLDEN.path("backups/endpoints"), |_| true).remove(0);
    let writer =
        fs::read_to_string(GOLDEN.path("backups/endpoints-state/writer-etcd/uuid")).unwrap();
    for (revision, recipients) in [(2, 0), (3, 1)] {
        let manifest: Manifest = read_only_file(&directory, &format!("-r{revision}.json"));
        assert_eq!((&*manifest.uuid, manifest.recipients.len()), (writer.trim(), recipients));
        assert_eq!(manifest.unmanaged.unwrap().voters.len(), 1);
        let verified: Verified = read_only_file(&directory, &format!("-r{revision}.verified.json"));
        assert_eq!(verified.fault, None);
    }
}
