//! Tests of the CA archive on real PKI directories.

use std::sync::Arc;

use base::SystemClock;
use disk::RealDisk;
use pki::{
    rotate::RotationPhase,
    store::{Holder, IssueRequest, PkiError},
};
use tempfile::TempDir;

use super::*;

fn spec(recipients: &str) -> ClusterSpec {
    let text = format!(
        "[cluster]\nname = 'a'\ndir = '/d'\n[tls]\nmode = 'managed'\ndir = '/p'\nrenew = true\n\
         [backup]\nto = 's3://b'\nkey-file = '/k/key'\ncredentials-file = '/k/env'\n{recipients}\n\
         [[node]]\nname = 'n'\nhost = '127.0.0.1'\n"
    );
    spec::parse("/cluster.toml".as_ref(), &text).unwrap().spec
}

fn store(dir: &TempDir, name: &str) -> Store {
    Store::open(Arc::new(RealDisk), &dir.path().join(name), &SystemClock).unwrap()
}

fn keyring(dir: &TempDir) -> Keyring {
    let file = dir.path().join("key");
    write_file(&RealDisk, &file, backup::generate_key().0.as_bytes()).unwrap();
    Keyring::load(&RealDisk, &file, &[]).unwrap()
}

/// The archive of the directory `old`, in the first phase of a rotation.
fn archive(dir: &TempDir) -> CaArchive {
    let old = store(dir, "old");
    old.create("a").unwrap();
    old.rotate(RotationPhase::Trust, true).unwrap();
    for name in ["host-files/k/key", "enrolment/h.json", "people/app/client-key.pem"] {
        write_file(&RealDisk, &old.dir.join(name), b"text").unwrap();
    }
    CaArchive::collect(&old, &spec("")).unwrap()
}

#[test]
fn an_unfinished_rotation_and_the_hosts_secrets_are_written_back() {
    let dir = TempDir::new().unwrap();
    let (archive, new) = (archive(&dir), store(&dir, "new"));
    assert_eq!(archive.missing_files(&spec("")), [Path::new("/k/env")]);
    archive.write_back(&new, Hosts::Lost).unwrap();
    assert_eq!(new.trusted().unwrap(), store(&dir, "old").trusted().unwrap());
    assert!(!new.dir.join("enrolment").exists() && !new.dir.join("people").exists());
    archive.write_back(&new, Hosts::Running).unwrap();
    assert_eq!(CaArchive::collect(&new, &spec("")).unwrap(), archive);

    let other = store(&dir, "other");
    other.create("a").unwrap();
    let refused = archive.write_back(&other, Hosts::Lost);
    assert!(matches!(refused, Err(ArchiveError::OtherAuthority(_))));
    assert!(!other.dir.join(NEXT).exists());
}

#[test]
fn only_the_offline_key_decrypts() {
    let dir = TempDir::new().unwrap();
    let (archive, offline, hosts) = (archive(&dir), keyring(&dir), keyring(&dir));
    let encrypted = archive.encrypt(offline.recipients(), &hosts).unwrap();
    assert_eq!(CaArchive::decrypt(&encrypted, &offline).unwrap(), archive);
    assert!(hosts.decrypt_bytes(&encrypted.data).is_err());
    assert!(matches!(CaArchive::decrypt(&encrypted, &hosts), Err(ArchiveError::WrongKey(_))));
    let both = [offline.recipients(), hosts.recipients()].concat();
    assert!(matches!(archive.encrypt(&both, &hosts), Err(ArchiveError::HostsHaveKey(_))));
    assert!(matches!(archive.encrypt(&[], &hosts), Err(ArchiveError::NoRecipients)));
}

#[test]
fn foreign_paths_and_newer_formats_are_rejected() {
    let dir = TempDir::new().unwrap();
    let (good, offline) = (archive(&dir), keyring(&dir));
    let sent = |archive: &CaArchive| {
        let encrypted = archive.encrypt(offline.recipients(), &Keyring::default()).unwrap();
        CaArchive::decrypt(&encrypted, &offline)
    };
    for name in ["/ca/x", "ca/../../x", "people/x", "next"] {
        let mut bad = good.clone();
        bad.files.insert(name.into(), String::new());
        assert!(matches!(sent(&bad), Err(ArchiveError::Damaged)), "{name}");
    }
    assert!(matches!(sent(&CaArchive { version: 2, ..good }), Err(ArchiveError::Newer(2))));
}

#[test]
fn a_new_key_and_opting_in_both_add_a_recipient_of_the_ca() {
    let off = spec("recipients = 'age1a'");
    let one = spec("recipients = 'age1a'\ninclude-ca = true");
    let two = spec("recipients = ['age1a', 'age1b']\ninclude-ca = true");
    let added = |old, new| send::added_recipient(old, new).map(String::as_str);
    assert_eq!([added(&off, &one), added(&one, &two)], [Some("age1a"), Some("age1b")]);
    assert_eq!([added(&two, &one), added(&off, &off)], [None, None]);
}

