//! Switches between stock etcd and `etcd-node`: conversions in place, their failures and
//! interruptions, and the replacement of members that cannot be converted.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{BACKUP, V2_ON, apply, change, running, spec_of, started, under_load, v2, veto};
use crate::harness::{
    ctl,
    hosts::{Hosts, joined},
    http,
    manager::{self, Managed},
    oracle::{self, Kind, Version},
    phrases::{backup, update},
    ports::Port,
    safety::ensure_safety_eq,
    wait,
};

const SOON: Duration = Duration::from_secs(60);

fn ids(status: &Value) -> Result<Vec<String>> {
    let members = status["members"].as_array().context("members")?.iter();
    members.map(|it| Ok(it["id"].as_str().with_context(|| format!("{it}"))?.to_owned())).collect()
}

fn put(url: &str, value: &str) -> Result<()> {
    ctl::ok(Version::V35, url, &["put", "key", value]).map(drop)
}

fn expect(urls: &[String], value: &str) -> Result<()> {
    for url in urls {
        ensure_safety_eq!(ctl::ok(Version::V35, url, &["get", "key"])?, format!("key\n{value}\n"));
    }
    Ok(())
}

fn member_dir(managed: &Managed, node: &str) -> Result<PathBuf> {
    let status = managed.status()?;
    let members = status["members"].as_array().context("members")?;
    let pid = &members.iter().find(|it| it["name"] == node).context("the node")?["pid"];
    let variables = fs::read_to_string(format!("/proc/{pid}/environ"))?;
    let dir = variables.split('\0').find_map(|it| it.strip_prefix("ETCD_DATA_DIR="));
    Ok(Path::new(dir.context("a data directory")?).join("member"))
}

/// Installs a wrapper that runs `lines` before it becomes `etcd-node`, which is `$node`.
#[expect(clippy::disallowed_methods, reason = "simulates an operator installing the wrapper")]
fn wrapper(managed: &Managed, lines: &str) -> Result<PathBuf> {
    let (path, node) = (managed.root().join("wrapper"), oracle::server(Kind::Ours)?);
    let text = format!("#!/bin/sh\nnode='{}'\n{lines}\nexec \"$node\" \"$@\"\n", node.display());
    fs::write(&path, text)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(path)
}

/// Like [`apply_binary`] with `etcd-node`, and also changes the data directories. That rules out a
/// conversion, so the members are replaced.
#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn apply_ours_elsewhere(managed: &Managed, extra: &str, code: i32) -> Result<String> {
    managed.write_spec(&spec_of(&oracle::server(Kind::Ours)?, extra))?;
    let mut spec = fs::read_to_string(managed.spec())?;
    for number in 1..=managed.ports.len() {
        let name = format!("name = \"n{number}\"\n");
        spec = spec.replace(&name, &format!("{name}data-dir = \"ours/n{number}\"\n"));
    }
    fs::write(managed.spec(), spec)?;
    managed.ended(&["apply"], code)
}

fn apply_binary(managed: &Managed, binary: &Path, extra: &str, code: i32) -> Result<String> {
    managed.write_spec(&spec_of(binary, extra))?;
    managed.ended(&["apply"], code)
}

