//! Tests that changed files are reloaded, and that invalid ones are ignored.

use super::*;

#[tokio::test]
async fn a_new_certificate_and_key_are_shown_from_the_next_connection_on() {
    let pki = Pki::new();
    let server = pki.server();
    let client = pki.client(Some(pki.issue("c", &[], Purpose::Client)));
    let shown = async || meet(&server, &client, "127.0.0.1").await.1.unwrap()[0].serial.clone();
    let first = shown().await;
    assert_eq!(shown().await, first);
    pki.issue("server", &["127.0.0.1"], Purpose::Server);
    assert_ne!(shown().await, first);
}

#[tokio::test]
async fn a_new_bundle_is_trusted_by_listeners_and_dialers() {
    let (pki, other) = (Pki::new(), Pki::named("foreign"));
    let server = pki.server();
    let client = pki.client(Some(other.issue("c", &[], Purpose::Client)));
    meet(&server, &client, "127.0.0.1").await.0.unwrap_err();
    put(&pki.bundle(), &(pki.authority.bundle() + &other.authority.bundle()));
    meet(&server, &client, "127.0.0.1").await.0.unwrap();
    put(&pki.bundle(), &other.authority.bundle());
    let (_, untrusted) = meet(&server, &client, "127.0.0.1").await;
    assert!(untrusted.unwrap_err().contains("UnknownIssuer"));
}

#[tokio::test]
async fn an_invalid_new_file_is_ignored_until_it_is_fixed() {
    let pki = Pki::new();
    let server = pki.server();
    let client = pki.client(Some(pki.issue("c", &[], Purpose::Client)));
    let shown = async || meet(&server, &client, "127.0.0.1").await.1.unwrap()[0].serial.clone();
    let first = shown().await;
    let broken = "-----BEGIN CERTIFICATE-----\nAAAA\n";
    for file in ["server.pem", "server-key.pem", "ca.pem"] {
        let good = fs::read_to_string(pki.path(file)).unwrap();
        put(&pki.path(file), broken);
        assert_eq!(shown().await, first, "{file} broken");
        fs::remove_file(pki.path(file)).unwrap();
        assert_eq!(shown().await, first, "{file} gone");
        put(&pki.path(file), &good);
        assert_eq!(shown().await, first, "{file} back");
    }
    let kept =
        ["server.pem", "server-key.pem"].map(|file| fs::read_to_string(pki.path(file)).unwrap());
    let week = Duration::from_secs(7 * 24 * 3600);
    pki.issue_at("server", &["127.0.0.1"], Purpose::Server, now() - week);
    assert_eq!(shown().await, first, "one that has expired");
    put(&pki.path("server.pem"), &kept[0]);
    put(&pki.path("server-key.pem"), &kept[1]);
    // The two files of a pair are replaced one at a time.
    let next = pki.issue("next", &["127.0.0.1"], Purpose::Server);
    put(&pki.path("server.pem"), &fs::read_to_string(&next.certificate).unwrap());
    assert_eq!(shown().await, first, "half of a pair");
    put(&pki.path("server-key.pem"), &fs::read_to_string(&next.key).unwrap());
    assert_ne!(shown().await, first);
}

/// Otherwise a client that is no longer trusted could resume its session.
#[tokio::test]
async fn no_session_is_resumed() {
    let pki = Pki::new();
    let server = pki.server();
    assert!(!server.config().session_storage.can_cache());
    assert_eq!(server.config().send_tls13_tickets, 0);
}

#[tokio::test]
async fn a_certificate_for_another_host_or_role_is_not_reloaded() {
    let pki = Pki::new();
    let issue = |name: &str, purpose| pki.issue(name, &["127.0.0.1"], purpose);
    let own = ExpectedIdentity { role: Role::Agent, host: "h1".to_owned() };
    let mut settings =
        ServerSettings::mutual(issue("own", Purpose::Agent("h1".to_owned())), pki.bundle());
    settings.own = Some(own.clone());
    let server = ServerTls::new(settings.clone()).unwrap();
    let client = pki.client(Some(pki.issue("c", &[], Purpose::Client)));
    let shown = async || meet(&server, &client, "127.0.0.1").await.1.unwrap()[0].serial.clone();
    let first = shown().await;
    assert_eq!(server.fault(), None);
    // Same names and CA, but a different host or role.
    for purpose in [Purpose::Agent("h2".to_owned()), Purpose::Peer] {
        issue("own", purpose);
        assert_eq!(shown().await, first);
        let fault = server.fault().unwrap();
        assert!(fault.contains("not issued for the agent on h1"), "{fault}");
        ServerTls::new(settings.clone()).unwrap_err();
    }
    let mut dialer =
        ClientSettings::new(Some(settings.identity.clone()), Roots::File(pki.bundle()));
    dialer.own = Some(own);
    ClientTls::new(dialer.clone()).unwrap_err();
    issue("own", Purpose::Agent("h1".to_owned()));
    assert_ne!(shown().await, first, "a new one of its own is");
    assert_eq!(server.fault(), None);
    assert_eq!(ClientTls::new(dialer).unwrap().fault(), None);
}

#[tokio::test]
async fn open_connections_are_verified_against_the_current_files() {
    let (pki, other) = (Pki::new(), Pki::named("foreign"));
    let server = pki.server();
    let files = pki.issue("c", &[], Purpose::Client);
    let client = pki.client(Some(files.clone()));
    let chain = |file: &Path| pem::certificates(file).unwrap();
    let (theirs, ours) = (chain(&files.certificate), chain(&pki.path("server.pem")));
    assert!(server.still_admits(&theirs).is_ok());
    assert!(client.still_trusts("127.0.0.1", &ours).is_ok());
    assert!(client.still_trusts("127.0.0.2", &ours).is_err(), "another host");
    put(&pki.bundle(), &(pki.authority.bundle() + &other.authority.bundle()));
    assert!(
        server.still_admits(&theirs).is_ok() && client.still_trusts("127.0.0.1", &ours).is_ok()
    );
    put(&pki.bundle(), &other.authority.bundle());
    let refused = server.still_admits(&theirs).unwrap_err().to_string();
    assert!(refused.contains("UnknownIssuer"), "{refused}");
    assert!(client.still_trusts("127.0.0.1", &ours).is_err());
}
