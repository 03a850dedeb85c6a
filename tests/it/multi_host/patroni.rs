//! Patroni and PostgreSQL on the production profile, with Patroni's default timeouts.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Result, ensure};
use serde_json::json;
use tempfile::TempDir;

use super::applications::add_user;
use crate::harness::{
    child::Process,
    hosts::{Hosts, OPERATOR, Profile, joined},
    oracle::Kind,
    wait::until_blocking,
};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const WAIT_MAX: Duration = Duration::from_secs(180);
/// Patroni logs this after each renewal of its leader lock.
const RENEWED: &str = "the leader with the lock";
/// Patroni logs this for each failed renewal that `failsafe_mode` covers.
const FAILSAFE: &str = "because failsafe mode is enabled";
/// PostgreSQL refuses to run as root. The PID namespace ends it together with Patroni.
const LAUNCH: &str = "--pid --ipc --fork --kill-child --mount-proc \
    setpriv --reuid 65534 --regid 65534 --clear-groups --pdeathsig keep \
    /usr/bin/python3 -m patroni";

/// A primary that runs in the workstation's network.
struct Patroni {
    process: Process,
    dir: TempDir,
}

#[expect(clippy::disallowed_methods, reason = "runs the database administrator's commands")]
fn shell(dir: &Path, script: &str, argument: &Path) -> Result<String> {
    let output =
        Command::new("sh").args(["-ec", script, "sh"]).arg(argument).current_dir(dir).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn cached(name: &str) -> Result<PathBuf> {
    Ok(Path::new(ROOT).join(".cache/patroni").join(name).canonicalize()?)
}

fn copy_credentials(hosts: &Hosts, user: &str, to: &Path) -> Result<()> {
    shell(to, r#"cp "$1"/* .; chown 65534 . *"#, &hosts.person(user)).map(drop)
}

impl Patroni {
    #[expect(clippy::disallowed_methods, reason = "simulates an administrator's editor")]
    fn start(hosts: &Hosts) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let install_dir = format!("--install-dir={}", dir.path().display());
        add_user(hosts, "patroni", &[&install_dir])?;
        let file = |name: &str| dir.path().join(name).display().to_string();
        // The repository may be in a directory that only root can enter.
        shell(dir.path(), r#"cp -r "$1" ."#, &cached("python")?)?;
        copy_credentials(hosts, "patroni", dir.path())?;
        let config = json!({
            "scope": "main",
            "name": "pg1",
            "restapi": { "listen": "127.0.0.1:8008" },
            "watchdog": { "mode": "off" },
            "bootstrap": { "dcs": {}, "initdb": ["no-sync"] },
            "postgresql": {
                "listen": "127.0.0.1:5432",
                "bin_dir": cached("postgres")?,
                "data_dir": file("data"),
                "parameters": { "unix_socket_directories": dir.path(), "dynamic_shared_memory_type": "mmap" },
                "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "replicator" } },
            },
        });
        // Patroni merges the YAML files of a directory.
        fs::write(file("database.yml"), config.to_string())?;
        let mut arguments = vec!["--wd".to_owned(), file("")];
        arguments.extend(LAUNCH.split(' ').map(str::to_owned).chain([file("")]));
        let variables = [("PYTHONPATH".to_owned(), file("python")), ("HOME".to_owned(), file(""))];
        let log = dir.path().join("log");
        let start = move || Process::start(Path::new("unshare"), &arguments, &variables, &log);
        Ok(Self { process: joined(hosts.network.on(OPERATOR, start))?, dir })
    }

    /// Signals Patroni, which is the only child of `unshare`.
    fn reload(&self) -> Result<()> {
        let children = format!("/proc/{0}/task/{0}/children", self.process.pid());
        shell(self.dir.path(), r#"kill -HUP $(cat "$1")"#, Path::new(&children)).map(drop)
    }

    fn sql(&self, statement: &str) -> Result<String> {
        let script = format!(r#""$1/psql" -XAtq -h "$PWD" -U postgres -c '{statement}'"#);
        shell(self.dir.path(), &script, &cached("postgres")?)
    }

    /// Waits for two more renewals of the lock, and writes to the database. Returns the time at which
    /// PostgreSQL started, which a demotion changes.
    fn await_primary(&self) -> Result<String> {
        let renewals = || self.process.log().matches(RENEWED).count();
        let before = renewals();
        until_blocking(WAIT_MAX, "Patroni renews its lock", || {
            ensure!(renewals() >= before + 2, "{}", self.process.log_tail());
            self.sql("create table t (); drop table t; select pg_postmaster_start_time()")
        })
    }
}

fn survives_maintenance_and_a_recovery(server: Kind) -> Result<()> {
    shell(Path::new(ROOT), r#""$1""#, Path::new("scripts/fetch/patroni"))?;
    let mut hosts =
        Hosts::initialized_with(Profile { spare: 1, ..Profile::of(server) }, &["--auth"])?;
    hosts.apply()?;
    let patroni = Patroni::start(&hosts)?;
    let started = patroni.await_primary()?;
    let undisturbed_by = |command: &[&str]| {
        hosts.succeed(command)?;
        ensure!(patroni.await_primary()? == started, "{command:?}: {}", patroni.process.log());
        Ok(())
    };

    undisturbed_by(&["member", "replace", "n1", "--yes"])?;
    undisturbed_by(&["member", "move", "n3", "--host", &hosts.host(18), "--yes"])?;
    let rotation = hosts.run(&["pki", "rotate"])?;
    ensure!(rotation.code == 6, "{rotation:?}");
    copy_credentials(&hosts, "patroni", patroni.dir.path())?;
    undisturbed_by(&["pki", "rotate", "--distributed"])?;
    // This also closes the connections that predate the rotation.
    undisturbed_by(&["restart", "--all"])?;

    for lost in [16, 18] {
        hosts.network.cut(lost)?;
        hosts.power_off(lost)?;
    }
    until_blocking(WAIT_MAX, "Patroni demotes the primary", || {
        ensure!(patroni.sql("select pg_is_in_recovery()")?.trim() == "t");
        Ok(())
    })?;
    hosts.succeed(&["recover", "--lost", "n2,n3", "--yes", "--accept-loss", "any"])?;
    patroni.await_primary()?;
    ensure!(hosts.etcdctl_as("root", &[15], &["get", "/service/main/leader"])?.out.contains("pg1"));
    Ok(())
}

#[test]
fn soak_the_primary_survives_maintenance_and_returns_after_a_recovery() -> Result<()> {
    survives_maintenance_and_a_recovery(Kind::Ours)
}

#[test]
fn soak_the_primary_survives_the_same_on_stock_etcd() -> Result<()> {
    survives_maintenance_and_a_recovery(Kind::Real37)
}

#[test]
fn soak_the_primary_stays_writable_while_its_credentials_are_rotated() -> Result<()> {
    stays_writable_during_a_rotation(Kind::Ours)
}

#[test]
fn soak_the_primary_stays_writable_during_a_rotation_on_stock_etcd() -> Result<()> {
    stays_writable_during_a_rotation(Kind::Real37)
}

fn stays_writable_during_a_rotation(server: Kind) -> Result<()> {
    shell(Path::new(ROOT), r#""$1""#, Path::new("scripts/fetch/patroni"))?;
    let hosts = Hosts::initialized_with(Profile::of(server), &["--auth"])?;
    hosts.apply()?;
    let patroni = Patroni::start(&hosts)?;
    let started = patroni.await_primary()?;
    let was_never_demoted = || -> Result<()> {
        ensure!(patroni.await_primary()? == started, "{}", patroni.process.log());
        Ok(())
    };

    hosts.succeed(&["user", "rotate", "patroni"])?;
    was_never_demoted()?;
    copy_credentials(&hosts, "patroni.gen2", patroni.dir.path())?;
    patroni.reload()?;
    was_never_demoted()?;
    hosts.succeed(&["user", "rotate", "patroni", "--retire-old"])?;
    ensure!(hosts.run(&["ctl", "user", "get", "patroni"])?.code == 1);
    // Four renewals outlast the lock's TTL.
    was_never_demoted()?;
    was_never_demoted()?;

    // Only now, because `failsafe_mode` would hide a failure of the steps above.
    hosts.succeed(&["ctl", "put", "/service/main/config", r#"{"failsafe_mode":true}"#])?;
    was_never_demoted()?;
    hosts.succeed(&["stop", "--yes"])?;
    until_blocking(WAIT_MAX, "Patroni does without etcd", || {
        ensure!(
            patroni.process.log().matches(FAILSAFE).count() >= 3,
            "{}",
            patroni.process.log_tail()
        );
        Ok(())
    })?;
    hosts.succeed(&["start"])?;
    was_never_demoted()
}

#[test]
fn soak_the_primary_stays_writable_during_an_offboarding_on_stock_etcd() -> Result<()> {
    shell(Path::new(ROOT), r#""$1""#, Path::new("scripts/fetch/patroni"))?;
    let hosts = Hosts::initialized_with(Profile::of(Kind::Real37), &["--auth"])?;
    hosts.apply()?;
    hosts.succeed(&["pki", "issue", "ann", "--for", "operator"])?;
    let patroni = Patroni::start(&hosts)?;
    let started = patroni.await_primary()?;
    let undisturbed_by = |command: &str, code| -> Result<()> {
        let output = hosts.run(&Vec::from_iter(command.split(' ')))?;
        ensure!(output.code == code, "{output:?}");
        ensure!(patroni.await_primary()? == started, "{command}: {}", patroni.process.log());
        Ok(())
    };

    undisturbed_by("offboard ann --yes", 6)?;
    undisturbed_by("offboard ann --yes --done access", 6)?;
    copy_credentials(&hosts, "patroni.gen2", patroni.dir.path())?;
    patroni.reload()?;
    patroni.await_primary()?;
    undisturbed_by("offboard ann --yes --done clients", 0)?;
    // This closes any connection that still has the old certificate.
    undisturbed_by("restart --all", 0)
}
