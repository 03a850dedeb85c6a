//! Turning TLS on and off in a running cluster.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::{Result, ensure};

use crate::harness::{
    ctl,
    hosts::{Hosts, Profile},
    manager::Managed,
    oracle::{self, Kind, Version},
    phrases::access,
};

const ON: &str = "[tls]\nmode = 'managed'\n";
const BOTH: &str = "[tls]\nmode = 'managed'\ntransition = true\n";

fn a_rejected_peer_stops_the_change(server: Kind) -> Result<()> {
    let binary = format!("[defaults]\nbinary = {:?}\n", oracle::server(server)?);
    let managed = Managed::new(3, ON)?;
    managed.ended(&["pki", "init", "--file", "cluster.toml"], 0)?;
    let apply = |tls: &str, code| {
        managed.write_spec(&format!("{binary}{tls}"))?;
        managed.ended(&["apply", "--yes"], code)
    };
    let plaintext_put =
        || ctl::ok(Version::V35, &managed.endpoints(), &["--command-timeout=2s", "put", "k", "v"]);
    let warns = || managed.status().map(|it| it.to_string().contains(access::TLS_TRANSITION));
    apply("", 0)?;
    ensure!(apply(ON, 5)?.contains(access::NEEDS_TRANSITION));
    apply(BOTH, 0)?;
    plaintext_put()?;

    let output = apply(&format!("{ON}[defaults.flags]\npeer-cert-allowed-cn = 'other'"), 1)?;
    ensure!(output.contains(access::PEER_CONNECTION_FAILED), "{output}");
    ensure!(managed.status()?["quorum"]["healthy"] == 3 && warns()?);
    if server != Kind::Ours {
        apply(BOTH, 0)?;
    }

    apply(ON, 0)?;
    ensure!(plaintext_put().is_err() && !warns()?);
    Ok(())
}

#[test]
fn tls_is_turned_on_once_a_wrong_allow_list_is_corrected() -> Result<()> {
    a_rejected_peer_stops_the_change(Kind::Ours)
}

#[test]
fn soak_stock_etcd_reverts_a_stopped_change_and_then_turns_tls_on() -> Result<()> {
    [Kind::Real34, Kind::Real35, Kind::Real37]
        .into_iter()
        .try_for_each(a_rejected_peer_stops_the_change)
}

/// etcd 3.4 also has this fault by chance, and now and then at every one of the five restarts.
#[test]
#[expect(clippy::disallowed_methods, reason = "writes a faulty server")]
fn soak_an_old_etcd_that_starts_without_plaintext_is_restarted() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let program = dir.path().join("etcd");
    let script = r#"#!/bin/sh
        case $ETCD_LISTEN_CLIENT_URLS in https:*,http:*)
            ! mkdir "$0.failed" || ETCD_LISTEN_CLIENT_URLS=${ETCD_LISTEN_CLIENT_URLS%%,*}
        esac"#;
    fs::write(&program, format!("{script}\nexec {:?} \"$@\"", oracle::server(Kind::Real34)?))?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    let managed = Managed::new(1, ON)?;
    managed.ended(&["pki", "init", "--file", "cluster.toml"], 0)?;
    for tls in ["", BOTH] {
        managed.write_spec(&format!("[defaults]\nbinary = {program:?}\n{tls}"))?;
        managed.ended(&["apply", "--yes"], 0)?;
    }
    ensure!(program.with_extension("failed").exists());
    ctl::ok(Version::V35, &managed.endpoints(), &["--command-timeout=2s", "put", "k", "v"])
        .map(drop)
}

#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn off_and_on_again(server: Kind) -> Result<()> {
    const PASSWORD: &str = "/etc/etcd-manager/root.password";
    let hosts = Hosts::new(Profile::of(server))?;
    let apply = || hosts.succeed(&["apply", "--yes"]);
    let load = hosts.load();
    hosts.set("tls.transition = true")?;
    apply()?;
    load.check()?;
    // The next load uses the same keys, and expects them to be absent.
    hosts.etcdctl(&["del", "", "--prefix"])?;
    hosts.etcdctl(&["put", "kept", "throughout"])?;

    hosts.edit_spec(|spec| {
        spec.remove("tls");
        Ok(())
    })?;
    hosts.set("tls.mode = 'off'")?;
    let output = hosts.run(&["apply", "--yes"])?;
    ensure!(output.code == 5 && format!("{output:?}").contains(access::LOSES_USER), "{output:?}");
    for number in 15..=17 {
        let file = hosts.file(number, PASSWORD);
        fs::write(&file, "secret")?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
    }
    let auth = format!("[auth]\nuser = 'root'\npassword-file = '{PASSWORD}'");
    hosts.set(&auth)?;
    apply()?;
    ensure!(hosts.etcdctl(&["get", "kept"]).is_err());

    hosts.write_spec(&format!("tls.transition = true\n{auth}"))?;
    apply()?;
    hosts.succeed(&["member", "replace", &hosts.node(16), "--yes"])?;
    let load = hosts.load();
    hosts.set("tls.transition = false")?;
    apply()?;
    load.check()?;
    ensure!(hosts.etcdctl(&["get", "kept"])?.contains("throughout"));
    ensure!(!hosts.etcdctl(&["member", "list"])?.contains("http://"));
    hosts.succeed(&["backup", "create"]).map(drop)
}

#[test]
fn soak_production_cluster_turns_tls_off_and_on_again() -> Result<()> {
    off_and_on_again(Kind::Ours)
}

#[test]
fn soak_stock_production_cluster_turns_tls_off_and_on_again() -> Result<()> {
    off_and_on_again(Kind::Real35)
}
