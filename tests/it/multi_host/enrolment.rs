//! `init`, `join`, `token` and enrolment, on machines that have only the programs.

mod backups;
mod colleagues;
mod expired_ca;
mod reuse;
mod site;
mod team;

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::not_granted;
use crate::harness::{hosts::OPERATOR, phrases, safety::ensure_safety, wait};
use site::Site;

const APPLY: &str = "etcd-manager apply --timeout 90s";
const THREE: &str = "10.0.34.15 10.0.34.16 10.0.34.17";

#[test]
fn init_three_joins_and_apply_form_a_cluster() -> Result<()> {
    let site = Site::new(3)?;
    site.init(THREE)?;
    let token = fs::read_to_string(site.root.join("work/pki/tokens/10.0.34.15.token"))?;
    // As an older package leaves the host.
    let packaged = "mkdir -m 750 /etc/etcd-manager /etc/default && \
        echo 'DAEMON_ARGS=\"--file /etc/etcd-manager/cluster.toml\"' >/etc/default/etcd";
    site.expect(0, 15, packaged)?;
    site.join(0, 15)?;
    site.join(0, 15)?;
    site.expect(
        0,
        16,
        "fold -w 60 pki/tokens/10.0.34.16.token | sed 's/$/\\r/' | etcd-manager join",
    )?;
    ensure!(!site.shows_in_process_list(token.trim())?);
    let waiting = site.run(15, "cd / && etcd-manager status")?;
    ensure!(waiting.code != 0 && waiting.err.contains("etcd-manager apply"), "{waiting:?}");

    let missing = site.expect(4, OPERATOR, APPLY)?;
    ensure!(missing.err.contains("< pki/tokens/10.0.34.17.token"), "{missing:?}");
    ensure!(!missing.err.contains("10.0.34.15.token"), "{missing:?}");
    site.join(0, 17)?;
    site.expect(0, OPERATOR, APPLY)?;
    site.await_healthy(3)?;

    let reads = |file: &str| {
        let file = format!("/etc/etcd-manager/pki/hosts/10.0.34.15/{file}");
        ensure!(site.file(15, &file).exists(), "{file} is missing");
        let as_etcd = "setpriv --reuid etcd --regid etcd --clear-groups";
        Ok(site.run(15, &format!("{as_etcd} cat {file} >/dev/null"))?.code == 0)
    };
    ensure!(reads("server-key.pem")? && reads("peer-key.pem")? && reads("ca.pem")?);
    for key in ["agent-key.pem", "issuer-key.pem", "client-key.pem"] {
        ensure_safety!(!reads(key)?, "the nodes' user can read {key}");
    }
    site.expect(1, 15, "grep -rq etcd-join- /etc /var/lib /var/log")?;
    site.expect(1, OPERATOR, "grep -rq secret pki/enrolment")?;

    let agent = fs::read(site.file(15, "/run/etcd-manager.pid"))?;
    site.join(0, 15)?;
    site.expect(0, OPERATOR, "etcd-manager token n1 >new.token")?;
    site.expect(0, 15, "etcd-manager join <new.token")?;
    ensure!(fs::read(site.file(15, "/run/etcd-manager.pid"))? == agent, "the agent restarted");
    site.expect(0, OPERATOR, APPLY)?;
    Ok(())
}