fn digest(archive: &CaArchive) -> String {
    format!("0.{}", archive.secrets_id())
}

#[test]
fn a_second_workstation_signs_from_memory_and_the_first_gets_its_changes() {
    let dir = TempDir::new().unwrap();
    let (first, mut new) = (archive(&dir), store(&dir, "new"));
    new.disk = first.merge_into(&new, &digest(&first), Hosts::Running).unwrap();
    new.issue(&IssueRequest {
        name: "web".to_owned(),
        holder: Holder::Client,
        hosts: Vec::new(),
        lifetime: tls::authority::LEAF_LIFETIME,
        renew: false,
    })
    .unwrap();
    let secret = "host-files/k/key";
    assert!([KEY, NEXT_KEY, secret].iter().all(|name| !new.dir.join(name).exists()));
    assert_eq!(digest(&CaArchive::collect(&new, &spec("")).unwrap()), digest(&first));

    write_file(&RealDisk, &new.dir.join(secret), b"newer").unwrap();
    let (second, old) = (CaArchive::collect(&new, &spec("")).unwrap(), store(&dir, "old"));
    first.mark_known(&old).unwrap();
    assert!(has_unknown_secrets(&digest(&second), &known_secrets(&old)));
    // An archive that the directory has had before does not undo a later one.
    for archive in [&second, &first] {
        archive.merge_into(&old, &digest(archive), Hosts::Running).unwrap();
        assert_eq!(disk::read(&RealDisk, &old.dir.join(secret)).unwrap(), b"newer");
        assert_eq!(old.ledger().unwrap().serials_of("web").len(), 1);
    }
    new.disk = Arc::new(RealDisk);
    assert!(matches!(new.authority(), Err(PkiError::Refused(_))));
}

#[test]
fn only_an_issuer_that_the_ca_signed_for_the_host_is_imported() {
    let dir = TempDir::new().unwrap();
    let (first, mut new, other) = (archive(&dir), store(&dir, "new"), store(&dir, "other"));
    new.disk = first.merge_into(&new, &digest(&first), Hosts::Running).unwrap();
    other.create("a").unwrap();
    let request = tls::issuer::request(&RealDisk, &dir.path().join("host")).unwrap();
    let [genuine, foreign] = [&new, &other].map(|it| it.sign_issuer(&request, "h", &[]).unwrap());
    let old = store(&dir, "old");
    assert!(!old.import_issuer("h", &foreign).unwrap() && !old.is_enrolled("h"));
    assert!(!old.import_issuer("g", &genuine).unwrap());
    assert!(old.import_issuer("h", &genuine).unwrap() && old.is_enrolled("h"));
    assert_eq!(old.ledger().unwrap().of_hosts().count(), 1);
}

#[test]
fn an_archive_with_another_key_or_of_another_ca_is_not_merged() {
    let dir = TempDir::new().unwrap();
    let (good, new) = (archive(&dir), store(&dir, "new"));
    let mut bad = good.clone();
    bad.files.insert(KEY.into(), good.files[Path::new(NEXT_KEY)].clone());
    assert!(bad.merge_into(&new, "", Hosts::Running).is_err() && !new.authority_file().exists());
    new.create("b").unwrap();
    assert_eq!(good.merge_into(&new, "", Hosts::Running).unwrap_err().code, REFUSED);
}

#[test]
fn a_rotation_without_the_key_on_disk_replaces_the_first_workstations_ca() {
    let dir = TempDir::new().unwrap();
    let (old, mut new) = (store(&dir, "old"), store(&dir, "new"));
    old.create("a").unwrap();
    let first = CaArchive::collect(&old, &spec("")).unwrap();
    first.mark_known(&old).unwrap();
    new.disk = first.merge_into(&new, &digest(&first), Hosts::Running).unwrap();
    let has_key = |store: &Store| [KEY, NEXT_KEY].iter().any(|it| store.dir.join(it).exists());
    for phase in [RotationPhase::Trust, RotationPhase::Reissue, RotationPhase::Drop] {
        new.rotate(phase, true).unwrap();
        assert!(!has_key(&new));
        // Each phase continues from the stored archive alone.
        let stored = CaArchive::collect(&new, &spec("")).unwrap();
        new.disk = Arc::new(RealDisk);
        new.disk = stored.merge_into(&new, &digest(&stored), Hosts::Running).unwrap();
    }
    let last = CaArchive::collect(&new, &spec("")).unwrap();
    assert_ne!(last.fingerprint(), first.fingerprint());
    last.merge_into(&old, &digest(&last), Hosts::Running).unwrap();
    assert!(!has_key(&old));
    assert_eq!(disk::read(&RealDisk, &old.authority_file()).unwrap(), last.bundle().as_bytes());
}
