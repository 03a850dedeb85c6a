//! Mutual TLS between agents and remote CLIs: the permissions of each role, and the errors for
//! rejected callers.
//!
//! Not the production profile: these certificates are distributed by hand.

use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf, sync::mpsc, time::Duration};

use anyhow::{Result, ensure};
use base::{Clock, SystemClock};
use disk::RealDisk;
use tls::authority::{Authority, Purpose, Request};
use tokio::sync::oneshot;

use super::{SOON, callers::greet, flags, not_granted};
use crate::harness::{hosts::Hosts, netns, phrases, safety::ensure_safety, wait};

const DAY: Duration = Duration::from_secs(24 * 3600);
const STATUS: [&str; 4] = ["status", "cluster.toml", "--agent", "10.0.34.15:2378"];
const APPLY: [&str; 4] = ["apply", "cluster.toml", "--agent", "10.0.34.15:2378"];

#[test]
fn roles_are_enforced_and_unknown_clients_are_rejected() -> Result<()> {
    let mut hosts = Hosts::with_tls(3, &flags(5000))?;
    hosts.apply()?;
    hosts.await_converged(16)?;
    hosts.shows = Some(hosts.person("bob"));
    let output = hosts.run(&STATUS)?;
    ensure!(
        output.code == 0 && output.out.contains(phrases::change::CONVERGED),
        "a reader can read the status: {output:?}"
    );
    let output = hosts.run(&["plan", "cluster.toml", "--agent", "10.0.34.16:2378"])?;
    ensure!(output.code == 0, "{output:?}");
    for call in [&APPLY[..], &["restart", "n15", "--agent", "10.0.34.15:2378"]] {
        let output = hosts.run(call)?;
        not_granted(&output)?;
        ensure!(
            output.code == 5 && output.err.contains(&phrases::access::has_role("reader")),
            "a reader cannot change the cluster: {output:?}"
        );
        ensure!(output.err.contains(&phrases::access::requires_role("operator")), "{output:?}");
    }
    hosts.shows = None;
    let output = hosts.run(&STATUS)?;
    not_granted(&output)?;
    ensure!(output.code == 4 && output.err.contains("--cert"), "no plain text: {output:?}");
    // A user with a certificate from another CA.
    let others = hosts.pki().with_file_name("others");
    for arguments in [&["pki", "init"][..], &["pki", "issue", "eve", "--for", "operator"]] {
        let output = hosts.run(&[arguments, &["--dir", &others.display().to_string()]].concat())?;
        ensure!(output.code == 0, "{output:?}");
    }
    hosts.shows = Some(others.join("people/eve"));
    let output = hosts.run(&STATUS)?;
    not_granted(&output)?;
    ensure!(
        output.code == 4 && output.err.contains("certificate"),
        "the client does not trust our CA: {output:?}"
    );
    // Even if that user trusts the agents' CA, the agents reject the certificate.
    fs::copy(hosts.person("ann").join("ca.pem"), others.join("people/eve/ca.pem"))?;
    let output = hosts.run(&APPLY)?;
    not_granted(&output)?;
    ensure!(output.code == 4, "the agent must reject the certificate: {output:?}");
    hosts.shows = Some(hosts.person("ann"));
    hosts.await_converged(15)?;
    Ok(())
}

