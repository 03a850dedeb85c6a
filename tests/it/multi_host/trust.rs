//! Changed, expired and unsuitable certificates, at the agents' port and on stock etcd nodes.
//!
//! Not the production profile: these certificates are distributed by hand.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use base::{Clock, SystemClock};
use disk::RealDisk;
use tls::{
    Role,
    authority::{Authority, Purpose, Request},
};

use super::{SOON, flags, not_granted, pids};
use crate::harness::{
    hosts::Hosts,
    oracle::{self, Kind},
    phrases, wait,
};

const STATUS: [&str; 4] = ["status", "cluster.toml", "--agent", "10.0.34.15:2378"];

/// Another host's key pair is installed by mistake. The agent keeps its old one and warns.
#[test]
fn certificate_of_another_host_is_rejected_and_reported() -> Result<()> {
    let hosts = Hosts::with_tls(3, &flags(5000))?;
    hosts.apply()?;
    let before = pids(&hosts.await_converged(15)?);
    let (own, other) = (hosts.certificates_of(17), hosts.certificates_of(16));
    let pair = ["agent-key.pem", "agent.pem"];
    for file in pair {
        fs::copy(own.join(file), own.join(format!("kept-{file}")))?;
        fs::copy(other.join(file), own.join(file))?;
    }
    let reported = &phrases::access::new_certificates_unusable("10.0.34.17");
    let reports = |desired: bool| {
        wait::until_blocking(SOON, "the status reports the current certificates", || {
            let status = hosts.status_of(15)?;
            ensure!(status["notes"].to_string().contains(reported) == desired, "{status:#}");
            Ok::<_, anyhow::Error>(())
        })
    };
    reports(true)?;
    let words = &phrases::access::not_issued_for("agent", "10.0.34.17");
    wait::until_blocking(SOON, "the log gives the cause", || {
        let log = hosts.log_of(17);
        ensure!(log.lines().any(|line| line.contains("ERROR") && line.contains(words)), "{log}");
        Ok::<_, anyhow::Error>(())
    })?;
    let status = hosts.await_converged(17)?;
    assert_eq!(pids(&status), before, "the nodes must keep running");
    for file in pair {
        fs::copy(own.join(format!("kept-{file}")), own.join(file))?;
    }
    reports(false)?;
    Ok(())
}

#[test]
fn expired_certificates_and_plain_text_get_specific_errors() -> Result<()> {
    let mut hosts = Hosts::with_tls(1, &flags(5000))?;
    hosts.apply()?;
    let (day, now) = (Duration::from_secs(24 * 3600), SystemClock.wall());
    let authority = Authority::load(&hosts.pki().join("ca"))?;
    let late = hosts.person("late");
    fs::create_dir_all(&late)?;
    let request = Request {
        common_name: "late".to_owned(),
        hosts: Vec::new(),
        purpose: Purpose::Person(Role::Operator),
        lifetime: day,
    };
    let issued = authority.issue(&request, now - 2 * day)?;
    issued.save(&RealDisk, &late.join("client.pem"), &late.join("client-key.pem"))?;
    fs::copy(hosts.pki().join("ca/ca.pem"), late.join("ca.pem"))?;
    hosts.shows = Some(late);
    let output = hosts.run(&STATUS)?;
    not_granted(&output)?;
    ensure!(output.code == 4 && output.err.to_lowercase().contains("expired"), "{output:?}");
    // Pass the certificate in environment variables.
    hosts.shows = Some(hosts.person("bob"));
    hosts.shows_by_variables = true;
    let output = hosts.run(&STATUS)?;
    ensure!(output.code == 0, "{output:?}");
    hosts.shows = None;
    let output = hosts.run(&STATUS)?;
    not_granted(&output)?;
    ensure!(output.code == 4 && output.err.contains("--cert"), "plain text at TLS: {output:?}");
    Ok(())
}

#[test]
fn tls_to_a_plain_text_agent_gets_a_specific_error() -> Result<()> {
    let mut hosts = Hosts::plaintext(1, &flags(5000))?;
    hosts.certify(&["init", "--file", "cluster.toml"])?;
    hosts.certify(&["issue", "ann", "--for", "operator"])?;
    hosts.shows = Some(hosts.person("ann"));
    let output = hosts.run(&STATUS)?;
    ensure!(
        output.code == 4 && output.err.contains(phrases::access::PLAIN_TEXT_SERVER),
        "{output:?}"
    );
    hosts.shows = None;
    hosts.apply()?;
    Ok(())
}

/// Debian's etcd reads its CA bundles only at startup. A changed bundle needs a rolling restart,
/// and an unchanged one does not.
#[test]
fn changed_ca_bundle_restarts_stock_etcd_one_node_at_a_time() -> Result<()> {
    let hosts = Hosts::with_tls_of(oracle::server(Kind::Real34)?, 3, &flags(5000))?;
    hosts.apply()?;
    let mut last = pids(&hosts.await_converged(15)?);
    let phases = [&["rotate", "trust"][..], &["rotate", "reissue", "--distributed"]];
    for (phase, rolls) in phases.into_iter().zip([true, false]) {
        hosts.certify(phase)?;
        let output = hosts.run(&["apply", "cluster.toml", "--timeout", "90s"])?;
        ensure!(output.code == 0, "{phase:?}: {output:?}");
        let restarts =
            output.out.lines().filter(|line| line.contains(phrases::change::CA_CHANGED)).count();
        let now = pids(&hosts.await_converged(15)?);
        let changed = now.iter().zip(&last).filter(|(now, last)| now != last).count();
        let expected = if rolls { 3 } else { 0 };
        assert_eq!((changed, restarts >= expected), (expected, true), "{phase:?}: {}", output.out);
        last = now;
    }
    hosts.certify(&["rotate", "drop", "--distributed"])?;
    hosts.apply()?;
    let status = hosts.await_converged(16)?;
    let members = status["members"].as_array().context("members")?;
    ensure!(members.iter().all(|member| !last.contains(&member["pid"])), "all again: {status:#}");
    assert_eq!(status["quorum"]["healthy"], 3, "{status:#}");
    Ok(())
}
