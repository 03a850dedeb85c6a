//! X.509 v1 and `CA:TRUE` leaf certificates are accepted as in Go, and checked like all others.

mod anchors;

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, GeneralSubtree,
    IsCa, NameConstraints, SanType, SigningKey,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::{
    asn1_rs::{Any, Sequence, Tag, ToDer},
    prelude::FromDer,
};

use super::*;

const HOST: &str = "a.example";
const HOUR: Duration = Duration::from_secs(3600);
const KINDS: [Kind; 2] = [Kind::Version1, Kind::CaTrue];
const VERSIONS: [Version; 2] = [Version::Tls12, Version::Tls13];

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Ordinary,
    CaTrue,
    Version1,
    Version1WithExtensions,
}

/// A certificate to be signed.
struct Draft {
    kind: Kind,
    params: CertificateParams,
    key: KeyPair,
}

/// A certificate and its key, in files.
struct Pair {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    files: CertificateFiles,
    _dir: TempDir,
}

fn draft(kind: Kind, name: &str) -> Draft {
    let mut params = authority::params(name, now(), HOUR).unwrap();
    params.subject_alt_names = vec![SanType::DnsName(HOST.try_into().unwrap())];
    if kind == Kind::CaTrue {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    Draft { kind, params, key: KeyPair::generate().unwrap() }
}

fn root() -> Pair {
    draft(Kind::CaTrue, "root").sign(None)
}

impl Draft {
    fn with(mut self, change: impl FnOnce(&mut CertificateParams)) -> Self {
        change(&mut self.params);
        self
    }

    /// Self-signed if there is no parent.
    fn sign(self, parent: Option<&Pair>) -> Pair {
        let issuer = Issuer::new(self.params.clone(), self.key);
        let signer = parent.map_or(&issuer, |parent| &parent.issuer);
        let signed = self.params.signed_by(issuer.key(), signer).unwrap();
        // rcgen writes only version 3, where field 0 is the version and field 7 the extensions.
        let fields = elements(elements(signed.der())[0]);
        let pem = match self.kind {
            Kind::Ordinary | Kind::CaTrue => signed.pem(),
            Kind::Version1 => sign_version_1(&fields[1..7], signer.key()),
            Kind::Version1WithExtensions => sign_version_1(&fields[1..], signer.key()),
        };
        let dir = tempfile::tempdir().unwrap();
        let (certificate, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
        put(&certificate, &pem);
        put(&key, &issuer.key().serialize_pem());
        Pair { issuer, pem, files: CertificateFiles { certificate, key }, _dir: dir }
    }
}

fn elements(sequence: &[u8]) -> Vec<&[u8]> {
    let mut rest = Any::from_der(sequence).unwrap().1.data;
    let mut elements = Vec::new();
    while let Ok((next, _)) = Any::from_der(rest) {
        elements.push(&rest[..rest.len() - next.len()]);
        rest = next;
    }
    elements
}

fn sign_version_1(fields: &[&[u8]], key: &KeyPair) -> String {
    let sequence = |parts: &[&[u8]]| Sequence::new(parts.concat().into()).to_der_vec().unwrap();
    let signed = sequence(fields);
    let bits = [vec![0], key.sign(&signed).unwrap()].concat();
    let signature = Any::from_tag_and_data(Tag::BitString, &bits).to_der_vec().unwrap();
    pem::certificate_text(&sequence(&[&signed, fields[1], &signature]))
}

impl Pair {
    /// Appends another certificate to this one's file, forming a chain or a bundle.
    fn followed_by(self, next: &Self) -> Self {
        put(&self.files.certificate, &format!("{}{}", self.pem, next.pem));
        self
    }

    /// Returns server settings that present and trust this certificate.
    fn listener(&self) -> ServerSettings {
        ServerSettings::mutual(self.files.clone(), self.files.certificate.clone())
    }

    /// Returns a client that presents this certificate and trusts any server.
    fn dialer(&self, version: Version) -> ClientTls {
        let settings = ClientSettings::new(Some(self.files.clone()), Roots::Anyone);
        ClientTls::new(ClientSettings { min: version, max: Some(version), ..settings }).unwrap()
    }
}

/// Asserts the server's verdict on a client certificate, in both TLS versions.
async fn as_client(leaf: &Pair, listener: ServerSettings, expected: Result<(), &str>) {
    let server = ServerTls::new(listener).unwrap();
    for version in VERSIONS {
        assert_outcome(meet(&server, &leaf.dialer(version), HOST).await.0, expected);
    }
}

/// Asserts the client's verdict on a server certificate, in both TLS versions.
async fn as_server(leaf: &Pair, trusted: &Pair, expected: Result<(), &str>) {
    let roots = Roots::File(trusted.files.certificate.clone());
    let client = ClientTls::new(ClientSettings::new(None, roots)).unwrap();
    for max in VERSIONS.map(Some) {
        let settings = ServerSettings { clients: Clients::Anonymous, max, ..leaf.listener() };
        assert_outcome(meet(&ServerTls::new(settings).unwrap(), &client, HOST).await.1, expected);
    }
}

async fn assert_refused(leaf: &Pair, trusted: &Pair, reason: &str) {
    as_client(leaf, trusted.listener(), Err(reason)).await;
    as_server(leaf, trusted, Err(reason)).await;
    check(&leaf.files, &trusted.files.certificate, Usage::Both, &[], now()).unwrap_err();
}

fn assert_outcome<T>(found: Result<T, impl ToString>, expected: Result<(), &str>) {
    match (found.map(drop).map_err(|error| error.to_string()), expected) {
        (Ok(()), Ok(())) => {}
        (Err(error), Err(reason)) if error.contains(reason) => {}
        (found, _) => panic!("{found:?}, expected {expected:?}"),
    }
}

/// Presents `leaf` but signs with the key of `holder`, as client and as server. Bypasses the local
/// check that the key matches.
async fn assert_handshakes_fail(leaf: &Pair, holder: &Pair, trusted: &Pair, reason: &str) {
    let holder = Identity::load(&holder.files, &provider::provider(&Suites::default())).unwrap();
    let chain = pem::certificates(&leaf.files.certificate).unwrap();
    let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, holder.key.key.clone())));
    let server = ServerTls::new(trusted.listener()).unwrap().config();
    let handshake = async |server, client| {
        let (near, far) = tokio::io::duplex(1 << 16);
        let dial = TlsConnector::from(client).connect(HOST.try_into().unwrap(), far);
        tokio::join!(TlsAcceptor::from(server).accept(near), dial)
    };
    for version in VERSIONS {
        let client = trusted.dialer(version).config();
        let (mut bad_server, mut bad_client) = (server.clone(), client.clone());
        Arc::make_mut(&mut bad_server).cert_resolver = shown.clone();
        Arc::make_mut(&mut bad_client).client_auth_cert_resolver = shown.clone();
        assert_outcome(handshake(server.clone(), bad_client).await.0, Err(reason));
        assert_outcome(handshake(bad_server, client).await.1, Err(reason));
    }
}

