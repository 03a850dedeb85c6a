//! Tests of hosts' issuers: installation, renewal, scope and revocation.

use std::os::unix::fs::PermissionsExt;

use disk::RealDisk;

use super::*;
use crate::{
    issuer::{CRL_FILE, ISSUER_FILE, ISSUER_KEY_FILE},
    revoked::Revoked,
};

const HOST: &str = "10.0.0.1";
const LIFETIME: Duration = Duration::from_secs(60);

fn signed(pki: &Pki, dir: &Path, host: &str) -> String {
    let request = issuer::request(&RealDisk, dir).unwrap();
    pki.authority.sign_issuer(&request, host, &["db.example".to_owned()], now()).unwrap()
}

fn install(pki: &Pki, dir: &Path, text: &str) -> Result<(), TlsError> {
    issuer::install(&RealDisk, dir, HOST, text, &pki.authority.bundle(), LIFETIME, now())
}

fn enrolled(pki: &Pki) -> PathBuf {
    let dir = pki.path("pki/hosts").join(HOST);
    install(pki, &dir, &signed(pki, &dir, HOST)).unwrap();
    dir
}

fn files(dir: &Path, stem: &str) -> CertificateFiles {
    let (certificate, key) = (format!("{stem}.pem"), format!("{stem}-key.pem"));
    CertificateFiles { certificate: dir.join(certificate), key: dir.join(key) }
}

#[test]
fn an_installed_issuer_gives_the_host_valid_certificates_and_private_keys() {
    let pki = Pki::new();
    let dir = enrolled(&pki);
    let names = [HOST, "db.example", "localhost", "::1"].map(str::to_owned);
    let agent = check(&files(&dir, "agent"), &pki.bundle(), Usage::Both, &names, now()).unwrap();
    assert_eq!(
        (agent.role(), agent.host(), agent.lifetime()),
        (Some(Role::Agent), Some(HOST), LIFETIME)
    );
    let mode = |name: &str| fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!([ISSUER_KEY_FILE, "agent-key.pem", "peer-key.pem"].map(mode), [0o600; 3]);
    assert_eq!(["ca.pem", "peer.pem", CRL_FILE].map(mode), [0o644; 3]);
    assert_eq!([".", "..", "../.."].map(mode), [0o711; 3]);
}

/// BoringSSL rejects the whole chain otherwise.
#[test]
fn an_issuer_has_no_name_constraint_on_addresses() {
    let pki = Pki::new();
    assert!(!issuer::installed(&enrolled(&pki)).unwrap().unwrap().constrains_addresses);
    let mut params = authority::params("old", now(), LIFETIME).unwrap();
    let subnet = rcgen::CidrSubnet::from_v4_prefix([127, 0, 0, 1], 32);
    params.name_constraints = Some(rcgen::NameConstraints {
        permitted_subtrees: vec![rcgen::GeneralSubtree::IpAddress(subnet)],
        excluded_subtrees: Vec::new(),
    });
    let old = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    assert!(Certificate::parse(old.der()).unwrap().constrains_addresses);
}

#[test]
fn an_issuer_for_another_host_key_or_ca_is_refused() {
    let (pki, other) = (Pki::new(), Pki::named("other"));
    let dir = pki.path("host");
    let for_another_key = signed(&pki, &pki.path("elsewhere"), HOST);
    for text in [signed(&pki, &dir, "10.0.0.2"), signed(&other, &dir, HOST), for_another_key] {
        assert!(matches!(install(&pki, &dir, &text), Err(TlsError::IssuerRefused { .. })));
        assert_eq!(issuer::installed(&dir).unwrap(), None);
    }
}

