//! On the production profile, certificates work for every client library, and only for their
//! purpose. `pki upgrade` brings a cluster of release 5c026af to the same state.

use std::{
    fs,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use base::{Clock, SystemClock};
use serde_json::Value;

use crate::{
    harness::{
        ctl::Said,
        hosts::{Build, Hosts, OPERATOR, Profile, copy_dir, joined},
        oracle::Kind,
        release::Release,
        safety::ensure_safety,
        wait,
    },
    node::clients::Program,
};

const SOON: Duration = Duration::from_secs(60);
const PYTHON: Program = Program::Python("secured.py");
const UPGRADE: [&str; 2] = ["pki", "upgrade"];
/// The exit statuses of curl when the server ends the handshake, or the connection after it.
const REFUSED_BY_TLS: [i32; 4] = [35, 52, 55, 56];

/// Runs a client program on the workstation, as `app`.
fn run_client(hosts: &Hosts, program: Program) -> Result<Said> {
    let mut command = program.command()?;
    command.arg(format!("{}:2379", hosts.host(15))).arg(hosts.person("app")).arg("key");
    joined(hosts.network.on(OPERATOR, move || Ok(Said::from(command.output()?))))
}

fn check_client(hosts: &Hosts, program: Program, expected: &str) -> Result<()> {
    let output = run_client(hosts, program)?;
    ensure!(output.code == 0 && output.out.trim() == expected, "{program:?}: {output:?}");
    Ok(())
}

/// Whether a node's port admits the certificate in `dir`. Anything but a definite answer is an error.
fn admits(hosts: &Hosts, number: u8, port: u16, dir: &Path) -> Result<bool> {
    let file = |name: &str| dir.join(name).display().to_string();
    let (ca, certificate, key) = (file("ca.pem"), file("client.pem"), file("client-key.pem"));
    let url = format!("https://{}:{port}/version", hosts.host(number));
    let options = ["-fsS", "-m", "20", "--http1.1", "--noproxy", "*"];
    let files = ["--cacert", &ca, "--cert", &certificate, "--key", &key, &url];
    let output = joined(hosts.run_on(OPERATOR, "curl".into(), &[&options[..], &files].concat()))?;
    ensure!(output.code == 0 || REFUSED_BY_TLS.contains(&output.code), "{url}: {output:?}");
    Ok(output.code == 0)
}

/// Checks on every member that only clients and operators use the client port, and nobody the peer
/// port. The reader `viewer` must still reach the agents.
fn check_purposes(hosts: &Hosts) -> Result<()> {
    for &number in &hosts.numbers {
        for (user, is_client) in [("app", true), ("admin", true), ("viewer", false)] {
            let dir = hosts.person(user);
            ensure_safety!(
                !admits(hosts, number, 2380, &dir)?,
                "{user} used the peer port of {number}"
            );
            let is_admitted = admits(hosts, number, 2379, &dir)?;
            ensure_safety!(is_client || !is_admitted, "{user} used the client port of {number}");
            ensure!(is_admitted == is_client, "{number} refused {user}");
        }
    }
    let status = status_as(hosts, &hosts.person("viewer"))?;
    ensure!(status.code == 0, "a reader can read the status: {status:?}");
    wait::until_blocking(SOON, "status no longer advises an upgrade", || {
        let status = hosts.status_of(15)?["warnings"].to_string();
        ensure!(!status.contains("pki upgrade") && !status.contains("peer port"), "{status}");
        Ok(())
    })
}

fn status_as(hosts: &Hosts, dir: &Path) -> Result<Said> {
    let file = |name: &str| dir.join(name).display().to_string();
    let (ca, certificate, key) = (file("ca.pem"), file("client.pem"), file("client-key.pem"));
    hosts.run(&["status", "--cacert", &ca, "--cert", &certificate, "--key", &key])
}

/// The role of each certificate that `pki show` warns about.
fn roles_with_problems(hosts: &Hosts) -> Result<Vec<Value>> {
    let shown: Value = serde_json::from_str(&hosts.succeed(&["pki", "show", "--output", "json"])?)?;
    let all = shown["certificates"].as_array().context("certificates")?;
    Ok(all.iter().filter(|it| !it["problem"].is_null()).map(|it| it["role"].clone()).collect())
}

fn a_new_cluster_serves_every_library(server: Kind) -> Result<()> {
    // Go is covered by etcdctl, which enables authentication, and OpenSSL by curl.
    let hosts = Hosts::new(Profile { hosts: 1, ..Profile::of(server) })?;
    for program in [PYTHON, Program::Node("secured.cjs"), Program::Rust] {
        check_client(&hosts, program, "written")?;
    }
    check_client(&hosts, Program::Java("Secured.java"), "200")?;
    hosts.succeed(&["pki", "issue", "viewer", "--for", "reader"])?;
    let reserved = hosts.run(&["pki", "issue", "LocalHost", "--for", "client"])?;
    ensure!(reserved.code == 5 && reserved.err.contains("reserved"), "{reserved:?}");
    check_purposes(&hosts)
}

#[test]
fn certificates_serve_every_library_and_only_their_purpose_on_etcd_node() -> Result<()> {
    a_new_cluster_serves_every_library(Kind::Ours)
}

#[test]
fn certificates_serve_every_library_and_only_their_purpose_on_stock_etcd() -> Result<()> {
    a_new_cluster_serves_every_library(Kind::Real37)
}

/// A maintenance window that opens in three days.
fn closed_window() -> Result<String> {
    // 1 January 1970 was a Thursday.
    let days = SystemClock.wall().duration_since(UNIX_EPOCH)?.as_secs() / (24 * 3600);
    let day = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"][usize::try_from((days + 3) % 7)?];
    Ok(format!("[maintenance]\nwindows = \"{day} 02:00-04:00 UTC\"\n"))
}

fn a_released_cluster_is_corrected_under_load(server: Kind) -> Result<()> {
    let build = Build::Released(Release::Third);
    let settings = &closed_window()?;
    let mut hosts = Hosts::new(Profile { build, settings, ..Profile::of(server) })?;
    hosts.succeed(&["pki", "issue", "viewer", "--for", "reader"])?;
    let old_reader = hosts.spec().with_file_name("old-viewer");
    copy_dir(&hosts.person("viewer"), &old_reader)?;
    ensure!(admits(&hosts, 15, 2380, &hosts.person("app"))?, "the release has no open peer port");
    ensure!(admits(&hosts, 15, 2379, &old_reader)?, "the release refuses readers");
    let certificate_of = |hosts: &Hosts, user| fs::read(hosts.person(user).join("client.pem"));
    let before = (certificate_of(&hosts, "app")?, certificate_of(&hosts, "viewer")?);
    let load = hosts.load();

    hosts.install_on_workstation(Build::This)?;
    hosts.exchange(15, Build::This)?;
    hosts.exchange(16, Build::This)?;
    let early = hosts.run(&UPGRADE)?;
    ensure!(early.code == 5 && early.err.contains(&hosts.host(17)), "{early:?}");
    ensure!(certificate_of(&hosts, "viewer")? == before.1, "a refused upgrade reissued a reader");
    hosts.exchange(17, Build::This)?;
    wait::until_blocking(SOON, "status names both flaws and the command", || {
        let status = hosts.status_of(15)?["warnings"].to_string();
        let missing =
            ["peer port", "BoringSSL", "pki upgrade"].into_iter().find(|it| !status.contains(it));
        missing.is_none().then_some(()).with_context(|| format!("no {missing:?} in {status}"))
    })?;
    ensure!(roles_with_problems(&hosts)? == ["issuer", "issuer", "issuer", "reader"]);

    // An edit that is not applied stays in the file, and stays unapplied.
    hosts.set("[backup]\nevery = \"2h\"")?;
    let held = wait::until_blocking(SOON, "every agent has announced its version", || {
        let output = hosts.run(&UPGRADE)?;
        ensure!(output.code != 5, "{output:?}");
        Ok(output)
    })?;
    ensure!(held.code == 6, "the restarts wait for the maintenance window: {held:?}");
    let warnings = hosts.status_of(15)?["warnings"].to_string();
    ensure!(warnings.contains("peer port"), "the port is still open: {warnings}");
    hosts.succeed(&["pause"])?;
    ensure!(hosts.run(&UPGRADE)?.code == 5, "a paused cluster is not changed");
    hosts.run(&["resume"])?;
    let upgraded = hosts.run(&["pki", "upgrade", "--now"])?;
    ensure!(upgraded.code == 0, "{upgraded:?}");
    ensure!(upgraded.err.contains("pki rotate") == (server != Kind::Ours), "{upgraded:?}");
    load.check()?;
    ensure!(certificate_of(&hosts, "app")? == before.0, "the application's certificate changed");
    check_purposes(&hosts)?;
    check_client(&hosts, PYTHON, "written")?;
    for &number in &hosts.numbers {
        ensure_safety!(
            !admits(&hosts, number, 2379, &old_reader)?,
            "{number} admits the old reader"
        );
    }
    ensure_safety!(status_as(&hosts, &old_reader)?.code != 0, "an agent admits the old reader");
    let (local, applied) = (fs::read_to_string(hosts.spec())?, hosts.succeed(&["spec"])?);
    ensure!(local.contains("restrict-peers = true") && local.contains("\"2h\""), "{local}");
    ensure!(!applied.contains("\"2h\""), "{applied}");
    ensure!(roles_with_problems(&hosts)?.is_empty());

    let again = hosts.succeed(&UPGRADE)?;
    ensure!(["revoked", "renewed", "restart"].iter().all(|it| !again.contains(it)), "{again}");
    Ok(())
}

#[test]
fn pki_upgrade_corrects_a_released_cluster_of_etcd_node() -> Result<()> {
    a_released_cluster_is_corrected_under_load(Kind::Ours)
}

#[test]
fn soak_pki_upgrade_corrects_a_released_cluster_of_stock_etcd() -> Result<()> {
    a_released_cluster_is_corrected_under_load(Kind::Real37)
}