#[tokio::test]
async fn clients_of_a_trusted_root_of_either_version_are_accepted_with_each_key_type() {
    for algorithm in [
        &rcgen::PKCS_RSA_SHA256,
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
        &rcgen::PKCS_ED25519,
    ] {
        let key = || KeyPair::generate_for(algorithm).unwrap();
        for root in KINDS.map(|kind| Draft { key: key(), ..draft(kind, "root") }.sign(None)) {
            for kind in KINDS {
                let leaf = Draft { key: key(), ..draft(kind, "leaf") }.sign(Some(&root));
                as_client(&leaf, root.listener(), Ok(())).await;
            }
        }
    }
}

#[tokio::test]
async fn a_leaf_in_the_bundle_is_accepted_and_its_namesake_is_not() {
    for kind in KINDS {
        for parent in [None, Some(&root())] {
            let leaf = draft(kind, "leaf").sign(parent);
            as_client(&leaf, leaf.listener(), Ok(())).await;
            assert_refused(&draft(kind, "leaf").sign(None), &leaf, "BadSignature").await;
        }
    }
}

#[tokio::test]
async fn the_issuer_is_found_by_name_and_key() {
    for kind in KINDS {
        let issuer = root();
        let leaf = draft(kind, "leaf").sign(Some(&issuer));
        assert_refused(&leaf, &draft(Kind::CaTrue, "other").sign(None), "UnknownIssuer").await;
        assert_refused(&leaf, &root(), "BadSignature").await;
        as_client(&leaf, root().followed_by(&issuer).listener(), Ok(())).await;
        assert_refused(&leaf.followed_by(&issuer), &root(), "BadSignature").await;
    }
}