#[test]
fn renewal_keeps_the_key_and_a_new_issuer_replaces_it() {
    let pki = Pki::new();
    let dir = enrolled(&pki);
    let key = || fs::read(dir.join("peer-key.pem")).unwrap();
    let renewed = |lifetime, at| issuer::renew(&RealDisk, &dir, lifetime, at).unwrap().len();
    let (first_key, first) = (key(), issuer::installed(&dir).unwrap().unwrap());
    assert_eq!(renewed(None, now() + LIFETIME / 4), 0);
    assert_eq!(renewed(None, now() + LIFETIME * 3 / 4), 4);
    assert_eq!(renewed(None, now() + LIFETIME * 1000), 4, "after expiry");
    assert_eq!(renewed(None, now()), 4, "after the clock was corrected");
    assert_eq!(renewed(Some(LIFETIME * 2), now()), 4, "for another lifetime");
    assert_eq!(key(), first_key);
    let text = signed(&pki, &dir, HOST);
    install(&pki, &dir, &text).unwrap();
    install(&pki, &dir, &text).unwrap();
    assert_ne!(issuer::installed(&dir).unwrap().unwrap().serial, first.serial);
    assert_ne!(key(), first_key);
}

#[test]
fn an_interrupted_installation_is_completed_by_the_next_renewal() {
    let pki = Pki::new();
    let dir = enrolled(&pki);
    put(&dir.join(ISSUER_FILE), &signed(&pki, &dir, HOST));
    assert_eq!(issuer::renew(&RealDisk, &dir, None, now()).unwrap().len(), 4);
    check(&files(&dir, "peer"), &pki.bundle(), Usage::Both, &[], now()).unwrap();
}

#[test]
fn an_issuer_cannot_sign_for_an_operator_or_another_host() {
    let pki = Pki::new();
    let dir = enrolled(&pki);
    let text = fs::read_to_string(dir.join(ISSUER_FILE)).unwrap();
    let key = KeyPair::from_pem(&fs::read_to_string(dir.join(ISSUER_KEY_FILE)).unwrap()).unwrap();
    let signer = Issuer::from_ca_cert_pem(&text, key).unwrap();
    for (purpose, name, is_accepted) in [
        (Purpose::Agent(HOST.to_owned()), HOST, true),
        (Purpose::Agent("10.0.0.2".to_owned()), HOST, false),
        (Purpose::Person(Role::Operator), HOST, false),
        (Purpose::Person(Role::Reader), HOST, false),
        (Purpose::Peer, "10.0.0.2", false),
        (Purpose::Peer, "other.example", false),
    ] {
        let hosts = vec![name.to_owned()];
        let request = Request { common_name: "x".to_owned(), hosts, purpose, lifetime: LIFETIME };
        let (key, pair) = (KeyPair::generate().unwrap(), files(&dir, "sample"));
        let leaf = authority::leaf_params(&request, now()).unwrap().signed_by(&key, &signer);
        put(&pair.certificate, &(leaf.unwrap().pem() + &text));
        put(&pair.key, &key.serialize_pem());
        let checked = check(&pair, &pki.bundle(), Usage::Client, &[], now());
        assert_eq!(checked.is_ok(), is_accepted, "{request:?}: {checked:?}");
    }
}

#[test]
fn a_bundle_that_would_cut_off_the_host_is_refused() {
    let pki = Pki::new();
    let dir = enrolled(&pki);
    let next = pki.authority.succeed("next", now()).unwrap();
    let refused = issuer::trust(&RealDisk, &dir, next.certificate(), now());
    assert!(matches!(refused, Err(TlsError::BundleRefused { .. })));
    issuer::trust(&RealDisk, &dir, &next.bundle(), now()).unwrap();
    assert_eq!(authority::inspect(&dir.join("ca.pem")).unwrap().len(), 2);
}

#[test]
fn the_revocation_list_only_grows() {
    let dir = tempfile::tempdir().unwrap();
    let revoke = |serial: &str| issuer::revoke(&RealDisk, dir.path(), &[serial.to_owned()], now());
    assert_eq!(["ff01", "02", "ff01"].map(|serial| revoke(serial).unwrap()), [true, true, false]);
    let list = Revoked::load(&dir.path().join(CRL_FILE)).unwrap();
    assert!(list.contains(&[0xff, 1]) && list.contains(&[2]) && !list.contains(&[3]));
}