/// R14: after power loss, a node starts even if its agent has no valid certificate. One command
/// renews an expired certificate, and the agent loads it without a restart.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test loses files")]
fn a_node_is_started_whatever_the_certificate_of_its_agent() -> Result<()> {
    let mut hosts = Hosts::with_tls(3, &flags(5000))?;
    hosts.apply()?;
    hosts.await_converged(15)?;
    let own = hosts.certificates_of(17);
    let (lost, aside) = (own.join("agent.pem"), own.join("aside"));
    hosts.power_off(17)?;
    fs::rename(&lost, &aside)?;
    hosts.begin_agent(17)?;
    let pid = hosts.node_pid(17)?;
    wait::until_blocking(SOON, "the file is named", || {
        let log = hosts.log_of(17);
        ensure!(log.contains(phrases::access::UNREACHABLE_BY_AGENTS) && log.contains("agent.pem"));
        Ok::<_, anyhow::Error>(())
    })?;
    fs::rename(&aside, &lost)?;
    let status = hosts.await_converged(17)?;
    ensure!(status["members"][2]["pid"] == pid, "{status:#}");

    hosts.power_off(17)?;
    let (host, now) = (netns::address(17), SystemClock.wall());
    let request = Request {
        common_name: host.clone(),
        hosts: vec![host.clone()],
        purpose: Purpose::Agent(host.clone()),
        lifetime: DAY,
    };
    let expired = Authority::load(&hosts.pki().join("ca"))?.issue(&request, now - 2 * DAY)?;
    expired.save(&RealDisk, &lost, &own.join("agent-key.pem"))?;
    hosts.start_agent(17)?;
    let pid = hosts.node_pid(17)?;
    wait::until_blocking(SOON, "each agent reports the problem", || {
        let log = hosts.log_of(17);
        ensure!(log.contains("agent.pem") && log.contains("expired"), "{log}");
        let away = hosts.status_of(15)?["hosts"][2].clone();
        ensure!(
            away["answers"] == false && away["reason"].to_string().contains("expired"),
            "{away}"
        );
        Ok::<_, anyhow::Error>(())
    })?;
    let dir = hosts.pki().display().to_string();
    let output = hosts.run(&["pki", "issue", "--renew", "--expiring", "--dir", &dir])?;
    let renewed = output.out.matches(phrases::access::RENEWED).count();
    ensure!(output.code == 0 && renewed == 1, "exactly one must be renewed: {output:?}");
    ensure!(
        output.out.contains(&phrases::access::copy_to(format!("hosts/{host}"), &host)),
        "{output:?}"
    );
    let status = hosts.await_converged(17)?;
    ensure!(status["members"][2]["pid"] == pid, "{status:#}");
    let shown = &status["hosts"][2]["certificate"];
    ensure!(shown["days_left"] == 0 && shown["file"] == lost.display().to_string(), "{shown}");
    Ok(())
}

/// Trusts the new CA, reissues the certificates and drops the old CA, while nodes and agents keep
/// running.
#[test]
fn ca_is_rotated_under_running_agents_and_nodes() -> Result<()> {
    let mut hosts = Hosts::with_tls(3, &flags(5000))?;
    hosts.apply()?;
    let before = super::pids(&hosts.await_converged(15)?);
    let old = hosts.pki().with_file_name("old-ann");
    fs::create_dir_all(&old)?;
    for file in ["client.pem", "client-key.pem", "ca.pem"] {
        fs::copy(hosts.person("ann").join(file), old.join(file))?;
    }
    // A restarted agent makes new handshakes with the agents that kept running.
    for (number, phase) in
        [(15, &["rotate", "trust"][..]), (16, &["rotate", "reissue", "--distributed"])]
    {
        hosts.certify(phase)?;
        hosts.kill_agent(number);
        hosts.start_agent(number)?;
        let status = hosts.await_converged(number)?;
        assert_eq!(super::pids(&status), before, "{phase:?}: no node was touched");
    }
    let held = hosts.pki().with_file_name("held-ann");
    fs::create_dir_all(&held)?;
    for (from, file) in
        [(&old, "client.pem"), (&old, "client-key.pem"), (&hosts.person("ann"), "ca.pem")]
    {
        fs::copy(from.join(file), held.join(file))?;
    }
    drop_ca(&hosts, held)?;
    let status = hosts.await_converged(17)?;
    assert_eq!(super::pids(&status), before, "no node was touched");
    let output = hosts.run(&STATUS)?;
    ensure!(output.code == 0, "{output:?}");
    hosts.shows = Some(old);
    let output = hosts.run(&STATUS)?;
    not_granted(&output)?;
    ensure!(
        output.code == 4 && output.err.contains("certificate"),
        "the old CA must be rejected: {output:?}"
    );
    hosts.shows = Some(hosts.person("ann"));
    Ok(())
}

