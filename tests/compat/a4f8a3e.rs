//! The control entries, rebuild kits, certificate records and audit logs of release a4f8a3e.
//! `production.rs` and `tests/it/released` read its other golden files.

use std::{collections::BTreeSet, fs, sync::Arc};

use agent::audit::{Record, files};
use backup::{KIT_FILE, Keyring, RebuildKit, Store};
use disk::RealDisk;
use ops::ca_archive::{CaArchive, Hosts};

use crate::{
    added,
    golden::{Golden, items},
    production::{certificate, open},
};

const GOLDEN: Golden = Golden("a4f8a3e");
const OFFLINE_KEY: &str = "production/offline.key";

/// The kinds of entries in the logs, by the version that they are written with.
const KINDS: &[(u32, &str)] = &[
    (
        1,
        "goal/converge goal/restart goal/stop happened intent lineage-formed lineage-prepared \
         lineage-started member-seen outcome settled/reached",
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
    (16, "spec trust/ca-stored"),
    (17, "drain/advance drain/lock spec"),
];

fn text(file: &str) -> String {
    fs::read_to_string(GOLDEN.path(file)).expect(file)
}

fn keyring(file: &str) -> Keyring {
    Keyring::load(&RealDisk, &GOLDEN.path(file), &[]).unwrap()
}

/// Reads the kit of the only cluster in a backup destination, and asserts that no field is lost.
fn read_kit(destination: &str, key: &str) -> RebuildKit {
    let destination = GOLDEN.path(destination);
    let file = fs::read(items(&destination, |_| true)[0].join(KIT_FILE)).unwrap();
    let stored: serde_json::Value =
        serde_json::from_slice(&keyring(key).decrypt_bytes(&file).unwrap()).unwrap();
    let [cluster, uuid] = ["cluster", "uuid"].map(|name| stored[name].as_str().unwrap());
    let store = Store::new(Arc::new(RealDisk), &destination, cluster, uuid);
    let kit = store.with_keyring(keyring(key)).read_kit().unwrap().unwrap();
    added(&stored, &serde_json::to_value(&kit).unwrap(), "");
    kit
}

#[test]
fn entries_are_written_with_the_same_bytes_and_version() {
    GOLDEN.assert_entries(&["production", "stock"], KINDS);
}

#[test]
fn rebuild_kits_are_read_completely() {
    let kit = read_kit("production/off-host", OFFLINE_KEY);
    let trust = GOLDEN.state_of("production").trust;
    assert_eq!((kit.issuers, kit.revoked, kit.ca), (trust.issuers, trust.revoked, trust.ca));
    assert_eq!(kit.issued, Vec::from_iter(trust.issued.into_values()));
    assert_eq!(kit.ca_bundle, text("production/pki/ca/ca.pem"));
    let spec = spec::parse(kit.spec_source.as_ref(), &kit.spec).unwrap().spec;
    assert_eq!((spec.nodes.len(), spec.entry_version), (2, 17));

    let without_tls = read_kit("backups/encrypted", "backups/backup.key");
    assert_eq!((&*without_tls.cluster, without_tls.ca), ("shop", None));
}

#[test]
fn the_offline_key_recovers_the_ca_and_the_secrets_of_the_hosts() {
    let kit = read_kit("production/off-host", OFFLINE_KEY);
    let archive = CaArchive::decrypt(&kit.ca.unwrap(), &keyring(OFFLINE_KEY)).unwrap();
    let pki = tempfile::tempdir().unwrap();
    archive.write_back(&open(GOLDEN, pki.path()), Hosts::Lost).unwrap();
    for file in [
        "ca/ca.pem",
        "ca/ca-key.pem",
        "ca/issued.json",
        "host-files/etc/etcd-manager/backup-5l8gkkqt.key",
    ] {
        let recovered = fs::read_to_string(pki.path().join(file)).expect(file);
        assert_eq!(recovered, text(&format!("production/pki/{file}")), "{file}");
    }
}

#[test]
fn certificate_records_are_written_the_same_and_match_the_control_log() {
    let pki = GOLDEN.copy_of("production/pki");
    let store = open(GOLDEN, pki.path());
    let ledger = store.ledger().unwrap();
    assert!(ledger.is_complete());
    assert!(ledger.is_revoked(&certificate(GOLDEN, "production/revoked-operator/client.pem")));
    let registered = GOLDEN.state_of("production").trust.issued;
    for holder in ["admin", "app", "viewer"] {
        let record = ledger.unrevoked().find(|it| it.holder == holder).expect(holder);
        assert_eq!(registered.get(&record.serial), Some(record));
    }
    store.save_ledger(&ledger).unwrap();
    for file in ["ca/issued.json", "origin.json"] {
        let written = fs::read_to_string(pki.path().join(file)).unwrap();
        assert_eq!(written, text(&format!("production/pki/{file}")), "{file}");
    }
}

#[test]
fn audit_records_are_written_with_the_same_bytes() {
    let mut found = BTreeSet::new();
    for directory in items(&GOLDEN.path("production/audit"), |_| true) {
        let lines = files::read_all(&directory).unwrap();
        for line in lines.lines().filter(|line| !line.is_empty()) {
            let record: Record = serde_json::from_str(line).expect(line);
            assert_eq!(serde_json::to_string(&record).unwrap(), line);
            found.insert(format!("{} {}", record.operation, record.outcome));
        }
    }
    // These come from an agent's two files and from the workstation's.
    for expected in ["apply started", "restore done", "pause denied", "pki-revoke done"] {
        assert!(found.contains(expected), "{expected}: {found:?}");
    }
}
