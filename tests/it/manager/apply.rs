//! `etcd-manager apply` end to end: creating a cluster, applying again, and applying valid and
//! invalid edits.

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use crate::harness::{
    ctl,
    manager::{Managed, pids},
    oracle::{self, Kind, Version},
    phrases,
    safety::ensure_safety_eq,
};

fn members(status: &Value) -> Result<&Vec<Value>> {
    status["members"].as_array().with_context(|| format!("members in {status}"))
}

fn applied(managed: &Managed) -> Result<String> {
    let printed = managed.run(&["apply", "cluster.toml"])?;
    ensure!(printed.code == 0, "apply: {printed:?}");
    Ok(printed.out)
}

#[test]
fn a_spec_becomes_a_healthy_cluster_and_applying_again_changes_nothing() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let plan = managed.run(&["plan", "cluster.toml"])?;
    ensure!(plan.code == 0 && !plan.out.is_empty(), "{plan:?}");
    ensure!(!managed.root().join("data").exists(), "a plan touches nothing");
    applied(&managed)?;
    for version in Version::ALL {
        ctl::ok(version, &managed.endpoints(), &["put", "greeting", "hello"])?;
        let listed = ctl::ok(version, &managed.endpoints(), &["member", "list"])?;
        assert_eq!(listed.lines().count(), 3, "{listed}");
    }
    let before = managed.status()?;
    assert_eq!(before["converged"], true);
    assert_eq!(before["spec_revision"], 1, "{before}");
    for member in members(&before)? {
        assert_eq!(member["health"], "healthy", "{member}");
        for key in ["name", "id", "client_urls", "peer_urls", "role", "pid"] {
            ensure!(!member[key].is_null(), "{key} is missing in {member}");
        }
    }
    let leaders = members(&before)?.iter().filter(|member| member["role"] == "leader").count();
    assert_eq!(leaders, 1);
    applied(&managed)?;
    let after = managed.status()?;
    assert_eq!(pids(&before)?, pids(&after)?, "a converged cluster is left alone");
    let table = managed.run(&["status"])?;
    ensure!(
        table.code == 0 && table.out.contains("n1") && table.out.contains("leader"),
        "{table:?}"
    );
    Ok(())
}

#[test]
fn a_changed_flag_rolls_through_one_node_at_a_time_leader_last() -> Result<()> {
    let managed = Managed::new(3, "")?;
    applied(&managed)?;
    let before = managed.status()?;
    let leader = members(&before)?
        .iter()
        .find(|member| member["role"] == "leader")
        .and_then(|member| member["name"].as_str())
        .context("a leader")?
        .to_owned();
    managed.write_spec("[defaults.flags]\nsnapshot-count = 5000\n")?;
    let plan = managed.run(&["plan", "cluster.toml"])?;
    ensure!(
        plan.out.contains("snapshot-count"),
        "the plan must name the changed setting: {plan:?}"
    );
    let output = applied(&managed)?;
    let after = managed.status()?;
    let (old, new) = (pids(&before)?, pids(&after)?);
    ensure!(old.iter().all(|pid| !new.contains(pid)), "all nodes were restarted: {old:?} {new:?}");
    for member in members(&after)? {
        assert_eq!(member["health"], "healthy", "{member}");
    }
    let restarts: Vec<&str> =
        output.lines().filter(|line| line.to_lowercase().contains("restart")).collect();
    let last = restarts.last().with_context(|| output.clone())?;
    ensure!(last.contains(&leader), "the leader {leader} goes last: {output}");
    let pid = new[0];
    let environment = std::fs::read(format!("/proc/{pid}/environ"))?;
    let environment = String::from_utf8_lossy(&environment).into_owned();
    ensure!(environment.contains("ETCD_SNAPSHOT_COUNT=5000"), "{environment}");
    ensure!(environment.contains("ETCD_INITIAL_CLUSTER_STATE=existing"), "R2: {environment}");
    Ok(())
}

#[test]
fn invalid_spec_is_rejected_with_its_location_and_the_cluster_keeps_running() -> Result<()> {
    let managed = Managed::new(3, "")?;
    applied(&managed)?;
    let before = pids(&managed.status()?)?;
    managed
        .write_spec("[defaults.flags]\nsnapshot-cuont = 5000\nheartbeat-interval = \"soon\"\n")?;
    for command in [["apply", "cluster.toml"], ["plan", "cluster.toml"]] {
        let printed = managed.run(&command)?;
        assert_eq!(printed.code, 3, "{printed:?}");
        for words in ["cluster.toml:6:1", "snapshot-cuont", "snapshot-count", "heartbeat-interval"]
        {
            ensure!(printed.err.contains(words), "{words} in {}", printed.err);
        }
    }
    assert_eq!(pids(&managed.status()?)?, before);
    Ok(())
}

#[test]
fn a_killed_node_comes_back_and_is_counted() -> Result<()> {
    let managed = Managed::new(3, "[supervise]\nbackoff-min = \"100ms\"\n")?;
    applied(&managed)?;
    let before = managed.status()?;
    let victim = pids(&before)?[1];
    kill(Pid::from_raw(i32::try_from(victim)?), Signal::SIGKILL)?;
    let after = crate::harness::wait::until_blocking(
        std::time::Duration::from_secs(30),
        "the node is back",
        || {
            let status = managed.status()?;
            let member = &members(&status)?[1];
            ensure!(member["health"] == "healthy" && member["pid"] != victim, "{member}");
            Ok::<_, anyhow::Error>(status)
        },
    )?;
    assert_eq!(members(&after)?[1]["restarts"], 1, "{after}");
    let printed = managed.run(&["logs", "n2"])?;
    ensure!(printed.code == 0 && !printed.out.is_empty(), "{printed:?}");
    Ok(())
}

