//! The fuzz target `certificate`, for leaves received in a handshake. Each input holds the fields
//! of a certificate's signed part. The target signs it, so that the checks after the signature are
//! reached.

use std::{sync::LazyLock, time::Duration};

use fuzzer::Outcome;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, SigningKey,
};
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::asn1_rs::{Any, Sequence, Tag, ToDer};

use crate::{
    certificate::Certificate,
    chain::{Chain, Leaves},
    check::Usage,
    fallback::Leaf,
    roots::Bundle,
};

/// The algorithm identifier of Ed25519, whose signatures are deterministic.
const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";
/// 2027-01-15.
const NOW: Duration = Duration::from_secs(1_800_000_000);

static TRUSTED: LazyLock<KeyPair> = LazyLock::new(|| key(1));
static UNTRUSTED: LazyLock<KeyPair> = LazyLock::new(|| key(2));
/// The CA `CN=root`, with the trusted key.
static BUNDLE: LazyLock<Bundle> = LazyLock::new(|| {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "root");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Bundle::new(vec![params.self_signed(&*TRUSTED).unwrap().der().clone()]).unwrap()
});

#[test]
fn certificate_is_accepted_only_if_signed_valid_and_without_a_role() {
    fuzzer::run("certificate", target);
}

fn target(fields: &[u8]) -> Outcome {
    assert!(!is_accepted(&fields.into()), "a forged certificate was accepted");
    let der = sign(fields, &TRUSTED);
    let parsed = Certificate::parse(&der);
    if let Ok(parsed) = &parsed {
        assert!(parsed.renew_at() >= parsed.not_before);
    }
    if !is_accepted(&der) {
        return Outcome::Refused;
    }
    assert!(!is_accepted(&sign(fields, &UNTRUSTED)), "another key has signed it");
    let parsed = parsed.unwrap();
    assert_eq!(parsed.role(), None);
    assert!((parsed.not_before..=parsed.not_after).contains(&(std::time::UNIX_EPOCH + NOW)));
    assert!(parsed.is_authority || (!parsed.names_a_host() && parsed.uris.is_empty()));
    Outcome::Accepted
}

fn is_accepted(der: &CertificateDer<'_>) -> bool {
    let now = UnixTime::since_unix_epoch(NOW);
    let chain = Chain { leaf: der, intermediates: &[], usage: Usage::Client, leaves: Leaves::AsGo };
    Leaf::parse(der).is_some() && chain.verify(&BUNDLE, now).is_ok()
}

fn sign(fields: &[u8], key: &KeyPair) -> CertificateDer<'static> {
    let signed = sequence(&[fields]);
    let bits = [vec![0], key.sign(&signed).unwrap()].concat();
    let signature = Any::from_tag_and_data(Tag::BitString, &bits).to_der_vec().unwrap();
    sequence(&[&signed, ED25519, &signature]).into()
}

/// The Ed25519 key whose secret is this byte 32 times, by way of PKCS #8.
fn key(byte: u8) -> KeyPair {
    let (version, octet_strings) = (b"\x02\x01\x00", b"\x04\x22\x04\x20");
    KeyPair::try_from(sequence(&[version, ED25519, octet_strings, &[byte; 32]])).unwrap()
}

fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    Sequence::new(parts.concat().into()).to_der_vec().unwrap()
}