/// Switches to `etcd-node` and back under load, and checks the member IDs and the comparisons.
async fn there_and_back(managed: &Managed, stock: Kind) -> Result<()> {
    let (before, count) = (ids(&managed.status()?)?, managed.ports.len());
    for said in under_load(managed, &[Kind::Ours, stock], "").await? {
        assert_eq!(said.matches(update::HASHES_COMPARED).count(), count + 1, "{said}");
        assert_eq!(said.contains(update::HASH_UNCHANGED), count == 1, "{said}");
    }
    assert_eq!(ids(&managed.status()?)?, before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_converted_in_both_directions_and_survive_a_failed_conversion() -> Result<()> {
    let single = started(1, Kind::Real35, "")?;
    put(&single.endpoints(), "value")?;
    // The new database cannot be created.
    let in_the_way = member_dir(&single, "n1")?.join("kv");
    drop(fs::File::create(&in_the_way)?);
    ensure!(apply(&single, Kind::Ours, "", 1)?.contains(update::ROLLBACK_DONE));
    assert_eq!(single.status()?["last"]["rolled_back"], "n1");
    expect(&single.urls(), "value")?;
    fs::remove_file(in_the_way)?;
    there_and_back(&single, Kind::Real35).await?;
    drop(single);
    there_and_back(&started(3, Kind::Real35, "")?, Kind::Real35).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_3_6_and_3_7_are_converted_in_both_directions() -> Result<()> {
    for (count, stock) in [(3, Kind::Real36), (3, Kind::Real37), (1, Kind::Real37)] {
        there_and_back(&started(count, stock, "")?, stock).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_3_4_is_converted_to_etcd_node_and_on_to_3_6_under_load() -> Result<()> {
    let managed = started(3, Kind::Real34, "")?;
    let before = ids(&managed.status()?)?;
    http::request("GET", &managed.urls()[0], "/health")?;
    managed.ended(&["leader", "move", "n1"], 0)?;
    apply(&managed, Kind::Ours, &veto(&managed, "restart-node", "n1")?, 1)?;
    assert_eq!(running(&managed, Kind::Ours)?, 2);
    let route = [Kind::Real34, Kind::Ours, Kind::Real35, Kind::Real36];
    for said in &under_load(&managed, &route, "").await?[1..3] {
        assert_eq!(said.matches(update::HASHES_COMPARED).count(), 4, "{said}");
    }
    assert_eq!(ids(&managed.status()?)?, before);
    Ok(())
}

#[test]
fn soak_3_3_is_converted_in_an_outage_after_a_backup() -> Result<()> {
    let managed = started(3, Kind::Real33, "")?;
    let status = managed.status()?;
    put(&managed.endpoints(), "value")?;
    assert_eq!(v2(&managed, "PUT", "/old?value=1")?, 201);
    ensure!(apply(&managed, Kind::Ours, "", 5)?.contains("[backup]"));
    ensure!(apply(&managed, Kind::Ours, BACKUP, 5)?.contains("/old"));
    assert_eq!(manager::pids(&managed.status()?)?, manager::pids(&status)?);
    assert_eq!(v2(&managed, "DELETE", "/old")?, 200);
    wait::until_blocking(SOON, "the plan shows the outage", || {
        let said = managed.run(&["plan"])?;
        ensure!(said.code != 5 && said.out.contains(update::OUTAGE), "{said:?}");
        Ok(())
    })?;

    let in_the_way = member_dir(&managed, "n2")?.join("kv");
    drop(fs::File::create(&in_the_way)?);
    ensure!(managed.ended(&["apply"], 1)?.contains(update::ROLLBACK_DONE));
    assert_eq!(running(&managed, Kind::Real33)?, 3);
    expect(&managed.urls(), "value")?;
    fs::remove_file(in_the_way)?;

    let said = change(&managed, Kind::Ours, BACKUP)?;
    let at = |text: &str| said.find(text).with_context(|| format!("{text}: {said}"));
    ensure!(at(backup::CREATED)? < at(update::OUTAGE)?, "{said}");
    at(update::HASH_UNCHANGED)?;
    assert_eq!(ids(&managed.status()?)?, ids(&status)?);
    expect(&managed.urls(), "value")
}

/// A v2 key that is written after the plan's check stops the conversion too.
#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator installing the hook")]
fn soak_a_late_v2_key_is_not_left_behind() -> Result<()> {
    let managed = started(1, Kind::Real33, BACKUP)?;
    let (hook, url) = (managed.root().join("hook"), &managed.urls()[0]);
    let etcdctl = oracle::tool(Version::V33, "etcdctl")?;
    let write = format!("ETCDCTL_API=2 '{}' --endpoints {url} set /late 1", etcdctl.display());
    fs::write(&hook, format!("#!/bin/sh\n[ $ETCD_MANAGER_STEP != convert-data ] || {write}\n"))?;
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
    let extra = format!("{BACKUP}[hooks]\nbefore = \"{}\"\n", hook.display());
    let said = apply(&managed, Kind::Ours, &extra, 1)?;
    ensure!(said.contains("/late") && said.contains(update::ROLLBACK_DONE), "{said}");
    assert_eq!(v2(&managed, "GET", "/late")?, 200);
    Ok(())
}

#[test]
fn soak_a_binary_that_does_not_start_gets_its_data_converted_back() -> Result<()> {
    let managed = started(1, Kind::Real35, "")?;
    put(&managed.endpoints(), "value")?;
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let bad =
        format!("[defaults.flags]\nlisten-metrics-urls = \"http://{}\"\n", taken.local_addr()?);
    for (from, to) in [(Kind::Real35, Kind::Ours), (Kind::Ours, Kind::Real35)] {
        ensure!(apply(&managed, to, &bad, 1)?.contains(update::ROLLBACK_DONE));
        assert_eq!(running(&managed, from)?, 1);
        expect(&managed.urls(), "value")?;
        change(&managed, to, "")?;
    }
    expect(&managed.urls(), "value")
}

/// Kills every process of the host just before or just after a conversion, in both directions, and
/// then either applies again or edits `binary` back.
#[test]
fn soak_a_conversion_that_a_crash_interrupts_is_resumed_or_reverted() -> Result<()> {
    for count in [1, 3] {
        let managed = started(count, Kind::Real35, "")?;
        let (before, root) = (ids(&managed.status()?)?, managed.root());
        let lines = format!(
            "hold() {{ ! rm '{}/hold-'$1 2>/dev/null || exec sleep 120; }}\n\
             case $1 in convert|export) hold before; \"$node\" \"$@\" || exit; hold after; exit;; esac",
            root.display()
        );
        let ours = (Kind::Ours, wrapper(&managed, &lines)?);
        let mut programs = [(Kind::Real35, oracle::server(Kind::Real35)?), ours];
        let cases = [("before", false), ("after", false), ("after", true)];
        for (round, (moment, resumes)) in cases.into_iter().cycle().take(6).enumerate() {
            put(&managed.endpoints(), &round.to_string())?;
            let hold = root.join(format!("hold-{moment}"));
            drop(fs::File::create(&hold)?);
            managed.write_spec(&spec_of(&programs[1].1, ""))?;
            std::thread::scope(|scope| {
                scope.spawn(|| managed.run(&["apply"]));
                let is_held = || if hold.exists() { Err("not yet") } else { Ok(()) };
                let held = wait::until_blocking(SOON, "the conversion is held", is_held);
                wait::until_blocking(SOON, "all processes are killed", || {
                    let left = managed.processes()?;
                    manager::kill_all(&left);
                    ensure!(left.is_empty(), "{left:?}");
                    Ok(())
                })
                .and(held)
            })?;
            if resumes {
                programs.swap(0, 1);
            }
            let said = apply_binary(&managed, &programs[0].1, "", 0)?;
            assert_eq!(running(&managed, programs[0].0)?, count, "round {round}: {said}");
            expect(&managed.urls(), &round.to_string())?;
            assert_eq!(ids(&managed.status()?)?, before, "round {round}: {said}");
        }
    }
    Ok(())
}

/// Runs `etcdctl` in a host's network namespace, outside of which its address does not exist.
fn etcdctl_on(hosts: &Hosts, number: u8, arguments: &[&str]) -> Result<String> {
    let endpoint = format!("--endpoints=http://{}:2379", hosts.host(number));
    let arguments = [&[endpoint.as_str()], arguments].concat();
    let said = joined(hosts.run_on(number, oracle::tool(Version::V35, "etcdctl")?, &arguments))?;
    ensure!(said.code == 0, "{said:?}");
    Ok(said.out)
}

/// The leader agent's host loses power during each switch. The member records must follow the data,
/// or the recovery at the end would find no witness.
#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an editor and the loss of two disks")]
fn soak_a_switch_of_three_hosts_survives_a_power_cut_and_can_be_recovered() -> Result<()> {
    let mut hosts = Hosts::of_binary(oracle::server(Kind::Real35)?, (3, 0), "")?;
    let stock = fs::read_to_string(hosts.spec())?;
    let ours = stock.replace("\nbinary = ", "\n# binary = ");
    hosts.apply()?;
    let before = ids(&hosts.await_converged(15)?)?;
    etcdctl_on(&hosts, 15, &["put", "key", "value"])?;
    for (spec, is_ours) in [(ours, true), (stock, false)] {
        let leader = hosts.leader()?;
        fs::write(hosts.spec(), spec)?;
        let apply = hosts.run_in_background(&["apply", "cluster.toml"]);
        let is_switched =
            |number: &u8| hosts.data_dir(*number).join("member/kv/state.redb").exists() == is_ours;
        let first = || (15..18).find(is_switched).context("none yet");
        if let Err(error) = wait::until_blocking(SOON, "a member is converted", first) {
            return Err(error.context(format!("{:?}", joined(apply)?)));
        }
        hosts.power_off(leader)?;
        hosts.start_agent(leader)?;
        joined(apply)?;
        hosts.apply()?;
        assert_eq!(ids(&hosts.await_converged(15)?)?, before);
        for number in 15..18 {
            ensure_safety_eq!(etcdctl_on(&hosts, number, &["get", "key"])?, "key\nvalue\n");
            assert_eq!(hosts.data_dir(number).join("member/managed").exists(), is_ours);
        }
    }
    let nodes = [hosts.node_pid(16)?, hosts.node_pid(17)?].map(|pid| (pid, String::new()));
    for number in [16, 17] {
        fs::rename(hosts.data_dir(number), hosts.data_dir(number).with_extension("lost"))?;
    }
    manager::kill_all(&nodes);
    wait::until_blocking(SOON, "the cluster is recovered", || {
        let said = hosts.run(&["recover", "--yes", "--accept-loss", "any"])?;
        ensure!(said.code == 0, "{said:?}");
        Ok(())
    })?;
    hosts.await_converged(15)?;
    ensure_safety_eq!(etcdctl_on(&hosts, 17, &["get", "key"])?, "key\nvalue\n");
    Ok(())
}

/// The route that the refusal names for a single member: a second node holds the data meanwhile.
#[test]
fn soak_a_single_member_is_replaced_with_the_help_of_a_second_node() -> Result<()> {
    let mut managed = started(1, Kind::Real35, "")?;
    put(&managed.endpoints(), "value")?;
    apply_ours_elsewhere(&managed, "", 5)?;
    managed.ports.push((Port::take()?, Port::take()?));
    let said = apply_ours_elsewhere(&managed, "", 0)?;
    assert_eq!(running(&managed, Kind::Ours)?, 2);
    assert_eq!(said.matches(update::HASHES_COMPARED).count(), 2, "{said}");
    expect(&managed.urls(), "value")
}

#[test]
fn soak_an_interrupted_replacement_is_rolled_back_or_resumed() -> Result<()> {
    let managed = started(3, Kind::Real35, V2_ON)?;
    assert_eq!(v2(&managed, "PUT", "/key?value=1")?, 201);
    put(&managed.endpoints(), "value")?;
    ensure!(apply_ours_elsewhere(&managed, "", 5)?.contains("/key"));
    assert_eq!(v2(&managed, "DELETE", "/key")?, 200);
    change(&managed, Kind::Real35, "")?;
    for (step, back) in [("promote", true), ("archive", true), ("promote", false)] {
        managed.ended(&["leader", "move", "n1"], 0)?;
        apply_ours_elsewhere(&managed, &veto(&managed, step, "n3")?, 1)?;
        ensure!(running(&managed, Kind::Ours)? > 0 && running(&managed, Kind::Real35)? > 0);
        let (said, kind) = if back {
            (apply(&managed, Kind::Real35, "", 0)?, Kind::Real35)
        } else {
            (apply_ours_elsewhere(&managed, "", 0)?, Kind::Ours)
        };
        assert_eq!(running(&managed, kind)?, 3, "{said}");
        ensure!(!said.contains("damaged") && !said.contains("corrupt"), "{said}");
        expect(&managed.urls(), "value")?;
    }
    Ok(())
}