#[test]
fn stop_and_start_keep_members_and_data() -> Result<()> {
    let managed = Managed::new(3, "")?;
    applied(&managed)?;
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "kept", "1"])?;
    let list = || ctl::ok(Version::V35, &managed.endpoints(), &["member", "list"]);
    let before = list()?;
    let printed = managed.run(&["stop"])?;
    ensure!(printed.code == 0, "{printed:?}");
    for member in members(&managed.status()?)? {
        ensure!(member["pid"].is_null(), "stopped: {member}");
    }
    ensure!(managed.root().join("data").exists(), "R10: data stays");
    let refused = managed.ended(&["restart", "n1"], 5)?;
    ensure!(refused.contains("n2, n3") && refused.contains("`etcd-manager start`"), "{refused}");
    let printed = managed.run(&["start"])?;
    ensure!(printed.code == 0, "{printed:?}");
    let kept = ctl::ok(Version::V35, &managed.endpoints(), &["get", "kept"])?;
    ensure_safety_eq!(kept, "kept\n1\n");
    assert_eq!(list()?, before, "R10: membership stays");
    let before = pids(&managed.status()?)?;
    let printed = managed.run(&["restart", "n1"])?;
    ensure!(printed.code == 0, "{printed:?}");
    let after = pids(&managed.status()?)?;
    ensure!(before[0] != after[0] && before[1..] == after[1..], "{before:?} {after:?}");
    Ok(())
}

#[test]
fn stock_etcd_is_supervised() -> Result<()> {
    for kind in [Kind::Real34, Kind::Real35] {
        let binary = oracle::server(kind)?;
        let extra = format!("[defaults]\nbinary = \"{}\"\n", binary.display());
        let managed = Managed::new(3, &extra)?;
        applied(&managed)?;
        ctl::ok(Version::V34, &managed.endpoints(), &["put", "a", "1"])?;
        for member in members(&managed.status()?)? {
            assert_eq!(member["health"], "healthy", "{member}");
        }
        let before = pids(&managed.status()?)?;
        let printed = managed.run(&["restart", "n2"])?;
        ensure!(printed.code == 0, "{printed:?}");
        ensure!(pids(&managed.status()?)?[1] != before[1], "restarted");
        let printed = managed.run(&["stop"])?;
        ensure!(printed.code == 0, "{printed:?}");
        applied(&managed)?;
        ensure_safety_eq!(ctl::ok(Version::V34, &managed.endpoints(), &["get", "a"])?, "a\n1\n");
    }
    Ok(())
}

#[test]
fn a_removed_member_is_never_restarted() -> Result<()> {
    let binary = oracle::server(Kind::Real35)?;
    let extra = format!(
        "[defaults]\nbinary = \"{}\"\n[supervise]\nbackoff-min = \"100ms\"\n",
        binary.display()
    );
    let managed = Managed::new(3, &extra)?;
    applied(&managed)?;
    let status = managed.status()?;
    let member = &members(&status)?[2];
    let id = member["id"].as_str().context("id")?;
    crate::harness::wait::until_blocking(
        std::time::Duration::from_secs(20),
        "etcd accepts the removal",
        || ctl::ok(Version::V35, &managed.ports[0].0.url(), &["member", "remove", id]),
    )?;
    let gone = crate::harness::wait::until_blocking(
        std::time::Duration::from_secs(30),
        "the removed node has exited and is reported as removed",
        || {
            let status = managed.status()?;
            let member = members(&status)?[2].clone();
            ensure!(member["pid"].is_null() && member.to_string().contains("removed"), "{member}");
            Ok::<_, anyhow::Error>(member)
        },
    )?;
    assert_eq!(gone["restarts"], 0);
    Ok(())
}

/// As behind NAT, where peers dial an address that the machine does not have.
#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn non_local_listen_address_is_rejected_before_any_change() -> Result<()> {
    let managed = Managed::new(1, "[tls]\nmode = \"off\"\n")?;
    let good = std::fs::read_to_string(managed.spec())?;
    let port = managed.ports[0].1.number();
    let line = format!("listen-peer-urls = [\"http://192.0.2.9:{port}\"]");
    let bad = good.replace(&format!("peer-port = {port}"), &line);
    let remedy = format!("`listen-peer-urls = [\"http://0.0.0.0:{port}\"]`");
    std::fs::write(managed.spec(), &bad)?;
    let printed = managed.ended(&["apply", "cluster.toml"], 5)?;
    ensure!(
        printed.contains(&phrases::change::not_an_address("192.0.2.9"))
            && printed.contains(&remedy),
        "{printed}"
    );
    std::fs::write(managed.spec(), &good)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    let pid = managed.status()?["members"][0]["pid"].clone();
    std::fs::write(managed.spec(), &bad)?;
    let printed = managed.ended(&["apply", "cluster.toml"], 1)?;
    ensure!(
        printed.contains(phrases::change::CANNOT_APPLY_SETTINGS) && printed.contains(&remedy),
        "{printed}"
    );
    ensure!(managed.status()?["members"][0]["pid"] == pid, "its node keeps running");
    Ok(())
}
