//! Tests of the edit of `[backup]` and its keys.

use disk::RealDisk;
use tempfile::TempDir;

use super::*;

const SPEC: &str = "[cluster]\nname = 'a'\ndir = '/d'\n[[node]]\nname = 'n'\nhost = '127.0.0.1'\n\
    [tls]\nmode = 'managed'\ndir = '/p'\nrenew = true\n";

fn plan(dir: &TempDir, text: &str, destination: &str) -> Result<BackupSetup, SetupError> {
    let before = spec::parse(&dir.path().join("cluster.toml"), text).map_err(EditError::Spec)?;
    let pki = &dir.path().join("pki");
    let variables = &Variables::default();
    let request =
        SetupRequest { destination, credentials_file: None, variables, pki, has_ca: true };
    BackupSetup::plan(&before, request, &RealDisk)
}

#[test]
fn a_single_machine_with_its_own_ca_keeps_its_key_next_to_the_spec() {
    let dir = TempDir::new().unwrap();
    RealDisk.create_dir_all(&dir.path().join("pki/ca")).unwrap();
    let text = "[cluster]\nname = 'c'\n[tls]\nmode = 'managed'\nrenew = true\n\
        [[node]]\nname = 'n'\nhost = '127.0.0.1'\n";
    let backup = plan(&dir, text, "/mnt/nas").unwrap().after.spec.backup.unwrap();
    assert_eq!(backup.key_file.unwrap().parent(), Some(dir.path()));
}

#[test]
fn a_repeated_setup_keeps_its_keys_and_its_spec() {
    for backup in ["", "[backup]\nto = '/b' # mine\n", "[backup]\nto = ['/b', 's3://b/x/']\n"] {
        let (dir, text) = (TempDir::new().unwrap(), format!("{SPEC}{backup}"));
        let first = plan(&dir, &text, "s3://b/x").unwrap();
        assert!(RealDisk.list(dir.path()).unwrap().is_empty());
        let after = first.after.spec.backup.as_ref().unwrap();
        assert!(after.include_ca && after.stores.len() == 1 && !after.is_staging);
        assert_eq!(after.fit_disk, backup.is_empty(), "the default directory keeps its rules");
        assert_eq!(first.after.text.contains("# mine"), backup.contains("# mine"));
        first.write(&RealDisk).unwrap();
        for text in [&text, &first.after.text] {
            let again = plan(&dir, text, "s3://b/x").unwrap();
            assert_eq!(again.after.text, first.after.text);
            assert!(!again.files.iter().any(SecretFile::is_new));
        }
    }
}

#[test]
fn an_existing_key_of_the_hosts_is_required_and_is_no_offline_key() {
    let (dir, (key, public)) = (TempDir::new().unwrap(), backup::generate_key());
    let text = format!("{SPEC}[backup]\nto = '/b'\nkey-file = '/k'\n");
    let Err(SetupError::Archive(ArchiveError::NoHostKey { local, .. })) = plan(&dir, &text, "/m")
    else {
        panic!("the missing key was not reported");
    };
    write_file(&RealDisk, &local, key.as_bytes()).unwrap();
    let after = plan(&dir, &text, "/m").unwrap().after.spec.backup.unwrap();
    assert_eq!(after.key_file, Some("/k".into()));
    let shared = plan(&dir, &format!("{text}recipients = '{public}'\n"), "/m");
    assert!(matches!(shared, Err(SetupError::Archive(ArchiveError::HostsHaveKey(_)))));
}

#[test]
fn a_post_quantum_offline_key_gets_a_matching_key_for_the_hosts() {
    let dir = TempDir::new().unwrap();
    let (key, public) = backup::generate_key_like(&["age1pq1".to_owned()]);
    assert!(backup::is_post_quantum(&public));
    write_file(&RealDisk, &dir.path().join(OFFLINE_KEY), key.as_bytes()).unwrap();
    let setup = plan(&dir, SPEC, "/m").unwrap();
    setup.write(&RealDisk).unwrap();
    let hosts = &setup.files[1].local;
    Keyring::load(&RealDisk, hosts, &[public]).unwrap().check().unwrap();
    write_file(&RealDisk, hosts, backup::generate_key().0.as_bytes()).unwrap();
    assert!(matches!(plan(&dir, &setup.after.text, "/m"), Err(SetupError::MixedKeys)));
}

#[test]
fn bad_destinations_and_a_damaged_offline_key_are_refused() {
    let dir = TempDir::new().unwrap();
    for destination in ["", "bucket/x", "https://b", "s3://key:secret@b"] {
        assert!(matches!(plan(&dir, SPEC, destination), Err(SetupError::Destination(_))));
    }
    write_file(&RealDisk, &dir.path().join(OFFLINE_KEY), b"other").unwrap();
    assert!(matches!(plan(&dir, SPEC, "/m"), Err(SetupError::Key(_))));
}

#[test]
fn the_hosts_get_one_profile_with_its_ca_bundle() {
    let dir = TempDir::new().unwrap();
    let text = format!("{SPEC}[backup]\nto = 's3://b'\ncredentials-file = '/e/store.env'\n");
    let spec = spec::parse(&dir.path().join("cluster.toml"), &text).unwrap().spec;
    let (own, path) = (dir.path().join("own"), Path::new("/e/store.env"));
    let profiles =
        "[default]\naws_access_key_id=d\nca_bundle=ca.pem\n[admin]\naws_access_key_id=a\n";
    write_file(&RealDisk, &own, profiles.as_bytes()).unwrap();
    write_file(&RealDisk, &dir.path().join("ca.pem"), b"ca").unwrap();
    let planned = |file: &Path, local: &Path| {
        let stores = &spec.backup.as_ref().unwrap().stores;
        let selection = Selection::load(stores, &RealDisk, file, &Variables::default()).unwrap();
        let mut given = StoreCredentials { file: file.to_owned(), selection, notes: Vec::new() };
        given.plan_files(path, local, &RealDisk).unwrap()
    };
    let copies = HostFiles::of(&dir.path().join("pki"));
    let local = copies.local(path);
    for file in planned(&own, &local) {
        write_file(&RealDisk, &file.local, &file.content.unwrap()).unwrap();
    }
    let bundle = copies.attachments(&RealDisk, &spec).pop().unwrap();
    let sent = copies.read_all(&RealDisk, &spec).unwrap();
    assert_eq!(sent[&bundle], b"ca");
    assert_eq!(
        sent[path],
        format!("AWS_ACCESS_KEY_ID=d\nCA_BUNDLE={}\n", bundle.display()).into_bytes()
    );
    for (file, local) in [(&own, &local), (&local, &local), (&own, &own)] {
        assert!(!planned(file, local).iter().any(SecretFile::is_new));
    }
}
