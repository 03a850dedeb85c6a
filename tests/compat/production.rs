//! Golden files of every release that has `init`: control logs, backup manifests, PKI directories,
//! join tokens and contexts. `tests/it/released/backups.rs` restores the backups.
//!
//! Certificates and tokens are checked at times relative to their recording, never at the present.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use agent::enrol::{Token, protocol::Application};
use backup::{Manifest, Verified};
use base::{Clock, SystemClock};
use control::{LocalAgent, recovery::Phase};
use disk::RealDisk;
use ops::{
    connect::context,
    provision::enrol::ledger::{Ledger, Rejection},
};
use pki::store::{Holder, IssueRequest, Store};
use tls::{Certificate, CertificateFiles, Usage, authority, issuer};

use crate::{
    added,
    golden::{Golden, items, read_only_file},
    round_trip,
};

const RELEASES: [Golden; 5] =
    [Golden("5c026af"), Golden("a4f8a3e"), Golden("70d7c81"), Golden("c9e29d8"), Golden("f80feda")];
const HOSTS: [&str; 3] = ["10.0.34.15", "10.0.34.16", "10.0.34.17"];
const HOST_DIR: &str = "production/host/pki/hosts/10.0.34.15";
const HOUR: Duration = Duration::from_secs(3600);

/// A clock whose wall time stands still.
#[derive(Debug)]
struct StoppedClock(SystemTime);

impl Clock for StoppedClock {
    fn now(&self) -> Instant {
        SystemClock.now()
    }

    fn wall(&self) -> SystemTime {
        self.0
    }

    fn sleep(&self, duration: Duration) {
        SystemClock.sleep(duration);
    }
}

pub(super) fn certificate(golden: Golden, file: &str) -> Certificate {
    authority::inspect(&golden.path(file)).unwrap().swap_remove(0)
}

/// An hour after `init`. A certificate is valid from an hour before it is issued.
fn recorded(golden: Golden) -> SystemTime {
    certificate(golden, "production/pki/ca/ca.pem").not_before + 2 * HOUR
}

pub(super) fn open(golden: Golden, directory: &Path) -> Store {
    Store::open(Arc::new(RealDisk), directory, &StoppedClock(recorded(golden))).unwrap()
}

/// Validates a key pair against the golden CA.
fn check(
    golden: Golden,
    directory: &Path,
    stem: &str,
    now: SystemTime,
) -> Result<Certificate, tls::TlsError> {
    let files = CertificateFiles {
        certificate: directory.join(format!("{stem}.pem")),
        key: directory.join(format!("{stem}-key.pem")),
    };
    let (usage, hosts) = match stem {
        "client" => (Usage::Client, Vec::new()),
        _ => (Usage::Both, vec![HOSTS[0].to_owned()]),
    };
    tls::check(&files, &golden.path("production/pki/ca/ca.pem"), usage, &hosts, now)
}

#[test]
fn replaying_the_log_gives_the_state_in_the_snapshot() {
    for golden in RELEASES {
        golden.assert_replay("production");
        round_trip::<LocalAgent>(&golden.path("control/production/seat"));
    }
}

#[test]
fn the_state_of_stock_etcd_has_its_repair_and_recovery() {
    for golden in RELEASES {
        let state = golden.state_of("stock");
        assert_eq!(state.entry_version, 14);
        assert_eq!(state.replaced.iter().map(|member| &member.node).collect::<Vec<_>>(), ["n3"]);
        assert!(state.divergent.is_empty(), "{:?}", state.divergent);
        let recovery = state.recoveries.last().unwrap();
        assert_eq!(recovery.phase, Phase::Closed);
        assert_eq!(recovery.salvage.as_ref().map(|salvage| salvage.revision), Some(3));
    }
}

#[test]
fn the_log_and_the_revocation_list_name_the_revoked_operator_and_the_removed_host() {
    // `extra-names` replaced the issuer of each host from 70d7c81 on.
    for (golden, replaced) in
        RELEASES.into_iter().zip([0, 0, HOSTS.len(), HOSTS.len(), HOSTS.len()])
    {
        let serial = |file: &str| base::hex(&certificate(golden, file).serial);
        let files =
            ["production/revoked-operator/client.pem", "production/removed-host/issuer.pem"];
        let trust = golden.state_of("production").trust;
        let revoked = trust.revoked;
        assert!(revoked.is_superset(&files.map(serial).into()), "{revoked:?}");
        assert_eq!(revoked.len(), files.len() + replaced);
        assert_eq!(BTreeSet::from_iter(issuer::revoked_serials(&golden.path(HOST_DIR))), revoked);
        for host in &HOSTS[..2] {
            let recorded = serial(&format!("production/pki/issuers/{host}.pem"));
            assert_eq!(trust.issuers[*host].values().collect::<Vec<_>>(), [&recorded]);
        }

        let host = golden.copy_of(HOST_DIR);
        issuer::revoke(&RealDisk, host.path(), &["0a".to_owned()], recorded(golden)).unwrap();
        let extended = BTreeSet::from_iter(issuer::revoked_serials(host.path()));
        assert!(extended.is_superset(&revoked) && extended.contains("0a"), "{extended:?}");
    }
}

