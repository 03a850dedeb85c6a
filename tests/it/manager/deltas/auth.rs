//! Changes of access control trigger a backup, and a restore that would weaken access control needs consent.

use std::{
    fs::{self, File},
    io::Write as _,
    ops::ControlFlow,
    os::unix::fs::OpenOptionsExt as _,
    process::Command,
};

use anyhow::{Context, Result, ensure};
use disk::RealDisk;

use super::{SOON, await_recorded, await_warning, backups, managed, managed_with};
use crate::harness::{
    api::Api,
    ctl::{self, Said},
    manager::Managed,
    oracle::{self, Kind, Version},
    phrases::{self, restore::DISABLES_AUTH},
    safety::ensure_safety,
    wait,
};

fn etcdctl(managed: &Managed, arguments: &str) -> Result<()> {
    let arguments: Vec<&str> = arguments.split(' ').collect();
    ctl::ok(Version::V35, &managed.endpoints(), &arguments).map(drop)
}

fn add_root(managed: &Managed) -> Result<()> {
    etcdctl(managed, "user add root:secret")?;
    etcdctl(managed, "user grant-role root root")
}

/// Waits until the latest recorded state has a row that satisfies the condition, and returns its value.
fn await_row(
    managed: &Managed,
    bucket: &str,
    key: &str,
    is_expected: impl Fn(&[u8]) -> bool,
) -> Result<Vec<u8>> {
    wait::until_blocking(SOON, &format!("a backup has the new {bucket}/{key}"), || {
        let (out, mut found) = (managed.root().join("out.db"), None);
        managed.ended(&["backup", "export", "out.db"], 0)?;
        bolt::Reader::open(&RealDisk, &out)?.scan(bucket.as_bytes(), &mut |name, value| {
            if name == key.as_bytes() {
                found = Some(value.to_vec());
            }
            ControlFlow::Continue(())
        })?;
        fs::remove_file(out)?;
        found.filter(|value| is_expected(value)).context("not yet")
    })
}

/// Enabling authentication does not raise the auth revision, and a new password shows in no listing of users or roles.
fn changes_are_captured(kind: Kind) -> Result<()> {
    let secrets = tempfile::tempdir()?;
    let file = secrets.path().join("password");
    File::options().create_new(true).write(true).mode(0o600).open(&file)?.write_all(b"secret")?;
    let auth = format!("[auth]\nuser = \"root\"\npassword-file = \"{}\"", file.display());
    let managed = managed_with(kind, 1, &format!("delta-every = \"1s\"\nverify = false\n{auth}"))?;
    await_recorded(&managed)?;
    add_root(&managed)?;
    etcdctl(&managed, "user add ann:first")?;
    let before = await_row(&managed, "authUsers", "ann", |_| true)?;

    etcdctl(&managed, "auth enable")?;
    await_row(&managed, "auth", "authEnabled", |value| value == [1])?;

    let passwd = ["--user=root:secret", "user", "passwd", "ann", "--interactive=false"];
    let changed = ctl::run_with_input(Version::V35, &managed.endpoints(), &passwd, "second\n")?;
    ensure!(changed.code == 0, "{changed:?}");
    await_row(&managed, "authUsers", "ann", |value| value != before)?;
    await_recorded(&managed)
}

#[test]
fn changes_are_captured_on_etcd_node() -> Result<()> {
    changes_are_captured(Kind::Ours)
}

#[test]
fn changes_are_captured_on_3_4_and_3_5() -> Result<()> {
    changes_are_captured(Kind::Real34)?;
    changes_are_captured(Kind::Real35)
}

#[test]
fn changes_are_captured_on_3_6_and_3_7() -> Result<()> {
    changes_are_captured(Kind::Real36)?;
    changes_are_captured(Kind::Real37)
}

/// Runs the manager with a terminal as its standard input, and types `typed`.
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn at_terminal(managed: &Managed, arguments: &[&str], typed: &str) -> Result<Said> {
    let terminal = nix::pty::openpty(None, None)?;
    let mut keyboard = File::from(terminal.master);
    keyboard.write_all(typed.as_bytes())?;
    let mut command = Command::new(oracle::manager());
    Ok(command.args(arguments).current_dir(managed.root()).stdin(terminal.slave).output()?.into())
}

/// The manager has no user here, so it can neither record nor take a backup once authentication is enabled.
#[tokio::test]
async fn a_locked_out_recorder_warns_and_a_restore_that_disables_auth_is_refused() -> Result<()> {
    let managed = managed(Kind::Ours, 1)?;
    await_recorded(&managed)?;
    let first = backups(&managed)?[0]["id"].as_str().context("a backup")?.to_owned();
    let restore = ["restore", "--id", &first, "--no-backup", "--confirm", "it"];
    let dry_run = ["restore", "--id", &first, "--dry-run"];
    ensure!(!managed.ended(&dry_run, 0)?.contains("warning"));

    add_root(&managed)?;
    etcdctl(&managed, "auth enable")?;
    await_warning(&managed, &phrases::deltas::recorder_lacks_login("n1"))?;
    await_warning(&managed, phrases::deltas::AUTH_NOT_BACKED_UP)?;
    ensure!(managed.ended(&dry_run, 5)?.contains(DISABLES_AUTH));
    managed.ended(&[&restore[..], &["--yes"]].concat(), 5)?;

    let declined = at_terminal(&managed, &restore, "no\n")?;
    ensure!(declined.code == 5 && declined.err.contains("--allow-weaker-auth"), "{declined:?}");
    ensure_safety!(
        Api::lazy(&managed.urls()[0])?.get("key").await.is_err(),
        "authentication is off"
    );

    // The agent remembers the state of a cluster that no longer answers.
    managed.ended(&["stop"], 0)?;
    let refused = managed.ended(&restore, 5)?;
    let output = managed.ended(&phrases::restore::advised(&refused)?, 0)?;
    ensure!(output.contains(DISABLES_AUTH), "{output}");
    Ok(())
}
