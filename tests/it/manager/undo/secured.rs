//! A prefix restore with TLS, authentication and encrypted backups.

use std::fs;

use anyhow::{Result, ensure};
use disk::RealDisk;

use super::{BACKUP, await_recording, await_revision, first, follow, json_lines, run};
use crate::harness::{
    ctl,
    manager::Managed,
    oracle::{self, Kind, Version},
    phrases,
};

/// The manager authenticates with its certificate, or with the password in `[auth]`.
fn restores_with(kind: Kind, security: &str) -> Result<()> {
    let binary = oracle::server(kind)?;
    let defaults = format!("[defaults]\nbinary = \"{}\"\n", binary.display());
    let managed = Managed::new(
        1,
        &format!("{defaults}{security}{BACKUP}key-file = \"key\"\nscratch = \"scratch\"\n"),
    )?;
    disk::replace(&RealDisk, &managed.root().join("password"), b"secret")?;
    run(&managed, "backup keygen key", 0)?;
    if security.contains("[tls]") {
        run(&managed, "pki init --file cluster.toml", 0)?;
    }
    run(&managed, "apply", 0)?;
    await_recording(&managed)?;
    let (root, manager) = (managed.root().display(), oracle::manager());
    let etcdctl = |lines: &str| {
        ctl::shell(
            Version::V35,
            "",
            &format!("cd {root}; eval \"$({} endpoints)\"; {lines}", manager.display()),
        )
    };
    etcdctl(
        "etcdctl user add root:secret; etcdctl role add root; etcdctl user grant-role root root; etcdctl auth enable",
    )?;
    etcdctl(
        "export ETCDCTL_USER=root:secret; etcdctl put '/my app/a' 1; etcdctl put '/my app/b' 2; etcdctl del --prefix /my",
    )?;
    await_revision(&managed, 4)?;

    run(&managed, "backup keygen wrong", 0)?;
    let refused =
        run(&managed, "restore --prefix /my --revision 3 --offline-key wrong --confirm it", 2)?;
    ensure!(refused.contains(phrases::backup::ENCRYPTED), "{refused}");
    let diff = json_lines(&managed, "backup diff --from backups --offline-key key", 0)?;
    let command = &first(&diff, "deletion")?["command"];
    assert_eq!(
        command,
        r"etcd-manager restore --prefix '/my\x20app/' --revision 3 --from backups --offline-key key"
    );
    follow(&managed, command, "--confirm it")?;
    assert_eq!(
        etcdctl("etcdctl --user root:secret get --prefix /my")?,
        "/my app/a\n1\n/my app/b\n2\n"
    );
    let mut left = fs::read_dir(managed.root().join("scratch"))?.flatten();
    ensure!(!left.any(|it| it.file_name().to_string_lossy().starts_with(".unlinked")));
    Ok(())
}

const PASSWORD: &str = "[auth]\nuser = \"root\"\npassword-file = \"password\"\n";
const CERTIFICATE: &str = "[tls]\nmode = \"managed\"\n";

#[test]
fn encrypted_backups_restore_with_a_password() -> Result<()> {
    restores_with(Kind::Ours, PASSWORD)?;
    restores_with(Kind::Real34, PASSWORD)
}

#[test]
fn encrypted_backups_restore_with_a_client_certificate() -> Result<()> {
    restores_with(Kind::Ours, CERTIFICATE)?;
    restores_with(Kind::Real36, CERTIFICATE)
}
