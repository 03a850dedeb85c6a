//! Managing clusters with authentication enabled: without a user, with an insufficient user, and
//! with the right one.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};

use crate::harness::{
    ctl,
    manager::Managed,
    oracle::{self, Kind, Version},
    phrases, wait,
};

const SOON: Duration = Duration::from_secs(30);
const PASSWORD: &str = "correct-horse-battery";
const USER: &str = "root:correct-horse-battery";

fn spec(kind: Kind, extra: &str) -> Result<String> {
    let binary = oracle::server(kind)?;
    let binary = binary.display();
    Ok(format!("[defaults]\nbinary = \"{binary}\"\n[supervise]\nbackoff-min = \"100ms\"\n{extra}"))
}

/// Writes a secret file with the given mode. It is replaced atomically, because agents may read it
/// at any time.
#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn write_secret(path: &Path, text: &str, mode: u32) -> Result<()> {
    let alongside = path.with_extension("new");
    fs::write(&alongside, text)?;
    fs::set_permissions(&alongside, fs::Permissions::from_mode(mode)).context("chmod")?;
    fs::rename(&alongside, path).context("rename")
}

fn done(managed: &Managed, arguments: &[&str]) -> Result<String> {
    let output = managed.run(arguments)?;
    ensure!(output.code == 0, "{arguments:?}: {output:?}");
    Ok(output.out)
}

/// Waits until a status note contains `words` and every member is healthy.
fn await_status_text(managed: &Managed, words: &str) -> Result<()> {
    wait::until_blocking(
        SOON,
        "all members are healthy, and the missing setting is reported",
        || {
            let status = managed.status()?;
            all_healthy(&status)?;
            let notes = status["notes"].as_array().context("notes")?;
            let reports =
                |note: &serde_json::Value| note.as_str().is_some_and(|it| it.contains(words));
            ensure!(notes.iter().any(reports), "{words}: {status:#}");
            Ok::<_, anyhow::Error>(())
        },
    )
}

fn all_healthy(status: &serde_json::Value) -> Result<()> {
    let members = status["members"].as_array().context("members")?;
    ensure!(members.iter().all(|member| member["health"] == "healthy"), "{status:#}");
    ensure!(status["quorum"]["tolerance"] == 1, "{status:#}");
    Ok(())
}

/// Flags that require a rolling restart.
fn flags(snapshot_count: u32) -> String {
    format!("[defaults.flags]\nsnapshot-count = {snapshot_count}\n")
}

/// Without a user, membership changes fail. Restarts work only if etcd reveals the leader to
/// anonymous clients.
fn continues_without_a_user(managed: &Managed, kind: Kind) -> Result<()> {
    let nobody = phrases::access::NO_USER;
    await_status_text(managed, nobody)?;
    managed.write_spec_of(&[0, 1, 2, 3], &spec(kind, "")?)?;
    let output = managed.run(&["apply", "cluster.toml"])?;
    ensure!(output.code == 1 && output.err.contains(nobody), "{output:?}");
    ensure!(output.err.contains("[auth]"), "{output:?}");
    managed.write_spec_of(&[0, 1, 2], &spec(kind, &flags(7000))?)?;
    let output = managed.run(&["apply", "cluster.toml", "--timeout", "90s"])?;
    if kind != Kind::Real34 {
        ensure!(
            output.code == 1 && output.err.contains(phrases::access::LEADER_UNKNOWN),
            "{output:?}"
        );
        managed.write_spec_of(&[0, 1, 2], &spec(kind, "")?)?;
        done(managed, &["apply", "cluster.toml"])?;
    } else {
        ensure!(output.code == 0 && output.out.contains(nobody), "{output:?}");
    }
    all_healthy(&managed.status()?)
}

/// Checks that no file of the agent, shims or nodes contains the password. etcd 3.4 always writes
/// it to its own raft log.
#[expect(clippy::disallowed_methods, reason = "grep searches hundreds of megabytes quickly")]
fn is_nowhere(root: &Path, besides: &Path, kind: Kind) -> Result<()> {
    let output = Command::new("grep").args(["-rlaF", PASSWORD]).arg(root).output()?;
    let output = String::from_utf8(output.stdout)?;
    let found: Vec<&Path> = output.lines().map(Path::new).collect();
    ensure!(found.contains(&besides), "grep must find the password file itself: {found:?}");
    let is_its_log = |file: &Path| file.components().any(|part| part.as_os_str() == "member");
    for file in found {
        let is_known = file == besides || kind == Kind::Real34 && is_its_log(file);
        ensure!(is_known, "{} holds the password", file.display());
    }
    Ok(())
}