#[test]
fn the_pki_directory_lists_every_certificate_and_its_ca_still_issues() {
    for golden in RELEASES {
        let pki = golden.copy_of("production/pki");
        let store = open(golden, pki.path());
        let shown = store.show().unwrap();
        let listed: Vec<_> = shown
            .certificates
            .iter()
            .map(|it| format!("{} {} {}", it.file, it.role, <&str>::from(it.state)))
            .collect();
        let expected = [
            "ca/ca.pem authority good",
            "issuers/10.0.34.15.pem issuer good",
            "issuers/10.0.34.16.pem issuer good",
            "issuers/10.0.34.17.pem issuer good",
            "people/admin/client.pem operator good",
            "people/app/client.pem client good",
            "people/viewer/client.pem reader good",
        ];
        assert_eq!(
            (shown.rotation, listed),
            (Some(pki::rotate::RotationState::Idle), expected.map(str::to_owned).to_vec())
        );
        let (name, holder) = ("new".to_owned(), Holder::Client);
        store
            .issue(&IssueRequest { name, holder, hosts: Vec::new(), lifetime: HOUR, renew: false })
            .unwrap();
        check(golden, &pki.path().join("people/new"), "client", recorded(golden)).unwrap();
    }
}

#[test]
fn a_host_uses_its_certificates_and_renews_them_after_they_have_expired() {
    for golden in RELEASES {
        let host = golden.copy_of(HOST_DIR);
        let stems = ["agent", "server", "peer", "client"];
        let later = recorded(golden) + issuer::DEFAULT_LIFETIME;
        for stem in stems {
            check(golden, host.path(), stem, recorded(golden)).expect(stem);
            let expired = check(golden, host.path(), stem, later);
            assert!(matches!(expired, Err(tls::TlsError::Expired { .. })), "{expired:?}");
        }
        issuer::renew(&RealDisk, host.path(), None, later).unwrap();
        for stem in stems {
            check(golden, host.path(), stem, later).expect(stem);
        }
    }
}

#[test]
fn a_token_enrols_its_host_once() {
    for golden in RELEASES {
        let ledger = |directory: &str| Ledger { pki: golden.path("production").join(directory) };
        let (before, after) = (ledger("pki-after-init"), ledger("pki"));
        let ca = fs::read_to_string(golden.path("production/pki/ca/ca.pem")).unwrap();
        for host in HOSTS {
            let token: Token = before.usable_token(&RealDisk, host, recorded(golden)).expect(host);
            assert_eq!(token.text(), fs::read_to_string(before.token_file(host)).unwrap().trim());
            assert_eq!((&*token.cluster, &*token.host, &token.ca), ("prod", host, &ca));
            assert_eq!(token.setup.user.as_deref(), Some("etcd"));
            let application = Application {
                host: host.to_owned(),
                token: token.secret.id(),
                request: "request".to_owned(),
                proof: token.secret.prove(host, "request"),
            };
            for (ledger, expected) in [(&before, Ok(())), (&after, Err(Rejection::Used))] {
                let record = ledger.read(&RealDisk, host).unwrap().unwrap();
                assert_eq!(record.verify(host, &application, recorded(golden)), expected);
                let stored = fs::read(ledger.pki.join(format!("enrolment/{host}.json"))).unwrap();
                let stored = serde_json::from_slice(&stored).unwrap();
                added(&stored, &serde_json::to_value(record).unwrap(), "");
            }
        }
    }
}

#[test]
fn the_files_of_init_and_join_are_read_completely() {
    for golden in RELEASES {
        let file = golden.path("production/contexts.toml");
        let contexts = context::read(&file).unwrap();
        assert_eq!(toml::to_string(&contexts).unwrap(), fs::read_to_string(file).unwrap());
        let current = contexts.current().unwrap();
        assert_eq!((&*current.name, current.agents.len()), ("prod", 2));
        assert_eq!(current.pki.as_deref(), Some(Path::new("/srv/production/pki")));

        let file = golden.path("production/cluster.toml");
        let spec = spec::parse(&file, &fs::read_to_string(&file).unwrap()).unwrap().spec;
        assert_eq!(spec.name, "prod");
        let (agent, warnings) =
            spec::agent_file::load(&golden.path("production/host/agent.toml")).unwrap();
        assert!(
            agent.host == HOSTS[0] && agent.tls.is_some() && warnings.is_empty(),
            "{warnings:?}"
        );
    }
}

#[test]
fn backup_manifests_are_read_completely() {
    for golden in RELEASES {
        for (name, schema, recipients) in
            [("plain", 1, 0), ("encrypted", 2, 1), ("v2-stock", 3, 0), ("v2-encrypted", 3, 1)]
        {
            let directory = items(&golden.path("backups").join(name), |_| true).remove(0);
            let suffix = if schema == 3 { "-r2.json" } else { "-r6.json" };
            let manifest: Manifest = read_only_file(&directory, suffix);
            assert_eq!((manifest.schema, manifest.recipients.len()), (schema, recipients));
            assert_eq!(manifest.confirmed_by, Some(vec!["n1".to_owned()]));
            assert_eq!(read_only_file::<Verified>(&directory, ".verified.json").fault, None);
        }
    }
}
