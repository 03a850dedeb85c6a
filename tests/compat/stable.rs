//! Golden files of every release since 1.0.0: rebuild kits, certificate records and audit logs.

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

const RELEASES: [Golden; 4] =
    [Golden("a4f8a3e"), Golden("70d7c81"), Golden("c9e29d8"), Golden("f80feda")];
pub(super) const OFFLINE_KEY: &str = "production/offline.key";

fn text(golden: Golden, file: &str) -> String {
    fs::read_to_string(golden.path(file)).expect(file)
}

pub(super) fn keyring(golden: Golden, file: &str) -> Keyring {
    Keyring::load(&RealDisk, &golden.path(file), &[]).unwrap()
}

/// Reads the kit of the only cluster in a backup destination, and asserts that no field is lost.
pub(super) fn read_kit(golden: Golden, destination: &str, key: &str) -> RebuildKit {
    let destination = golden.path(destination);
    let file = fs::read(items(&destination, |_| true)[0].join(KIT_FILE)).unwrap();
    let stored: serde_json::Value =
        serde_json::from_slice(&keyring(golden, key).decrypt_bytes(&file).unwrap()).unwrap();
    let [cluster, uuid] = ["cluster", "uuid"].map(|name| stored[name].as_str().unwrap());
    let store = Store::new(Arc::new(RealDisk), &destination, cluster, uuid);
    let kit = store.with_keyring(keyring(golden, key)).read_kit().unwrap().unwrap();
    added(&stored, &serde_json::to_value(&kit).unwrap(), "");
    kit
}

#[test]
fn rebuild_kits_are_read_completely() {
    for golden in RELEASES {
        let kit = read_kit(golden, "production/off-host", OFFLINE_KEY);
        let trust = golden.state_of("production").trust;
        assert_eq!((kit.issuers, kit.revoked, kit.ca), (trust.issuers, trust.revoked, trust.ca));
        assert_eq!(kit.issued, Vec::from_iter(trust.issued.into_values()));
        assert_eq!(kit.ca_bundle, text(golden, "production/pki/ca/ca.pem"));
        let spec = spec::parse(kit.spec_source.as_ref(), &kit.spec).unwrap().spec;
        assert_eq!(spec.nodes.len(), 2);

        let without_tls = read_kit(golden, "backups/encrypted", "backups/backup.key");
        assert_eq!((&*without_tls.cluster, without_tls.ca), ("shop", None));
    }
}

#[test]
fn the_offline_key_recovers_the_ca_and_the_secrets_of_the_hosts() {
    for (golden, key) in RELEASES.into_iter().zip(["5l8gkkqt", "20f84xqj", "hkcsvtqs", "qhkmkeqn"])
    {
        let kit = read_kit(golden, "production/off-host", OFFLINE_KEY);
        let archive = CaArchive::decrypt(&kit.ca.unwrap(), &keyring(golden, OFFLINE_KEY)).unwrap();
        let pki = tempfile::tempdir().unwrap();
        archive.write_back(&open(golden, pki.path()), Hosts::Lost).unwrap();
        for file in [
            "ca/ca.pem",
            "ca/ca-key.pem",
            "ca/issued.json",
            &format!("host-files/etc/etcd-manager/backup-{key}.key"),
        ] {
            let recovered = fs::read_to_string(pki.path().join(file)).expect(file);
            assert_eq!(recovered, text(golden, &format!("production/pki/{file}")), "{file}");
        }
    }
}

#[test]
fn certificate_records_are_written_the_same_and_match_the_control_log() {
    for golden in RELEASES {
        let pki = golden.copy_of("production/pki");
        let store = open(golden, pki.path());
        let ledger = store.ledger().unwrap();
        assert!(ledger.is_complete());
        assert!(ledger.is_revoked(&certificate(golden, "production/revoked-operator/client.pem")));
        let registered = golden.state_of("production").trust.issued;
        for holder in ["admin", "app", "viewer"] {
            let record = ledger.unrevoked().find(|it| it.holder == holder).expect(holder);
            assert_eq!(registered.get(&record.serial), Some(record));
        }
        store.save_ledger(&ledger).unwrap();
        for file in ["ca/issued.json", "origin.json"] {
            let written = fs::read_to_string(pki.path().join(file)).unwrap();
            assert_eq!(written, text(golden, &format!("production/pki/{file}")), "{file}");
        }
    }
}

#[test]
fn audit_records_are_written_with_the_same_bytes() {
    for golden in RELEASES {
        let mut found = BTreeSet::new();
        for directory in items(&golden.path("production/audit"), |_| true) {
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
}
