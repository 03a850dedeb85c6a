//! On the production profile, certificates work for every client library, and only for their
//! purpose. `released::full_stop` checks that `pki upgrade` brings an old cluster to the same state.

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};

use crate::{
    harness::{
        ctl::Said,
        hosts::{Hosts, OPERATOR, Profile, joined},
        oracle::Kind,
        safety::ensure_safety,
        wait,
    },
    node::clients::Program,
};

const SOON: Duration = Duration::from_secs(60);
const PYTHON: Program = Program::Python("secured.py");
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
