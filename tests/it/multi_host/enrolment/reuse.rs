//! Hosts that have missed a CA rotation, or that are reserved for another cluster.

use anyhow::{Context, Result, ensure};

use super::{APPLY, THREE, site::Site};
use crate::{
    harness::{ctl::Said, hosts::OPERATOR, safety::ensure_safety, wait},
    multi_host::SOON,
};

const ADD: &str = "etcd-manager member add n4 --host 10.0.34.18 --timeout 60s";
const ROTATE: &str = "etcd-manager pki rotate";
const AGAIN: &str = "etcd-manager join --again <pki/tokens/10.0.34.18.token";

/// Runs the `join` command that a refusal advises for a host.
fn follow_advice(site: &Site, machine: u8, refusal: &Said) -> Result<Said> {
    let ssh = format!("ssh root@10.0.34.{machine} ");
    let advice = refusal.err.lines().rev().find_map(|line| line.split_once(&ssh));
    let (local, remote) = advice.with_context(|| format!("no advice: {refusal:?}"))?;
    if local.trim().is_empty() {
        return site.expect(0, machine, remote);
    }
    site.expect(0, OPERATOR, &format!("{local} cat >piped"))?;
    site.expect(0, machine, &format!("{remote} <piped"))
}

#[test]
fn soak_hosts_that_missed_a_ca_rotation_are_enrolled_as_advised() -> Result<()> {
    let site = Site::new(4)?;
    site.init(THREE)?;
    site.expect(0, OPERATOR, "etcd-manager token 10.0.34.18")?;
    for machine in 15..=18 {
        site.join(0, machine)?;
    }
    site.expect(0, OPERATOR, APPLY)?;
    site.expect(0, OPERATOR, ROTATE)?;
    follow_advice(&site, 18, &site.expect(5, OPERATOR, ADD)?)?;
    site.expect(0, OPERATOR, ADD)?;
    site.await_healthy(4)?;

    // A token from before a rotation must not reset a member, even a stopped one.
    site.expect(0, OPERATOR, ROTATE)?;
    site.expect(0, 18, "/etc/init.d/etcd stop")?;
    let stale = site.run(18, AGAIN)?;
    ensure_safety!(stale.code == 5 && stale.out.is_empty(), "{stale:?}");
    site.expect(0, 18, "/etc/init.d/etcd start")?;
    site.await_healthy(4)?;

    remove_and_rotate(&site)?;
    let refusal = site.expect(5, OPERATOR, ADD)?;
    let plain = site.join(5, 18)?;
    ensure!(plain.err.contains("--again"), "{plain:?}");
    check_archives(&site, &follow_advice(&site, 18, &refusal)?, 3)?;
    site.expect(0, OPERATOR, ADD)?;
    site.await_healthy(4)?;
    site.expect(0, 18, "etcd-manager pki show --dir /etc/etcd-manager/pki")?;

    // A host that was removed while it was down still has its data, and starts its node.
    site.expect(0, 18, "/etc/init.d/etcd stop")?;
    remove_and_rotate(&site)?;
    site.expect(0, OPERATOR, "etcd-manager token 10.0.34.18")?;
    site.expect(0, 18, "/etc/init.d/etcd start")?;
    wait::until_blocking(SOON, "the removed node listens on its peer port", || {
        site.expect(0, 18, "ss -ltn | grep :2380")
    })?;
    let running = site.run(18, AGAIN)?;
    ensure_safety!(running.code == 5 && running.err.contains("node n4"), "{running:?}");
    site.expect(0, 18, "/etc/init.d/etcd stop")?;
    check_archives(&site, &site.expect(0, 18, AGAIN)?, 4)?;
    site.expect(0, OPERATOR, ADD)?;
    site.await_healthy(4)
}

fn remove_and_rotate(site: &Site) -> Result<()> {
    site.expect(0, OPERATOR, "etcd-manager member remove n4")?;
    wait::until_blocking(2 * SOON, "the agent has left the group", || {
        let status = site.expect(0, OPERATOR, "etcd-manager status --output json")?.out;
        let status: serde_json::Value = serde_json::from_str(&status)?;
        ensure!(!status["hosts"].to_string().contains("10.0.34.18"), "{status:#}");
        Ok(())
    })?;
    site.expect(0, OPERATOR, ROTATE).map(drop)
}

/// Checks that `join` has named `count` archives, and that each has content.
fn check_archives(site: &Site, output: &Said, count: usize) -> Result<()> {
    let lines = output.out.lines().filter_map(|line| line.strip_prefix("archived "));
    let archives: Vec<_> = lines.filter_map(|line| line.split_once(" as ")).collect();
    ensure!(archives.len() == count, "{output:?}");
    for (_, path) in archives {
        ensure_safety!(site.file(18, path).read_dir()?.next().is_some(), "{path} is empty");
    }
    Ok(())
}

#[test]
fn soak_a_new_agent_does_not_follow_another_cluster_with_the_same_ca() -> Result<()> {
    let site = Site::new(4)?;
    site.init(THREE)?;
    site.expect(0, OPERATOR, "sed 's/^name = \"prod\"/name = \"test\"/' cluster.toml >test.toml")?;
    for host in ["10.0.34.17", "10.0.34.18"] {
        site.expect(0, OPERATOR, &format!("etcd-manager token {host} --file test.toml"))?;
    }
    for machine in 15..=18 {
        site.join(0, machine)?;
    }
    let release = "sed -i 's/^cluster = .*/cluster = \"prod\"/' /etc/etcd-manager/agent.toml && \
        /etc/init.d/etcd restart";
    for (machine, command, voters) in [(17, "apply", 3), (18, "member add n4 --host 10.0.34.18", 4)]
    {
        let output = site.run(OPERATOR, &format!("etcd-manager {command} --timeout 8s"))?;
        ensure_safety!(output.code != 0, "{output:?}");
        ensure!(
            format!("{output:?}").contains(crate::harness::phrases::access::RESERVED_HOST),
            "{output:?}"
        );
        let spec = site.run(machine, "cd / && etcd-manager spec")?;
        ensure_safety!(!spec.out.contains("[cluster]"), "the agent has joined: {spec:?}");
        site.expect(0, machine, release)?;
        site.expect(0, OPERATOR, APPLY)?;
        site.await_healthy(voters)?;
    }
    Ok(())
}
