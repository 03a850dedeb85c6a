//! `drain` and `undrain` on clusters from `init`. tests/system/patching.sh repeats the main case with
//! systemd and real reboots.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use super::{
    SOON,
    disaster::{check_kept, put, wipe},
    walk::operator::{follow_advice, show},
};
use crate::harness::{
    ctl::Said,
    hosts::{Build, Hosts, Profile, joined},
    note,
    oracle::Kind,
    safety::{ensure_safety, ensure_safety_eq},
    wait,
};

/// The agents repair any failure after two seconds, so a drain that looked like one would be noticed.
const AUTOMATIC: &str = "[recovery]\nmode = \"auto\"\n";
const KEYS: u32 = 5;

/// Runs a command as root on a host, and checks its exit status.
fn expect(hosts: &Hosts, number: u8, command: &str, code: i32) -> Result<Said> {
    let output = hosts.run_at(number, &command.split(' ').collect::<Vec<_>>())?;
    show(command, &output);
    ensure!(output.code == code, "`{command}` on host {number} must exit with {code}");
    Ok(output)
}

fn reboot(hosts: &mut Hosts, number: u8) -> Result<()> {
    hosts.power_off(number)?;
    hosts.start_agent(number)
}

fn member_ids(status: &Value) -> Vec<&Value> {
    status["members"].as_array().into_iter().flatten().map(|member| &member["id"]).collect()
}

fn await_status(hosts: &Hosts, what: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
    wait::until_blocking(SOON, what, || {
        let status = hosts.status_of(15)?;
        ensure!(condition(&status), "{status:#}");
        Ok(status)
    })
}

fn await_undrained(hosts: &Hosts) -> Result<Value> {
    await_status(hosts, "all members are healthy and no host is drained", |status| {
        status["drain"].is_null()
            && status["converged"] == true
            && status["quorum"]["healthy"] == hosts.numbers.len()
    })
}

/// Starts `drain --until-reboot && reboot` on all hosts at once. Each host must be the only one that
/// is down when it gets its turn.
fn reboot_all(hosts: &mut Hosts, options: &[&str]) -> Result<()> {
    let arguments = [&["drain", "--until-reboot"], options].concat();
    let start =
        |it: &u8| (*it, hosts.run_on(*it, "/usr/local/bin/etcd-manager".into(), &arguments));
    let mut waiting: BTreeMap<_, _> = hosts.numbers.iter().map(start).collect();
    while !waiting.is_empty() {
        let number = wait::until_blocking(SOON * 2, "the next host is drained", || {
            let finished = waiting.iter().find(|(_, command)| command.is_finished());
            finished.map(|(number, _)| *number).ok_or("all commands are waiting")
        })?;
        let output = joined(waiting.remove(&number).context("a command")?)?;
        show(&format!("drain on host {number}"), &output);
        ensure!(output.code == 0, "host {number} was not drained");
        ensure_safety!(
            hosts.running_node(number)?.is_none(),
            "the node of host {number} still runs"
        );
        hosts.power_off(number)?;
        for other in hosts.numbers.iter().filter(|it| **it != number) {
            ensure_safety!(
                hosts.running_node(*other)?.is_some(),
                "{number} and {other} are both down"
            );
            if hosts.numbers.len() > 2 {
                put(hosts, *other, 0..1).context("a write during the reboot")?;
            }
        }
        hosts.start_agent(number)?;
    }
    Ok(())
}

fn reboot_under_load(server: Kind) -> Result<()> {
    let mut hosts = Hosts::new(Profile { settings: AUTOMATIC, ..Profile::of(server) })?;
    let before = hosts.await_converged(15)?;
    let load = hosts.load();
    reboot_all(&mut hosts, &[])?;
    let after = await_undrained(&hosts)?;
    // Unlike the hosts' own commands, this one reaches the agents over TLS.
    hosts.succeed(&["undrain", &hosts.host(15), "--timeout", "30s"])?;
    note(&format!("longest gap between writes: {:?}", load.longest_gap()));
    ensure_safety_eq!(member_ids(&after), member_ids(&before));
    load.check().map(drop)
}

#[test]
fn hosts_that_drain_at_the_same_moment_reboot_one_at_a_time_r11() -> Result<()> {
    reboot_under_load(Kind::Ours)
}

#[test]
fn soak_stock_hosts_that_drain_at_the_same_moment_reboot_one_at_a_time() -> Result<()> {
    reboot_under_load(Kind::Real37)
}

