//! Hosts addressed by name, hosts that change their address, and nodes that move to other hosts.
//!
//! Not the production profile: most tests need host names, IPv6 or a hand-written `agent.toml`.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, agent, disaster, flags, pids};
use crate::harness::{
    hosts::{Hosts, Profile, joined},
    oracle, phrases, wait,
};

fn member(status: &Value, node: &str) -> Result<Value> {
    let members = status["members"].as_array().context("members")?;
    members.iter().find(|member| member["name"] == node).cloned().context("the node")
}

fn are_healthy(status: &Value, count: u64) -> Result<()> {
    let quorum = &status["quorum"];
    ensure!(quorum["voters"] == count && quorum["healthy"] == count, "{status:#}");
    Ok(())
}

/// The names resolve only to IPv6 addresses, and the agents are configured only with their names.
#[test]
fn hosts_by_name_with_tls_form_a_cluster_and_may_get_other_addresses() -> Result<()> {
    let mut hosts = Hosts::by_name(3, &flags(5000))?;
    hosts.apply()?;
    let before = hosts.await_converged(15)?;
    are_healthy(&before, 3)?;
    let leader = hosts.leader()?;
    let moved = if leader == 16 { 17 } else { 16 };
    hosts.network.give(moved, Some(&format!("fd00:34::{moved}/64")), "fd00:34::26/64")?;
    let names: Vec<(u8, u8)> =
        [15, 16, 17].map(|host| (host, if host == moved { 26 } else { host })).into();
    hosts.call_by_names(&names)?;
    wait::until_blocking(SOON, "its agent and its node are found again", || {
        let status = hosts.status_of(leader)?;
        are_healthy(&status, 3)?;
        ensure!(pids(&status) == pids(&before), "nothing was restarted");
        let answers = status["hosts"].as_array().into_iter().flatten();
        ensure!(answers.into_iter().all(|host| host["answers"] == true), "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    // After a restart, its agent is still in the control group.
    hosts.kill_agent(moved);
    hosts.start_agent(moved)?;
    hosts.write_managed_spec(&flags(6000))?;
    hosts.apply()?;
    are_healthy(&hosts.await_converged(moved)?, 3)
}

/// The host is partitioned from the others, and its `agent.toml` is at the packaged path.
#[test]
#[expect(clippy::disallowed_methods, reason = "the package brings the file")]
fn on_a_host_its_own_agent_is_found() -> Result<()> {
    let mut hosts = Hosts::apart(3, 0)?;
    hosts.write_spec(&flags(5000))?;
    for number in [15, 16, 17] {
        hosts.start_agent(number)?;
    }
    hosts.apply()?;
    let packaged = hosts.own_etc(16)?.join("etcd-manager");
    std::fs::create_dir_all(&packaged)?;
    std::fs::copy(hosts.spec().with_file_name("agent16.toml"), packaged.join("agent.toml"))?;
    hosts.network.cut(16)?;
    let output = joined(hosts.run_on(16, oracle::manager(), &["status", "cluster.toml"]))?;
    ensure!(output.code == 0 && output.out.contains("n16"), "{output:?}");
    // Read-only commands need no spec file on the host.
    let aside = hosts.spec().with_file_name("aside.toml");
    std::fs::rename(hosts.spec(), &aside)?;
    for (command, answer) in [
        (&["status"][..], "n16"),
        (&["spec"], "name = \"n16\""),
        (&["events"], phrases::change::FORMED),
        (&["env", "n16"], "ETCD_NAME='n16'"),
        (&["flags", "n16"], "--snapshot-count"),
        (&["logs", "n16", "-n", "1000"], "ready to serve client requests"),
    ] {
        let output = joined(hosts.run_on(16, oracle::manager(), command))?;
        ensure!(output.code == 0 && output.out.contains(answer), "{command:?}: {output:?}");
    }
    std::fs::rename(&aside, hosts.spec())?;
    // Without `agent.toml`, the CLI reaches the agent by its address.
    std::fs::remove_dir_all(&packaged)?;
    let output = joined(hosts.run_on(16, oracle::manager(), &["status", "cluster.toml"]))?;
    ensure!(output.code == 0 && output.out.contains("n16"), "{output:?}");
    Ok(())
}

/// With keepalived, the kernel may bind any address. That must not make other hosts look local, so
/// none of their nodes start here.
#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an administrator's setting")]
fn a_host_that_may_bind_any_address_is_still_one_host() -> Result<()> {
    let hosts = Hosts::apart(3, 0)?;
    hosts.write_spec(&flags(5000))?;
    let may_bind = "/proc/sys/net/ipv4/ip_nonlocal_bind";
    joined(hosts.network.on(16, move || Ok(std::fs::write(may_bind, "1")?)))?;
    let apply = ["apply", "cluster.toml", "--timeout", "5s"];
    let output = joined(hosts.run_on(16, oracle::manager(), &apply))?;
    ensure!(output.code == 4 && output.err.contains("10.0.34.17:2378"), "{output:?}");
    let disk = hosts.spec().with_file_name("disk16");
    ensure!(std::fs::read_dir(disk)?.next().is_none(), "nothing may have been started");
    Ok(())
}

/// The machine still has its data, so its member is kept.
#[test]
fn a_machine_with_another_address_keeps_its_member() -> Result<()> {
    let mut hosts = Hosts::apart(3, 0)?;
    hosts.write_spec(&flags(5000))?;
    for number in [15, 16, 17] {
        hosts.start_agent(number)?;
    }
    hosts.apply()?;
    let load = hosts.load();
    let before = member(&hosts.await_converged(15)?, "n16")?;
    hosts.power_off(16)?;
    hosts.network.give(16, Some("10.0.34.16/24"), "10.0.34.26/24")?;
    let ask = ["member", "move", "n16", "--host", "10.0.34.26", "--keep-data", "--timeout", "90s"];
    let output = hosts.run(&ask)?;
    ensure!(output.code == 5 && output.err.contains("set `host = \"10.0.34.26\"`"), "{output:?}");
    hosts.names.insert(16, "10.0.34.26".to_owned());
    hosts.start_agent(16)?;
    let output = hosts.run(&ask)?;
    ensure!(output.code == 0, "{output:?}");
    let status = hosts.await_converged(15)?;
    are_healthy(&status, 3)?;
    let after = member(&status, "n16")?;
    ensure!(after["id"] == before["id"] && after["id"].is_string(), "{after:#}");
    ensure!(after["peer_urls"][0] == "http://10.0.34.26:2380", "{after:#}");
    hosts.await_converged(16)?;
    load.check_on(hosts.urls())?;
    Ok(())
}

/// Both addresses reach the machine for a while. Its member is kept, and can be replaced later.
#[test]
fn soak_a_machine_gets_another_name_while_it_runs() -> Result<()> {
    let mut hosts = Hosts::apart(3, 0)?;
    hosts.write_spec(&flags(5000))?;
    for number in [15, 16, 17] {
        hosts.start_agent(number)?;
    }
    hosts.apply()?;
    let before = member(&hosts.await_converged(15)?, "n16")?;
    hosts.network.give(16, None, "10.0.34.26/24")?;
    hosts.kill_agent(16);
    hosts.names.insert(16, "10.0.34.26".to_owned());
    hosts.listens.insert(16, "0.0.0.0:2378".to_owned());
    hosts.start_agent(16)?;
    let ask = ["member", "move", "n16", "--host", "10.0.34.26", "--timeout", "90s"];
    let output = hosts.run(&ask)?;
    ensure!(output.code == 5 && output.err.contains(phrases::change::HOST_ALIAS), "{output:?}");
    let output = hosts.run(&[&ask[..], &["--keep-data"]].concat())?;
    ensure!(output.code == 0, "{output:?}");
    let status = hosts.await_converged(15)?;
    are_healthy(&status, 3)?;
    ensure!(member(&status, "n16")?["id"] == before["id"], "{status:#}");
    let output = hosts.run(&["member", "replace", "n16", "--timeout", "90s"])?;
    ensure!(output.code == 0, "{output:?}");
    are_healthy(&hosts.await_converged(15)?, 3)
}

/// The hosts share a file system, so the new host sees the member's own data in its directory.
#[test]
fn a_move_onto_existing_data_is_refused_before_the_member_is_removed() -> Result<()> {
    let mut hosts = Hosts::with_spare(3, 1, "")?;
    hosts.apply()?;
    hosts.await_converged(15)?;
    for is_off in [false, true] {
        if is_off {
            hosts.power_off(15)?;
        }
        let ask = ["member", "move", "n15", "--host", "10.0.34.18", "--timeout", "20s"];
        let output = hosts.run(&ask)?;
        ensure!(
            output.code == 5 && output.err.contains(phrases::storage::NOT_EMPTY),
            "off: {is_off}: {output:?}"
        );
    }
    let status = hosts.status_of(16)?;
    ensure!(status["spec_revision"] == 1 && status["quorum"]["voters"] == 3, "{status:#}");
    Ok(())
}

/// The leader must be able to inspect the new host with a spec that no longer lists its own.
#[test]
fn the_node_of_the_leader_agent_moves_to_a_new_host() -> Result<()> {
    let hosts = Hosts::new(Profile { spare: 1, ..Profile::with("") })?;
    let leader = hosts.leader()?;
    let node = hosts.node(leader);
    let ask = ["member", "move", &node, "--host", "10.0.34.18", "--timeout", "120s"];
    hosts.succeed(&[&ask[..], &["--dry-run"]].concat())?;
    let warnings = std::thread::scope(|scope| {
        let moving = scope.spawn(|| hosts.succeed(&ask));
        let mut warnings = Vec::new();
        while !moving.is_finished() {
            if let Ok(status) = hosts.status_of(leader) {
                warnings.push(member(&status, &node)?["certificate"]["warning"].clone());
            }
        }
        moving.join().ok().context("the move panicked")?.map(|_| warnings)
    })?;
    ensure!(!warnings.is_empty() && warnings.iter().all(Value::is_null), "{warnings:?}");
    let status = hosts.await_converged(18)?;
    ensure!(member(&status, &node)?["peer_urls"][0] == "https://10.0.34.18:2380", "{status:#}");
    are_healthy(&status, 3)
}

/// Stock etcd keeps the host's watch open, although its certificate is revoked.
#[test]
fn soak_a_removed_host_stops_recording_deltas() -> Result<()> {
    let hosts = Hosts::new(Profile { spare: 1, ..Profile::of(oracle::Kind::Real36) })?;
    let recorded = |number| -> Result<i64> {
        let mut last = 0;
        for dir in std::fs::read_dir(hosts.file(number, "/var/backups/etcd"))? {
            for file in std::fs::read_dir(dir?.path())? {
                let name = file?.file_name().to_string_lossy().into_owned();
                let end = name.split_once(".after-").and_then(|(id, _)| id.rsplit_once("-r"));
                last = last.max(end.map_or(Ok(0), |(_, revision)| revision.parse::<i64>())?);
            }
        }
        Ok(last)
    };
    // The first key has revision 2.
    let record_on = |number, key: u32| {
        disaster::put(&hosts, 15, key..key + 1)?;
        wait::until_blocking(SOON, "the write is recorded", || {
            ensure!(recorded(number)? >= i64::from(key) + 2);
            Ok(())
        })
    };
    hosts.succeed(&["backup", "create"])?;
    record_on(17, 0)?;
    hosts.succeed(&["member", "move", "n3", "--host", "10.0.34.18", "--timeout", "120s"])?;
    (1..6).try_for_each(|key| record_on(18, key))?;
    ensure!(recorded(17)? < 5, "the old host still records");
    Ok(())
}

/// Moves a node off a dead machine, and then off a healthy one.
#[test]
fn soak_a_node_goes_to_a_new_machine_with_its_name() -> Result<()> {
    let mut hosts = Hosts::new(Profile { spare: 2, ..Profile::with("") })?;
    hosts.power_off(19)?;
    let load = hosts.load();
    hosts.power_off(17)?;
    let output =
        hosts.run(&["member", "move", "n3", "--host", "10.0.34.19", "--timeout", "60s"])?;
    ensure!(output.code == 4 && output.err.contains("10.0.34.19"), "{output:?}");
    let output =
        hosts.run(&["member", "move", "n3", "--host", "10.0.34.18", "--timeout", "120s"])?;
    ensure!(output.code == 0, "{output:?}");
    are_healthy(&hosts.await_converged(15)?, 3)?;
    hosts.start_agent(17)?;
    let output =
        hosts.run(&["member", "move", "n3", "--host", "10.0.34.17", "--timeout", "60s"])?;
    ensure!(
        output.code == 5
            && output.err.matches("etcd-manager join").count() == 1
            && output.err.contains("--again"),
        "{output:?}"
    );
    hosts.kill_agent(17);
    hosts.start_agent(19)?;
    let output =
        hosts.run(&["member", "move", "n2", "--host", "10.0.34.19", "--timeout", "120s"])?;
    ensure!(output.code == 0, "{output:?}");
    let status = hosts.await_converged(15)?;
    are_healthy(&status, 3)?;
    for (node, host) in [("n2", 19), ("n3", 18)] {
        let urls = &member(&status, node)?["peer_urls"];
        ensure!(urls[0] == format!("https://10.0.34.{host}:2380"), "{status:#}");
    }
    let archives = hosts.data_dir(16).with_file_name("archive");
    let left = std::fs::read_dir(&archives)?.flatten().filter(|entry| entry.path().is_dir());
    ensure!(left.count() == 1, "R4: the old data must be kept");
    load.check_on(["15", "18", "19"].map(|host| format!("https://10.0.34.{host}:2379")).into())?;
    Ok(())
}

/// This is the usual form of `listen-client-urls`. Two agents use it, so that the control group
/// depends on it.
#[test]
fn agents_may_listen_on_all_addresses() -> Result<()> {
    let mut hosts = Hosts::plaintext(3, &flags(5000))?;
    hosts.apply()?;
    for number in [16, 17] {
        hosts.kill_agent(number);
        hosts.listens.insert(number, "0.0.0.0:2378".to_owned());
        hosts.start_agent(number)?;
    }
    hosts.write_spec(&flags(6000))?;
    let output =
        hosts.run(&["apply", "cluster.toml", "--agent", &agent(17), "--timeout", "90s"])?;
    ensure!(output.code == 0, "{output:?}");
    hosts.kill_agent(16);
    hosts.listens.insert(16, "192.0.2.7:2378".to_owned());
    hosts.power_off(16)?;
    hosts.begin_agent(16)?;
    wait::until_blocking(SOON, "the required setting is reported", || {
        let output = hosts.log_of(16);
        ensure!(output.contains(&phrases::agent::no_such_interface("192.0.2.7")), "{output}");
        ensure!(output.contains("set `listen = \"0.0.0.0:2378\"`"), "{output}");
        Ok::<_, anyhow::Error>(())
    })?;
    ensure!(hosts.node_pid(16)? > 0, "R14: its node runs");
    Ok(())
}

/// Its certificates are issued for the new name.
#[test]
fn a_machine_with_tls_gets_another_name() -> Result<()> {
    let mut hosts = Hosts::by_name(3, &flags(5000))?;
    hosts.apply()?;
    let before = member(&hosts.await_converged(15)?, "n16")?;
    hosts.kill_agent(16);
    hosts.names.insert(16, "other16.test".to_owned());
    hosts.call_by_names(&[(15, 15), (16, 16), (17, 17)])?;
    hosts.certify(&["issue", "other16.test"])?;
    hosts.start_agent(16)?;
    let ask =
        ["member", "move", "n16", "--host", "other16.test", "--keep-data", "--timeout", "90s"];
    let output = hosts.run(&ask)?;
    ensure!(output.code == 0, "{output:?}");
    let status = hosts.await_converged(15)?;
    are_healthy(&status, 3)?;
    ensure!(member(&status, "n16")?["id"] == before["id"], "{status:#}");
    Ok(())
}

/// The machine is set up like a new host, after the old state of its agent and node is moved aside.
#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator's action")]
fn soak_a_node_goes_back_to_a_machine_that_was_dead() -> Result<()> {
    let mut hosts = Hosts::apart(3, 1)?;
    hosts.write_spec(&flags(5000))?;
    for number in [15, 16, 17, 18] {
        hosts.start_agent(number)?;
    }
    hosts.apply()?;
    hosts.power_off(17)?;
    for host in ["10.0.34.18", "10.0.34.17"] {
        let output = hosts.run(&["member", "move", "n17", "--host", host, "--timeout", "90s"])?;
        ensure!(output.code == 0, "{output:?}");
        if host == "10.0.34.18" {
            let notes = hosts.status_of(15)?["notes"].to_string();
            ensure!(!notes.contains(phrases::agent::HOST_STILL_IN_GROUP), "{notes}");
            // The node's old record does not match its new member.
            hosts.start_agent(17)?;
            wait::until_blocking(SOON, "the host's agent learns that it was removed", || {
                let status = hosts.status_of(17)?;
                ensure!(status["removed"] == true, "{status:#}");
                let notes = status["notes"].to_string();
                ensure!(!notes.contains("member remove"), "{notes}");
                Ok::<_, anyhow::Error>(())
            })?;
            let output = hosts.run(&["member", "move", "n17", "--host", "10.0.34.17"])?;
            ensure!(
                output.code == 5 && output.err.contains(phrases::change::CANNOT_CREATE_MEMBER),
                "{output:?}"
            );
            hosts.power_off(17)?;
            let root = hosts.spec().with_file_name("");
            hosts.lose_state(17)?;
            for aside in ["agent17-records", "disk17/n17"] {
                std::fs::rename(root.join(aside), root.join(format!("{aside}.old")))?;
            }
            hosts.start_agent(17)?;
        }
    }
    are_healthy(&hosts.await_converged(15)?, 3)
}