#[test]
fn unusable_tokens_are_rejected_and_a_new_one_works() -> Result<()> {
    let site = Site::new(2)?;
    site.init("10.0.34.15")?;
    let own = "pki/tokens/10.0.34.15.token";
    site.expect(5, 16, &format!("etcd-manager join <{own}"))?;
    site.expect(2, 15, &format!("head -c 500 {own} | etcd-manager join"))?;
    site.expect(2, 15, "etcd-manager join </dev/null")?;
    let output = site.expect(2, 15, &format!("etcd-manager join $(cat {own})"))?;
    ensure!(!output.err.contains("etcd-join-"), "{output:?}");
    site.expect(0, OPERATOR, "(cd / && etcd-manager token n1 --ttl 0s) >expired.token")?;
    site.expect(5, 15, "etcd-manager join <expired.token")?;
    for machine in [15, 16] {
        ensure!(!site.file(machine, "/etc/etcd-manager").exists(), "a refusal wrote files");
    }
    site.expect(3, 15, "etcd-manager agent --auto")?;

    let other = "other/pki/tokens/10.0.34.15.token";
    site.expect(0, 16, "mkdir other && cd other && etcd-manager init prod 10.0.34.15")?;
    site.expect(0, 15, &format!("etcd-manager join <{other}"))?;
    site.expect(5, OPERATOR, APPLY)?;

    // The token expires between `join` and `apply`.
    site.expect(0, OPERATOR, "etcd-manager token 10.0.34.15 --ttl 3s")?;
    site.join(0, 15)?;
    wait::until_blocking(Duration::from_secs(20), "the token has expired", || {
        let output = site.run(15, "etcd-manager agent --auto --check")?;
        ensure!(output.out.contains("expired"), "{output:?}");
        Ok::<_, anyhow::Error>(())
    })?;

    site.expect(5, OPERATOR, APPLY)?;

    site.expect(0, OPERATOR, "etcd-manager token 10.0.34.15")?;
    site.join(0, 15)?;
    site.expect(0, OPERATOR, APPLY)?;
    site.expect(5, 15, &format!("etcd-manager join <{other}"))?;

    site.reinstall(15)?;
    site.join(0, 15)?;
    let reused = site.run(OPERATOR, APPLY)?;
    not_granted(&reused)?;
    ensure!(reused.code == 5 && reused.err.contains("etcd-manager token 10.0.34.15"), "{reused:?}");
    Ok(())
}

/// The findings of `doctor` on a machine that did not pass, for the checks of files and agents.
fn diagnose(site: &Site, machine: u8) -> Result<Vec<Value>> {
    let output = site.run(machine, "etcd-manager doctor --output json")?;
    let report: Value = serde_json::from_str(&output.out).with_context(|| format!("{output:?}"))?;
    let mut findings = report["findings"].as_array().context("no findings")?.clone();
    let checks = ["agents", "certificates", "permissions"];
    findings
        .retain(|it| it["result"] != "passed" && checks.iter().any(|name| it["check"] == *name));
    Ok(findings)
}

#[test]
fn a_waiting_host_is_diagnosed_and_rejects_a_revoked_operator() -> Result<()> {
    let site = Site::new(1)?;
    site.init("10.0.34.15")?;
    site.join(0, 15)?;
    for machine in [15, OPERATOR] {
        let findings = diagnose(&site, machine)?;
        let advises_apply = |it: &Value| {
            it["remedy"].to_string().contains(phrases::agent::APPLY_ON_OPERATOR_MACHINE)
        };
        ensure!(!findings.is_empty() && findings.iter().all(advises_apply), "{findings:#?}");
    }
    site.expect(0, OPERATOR, APPLY)?;
    let findings = diagnose(&site, OPERATOR)?;
    ensure!(findings.is_empty(), "{findings:#?}");

    site.expect(0, OPERATOR, "etcd-manager backup create")?;
    let list = site.file(15, "/etc/etcd-manager/pki/hosts/10.0.34.15/crl.der");
    let before = fs::read(&list)?;
    site.expect(
        0,
        OPERATOR,
        "etcd-manager pki issue ann --for operator && cp -r pki/people/ann .",
    )?;
    site.expect(0, OPERATOR, "etcd-manager pki revoke ann")?;
    wait::until_blocking(Duration::from_secs(20), "the host has the revocation", || {
        ensure!(fs::read(&list)? != before, "the list is unchanged");
        anyhow::Ok(())
    })?;
    let events = site.expect(0, OPERATOR, "etcd-manager events")?.out;
    let names_admin =
        |line: &str| line.contains(phrases::backup::REQUESTED) && line.contains("admin");
    ensure!(events.lines().any(names_admin), "{events}");

    site.expect(0, OPERATOR, "etcd-manager token 10.0.34.15")?;
    site.expect(0, 15, "etcd-manager join --again <pki/tokens/10.0.34.15.token")?;
    let as_ann = "--cert ann/client.pem --key ann/client-key.pem --cacert pki/ca/ca.pem";
    let output = site.run(OPERATOR, &format!("{APPLY} {as_ann}"))?;
    not_granted(&output)?;
    ensure!(
        output.code == 5 && output.err.contains(phrases::access::CERTIFICATE_REJECTED),
        "{output:?}"
    );
    site.expect(0, OPERATOR, APPLY).map(drop)
}