/// Read access to all keys is not enough. With the root role, the next `apply` succeeds
/// immediately.
fn a_user_needs_the_role_root(
    managed: &Managed,
    (kind, version): (Kind, Version),
    flags: &str,
) -> Result<()> {
    let url = managed.ports[0].0.url();
    for arguments in [
        &["user", "add", "ann:weak"][..],
        &["role", "add", "reader"],
        &["role", "grant-permission", "reader", "--prefix=true", "read", ""],
        &["user", "grant-role", "ann", "reader"],
    ] {
        ctl::ok(version, &url, &[&["--user", USER], arguments].concat())?;
    }
    let file = managed.root().join("ann.password");
    write_secret(&file, "weak\n", 0o600)?;
    let auth = format!("[auth]\nuser = \"ann\"\npassword-file = \"{}\"\n", file.display());
    managed.write_spec_of(&[0, 1, 2], &spec(kind, &format!("{auth}{flags}"))?)?;
    let output = managed.run(&["apply", "cluster.toml"])?;
    ensure!(
        output.code == 1 && output.err.contains(&phrases::access::lacks_root("ann")),
        "{output:?}"
    );
    ctl::ok(version, &url, &["--user", USER, "user", "grant-role", "ann", "root"])?;
    done(managed, &["apply", "cluster.toml"])?;
    Ok(())
}

/// Runs every kind of change on a cluster with authentication enabled.
fn survives_all(kind: Kind, version: Version) -> Result<()> {
    let managed = Managed::new(4, "")?;
    managed.write_spec_of(&[0, 1, 2], &spec(kind, "")?)?;
    done(&managed, &["apply", "cluster.toml"])?;
    let url = managed.ports[0].0.url();
    for arguments in
        [&["user", "add", USER][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]]
    {
        ctl::ok(version, &url, arguments)?;
    }
    continues_without_a_user(&managed, kind)?;
    let pids = crate::harness::manager::pids(&managed.status()?)?;
    let secret = managed.root().join("root.password");
    let auth = format!("[auth]\nuser = \"root\"\npassword-file = \"{}\"\n", secret.display());
    let count = if kind == Kind::Real34 { flags(7000) } else { String::new() };
    a_user_needs_the_role_root(&managed, (kind, version), &count)?;
    let same = spec(kind, &format!("{auth}{count}"))?;
    managed.write_spec_of(&[0, 1, 2], &same)?;
    write_secret(&secret, "wrong\n", 0o600)?;
    let output = managed.run(&["apply", "cluster.toml"])?;
    ensure!(
        output.code == 1 && output.err.contains(&phrases::access::user_rejected("root")),
        "{output:?}"
    );
    write_secret(&secret, PASSWORD, 0o644)?;
    await_status_text(&managed, "chmod 600")?;
    write_secret(&secret, &format!("{PASSWORD}\n"), 0o600)?;
    done(&managed, &["apply", "cluster.toml"])?;
    let status = managed.status()?;
    ensure!(status["converged"] == true, "{status:#}");
    ensure!(crate::harness::manager::pids(&status)? == pids, "no node was touched");
    // A change of users invalidates existing tokens.
    ctl::ok(version, &url, &["--user", USER, "user", "add", "bob:x"])?;
    managed.write_spec_of(&[0, 1, 2, 3], &same)?;
    done(&managed, &["apply", "cluster.toml", "--timeout", "60s"])?;
    done(&managed, &["member", "replace", "n2", "--timeout", "60s"])?;
    let flags = format!("{auth}[defaults.flags]\nsnapshot-count = 5000\n");
    managed.write_spec_of(&[0, 2, 3], &spec(kind, &flags)?)?;
    let out = done(&managed, &["apply", "cluster.toml", "--timeout", "90s"])?;
    ensure!(out.contains("snapshot-count"), "{out}");
    let listed = ctl::ok(version, &url, &["--user", USER, "member", "list"])?;
    ensure!(listed.lines().count() == 3, "{listed}");
    // With auth disabled again, no user is needed and the last token is harmless.
    ctl::ok(version, &url, &["--user", USER, "auth", "disable"])?;
    wait::until_blocking(SOON, "the cluster is healthy without authentication", || {
        let status = managed.status()?;
        let members = status["members"].as_array().context("members")?;
        ensure!(members.iter().all(|member| member["health"] == "healthy"), "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    is_nowhere(managed.root(), &secret, kind)?;
    Ok(())
}

#[test]
fn all_changes_work_on_3_5_with_authentication() -> Result<()> {
    survives_all(Kind::Real35, Version::V35)
}

#[test]
fn soak_all_changes_work_on_3_4_with_authentication() -> Result<()> {
    survives_all(Kind::Real34, Version::V34)
}

#[test]
fn all_changes_work_on_etcd_node_with_authentication() -> Result<()> {
    survives_all(Kind::Ours, Version::V35)
}
