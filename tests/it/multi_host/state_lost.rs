//! All agents lose their state, while the members and their data are intact.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, disaster, etcdctl, flags, pids};
use crate::harness::{
    hosts::{Hosts, Profile},
    oracle::Kind,
    phrases,
    safety::ensure_safety,
    wait,
};

fn key_is_kept(hosts: &Hosts) -> Result<()> {
    let value = etcdctl(hosts, &["get", "k", "--print-value-only"])?;
    ensure_safety!(value.trim() == "v", "the acknowledged key is lost: {value:?}");
    Ok(())
}

fn lose_all(hosts: &mut Hosts, lose: impl Fn(&mut Hosts, u8) -> Result<()>) -> Result<()> {
    let numbers = hosts.numbers.clone();
    for number in &numbers {
        hosts.kill_agent(*number);
    }
    for number in &numbers {
        lose(hosts, *number)?;
    }
    numbers.into_iter().try_for_each(|number| hosts.start_agent(number))
}

/// Follows `status`, which must advise exactly one `adopt`.
fn readopt(hosts: &Hosts, before: &Value) -> Result<Value> {
    let followed = hosts.follow_advice(15)?;
    ensure!(followed.commands == ["adopt"], "{followed:?}");
    let after = followed.healthy.context("the data is not gone")?;
    assert_eq!(after["cluster_id"], before["cluster_id"]);
    // Automatic replacement of members depends on a completed apply.
    ensure!(
        after["last"]["goal"] == "converge" && after["last"]["outcome"] == "reached",
        "{after:#}"
    );
    Ok(after)
}

#[test]
fn adopt_takes_the_running_cluster_back_and_it_can_still_be_recovered() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    etcdctl(&hosts, &["put", "k", "v"])?;
    let snapshot = hosts.file(15, "/srv/saved.db").display().to_string();
    hosts.etcdctl_as("root", &[15], &["snapshot", "save", &snapshot])?;
    let before = hosts.await_converged(15)?;
    lose_all(&mut hosts, |hosts, number| hosts.lose_state(number))?;

    fs::copy(hosts.spec(), hosts.home(15)?.join("cluster.toml"))?;
    let restore =
        hosts.run_at(15, &["restore", "--from-snapshot", "/srv/saved.db", "--dry-run"])?;
    ensure!(restore.code == 5 && restore.err.contains("etcd-manager adopt"), "{restore:?}");
    // This forms a control group and records the spec, which must not block the adoption.
    let apply = hosts.run(&["apply", "--timeout", "20s"])?;
    ensure!(apply.code != 0, "{apply:?}");
    let status = hosts.run_at(15, &["status", "--wide"])?.out;
    ensure!(
        status.contains(phrases::health::UNMANAGED_AND_SERVING)
            && status.contains("etcd-manager adopt"),
        "{status}"
    );
    let after = readopt(&hosts, &before)?;
    assert_eq!((pids(&after), &after["uuid"]), (pids(&before), &before["uuid"]));

    let restart = hosts.run(&["restart", "n1", "--timeout", "60s"])?;
    ensure!(restart.code == 0, "{restart:?}");
    disaster::strike(&hosts, &[16, 17], disaster::wipe)?;
    wait::until_blocking(SOON, "the quorum is lost", || {
        let status = hosts.status_of(15)?;
        ensure!(status["converged"] == false, "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    hosts.follow_advice(15)?.healthy.context("the data is not gone")?;
    key_is_kept(&hosts)?;
    Ok(())
}

/// The agents detect that they lost their state, and do not form a group for a new cluster.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test loses a directory")]
fn soak_stock_etcd_with_tls_is_readopted_after_the_control_logs_are_lost() -> Result<()> {
    let mut hosts = Hosts::new(Profile::of(Kind::Real35))?;
    let before = hosts.await_converged(15)?;
    lose_all(&mut hosts, |hosts, number| {
        Ok(fs::remove_dir_all(hosts.state_dir(number).join("control"))?)
    })?;
    assert_eq!(pids(&readopt(&hosts, &before)?), pids(&before));
    let restart = hosts.run(&["restart", "n2", "--timeout", "60s"])?;
    ensure!(restart.code == 0, "{restart:?}");
    Ok(())
}

#[test]
fn soak_a_stopped_cluster_is_readopted_and_started() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    etcdctl(&hosts, &["put", "k", "v"])?;
    let before = hosts.await_converged(15)?;
    lose_all(&mut hosts, |hosts, number| {
        hosts.power_off(number).and_then(|()| hosts.lose_state(number))
    })?;
    hosts.kill_agent(17);
    let dry_run = hosts.run(&["adopt", "--stopped", "--dry-run"])?;
    ensure!(dry_run.code == 5 && dry_run.err.contains("10.0.34.17"), "{dry_run:?}");
    hosts.start_agent(17)?;
    hosts.use_server(Kind::Real37)?;
    let dry_run = hosts.run(&["adopt", "--stopped", "--dry-run"])?;
    ensure!(
        dry_run.code == 5 && dry_run.err.contains(phrases::change::WRONG_KIND_OF_ETCD),
        "{dry_run:?}"
    );
    hosts.use_server(Kind::Ours)?;
    hosts.write_spec(&flags(5000))?;
    assert_eq!(readopt(&hosts, &before)?["uuid"], before["uuid"]);
    key_is_kept(&hosts)?;
    Ok(())
}

#[test]
fn soak_while_one_agent_has_its_state_the_control_group_is_recovered_instead() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let before = hosts.await_converged(15)?;
    lose_all(
        &mut hosts,
        |hosts, number| if number == 17 { Ok(()) } else { hosts.lose_state(number) },
    )?;
    let command = ["adopt", "cluster.toml", "--dry-run", "--endpoints", &hosts.url(15)];
    let on_host = hosts.run_at(15, &command)?;
    ensure!(on_host.code == 4 && on_host.err.contains("workstation"), "{on_host:?}");
    let adopt = hosts.run(&command)?;
    ensure!(adopt.code == 5 && adopt.err.contains("control recover"), "{adopt:?}");
    let followed = hosts.follow_advice(15)?;
    ensure!(followed.commands.iter().all(|command| command == "control"), "{followed:?}");
    assert_eq!(pids(&followed.healthy.context("the data is not gone")?), pids(&before));
    Ok(())
}

/// Otherwise it would supervise the same node as the agent that the operator starts next.
#[test]
fn an_agent_whose_state_directory_disappears_exits_and_leaves_its_node_running() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let before = hosts.await_converged(15)?;
    hosts.lose_state(17)?;
    wait::until_blocking(SOON, "the agent exits", || {
        ensure!(hosts.is_dead(17));
        Ok(())
    })?;
    ensure!(hosts.log_of(17).contains(phrases::agent::REMOVED_OR_REPLACED), "{}", hosts.log_of(17));
    hosts.start_agent(17)?;
    assert_eq!(pids(&hosts.await_converged(15)?), pids(&before));
    Ok(())
}