#[test]
fn init_resumes_and_overwrites_nothing() -> Result<()> {
    let site = Site::new(0)?;
    for arguments in ["", "prod", "10.0.0.1 10.0.0.2", "prod a a", "prod root@a", "'a b' c"] {
        site.expect(2, OPERATOR, &format!("etcd-manager init {arguments}"))?;
    }
    ensure!(fs::read_dir(site.root.join("work"))?.next().is_none(), "a refusal wrote files");
    let init = format!("etcd-manager init prod {THREE} --no-auth");
    site.expect(0, OPERATOR, &init)?;
    site.expect(0, OPERATOR, "etcd-manager check && test -z \"$(find pki/tokens -perm /077)\"")?;
    let advice = site.expect(4, OPERATOR, "etcd-manager status")?.err;
    ensure!(advice.contains("/cluster.toml --ssh root\n"), "{advice}");
    let sums = "cksum cluster.toml pki/ca/* pki/people/admin/* pki/tokens/10.0.34.15.token";
    let before = site.expect(0, OPERATOR, sums)?.out;
    site.expect(0, OPERATOR, &format!("rm cluster.toml pki/tokens/*.17.token && {init}"))?;
    site.expect(0, OPERATOR, &format!("test -s pki/tokens/10.0.34.17.token && {init}"))?;
    site.expect(5, OPERATOR, "etcd-manager init prod 10.0.34.15")?;
    site.expect(5, OPERATOR, "etcd-manager init test 10.0.34.15 --file test.toml")?;
    site.expect(5, OPERATOR, &format!("mkdir other && cd other && {init}"))?;
    ensure!(fs::read_dir(site.root.join("work/other"))?.next().is_none(), "a refusal wrote files");
    ensure!(site.expect(0, OPERATOR, sums)?.out == before);
    Ok(())
}

#[test]
fn soak_a_reinstalled_majority_is_recovered_without_a_failing_step() -> Result<()> {
    let site = Site::new(3)?;
    site.init(THREE)?;
    for machine in 15..=17 {
        site.join(0, machine)?;
    }
    site.expect(0, OPERATOR, APPLY)?;
    for machine in [15, 16] {
        site.reinstall(machine)?;
        site.expect(0, OPERATOR, &format!("etcd-manager token 10.0.34.{machine}"))?;
        site.join(0, machine)?;
    }
    site.expect(0, OPERATOR, "etcd-manager control recover --yes")?;
    site.expect(0, OPERATOR, "etcd-manager recover --trust-records --yes --accept-loss any")?;
    site.await_healthy(3)?;
    Ok(())
}

#[test]
fn soak_hosts_are_reinstalled_added_removed_and_added_again() -> Result<()> {
    let site = Site::new(4)?;
    site.init(THREE)?;
    for machine in 15..=17 {
        site.join(0, machine)?;
    }
    site.expect(0, OPERATOR, APPLY)?;

    site.reinstall(17)?;
    site.expect(0, OPERATOR, "etcd-manager token 10.0.34.17")?;
    site.join(0, 17)?;
    site.expect(0, OPERATOR, APPLY)?;
    site.await_healthy(3)?;

    site.expect(0, 16, "etcd-manager join --again --no-start <pki/tokens/10.0.34.16.token")?;
    site.expect(0, OPERATOR, "etcd-manager token 10.0.34.16")?;
    site.join(0, 16)?;
    site.expect(0, OPERATOR, APPLY)?;
    site.await_healthy(3)?;

    let add = "etcd-manager member add n4 --host 10.0.34.18 --timeout 60s";
    for _ in 0..2 {
        let output = site.run(OPERATOR, add)?;
        ensure!(
            output.code != 0 && output.err.contains("pki/tokens/10.0.34.18.token"),
            "{output:?}"
        );
        site.join(0, 18)?;
        site.expect(0, OPERATOR, add)?;
        site.await_healthy(4)?;
        site.expect(0, OPERATOR, "etcd-manager member remove n4")?;
        site.await_healthy(3)?;
    }
    Ok(())
}
