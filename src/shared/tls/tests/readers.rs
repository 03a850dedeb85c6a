//! Tests that agents accept readers and nodes do not.

use rcgen::ExtendedKeyUsagePurpose;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use super::*;

const READER: Purpose = Purpose::Person(Role::Reader);

fn agent(pki: &Pki) -> ServerTls {
    let identity = pki.issue("agent", &["127.0.0.1"], Purpose::Agent("h1".to_owned()));
    let mut settings = ServerSettings::mutual(identity, pki.bundle());
    settings.own = Some(ExpectedIdentity { role: Role::Agent, host: "h1".to_owned() });
    ServerTls::new(settings).unwrap()
}

/// A reader's certificate with `clientAuth`, as earlier releases issued it.
fn unrestricted(pki: &Pki) -> CertificateFiles {
    pki.authority.save(&disk::RealDisk, &pki.path("ca")).unwrap();
    let signer = KeyPair::from_pem(&fs::read_to_string(pki.path("ca/ca-key.pem")).unwrap());
    let signer = Issuer::from_ca_cert_pem(pki.authority.certificate(), signer.unwrap()).unwrap();
    let lifetime = Duration::from_secs(3600);
    let request =
        Request { common_name: "old".to_owned(), hosts: vec![], purpose: READER, lifetime };
    let mut params = authority::leaf_params(&request, now()).unwrap();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate().unwrap();
    let files = CertificateFiles { certificate: pki.path("old.pem"), key: pki.path("old-key.pem") };
    put(&files.certificate, &params.signed_by(&key, &signer).unwrap().pem());
    put(&files.key, &key.serialize_pem());
    files
}

#[tokio::test]
async fn agents_accept_readers_and_nodes_refuse_them() {
    let pki = Pki::new();
    let (agent, node) = (agent(&pki), pki.server());
    for (files, is_unrestricted) in
        [(pki.issue("r", &[], READER), false), (unrestricted(&pki), true)]
    {
        let found = check(&files, &pki.bundle(), Usage::Client, &[], now()).unwrap();
        assert_eq!(found.is_unrestricted_reader(), is_unrestricted);
        let client = pki.client(Some(files));
        let seen = meet(&agent, &client, "127.0.0.1").await.0.unwrap();
        assert_eq!(seen[0].role(), Some(Role::Reader));
        let refusal = meet(&node, &client, "127.0.0.1").await.0.unwrap_err();
        assert!(refusal.contains("valid only for agents"), "{refusal}");
    }
}

#[test]
fn a_readers_certificate_has_no_usage_that_etcd_accepts() {
    let pki = Pki::new();
    let der = pem::certificates(&pki.issue("r", &[], READER).certificate).unwrap().remove(0);
    let (_, parsed) = X509Certificate::from_der(&der).unwrap();
    let usages = parsed.extended_key_usage().unwrap().unwrap().value;
    assert!(!usages.any && !usages.client_auth && !usages.server_auth);
    assert!(reader::has_usage(&parsed));
}

#[tokio::test]
async fn an_expired_or_foreign_reader_is_refused() {
    let (pki, foreign) = (Pki::new(), Pki::named("foreign"));
    let expired = pki.issue_at("r", &[], READER, now() - Duration::from_secs(7200));
    for (files, reason) in
        [(expired, "expired"), (foreign.issue("r", &[], READER), "UnknownIssuer")]
    {
        let refusal = agent(&pki).still_admits(&pem::certificates(&files.certificate).unwrap());
        let refusal = refusal.unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
}