#[tokio::test]
async fn a_server_needs_the_dialled_name_and_its_common_name_does_not_count() {
    let root = root();
    as_server(&root, &root, Ok(())).await;
    let unnamed = draft(Kind::CaTrue, HOST).with(|params| params.subject_alt_names.clear());
    for (draft, expected) in [
        (draft(Kind::CaTrue, "leaf"), Ok(())),
        (unnamed, Err("not valid for name")),
        (draft(Kind::Version1, HOST), Err("not valid for any names")),
    ] {
        let (leaf, bundle) = (draft.sign(Some(&root)), &root.files.certificate);
        as_server(&leaf, &root, expected).await;
        check(&leaf.files, bundle, Usage::Both, &[], now()).unwrap();
        let checked = check(&leaf.files, bundle, Usage::Both, &[HOST.to_owned()], now());
        assert_eq!(checked.is_ok(), expected.is_ok());
    }
}

#[tokio::test]
async fn the_validity_period_holds_even_for_a_leaf_in_the_bundle() {
    let root = root();
    for kind in KINDS {
        let old = draft(kind, "leaf").with(|params| params.not_after = (now() - HOUR / 2).into());
        let new = draft(kind, "leaf").with(|params| params.not_before = (now() + HOUR / 2).into());
        for (draft, reason) in [(old, "is after"), (new, "is before")] {
            let leaf = draft.sign(Some(&root));
            assert_refused(&leaf, &root, reason).await;
            assert_refused(&leaf, &leaf, reason).await;
        }
    }
}

#[tokio::test]
async fn extended_key_usage_holds_even_for_a_leaf_in_the_bundle() {
    let root = root();
    for (usage, client, server) in [
        (ExtendedKeyUsagePurpose::ClientAuth, Ok(()), Err("InvalidPurpose")),
        (ExtendedKeyUsagePurpose::ServerAuth, Err("InvalidPurpose"), Ok(())),
    ] {
        let leaf =
            draft(Kind::CaTrue, "leaf").with(|params| params.extended_key_usages = vec![usage]);
        let leaf = leaf.sign(Some(&root));
        for trusted in [&root, &leaf] {
            as_client(&leaf, trusted.listener(), client).await;
            as_server(&leaf, trusted, server).await;
            check(&leaf.files, &trusted.files.certificate, Usage::Both, &[], now()).unwrap_err();
        }
    }
}

#[tokio::test]
async fn allowed_names_and_revocation_hold() {
    let (root, denied) = (root(), Err("authentication failed"));
    let list = root.files.key.with_file_name("crl.pem");
    put(&list, &revocation_list(&[&[7]]));
    for kind in KINDS {
        let leaf = draft(kind, HOST).with(|params| params.serial_number = Some(7.into()));
        let leaf = leaf.sign(Some(&root));
        let by_host = if kind == Kind::Version1 { denied } else { Ok(()) };
        for (allowed, revoked, expected) in [
            (Allowed::CommonNames(vec![HOST.to_owned()]), None, Ok(())),
            (Allowed::CommonNames(vec!["other".to_owned()]), None, denied),
            (Allowed::Hosts(vec![HOST.to_owned()]), None, by_host),
            (Allowed::Hosts(vec!["b.example".to_owned()]), None, denied),
            (Allowed::Any, Some(list.clone()), Err("serial 07 revoked")),
        ] {
            let authorities = root.files.certificate.clone();
            let clients =
                Clients::Certified { authorities, allowed, revoked, from_its_host: false };
            as_client(&leaf, ServerSettings { clients, ..root.listener() }, expected).await;
        }
    }
}

