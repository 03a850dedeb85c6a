//! Tests of the PKI directory: creation, issuing, renewal, rotation and interrupted runs.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base::{Clock, SystemClock};
use disk::{Disk, RealDisk};
use spec::{ClusterSpec, tls::names_of_host};
use tempfile::TempDir;
use tls::{Role, authority};

use crate::{
    issue::{IssueResult, IssuedFile},
    rotate::RotationPhase,
    show::CertificateState,
    store::*,
};

struct Fixture(TempDir);

impl Fixture {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn open(&self) -> Store {
        Store::open(Arc::new(RealDisk), self.0.path(), &SystemClock).unwrap()
    }

    fn filled() -> Self {
        let fixture = Self::new();
        let store = fixture.open();
        assert!(store.create("it").unwrap());
        store.issue(&issue_request("127.0.0.1", Holder::Host)).unwrap();
        store.issue(&issue_request("ann", Holder::Operator)).unwrap();
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn states(&self) -> Vec<(String, CertificateState)> {
        let shown = self.open().show().unwrap();
        shown.certificates.into_iter().map(|it| (it.file, it.state)).collect()
    }

    fn is_all_good(&self) -> bool {
        self.states().iter().all(|(_, state)| *state == CertificateState::Good)
    }

    fn spec(&self, more: &str) -> ClusterSpec {
        let dir = self.0.path().display();
        plan::fixture::spec(
            1,
            &format!("[tls]\nmode = \"managed\"\ndir = {:?}\n{more}", dir.to_string()),
        )
    }
}

fn issue_request(name: &str, holder: Holder) -> IssueRequest {
    let lifetime = Duration::from_secs(365 * 24 * 3600);
    IssueRequest { name: name.to_owned(), holder, hosts: Vec::new(), lifetime, renew: false }
}

fn refusal<T: std::fmt::Debug>(done: Result<T, PkiError>) -> String {
    match done {
        Err(PkiError::Refused(text)) => text,
        other => panic!("not refused: {other:?}"),
    }
}

#[test]
fn a_host_gets_agent_node_and_client_certificates() {
    let fixture = Fixture::filled();
    let read = |name: &str| authority::inspect(&fixture.path(name)).unwrap().swap_remove(0);
    let agent = read("hosts/127.0.0.1/agent.pem");
    assert_eq!((agent.role(), agent.host()), (Some(Role::Agent), Some("127.0.0.1")));
    assert!(agent.not_before < SystemClock.wall() - Duration::from_secs(3000), "back-dated");
    assert_eq!(read("hosts/127.0.0.1/client.pem").common_name, "root");
    assert_eq!(read("hosts/127.0.0.1/server.pem").role(), None);
    assert_eq!(read("people/ann/client.pem").role(), Some(Role::Operator));
    for key in ["ca/ca-key.pem", "hosts/127.0.0.1/peer-key.pem", "people/ann/client-key.pem"] {
        let mode = fs::metadata(fixture.path(key)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{key}");
    }
    assert!(fixture.is_all_good(), "{:?}", fixture.states());
}

#[test]
fn existing_certificates_are_kept_unless_renewed() {
    let fixture = Fixture::filled();
    let store = fixture.open();
    let before = fixture.text("hosts/127.0.0.1/server-key.pem");
    assert!(!store.create("other").unwrap());
    let again = store.issue(&issue_request("127.0.0.1", Holder::Host)).unwrap();
    assert!(again.iter().all(|done| done.result == IssueResult::Kept));
    let mut more = issue_request("127.0.0.1", Holder::Host);
    more.hosts.push("db.example".to_owned());
    let text = refusal(store.issue(&more));
    assert!(text.contains("db.example") && text.contains("--renew"), "{text}");
    assert_eq!(fixture.text("hosts/127.0.0.1/server-key.pem"), before);
    more.renew = true;
    let renewed = store.issue(&more).unwrap();
    assert!(renewed.iter().all(|done| done.result == IssueResult::Renewed));
    assert_ne!(fixture.text("hosts/127.0.0.1/server-key.pem"), before);
    // Renewals keep previously requested names.
    store.issue(&IssueRequest { renew: true, ..issue_request("127.0.0.1", Holder::Host) }).unwrap();
    let server = authority::inspect(&fixture.path("hosts/127.0.0.1/server.pem")).unwrap();
    assert!(server[0].dns.contains(&"db.example".to_owned()));
}

#[test]
fn only_expiring_certificates_are_renewed() {
    let fixture = Fixture::filled();
    let store = fixture.open();
    let short = |issue_request: IssueRequest| IssueRequest {
        lifetime: Duration::from_secs(1800),
        ..issue_request
    };
    let hosts = vec!["db.example".to_owned()];
    store.issue(&short(IssueRequest { hosts, ..issue_request("10.0.0.2", Holder::Host) })).unwrap();
    store.issue(&short(issue_request("bob", Holder::Client))).unwrap();
    let stays = fixture.text("people/ann/client-key.pem");
    let year = Duration::from_secs(365 * 24 * 3600);
    let renew = |lifetime| -> Vec<IssuedFile> {
        store.expiring().unwrap().iter().map(|file| store.renew(file, lifetime).unwrap()).collect()
    };
    let done = renew(Some(year));
    assert_eq!(done.len(), 5, "{done:?}");
    let dirs = store.dirs_of(&done).into_iter().map(|fixture| (fixture.name, fixture.is_host));
    let distributed = [("10.0.0.2".to_owned(), true), ("bob".to_owned(), false)];
    assert_eq!(dirs.collect::<Vec<_>>(), distributed);
    let good = || {
        store
            .show()
            .unwrap()
            .certificates
            .iter()
            .filter(|it| it.state == CertificateState::Good)
            .count()
    };
    assert_eq!(good(), 11, "{:?}", store.show());
    let server = authority::inspect(&fixture.path("hosts/10.0.0.2/server.pem")).unwrap();
    assert!(server[0].dns.contains(&"db.example".to_owned()), "its names are kept");
    assert_eq!(fixture.text("people/ann/client-key.pem"), stays);
    // Simulate an interruption between writing the key and the certificate.
    fs::copy(fixture.path("people/bob/client-key.pem"), fixture.path("people/ann/client-key.pem"))
        .unwrap();
    let done = renew(None);
    assert_eq!(done.len(), 1);
    assert!(done[0].file.ends_with("people/ann/client.pem") && good() == 11, "{done:?}");
    assert_eq!(renew(None), []);
    assert_eq!(store.authority_warning().unwrap(), None);
    drop(store);
    let mut late = fixture.open();
    late.now += 9 * year;
    assert!(
        late.authority_warning().unwrap().is_some(),
        "the CA expires before a new certificate would"
    );
    late.now += 2 * year;
    let text = refusal(late.renew(&fixture.path("people/ann/client.pem"), None));
    assert!(text.contains("rotate trust"), "{text}");
}

#[test]
fn an_orphaned_key_is_archived_not_overwritten() {
    let fixture = Fixture::filled();
    let key = fixture.text("people/ann/client-key.pem");
    fs::remove_file(fixture.path("people/ann/client.pem")).unwrap();
    fixture.open().issue(&issue_request("ann", Holder::Operator)).unwrap();
    let kept = fs::read_dir(fixture.path("archive")).unwrap().next().unwrap().unwrap().path();
    assert_eq!(fs::read_to_string(kept).unwrap(), key);
    assert!(fixture.is_all_good());
    // Without --for, the user would get a host's certificates, including an agent's.
    let text = refusal(fixture.open().issue(&issue_request("ann", Holder::Host)));
    assert!(text.contains("--for operator"), "{text}");
}

#[test]
fn a_name_that_escapes_the_directory_is_refused() {
    let fixture = Fixture::filled();
    for name in ["../x", "a/b", "", ".", "-x"] {
        refusal(fixture.open().issue(&issue_request(name, Holder::Client)));
    }
}

#[test]
fn the_directory_is_locked_against_a_second_command() {
    let fixture = Fixture::new();
    let _first = fixture.open();
    let second = Store::open(Arc::new(RealDisk), fixture.0.path(), &SystemClock);
    assert!(refusal(second).contains("another"));
}

#[test]
fn a_rotation_goes_through_its_phases_in_order_only() {
    let fixture = Fixture::filled();
    let store = fixture.open();
    let old = fixture.text("ca/ca.pem");
    assert!(refusal(store.rotate(RotationPhase::Reissue, true)).contains("rotate trust"));
    store.rotate(RotationPhase::Trust, false).unwrap();
    let both = fixture.text("hosts/127.0.0.1/ca.pem");
    assert!(both.contains(&old) && both.len() > old.len());
    assert_eq!(fixture.text("people/ann/ca.pem"), both);
    assert!(refusal(store.rotate(RotationPhase::Drop, true)).contains("reissue"));
    assert!(refusal(store.rotate(RotationPhase::Reissue, false)).contains("--distributed"));
    // Certificates issued during this phase use the old CA, which all hosts trust.
    store.issue(&issue_request("bob", Holder::Client)).unwrap();
    assert!(signed(&fixture.path("people/bob/client.pem"), &old));
    store.rotate(RotationPhase::Reissue, true).unwrap();
    assert!(!signed(&fixture.path("people/bob/client.pem"), &old));
    assert_eq!(fixture.text("hosts/127.0.0.1/ca.pem"), both, "the old one is still trusted");
    assert!(refusal(store.rotate(RotationPhase::Trust, false)).contains("drop"));
    assert!(refusal(store.rotate(RotationPhase::Drop, false)).contains("--distributed"));
    drop(store);
    assert!(fixture.is_all_good(), "{:?}", fixture.states());
    let store = fixture.open();
    store.rotate(RotationPhase::Drop, true).unwrap();
    assert!(!fixture.text("hosts/127.0.0.1/ca.pem").contains(&old));
    assert!(store.rotate(RotationPhase::Drop, false).unwrap().is_empty(), "nothing is left");
    drop(store);
    assert!(fixture.is_all_good(), "{:?}", fixture.states());
    let agent = authority::inspect(&fixture.path("hosts/127.0.0.1/agent.pem")).unwrap();
    assert_eq!((agent[0].role(), agent[0].host()), (Some(Role::Agent), Some("127.0.0.1")));
    assert!(agent[0].names().contains(&"localhost".to_owned()));
}

#[test]
fn certificates_of_an_expired_ca_are_unusable_until_a_rotation() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.create("it").unwrap();
    let day = Duration::from_secs(24 * 3600);
    store.now += authority::AUTHORITY_LIFETIME - day;
    store.issue(&issue_request("ann", Holder::Operator)).unwrap();
    assert_eq!(expired_ca(&store.authority_file(), store.now), None);
    store.now += 2 * day;
    assert!(expired_ca(&store.authority_file(), store.now).is_some());
    let shown = store.show().unwrap().certificates;
    assert_eq!(
        shown.iter().map(|it| it.state).collect::<Vec<_>>(),
        [CertificateState::Expired, CertificateState::Unusable]
    );
    let problem = shown[1].problem.as_ref().unwrap();
    assert!(problem.contains("has expired") && problem.contains("for the CA"), "{problem}");
    assert!(problem.contains("replace that CA"), "{problem}");
    for phase in [RotationPhase::Trust, RotationPhase::Reissue, RotationPhase::Drop] {
        store.rotate(phase, true).unwrap();
    }
    let shown = store.show().unwrap().certificates;
    assert!(shown.iter().all(|it| it.state == CertificateState::Good), "{shown:?}");
}

fn signed(file: &Path, authority: &str) -> bool {
    tls::is_signed_by(file, authority, SystemClock.wall()).unwrap()
}

/// Simulates each state that an interruption can leave, then reruns the phase.
#[test]
fn an_interrupted_phase_completes_when_rerun() {
    let fixture = Fixture::filled();
    let old = fixture.text("ca/ca.pem");
    // The new CA's key was written, but not its certificate.
    fs::create_dir_all(fixture.path("next")).unwrap();
    fs::copy(fixture.path("ca/ca-key.pem"), fixture.path("next/ca-key.pem")).unwrap();
    fixture.open().rotate(RotationPhase::Trust, false).unwrap();
    // The bundle reached only one directory.
    fs::copy(fixture.path("ca/ca.pem"), fixture.path("people/ann/ca.pem")).unwrap();
    let written = fixture.open().rotate(RotationPhase::Trust, false).unwrap();
    assert_eq!(written, [fixture.path("people/ann/ca.pem")]);
    // The old CA was archived, but the new one was not yet renamed.
    fs::create_dir_all(fixture.path("archive")).unwrap();
    RealDisk.rename(&fixture.path("ca"), &fixture.path("archive/ca-0")).unwrap();
    fixture.open().rotate(RotationPhase::Reissue, true).unwrap();
    // A new key with the old certificate.
    fs::copy(
        fixture.path("hosts/127.0.0.1/peer-key.pem"),
        fixture.path("people/ann/client-key.pem"),
    )
    .unwrap();
    let text = refusal(fixture.open().rotate(RotationPhase::Drop, true));
    assert!(text.contains("people/ann/client.pem") && text.contains("reissue"), "{text}");
    let written = fixture.open().rotate(RotationPhase::Reissue, true).unwrap();
    assert_eq!(written, [fixture.path("people/ann/client.pem")]);
    fixture.open().rotate(RotationPhase::Drop, true).unwrap();
    // The old CA was dropped from only one directory.
    disk::replace(&RealDisk, &fixture.path("people/ann/ca.pem"), old.as_bytes()).unwrap();
    fixture.open().rotate(RotationPhase::Drop, true).unwrap();
    assert!(fixture.is_all_good(), "{:?}", fixture.states());
}

#[test]
fn certificates_that_cannot_be_used_are_shown_with_the_reason() {
    let fixture = Fixture::filled();
    let store = fixture.open();
    store
        .issue(&IssueRequest {
            lifetime: Duration::from_secs(1800),
            ..issue_request("bob", Holder::Client)
        })
        .unwrap();
    fs::copy(
        fixture.path("hosts/127.0.0.1/peer-key.pem"),
        fixture.path("people/ann/client-key.pem"),
    )
    .unwrap();
    let shown = store.show().unwrap();
    let of = |file: &str| shown.certificates.iter().find(|it| it.file == file).unwrap();
    assert_eq!(of("people/bob/client.pem").state, CertificateState::Expiring);
    assert_eq!(of("people/bob/client.pem").days_left, Some(0));
    let ann = of("people/ann/client.pem");
    assert_eq!((ann.state, ann.role.as_str()), (CertificateState::Unusable, "operator"));
    assert!(ann.problem.as_ref().unwrap().contains("does not match"), "{ann:?}");
}

#[test]
fn managed_mode_validates_each_file() {
    let fixture = Fixture::filled();
    let spec = fixture.spec("");
    let now = SystemClock.wall();
    let check = |now| host::check_certificates(&spec, &spec.nodes[0], now);
    assert_eq!(check(now), Ok(()));
    let text = check(now + Duration::from_secs(366 * 24 * 3600)).unwrap_err().to_string();
    assert!(text.contains("expired") && text.contains("server.pem"), "{text}");
    let host = |name: &str| fixture.path("hosts/127.0.0.1").join(name);
    // The bundle of a different CA.
    let other = Fixture::filled();
    fs::copy(other.path("ca/ca.pem"), host("ca.pem")).unwrap();
    let text = check(now).unwrap_err().to_string();
    assert!(text.contains("against the CA bundle") && text.contains("ca.pem"), "{text}");
    fs::copy(fixture.path("ca/ca.pem"), host("ca.pem")).unwrap();
    // The key of a different certificate.
    fs::copy(host("agent-key.pem"), host("peer-key.pem")).unwrap();
    let text = check(now).unwrap_err().to_string();
    assert!(text.contains("does not match") && text.contains("peer-key.pem"), "{text}");
    fs::remove_file(host("server.pem")).unwrap();
    let text = check(now).unwrap_err().to_string();
    assert!(text.contains("server.pem") && text.contains("pki issue"), "{text}");
}

/// If root copies the files without chown, a node keeps its old certificates and cannot restart.
#[test]
fn as_root_files_unreadable_by_the_node_user_are_reported() {
    oracle::require_root().unwrap();
    let fixture = Fixture::filled();
    fs::set_permissions(fixture.0.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let mut spec = fixture.spec("");
    let host = fixture.path("hosts/127.0.0.1");
    let check =
        |spec: &ClusterSpec| host::check_certificates(spec, &spec.nodes[0], SystemClock.wall());
    spec.user = Some("nobody".to_owned());
    let text = check(&spec).unwrap_err().to_string();
    assert!(text.contains("nobody cannot read") && text.contains("server.pem"), "{text}");
    let nobody = supervise::child::Account::find("nobody").unwrap();
    for given in [host.parent().unwrap(), &host] {
        nobody.chown(given).unwrap();
    }
    for file in fs::read_dir(&host).unwrap() {
        nobody.chown(&file.unwrap().path()).unwrap();
    }
    assert_eq!(check(&spec), Ok(()));
}

#[test]
fn a_certificate_that_lacks_its_host_is_found_before_a_start() {
    let fixture = Fixture::filled();
    let mut spec = fixture.spec("");
    spec.nodes[0].advertise_peer_urls = vec!["https://db.example:2380".to_owned()];
    let text = host::check_certificates(&spec, &spec.nodes[0], SystemClock.wall())
        .unwrap_err()
        .to_string();
    assert!(text.contains("peer.pem") && text.contains("not valid for db.example"), "{text}");
}

#[test]
fn the_names_of_a_host_come_from_all_its_urls() {
    let mut spec = plan::fixture::spec(1, "");
    spec.nodes[0].host = "[fd00::1]".to_owned();
    spec.nodes[0].advertise_client_urls = vec!["https://db.example:2379".to_owned()];
    spec.nodes[0].listen_peer_urls = vec!["https://[::]:2380".to_owned()];
    let names = names_of_host(&spec, "fd00::1").unwrap();
    assert!(names.contains(&"fd00::1".to_owned()) && names.contains(&"db.example".to_owned()));
    assert!(!names.contains(&"::".to_owned()));
    assert_eq!(names_of_host(&spec, "10.0.0.9"), None);
}

#[test]
fn a_renewal_as_a_client_removes_the_operator_role() {
    let fixture = Fixture::filled();
    let store = fixture.open();
    assert!(store.is_operator("ann") && !store.is_operator("bob"));
    store.issue(&IssueRequest { renew: true, ..issue_request("ann", Holder::Client) }).unwrap();
    assert!(!store.is_operator("ann"));
}

#[test]
fn the_ledger_is_complete_only_for_a_ca_that_never_signed_without_it() {
    let fixture = Fixture::filled();
    let store = fixture.open();
    assert!(store.ledger().unwrap().is_complete());
    // As if an earlier release had issued the first certificate.
    fs::remove_file(fixture.path("ca/issued.json")).unwrap();
    store.renew(&fixture.path("people/ann/client.pem"), None).unwrap();
    for (phase, serials, is_complete) in [
        (RotationPhase::Trust, 2, false),
        (RotationPhase::Reissue, 3, false),
        (RotationPhase::Drop, 1, true),
    ] {
        store.rotate(phase, true).unwrap();
        let ledger = store.ledger().unwrap();
        assert_eq!((ledger.serials_of("ann").len(), ledger.is_complete()), (serials, is_complete));
    }
}
