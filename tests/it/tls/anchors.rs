//! Compares which certificates in the trusted CA file may issue others, in etcd-node and stock
//! etcd.

use std::time::SystemTime;

use base::{Clock, SystemClock};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

use super::{
    admission::{admits, caller},
    pki::{Pki, put},
    *,
};
use crate::harness::oracle::Kind;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Parameters of a certificate that is valid from two days ago until tomorrow.
fn draft(name: &str, is_ca: IsCa, now: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = ((now - 2 * DAY).into(), (now + DAY).into());
    params.is_ca = is_ca;
    params
}

/// Lists of self-signed certificates that share a key, and whether certificates signed by that key
/// are accepted.
fn issuers(now: SystemTime) -> Vec<(&'static str, Vec<CertificateParams>, bool)> {
    let changed = |name, change: &dyn Fn(&mut CertificateParams)| {
        let mut params = draft(name, IsCa::Ca(BasicConstraints::Unconstrained), now);
        change(&mut params);
        params
    };
    let valid = |name| changed(name, &|_| {});
    let expired = |name| changed(name, &|params| params.not_after = (now - DAY).into());
    let early = changed("early", &|params| params.not_before = (now + DAY / 2).into());
    let usages = changed("usages", &|params| params.key_usages = vec![KeyUsagePurpose::CrlSign]);
    vec![
        ("a CA", vec![valid("valid")], true),
        ("an expired CA", vec![expired("expired")], false),
        ("a CA that is not valid yet", vec![early], false),
        ("a renewed CA", vec![expired("renewed"), valid("renewed")], true),
        ("a CA without keyCertSign", vec![usages], false),
        ("a certificate with CA:FALSE", vec![draft("false", IsCa::ExplicitNoCa, now)], false),
        ("a certificate without basic constraints", vec![draft("none", IsCa::NoCa, now)], false),
    ]
}

async fn only_valid_authorities_issue(kind: Kind) -> Result<()> {
    let (pki, now) = (Pki::new("ours")?, SystemClock.wall());
    let (mut bundle, mut callers) = (pki.authority.bundle(), Vec::new());
    let (leaf, leaf_key) = (
        draft("root", IsCa::ExplicitNoCa, now),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    );
    for (what, certificates, good) in issuers(now) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        for params in &certificates {
            bundle += &params.self_signed(&key)?.pem();
        }
        let signed = leaf.signed_by(&leaf_key, &Issuer::from_params(&certificates[0], &key))?;
        let files = pki.save(what, &signed.pem(), &leaf_key.serialize_pem())?;
        callers.push(caller(what, &pki, Some(&files), good));
    }
    let own = draft("own", IsCa::ExplicitNoCa, now).self_signed(&leaf_key)?;
    let foreign = Pki::new("foreign")?;
    for (what, files) in [
        ("a pinned self-signed leaf", pki.save("own", &own.pem(), &leaf_key.serialize_pem())?),
        ("a pinned leaf from another CA", foreign.client("pinned")?),
    ] {
        bundle += &std::fs::read_to_string(&files.certificate)?;
        callers.push(caller(what, &pki, Some(&files), true));
    }
    let trusted = pki.path("trusted.pem");
    put(&trusted, &bundle)?;
    admits(kind, &pki, &[("--trusted-ca-file", trusted.display().to_string())], &callers).await
}

#[tokio::test]
async fn etcd_node_trusts_only_valid_cas() -> Result<()> {
    only_valid_authorities_issue(Kind::Ours).await
}

#[tokio::test]
async fn stock_3_4_trusts_only_valid_cas() -> Result<()> {
    only_valid_authorities_issue(Kind::Real34).await
}

#[tokio::test]
async fn stock_3_5_trusts_only_valid_cas() -> Result<()> {
    only_valid_authorities_issue(Kind::Real35).await
}
