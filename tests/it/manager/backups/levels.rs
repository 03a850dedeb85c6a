//! The verification level, with the cluster's own server, user and access control.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::{Context, Result, ensure};
use disk::RealDisk;

use super::{SOON, list, put, verified_with};
use crate::harness::{
    ctl, http,
    manager::Managed,
    oracle::{self, Kind, Version},
    phrases::backup::LOWER_LEVEL,
    ports::Port,
    skip, wait,
};

/// A cluster that runs a copy of this server as `nobody`, who cannot enter the backup directory.
fn unprivileged(kind: Kind, extra: &str) -> Result<Managed> {
    skip::unless_root()?;
    let managed = Managed::new(1, "")?;
    let binary = managed.root().join("server");
    fs::copy(oracle::server(kind)?, &binary)?;
    fs::set_permissions(managed.root(), PermissionsExt::from_mode(0o755))?;
    disk::replace(&RealDisk, &managed.root().join("password"), b"secret")?;
    managed.write_spec(&format!(
        "[defaults]\nuser = 'nobody'\nbinary = '{}'\n[backup]\nto = 'backups'\n{extra}",
        binary.display()
    ))?;
    managed.ended(&["apply"], 0)?;
    verified_with(&managed, 0)?;
    put(&managed, 0..2)?;
    Ok(managed)
}

#[test]
fn soak_every_server_reaches_the_full_level_with_and_without_authentication() -> Result<()> {
    for kind in [Kind::Ours, Kind::Real33, Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37] {
        let managed = unprivileged(kind, "[auth]\nuser = 'root'\npassword-file = 'password'\n")?;
        let open = managed.ended(&["backup", "create"], 0)?;
        ctl::ok(Version::V35, &managed.endpoints(), &["user", "add", "root:secret"])?;
        ctl::ok(Version::V35, &managed.endpoints(), &["auth", "enable"])?;
        for output in [open, managed.ended(&["backup", "create"], 0)?] {
            ensure!(output.contains("(level: full)"), "{kind:?}: {output}");
        }
    }
    Ok(())
}

#[test]
fn soak_a_server_that_its_user_cannot_run_lowers_the_level_until_it_is_fixed() -> Result<()> {
    let port = Port::take()?;
    let metrics = format!("[agent]\nmetrics = '127.0.0.1:{}'\n", port.number());
    let managed = unprivileged(Kind::Real35, &metrics)?;
    for (mode, verb, level, value) in
        [(0o700, "create", "data", " 2"), (0o755, "verify", "full", " 3")]
    {
        fs::set_permissions(managed.root().join("server"), PermissionsExt::from_mode(mode))?;
        let (shown, is_lower) = (format!("(level: {level})"), level != "full");
        let output = managed.ended(&["backup", verb], 0)?;
        ensure!(output.contains(&shown), "{output}");
        ensure!(output.contains("Permission denied") == is_lower, "{output}");
        let newest = list(&managed)?.into_iter().next().context("a backup")?;
        ensure!(
            newest["verified_ms"].is_u64() && newest["verification_level"] == level,
            "{newest}"
        );
        for command in [&["status"][..], &["doctor", "--output", "json"]] {
            let said = managed.run(command)?;
            let text = said.out + &said.err;
            ensure!(text.contains(&shown) && text.contains(LOWER_LEVEL) == is_lower, "{text}");
        }
        wait::until_blocking(SOON, "the metric has the level", || {
            let page = http::request("GET", &port.url(), "/metrics")?.body;
            let mut lines = page.lines().filter(|it| it.contains("backup_verification_level"));
            ensure!(lines.any(|it| it.ends_with(value)), "{page}");
            anyhow::Ok(())
        })?;
    }
    Ok(())
}