/// Drops the old CA while a client with an old certificate is connected. The running agent must
/// close that connection.
fn drop_ca(hosts: &Hosts, held: PathBuf) -> Result<()> {
    let (connected, is_connected) = mpsc::channel();
    let (release, released) = oneshot::channel::<()>();
    std::thread::scope(|scope| {
        let holding = scope.spawn(|| {
            hosts.call((held, "client"), 17, async move |to| {
                let requested = greet(to.clone()).await;
                // Only agents may greet, so a permission error proves that the handshake succeeded.
                connected.send(format!("{requested:?}").contains("does not have permission"))?;
                released.await.unwrap_or_default();
                drop(to);
                Ok(())
            })
        });
        let dropped = || {
            ensure!(
                is_connected.recv_timeout(SOON)?,
                "the client must connect before the rotation"
            );
            hosts.certify(&["rotate", "drop", "--distributed"])?;
            wait::until_blocking(SOON, "connections that use the old CA are closed", || {
                let log = hosts.log_of(17);
                ensure!(log.contains(phrases::access::NO_LONGER_TRUSTED), "{log}");
                Ok::<_, anyhow::Error>(())
            })
        };
        let dropped = dropped();
        drop(release);
        holding.join().expect("no panic")?;
        dropped
    })
}

/// Planning a draft spec is read-only: it stores, creates and starts nothing on any host.
#[test]
#[expect(clippy::disallowed_methods, reason = "an operator writes a file")]
fn a_draft_leaves_nothing_behind_and_a_readers_draft_starts_nothing() -> Result<()> {
    let mut hosts = Hosts::with_tls_and(3, &flags(5000), |root| {
        // A script that records being run, and reports etcd-node's version.
        let script = root.join("etcd");
        let ran = root.join("ran");
        let text = format!("#!/bin/sh\necho x >>{}\necho etcd Version: 3.5.21\n", ran.display());
        fs::write(&script, text)?;
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
        Ok(format!("binaries = \"{}\"", script.display()))
    })?;
    hosts.apply()?;
    hosts.await_converged(15)?;
    let root = hosts.spec().with_file_name("");
    let script = root.join("etcd");
    let mut draft = format!("[defaults]\nbinary = \"{}\"\n{}", script.display(), flags(5000));
    for number in [15, 16] {
        let host = netns::address(number);
        draft += &format!(
            "[[node]]\nname = \"x{number}\"\nhost = \"{host}\"\nclient-port = 2479\npeer-port = 2480\n"
        );
    }
    hosts.write_managed_spec(&draft)?;
    let plan = ["plan", "cluster.toml", "--agent", "10.0.34.15:2378"];
    hosts.shows = Some(hosts.person("bob"));
    let output = hosts.run(&plan)?;
    ensure!(
        output.out.contains("x15") && output.out.contains("x16"),
        "new nodes are in it: {output:?}"
    );
    ensure!(
        (output.out + &output.err).contains(phrases::access::NEEDS_APPLY_PERMISSION),
        "versions are not probed for a reader"
    );
    ensure_safety!(!root.join("ran").exists(), "a reader's plan ran a program");
    hosts.shows = Some(hosts.person("ann"));
    let output = hosts.run(&plan)?;
    ensure!(output.out.contains("x16"), "{output:?}");
    ensure!(root.join("ran").exists(), "the version check must run for an operator: {output:?}");
    for number in [15, 16] {
        let node = format!("x{number}");
        ensure!(
            !hosts.state_dir(number).join("nodes").join(&node).exists(),
            "no supervisor of {node}"
        );
        ensure!(!root.join("data").join(&node).exists(), "no dir of {node}");
    }
    let status = hosts.await_converged(16)?;
    let members = status["members"].as_array().map_or(0, Vec::len);
    ensure!(members == 3, "{status:#}");
    Ok(())
}