fn never_returns(server: Kind) -> Result<()> {
    let mut hosts = Hosts::new(Profile { settings: AUTOMATIC, ..Profile::of(server) })?;
    let before = hosts.await_converged(15)?;
    let load = hosts.load();
    expect(&hosts, 17, "drain --until-reboot --reason kernel", 0)?;
    hosts.erase(17)?;
    expect(&hosts, 16, "drain --dry-run", 5)?;
    let waited = expect(&hosts, 16, "drain --yes --timeout 15s", 1)?;
    ensure!(waited.err.contains(&hosts.host(17)), "the error must name the drained host");
    show("status", &hosts.run(&["status"])?);
    let status = hosts.status_of(15)?;
    ensure!(status["drain"]["host"] == hosts.host(17), "{status:#}");
    ensure!(status["drain"]["reason"] == "kernel", "{status:#}");
    ensure_safety_eq!(hosts.etcdctl(&["member", "list"])?.lines().count(), 3);

    hosts.succeed(&["member", "remove", "n3", "--yes", "--timeout", "90s"])?;
    hosts.numbers.pop();
    let after = await_undrained(&hosts)?;
    ensure_safety_eq!(member_ids(&after), member_ids(&before)[..2]);
    load.check_on(hosts.urls()).map(drop)
}

#[test]
fn soak_a_host_that_never_returns_holds_the_lock_until_it_is_removed_r15() -> Result<()> {
    never_returns(Kind::Ours)
}

#[test]
fn soak_a_stock_host_that_never_returns_holds_the_lock_until_it_is_removed() -> Result<()> {
    never_returns(Kind::Real35)
}

#[test]
fn soak_the_member_of_a_lost_drained_host_moves_to_a_new_host() -> Result<()> {
    let mut hosts = Hosts::new(Profile { spare: 1, ..Profile::with("") })?;
    put(&hosts, 15, 0..KEYS)?;
    expect(&hosts, 17, "drain --until-reboot", 0)?;
    hosts.erase(17)?;
    hosts.leader()?;
    let moved = hosts.run(&[
        "member",
        "move",
        "n3",
        "--host",
        &hosts.host(18),
        "--yes",
        "--timeout",
        "90s",
    ])?;
    ensure!(moved.code == 0 && !moved.out.contains("cannot determine"), "{moved:?}");
    await_undrained(&hosts)?;
    check_kept(&hosts, 18, KEYS).map(drop)
}

#[test]
fn soak_a_drained_host_that_is_reinstalled_rejoins() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(""))?;
    put(&hosts, 15, 0..KEYS)?;
    expect(&hosts, 17, "drain", 0)?;
    hosts.erase(17)?;
    hosts.join(17, Build::This)?;
    follow_advice(&hosts)?;
    await_undrained(&hosts)?;
    check_kept(&hosts, 17, KEYS).map(drop)
}

#[test]
fn soak_replacing_the_member_of_a_reinstalled_host_ends_its_drain() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(""))?;
    put(&hosts, 15, 0..KEYS)?;
    let plan = hosts.succeed(&["member", "replace", "n3", "--dry-run"])?;
    ensure!(plan.contains(crate::harness::phrases::change::ARCHIVES_IF_REACHABLE), "{plan}");
    expect(&hosts, 17, "drain", 0)?;
    hosts.erase(17)?;
    hosts.leader()?;
    hosts.join(17, Build::This)?;
    hosts.succeed(&["member", "replace", "n3", "--yes", "--timeout", "90s"])?;
    await_undrained(&hosts)?;
    check_kept(&hosts, 17, KEYS).map(drop)
}

#[test]
fn soak_a_drained_member_is_started_so_that_another_can_be_replaced_r5() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(AUTOMATIC))?;
    let before = hosts.await_converged(15)?;
    expect(&hosts, 17, "drain", 0)?;
    put(&hosts, 15, 0..KEYS)?;
    hosts.power_off(16)?;
    wipe(&hosts.data_dir(16))?;
    hosts.start_agent(16)?;
    let after = await_status(&hosts, "n2 has been replaced", |status| {
        status["quorum"]["healthy"] == 3 && member_ids(status)[1] != member_ids(&before)[1]
    })?;
    ensure_safety_eq!(after["cluster_id"], before["cluster_id"]);
    ensure_safety_eq!(member_ids(&after)[2], member_ids(&before)[2]);
    // Host 17 may still reboot at any moment.
    expect(&hosts, 15, "drain --dry-run", 5)?;
    expect(&hosts, 17, "undrain", 0)?;
    await_undrained(&hosts)?;
    check_kept(&hosts, 16, KEYS).map(drop)
}

