//! Tests of the manager's CA.

use std::os::unix::fs::PermissionsExt;

use disk::RealDisk;

use super::*;
use crate::authority::{BUNDLE_FILE, KEY_FILE};

#[test]
fn a_ca_is_saved_privately_and_loaded_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pki");
    let authority = Authority::create("c1", now()).unwrap();
    authority.save(&RealDisk, &path).unwrap();
    for file in [KEY_FILE, BUNDLE_FILE] {
        let mode = fs::metadata(path.join(file)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o600, "{file}");
    }
    let found = Authority::load(&path).unwrap();
    assert_eq!(found.bundle(), authority.bundle());
    let other = Authority::create("c2", now()).unwrap();
    put(&path.join(BUNDLE_FILE), &other.bundle());
    let error = Authority::load(&path).unwrap_err();
    assert!(matches!(error, TlsError::KeyMismatch { .. }), "{error}");
}

#[test]
fn roles_hosts_names_and_times_are_in_the_certificate() {
    let pki = Pki::new();
    let read = |files: &CertificateFiles| authority::inspect(&files.certificate).unwrap().remove(0);
    let agent =
        read(&pki.issue("h1", &["h1.example", "10.0.0.1"], Purpose::Agent("h1".to_owned())));
    assert_eq!((agent.role(), agent.host()), (Some(Role::Agent), Some("h1")));
    assert_eq!((agent.dns.as_slice(), agent.ips.len()), (&["h1.example".to_owned()][..], 1));
    assert!(agent.not_before < now() - Duration::from_secs(3000) && agent.not_after > now());
    assert!(agent.renew_at() > agent.not_before && agent.renew_at() < agent.not_after);
    assert!(!agent.is_authority);
    for role in [Role::Reader, Role::Operator] {
        let person = read(&pki.issue("p", &[], Purpose::Person(role)));
        assert_eq!((person.role(), person.host()), (Some(role), None));
    }
    let peer = read(&pki.issue("n1", &["n1.example"], Purpose::Peer));
    assert_eq!((peer.role(), peer.host()), (None, None));
    let authority = authority::inspect(&pki.bundle()).unwrap().remove(0);
    assert!(authority.is_authority && authority.common_name == "test");
}

#[test]
fn an_ambiguous_role_is_ignored() {
    let certificate = |uris: &[&str]| {
        let pki = Pki::new();
        let files = pki.issue("x", &[], Purpose::Peer);
        let mut read = authority::inspect(&files.certificate).unwrap().remove(0);
        read.uris = uris.iter().map(|uri| (*uri).to_owned()).collect();
        read
    };
    let (agent, reader) = ("urn:etcd-manager:role:agent", "urn:etcd-manager:role:reader");
    assert_eq!(certificate(&["https://x", agent]).role(), Some(Role::Agent));
    assert_eq!(certificate(&[agent, reader]).role(), None);
    assert_eq!(certificate(&["urn:etcd-manager:role:root"]).role(), None);
    assert_eq!(certificate(&["urn:etcd-manager:host:a", "urn:etcd-manager:host:b"]).host(), None);
}

#[tokio::test]
async fn both_cas_are_trusted_during_a_rotation() {
    let mut pki = Pki::new();
    let server = pki.server();
    let old = pki.client(Some(pki.issue("old", &[], Purpose::Client)));
    pki.authority = pki.authority.succeed("next", now()).unwrap();
    assert_eq!(pki.authority.older(), 1);
    put(&pki.bundle(), &pki.authority.bundle());
    let new = pki.client(Some(pki.issue("new", &[], Purpose::Client)));
    meet(&server, &old, "127.0.0.1").await.0.unwrap();
    meet(&server, &new, "127.0.0.1").await.0.unwrap();
    // Finish the rotation once the server presents a certificate from the new CA.
    pki.issue("server", &["127.0.0.1"], Purpose::Server);
    pki.authority.drop_older();
    put(&pki.bundle(), &pki.authority.bundle());
    meet(&server, &new, "127.0.0.1").await.0.unwrap();
    meet(&server, &old, "127.0.0.1").await.0.unwrap_err();
}

#[test]
fn a_self_signed_certificate_is_made_once_and_again_when_it_expired() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fixtures/client");
    let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
    let ensure = |at| self_signed::ensure(&RealDisk, &path, &hosts, 1, at).unwrap();
    let files = ensure(now());
    let read = || authority::inspect(&files.certificate).unwrap().remove(0);
    let first = read();
    assert_eq!(first.ips.len() + first.dns.len(), 2);
    assert!(first.subject.contains("O=etcd"), "{}", first.subject);
    assert_eq!(fs::metadata(&files.key).unwrap().permissions().mode() & 0o777, 0o600);
    ensure(now());
    assert_eq!(read(), first);
    ensure(now() + Duration::from_secs(366 * 24 * 3600));
    assert_ne!(read(), first);
    let none = self_signed::ensure(&RealDisk, &path, &hosts, 0, now()).unwrap_err();
    assert!(none.to_string().contains("selfSignedCertValidity"));
}

#[test]
fn of_two_common_names_the_last_counts() {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "Users");
    params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), "ann");
    let signed = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    let parsed = Certificate::parse(signed.der()).unwrap();
    assert_eq!((&*parsed.subject, &*parsed.common_name), ("CN=Users, CN=ann", "ann"));
}