#[tokio::test]
async fn an_issuer_with_name_constraints_is_refused() {
    let root = draft(Kind::CaTrue, "root").with(|params| {
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("b.example".to_owned())],
            excluded_subtrees: Vec::new(),
        });
    });
    let root = root.sign(None);
    for kind in KINDS {
        assert_refused(&draft(kind, "leaf").sign(Some(&root)), &root, "name constraints").await;
    }
}

#[tokio::test]
async fn an_intermediate_has_to_be_in_the_bundle() {
    for kind in KINDS {
        let root = root();
        let middle = draft(Kind::CaTrue, "middle").sign(Some(&root));
        let leaf = draft(kind, "leaf").sign(Some(&middle)).followed_by(&middle);
        assert_refused(&leaf, &root, "signed directly").await;
        as_client(&leaf, root.followed_by(&middle).listener(), Ok(())).await;
    }
}

#[tokio::test]
async fn version_1_is_never_an_intermediate() {
    let root = root();
    let middle = draft(Kind::Version1, "middle").sign(Some(&root));
    for (kind, reason) in [
        (Kind::Ordinary, "UnsupportedCertVersion"),
        (Kind::Version1, "signed directly"),
        (Kind::CaTrue, "signed directly"),
    ] {
        let leaf = draft(kind, "leaf").sign(Some(&middle)).followed_by(&middle);
        assert_refused(&leaf, &root, reason).await;
    }
}

#[tokio::test]
async fn a_certificate_is_useless_without_its_key() {
    let root = root();
    for kind in KINDS {
        let (leaf, holder) = (draft(kind, "leaf").sign(Some(&root)), draft(kind, "x").sign(None));
        assert_handshakes_fail(&leaf, &holder, &root, "BadSignature").await;
        let files = CertificateFiles { key: holder.files.key.clone(), ..leaf.files.clone() };
        let loaded = Identity::load(&files, &provider::provider(&Suites::default()));
        assert!(matches!(loaded, Err(TlsError::KeyMismatch { .. })), "{loaded:?}");
    }
}

#[tokio::test]
async fn unknown_critical_extensions_and_extensions_in_version_1_are_refused() {
    let root = root();
    let mut unknown = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    unknown.set_criticality(true);
    let critical =
        draft(Kind::CaTrue, "leaf").with(|params| params.custom_extensions.push(unknown));
    for (draft, reason) in [
        (critical, "UnsupportedCriticalExtension"),
        (draft(Kind::Version1WithExtensions, "leaf"), "UnsupportedCertVersion"),
    ] {
        let leaf = draft.sign(Some(&root));
        assert_handshakes_fail(&leaf, &root, &root, reason).await;
        let chain = pem::certificates(&leaf.files.certificate).unwrap();
        assert_outcome(ServerTls::new(root.listener()).unwrap().still_admits(&chain), Err(reason));
        assert_outcome(ServerTls::new(leaf.listener()), Err(reason));
    }
}

#[tokio::test]
async fn agents_have_no_fallback() {
    let root = root();
    let agent = |kind| {
        let uris = [format!("{ROLE_URN}agent"), format!("{HOST_URN}{HOST}")];
        let uris = uris.map(|uri| SanType::URI(uri.try_into().unwrap()));
        draft(kind, "agent").with(|params| params.subject_alt_names.extend(uris)).sign(Some(&root))
    };
    assert_refused(&agent(Kind::CaTrue), &root, "CaUsedAsEndEntity").await;
    let agent = agent(Kind::Ordinary);
    let own = Some(ExpectedIdentity { role: Role::Agent, host: HOST.to_owned() });
    let listener = ServerSettings { identity: agent.files.clone(), own, ..root.listener() };
    for (kind, expected) in [
        (Kind::Ordinary, Ok(())),
        (Kind::Version1, Err("UnsupportedCertVersion")),
        (Kind::CaTrue, Err("CaUsedAsEndEntity")),
    ] {
        as_client(&draft(kind, "leaf").sign(Some(&root)), listener.clone(), expected).await;
    }
}
