//! Which certificates of a bundle may issue others, for leaves of every kind; and leaves that are in the bundle.

use std::time::UNIX_EPOCH;

use rcgen::KeyUsagePurpose;
use rustls::pki_types::UnixTime;

use super::*;

const LEAVES: [Kind; 3] = [Kind::Ordinary, Kind::Version1, Kind::CaTrue];

fn expired(params: &mut CertificateParams) {
    params.not_after = (now() - HOUR / 2).into();
}

#[tokio::test]
async fn a_trusted_non_ca_certificate_is_not_accepted_as_an_issuer() {
    let ca_false = draft(Kind::Ordinary, "ann").with(|params| params.is_ca = IsCa::ExplicitNoCa);
    let without_constraints = draft(Kind::Ordinary, "ann");
    let without_key_usage = draft(Kind::CaTrue, "ann")
        .with(|params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature]);
    for trusted in [ca_false, without_constraints, without_key_usage] {
        let trusted = trusted.sign(None);
        as_client(&trusted, trusted.listener(), Ok(())).await;
        as_server(&trusted, &trusted, Ok(())).await;
        for kind in LEAVES {
            let leaf = draft(kind, "root").sign(Some(&trusted));
            let reason = "\"CN=ann\" in the trusted CA file is not a CA";
            assert_refused(&leaf, &trusted, reason).await;
        }
    }
}

#[tokio::test]
async fn a_ca_is_not_accepted_outside_its_validity_period() {
    for kind in KINDS {
        let old = draft(kind, "root").with(expired);
        let new = draft(kind, "root").with(|params| params.not_before = (now() + HOUR / 2).into());
        for (root, relation) in [(old, "is after"), (new, "is before")] {
            let root = root.sign(None);
            for kind in LEAVES {
                let leaf = draft(kind, "leaf").sign(Some(&root));
                assert_refused(&leaf, &root, relation).await;
                assert_refused(&leaf, &root, "for the CA \"CN=root\"").await;
            }
        }
    }
}

#[tokio::test]
async fn a_root_of_version_1_issues_ordinary_leaves() {
    let root = draft(Kind::Version1, "root").sign(None);
    let leaf = draft(Kind::Ordinary, "leaf").sign(Some(&root));
    as_client(&leaf, root.listener(), Ok(())).await;
    as_server(&leaf, &root, Ok(())).await;
}

#[tokio::test]
async fn an_intermediate_does_not_outlive_its_root() {
    for (root, expected) in [
        (root(), Ok(())),
        (draft(Kind::CaTrue, "root").with(expired).sign(None), Err("for the CA \"CN=root\"")),
    ] {
        let middle = draft(Kind::CaTrue, "middle").sign(Some(&root));
        let leaf = draft(Kind::Ordinary, "leaf").sign(Some(&middle)).followed_by(&middle);
        as_client(&leaf, root.listener(), expected).await;
        as_server(&leaf, &root, expected).await;
    }
}

#[tokio::test]
async fn a_renewed_ca_with_the_same_key_works_alongside_its_expired_copy() {
    for kind in LEAVES {
        let old = draft(Kind::CaTrue, "root").with(expired).sign(None);
        let leaf = draft(kind, "leaf").sign(Some(&old));
        let key = KeyPair::from_pem(&old.issuer.key().serialize_pem()).unwrap();
        let renewed = Draft { key, ..draft(Kind::CaTrue, "root") }.sign(None).followed_by(&old);
        as_client(&leaf, renewed.listener(), Ok(())).await;
        assert_refused(&leaf, &root().followed_by(&old), "is after").await;
        as_client(&leaf, old.followed_by(&renewed).listener(), Ok(())).await;
    }
}

#[test]
fn a_ca_expires_while_its_bundle_is_in_use() {
    let root = draft(Kind::CaTrue, "root");
    let root = root.with(|params| params.not_after = (now() + HOUR / 4).into()).sign(None);
    let bundle = || roots::load(&root.files.certificate).unwrap();
    let provider = provider::provider(&Suites::default());
    let clients = verify::clients(bundle(), Allowed::Any, None, provider.clone());
    let servers = verify::servers(Some(bundle()), Allowed::Any, provider);
    let leaf = draft(Kind::Ordinary, "leaf").sign(Some(&root));
    let der = pem::certificates(&leaf.files.certificate).unwrap().remove(0);
    for (time, expected) in [(now(), Ok(())), (now() + HOUR / 2, Err("CN=root"))] {
        let at = UnixTime::since_unix_epoch(time.duration_since(UNIX_EPOCH).unwrap());
        assert_outcome(clients.verify_client_cert(&der, &[], at), expected);
        let host = HOST.try_into().unwrap();
        assert_outcome(servers.verify_server_cert(&der, &[], &host, &[], at), expected);
        let checked = check(&leaf.files, &root.files.certificate, Usage::Both, &[], time);
        assert_outcome(checked, expected);
        assert!(is_signed_by(&leaf.files.certificate, &root.pem, time).unwrap());
    }
}

#[tokio::test]
async fn an_ordinary_leaf_in_the_bundle_is_accepted_regardless_of_its_issuer() {
    let root = root();
    let leaf = || draft(Kind::Ordinary, "leaf");
    let client_only = |params: &mut CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    };
    for (leaf, client, server) in [
        (leaf(), Ok(()), Ok(())),
        (leaf().with(expired), Err("is after"), Err("is after")),
        (leaf().with(client_only), Ok(()), Err("InvalidPurpose")),
        (leaf().with(|params| params.subject_alt_names.clear()), Ok(()), Err("not valid for name")),
    ] {
        let leaf = leaf.sign(Some(&root));
        as_client(&leaf, leaf.listener(), client).await;
        as_server(&leaf, &leaf, server).await;
    }
    assert_refused(&leaf().sign(Some(&root)), &leaf().sign(Some(&root)), "UnknownIssuer").await;
}

#[tokio::test]
async fn a_generated_certificate_is_accepted_by_a_client_that_trusts_it() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = [HOST.to_owned()];
    let files = self_signed::ensure(&disk::RealDisk, dir.path(), &hosts, 1, now()).unwrap();
    let client = ClientSettings::new(None, Roots::File(files.certificate.clone()));
    let server =
        ServerSettings { identity: files, clients: Clients::Anonymous, ..root().listener() };
    let (server, client) = (ServerTls::new(server).unwrap(), ClientTls::new(client).unwrap());
    assert_outcome(meet(&server, &client, HOST).await.1, Ok(()));
    assert_outcome(meet(&server, &client, "b.example").await.1, Err("not valid for name"));
}