#[test]
fn only_a_reboot_ends_the_drain_and_it_needs_no_agent_quorum_r14() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(AUTOMATIC))?;
    expect(&hosts, 17, "drain --until-reboot", 0)?;
    // A package upgrade restarts the agent.
    hosts.exchange(17, Build::This)?;
    expect(&hosts, 16, "drain --timeout 5s", 1)?;
    ensure!(hosts.running_node(17)?.is_none(), "the new agent started the drained node");
    expect(&hosts, 17, "drain --until-reboot", 0)?;

    hosts.kill_agent(15);
    hosts.power_off(16)?;
    reboot(&mut hosts, 17)?;
    wait::until_blocking(SOON, "n1 and n3 form a quorum", || put(&hosts, 17, 0..KEYS))?;
    hosts.start_agent(15)?;
    hosts.start_agent(16)?;
    await_undrained(&hosts).map(drop)
}

#[test]
fn soak_a_plain_drain_outlasts_a_reboot_and_holds_back_restarts() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(AUTOMATIC))?;
    let pids = [hosts.node_pid(15)?, hosts.node_pid(16)?];
    hosts.succeed(&["drain", &hosts.host(17), "--timeout", "60s"])?;
    reboot(&mut hosts, 17)?;
    hosts.leader()?;
    expect(&hosts, 15, "defrag", 5)?;
    hosts.set("[defaults.flags]\nsnapshot-count = 6000")?;
    let applied = hosts.run(&["apply", "--yes", "--timeout", "15s"])?;
    // On a busy machine, the command times out before the agent has postponed the request.
    ensure!(matches!(applied.code, 1 | 6), "{applied:?}");
    ensure_safety_eq!([hosts.node_pid(15)?, hosts.node_pid(16)?], pids);
    ensure!(hosts.running_node(17)?.is_none(), "the drained node was started");
    hosts.succeed(&["undrain", &hosts.host(17)])?;
    let status = await_undrained(&hosts)?;
    for node in ["n1", "n2", "n3"] {
        assert_eq!(hosts.variable(&status, node, "ETCD_SNAPSHOT_COUNT")?, "6000", "{node}");
    }
    Ok(())
}

#[test]
fn soak_one_or_two_voters_must_confirm_the_interruption() -> Result<()> {
    for count in [1, 2] {
        let mut hosts = Hosts::new(Profile { hosts: count, ..Profile::with(AUTOMATIC) })?;
        let before = hosts.await_converged(15)?;
        let refused = expect(&hosts, 15, "drain --until-reboot", 5)?;
        ensure!(refused.err.contains("--yes"), "the error must name the option");
        put(&hosts, 15, 0..KEYS)?;
        reboot_all(&mut hosts, &["--yes"])?;
        let after = await_undrained(&hosts)?;
        ensure_safety_eq!(member_ids(&after), member_ids(&before));
        check_kept(&hosts, 15, KEYS)?;
    }
    Ok(())
}

#[test]
fn soak_a_hung_voter_suspends_the_drain_and_a_pending_switch_keeps_waiting() -> Result<()> {
    let hosts = Hosts::new(Profile::of(Kind::Real35))?;
    expect(&hosts, 17, "drain", 0)?;
    expect(&hosts, 17, "drain --reason second", 0)?;
    assert_eq!(hosts.status_of(15)?["drain"]["reason"], "second");
    hosts.edit_spec(|spec| {
        spec["defaults"].as_table_mut().context("[defaults]")?.remove("binary");
        Ok(())
    })?;
    let applied = hosts.run(&["apply", "--yes", "--timeout", "8s"])?;
    ensure!([1, 6].contains(&applied.code), "{applied:?}");
    let (last, hung) = (hosts.node_pid(15)?, hosts.node_pid(16)?);
    kill(Pid::from_raw(hung), Signal::SIGSTOP)?;
    expect(&hosts, 17, "drain --dry-run", 5)?;
    let served = wait::until_blocking(SOON, "n1 and n3 serve", || put(&hosts, 17, 0..KEYS));
    kill(Pid::from_raw(hung), Signal::SIGCONT)?;
    served?;
    ensure_safety_eq!(hosts.node_pid(15)?, last);
    let events = hosts.run(&["events"])?.out;
    ensure_safety!(!events.contains("convert"), "{events}");
    expect(&hosts, 17, "undrain", 0)?;
    await_undrained(&hosts)?;
    ensure!(hosts.run(&["events"])?.out.contains("convert"), "the switch must have resumed");
    check_kept(&hosts, 16, KEYS).map(drop)
}
