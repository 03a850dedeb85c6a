//! Backups on several hosts with separate disks. Every host gets a copy, even if the agent that
//! takes them fails.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, etcdctl, flags};
use crate::harness::{
    child::Process,
    ctl, documents,
    hosts::{Hosts, Profile, joined},
    http,
    manager::Managed,
    oracle, phrases,
    s3::S3,
    safety::ensure_safety,
    skip, wait,
};

/// The backups on a host's own disk.
fn on(hosts: &Hosts, number: u8) -> Result<Vec<Value>> {
    let dir = hosts.backup_dir(number).display().to_string();
    let output = hosts.run(&["backup", "list", "--output", "json", "--from", &dir])?;
    ensure!(output.code == 0, "{output:?}");
    serde_json::from_str(&output.out).context("a list")
}

/// Waits until these hosts have the same newest backup, verified, intact and different from
/// `before`.
fn everywhere(hosts: &Hosts, numbers: &[u8], before: &str) -> Result<String> {
    wait::until_blocking(SOON, "each host has a copy", || {
        let mut newest = Vec::new();
        for number in numbers {
            let first = on(hosts, *number)?.into_iter().next().context("a backup")?;
            ensure!(first["damage"].is_null() && first["verified_ms"].is_u64(), "{first:#}");
            newest.push(first["id"].as_str().context("a name")?.to_owned());
        }
        ensure!(newest.iter().all(|id| *id == newest[0] && id != before), "{newest:?}");
        Ok::<_, anyhow::Error>(newest.swap_remove(0))
    })
}

#[test]
fn soak_every_host_of_stock_etcd_gets_a_copy_from_any_leader_agent() -> Result<()> {
    let settings = "[backup]\nevery = \"8s\"\n";
    let mut hosts = Hosts::new(Profile { settings, ..Profile::of(oracle::Kind::Real37) })?;
    let all = hosts.numbers.clone();
    let first = everywhere(&hosts, &all, "")?;
    let leader = hosts.leader()?;
    hosts.kill_agent(leader);
    let others: Vec<u8> = all.iter().copied().filter(|host| *host != leader).collect();
    // The leader may have taken another backup before it was killed.
    let second = wait::until_blocking(SOON, "the others take a backup without it", || {
        let newest = everywhere(&hosts, &others, &first)?;
        ensure!(on(&hosts, leader)?.iter().all(|it| it["id"] != *newest), "it has {newest}");
        Ok(newest)
    })?;
    hosts.start_agent(leader)?;
    everywhere(&hosts, &all, &second)?;
    // An operator can use any agent, from any machine.
    for number in &all {
        let agent = format!("{}:2378", hosts.host(*number));
        let output = hosts.run(&["backup", "create", "--agent", &agent])?;
        ensure!(output.code == 0 && output.out.contains(phrases::backup::CREATED), "{output:?}");
        let output = hosts.run(&["backup", "verify", "--agent", &agent])?;
        ensure!(output.code == 0 && output.out.contains(phrases::backup::VERIFIED), "{output:?}");
        // The manager has only a certificate, which a test member cannot take.
        ensure!(output.out.contains(phrases::backup::SAME_KEYS), "{output:?}");
        ensure!(output.out.contains("(level: full)"), "{output:?}");
    }
    Ok(())
}

/// One agent is held up after it has recorded its backup, while another records a later one.
#[test]
fn soak_a_request_verifies_its_own_backup_although_a_later_one_is_recorded() -> Result<()> {
    let strace = skip::unless_installed("strace")?;
    let hosts = Hosts::new(Profile::with(&flags(5000)))?;
    hosts.succeed(&["backup", "create", "--agent", &super::agent(15)])?;
    etcdctl(&hosts, &["put", "earlier", "yes"])?;
    let status = hosts.status_of(15)?;
    let (pid, log) = (status["agent"]["pid"].to_string(), hosts.state_dir(15).join("strace.log"));
    let uuid = on(&hosts, 15)?[0]["folder"].as_str().context("a directory")?.to_owned();
    let uuid = uuid.rsplit('-').next().unwrap_or_default();
    let snapshot = format!("/var/backups/etcd/scratch/{}-{uuid}-snapshot.db", hosts.host(15));
    let delay = format!("-f -p {pid} -P {snapshot} -e inject=unlink:delay_enter=10000000");
    let delay = Vec::from_iter(delay.split(' ').map(str::to_owned));
    let mut tracer = Process::start(&strace, &delay, &[], &log)?;
    wait::until_blocking(SOON, "strace is attached", || {
        tracer.log().find("attached").ok_or("not yet")
    })?;
    let slow = hosts.run_in_background(&["backup", "create", "--agent", &super::agent(15)]);
    let own = wait::until_blocking(SOON, "its backup is recorded", || {
        let id = hosts.status_of(16)?["backup"]["id"].as_str().context("an ID")?.to_owned();
        ensure!(id.ends_with("-r2"), "still {id}");
        Ok(id)
    })?;
    etcdctl(&hosts, &["put", "later", "yes"])?;
    hosts.succeed(&["backup", "create", "--agent", &super::agent(16)])?;
    tracer.kill();
    let said = joined(slow)?;
    let verified = format!("{own} {}", phrases::backup::VERIFIED);
    ensure_safety!(said.code == 0 && said.out.contains(&verified), "{verified}: {said:?}");
    Ok(())
}

/// A restore works with one host down, which later joins the new epoch. It is refused with two
/// down, because those could still form a quorum (R1).
#[test]
fn restore_works_with_one_host_down_but_not_two() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    etcdctl(&hosts, &["put", "kept", "yes"])?;
    let first = everywhere(&hosts, &hosts.numbers, "")?;
    let output = hosts.run(&["backup", "create"])?;
    ensure!(output.code == 0, "{output:?}");
    let kept = everywhere(&hosts, &hosts.numbers, &first)?;
    // The manager has only a certificate, which a test member cannot take.
    let verified = hosts.succeed(&["backup", "verify", "--agent", &super::agent(16)])?;
    ensure!(verified.contains("(level: full)"), "{verified}");
    etcdctl(&hosts, &["del", "kept"])?;
    let restore = |hosts: &Hosts| {
        let arguments = ["restore", "--confirm", "many", "--id", &kept, "--timeout", "60s"];
        hosts.run_at(15, &arguments)
    };
    hosts.power_off(17)?;
    let output = restore(&hosts)?;
    ensure!(
        output.code == 6 && output.err.contains(&phrases::recovery::waits_for("10.0.34.17")),
        "{output:?}"
    );
    let value = etcdctl(&hosts, &["get", "kept"])?;
    ensure_safety!(value == "kept\nyes\n", "the restored key is lost: {value:?}");
    hosts.start_agent(17)?;
    let status = hosts.await_converged(17)?;
    ensure!(status["quorum"]["voters"] == 3 && status["quorum"]["healthy"] == 3, "{status:#}");
    hosts.power_off(16)?;
    hosts.power_off(17)?;
    let output = restore(&hosts)?;
    ensure!([5, 9].contains(&output.code), "{output:?}");
    let node = hosts.node_pid(15)?;
    ensure!(fs::exists(format!("/proc/{node}"))?, "its node was not stopped");
    Ok(())
}

/// All hosts are lost, and only a backup directory remains.
#[test]
fn soak_cluster_is_restored_on_new_hosts() -> Result<()> {
    let old = Managed::new(1, "[backup]\nto = \"backups\"\n")?;
    old.ended(&["apply"], 0)?;
    ctl::ok(oracle::Version::V35, &old.endpoints(), &["put", "kept", "yes"])?;
    old.ended(&["backup", "create"], 0)?;
    old.ended(&["stop", "--with-agent"], 0)?;
    let hosts = Hosts::before_apply(Profile::with(""))?;
    let from = old.root().join("backups").display().to_string();
    let arguments = ["restore", "--from", &from, "--confirm", "many", "--timeout", "90s"];
    let restore = hosts.run_in_background(&arguments);
    // A client keeps retrying during the restore.
    let first = wait::until_blocking(2 * SOON, "an answer", || {
        etcdctl(&hosts, &["get", "kept", "--command-timeout=500ms"])
    });
    let output = joined(restore)?;
    ensure!(output.code == 0, "{output:?}");
    let first = first?;
    ensure_safety!(
        first == "kept\nyes\n",
        "the cluster served without the restored key: {first:?}"
    );
    everywhere(&hosts, &hosts.numbers, "")?;
    let backups = on(&hosts, 16)?;
    ensure!(backups.iter().all(|it| it["keys"] == 1), "a backup is empty: {backups:#?}");
    Ok(())
}

#[test]
fn soak_next_leader_agent_continues_uploading() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let address = hosts.host(15);
    let s3 = joined(hosts.network.on(15, move || S3::start(&address)))?;
    let file = s3.credentials();
    let installed = hosts.install_secret(&file)?;
    let backup = format!(
        "[backup]\nto = \"s3://one\"\ncredentials-file = \"{installed}\"\ndelta-every = \"1s\"\n"
    );
    hosts.write_spec(&(flags(5000) + &backup))?;
    hosts.apply()?;
    let leader = hosts.leader()?;
    let other = format!("{}:2378", hosts.host(if leader == 16 { 17 } else { 16 }));
    etcdctl(&hosts, &["put", "before", "yes"])?;
    let output = hosts.run(&["backup", "create", "--agent", &other])?;
    ensure!(output.code == 0 && s3.calls()?.contains("-r2.db.zst"), "{output:?}");
    hosts.kill_agent(leader);
    etcdctl(&hosts, &["put", "after", "yes"])?;
    wait::until_blocking(SOON, "the object store has the backup", || {
        let list =
            ["backup", "list", "--output=json", "--from=s3://one", "--credentials-file", &file];
        let backups = documents::rows(&hosts.run(&list)?, 0)?;
        ensure!(backups.iter().any(|backup| backup["reaches_revision"] == 3), "{backups:#?}");
        anyhow::Ok(())
    })
}

/// Sends an API v2 request for a hidden key to a host's node, and returns the key's value.
fn hidden_v2_key(hosts: &Hosts, number: u8, method: &'static str, query: &str) -> Result<Value> {
    wait::until_blocking(SOON, "the node serves API v2", || {
        let url = format!("http://{}:2379", hosts.host(number));
        let path = format!("/v2/keys/app/_hidden?{query}");
        let answer = joined(hosts.network.on(number, move || http::request(method, &url, &path)))?;
        ensure!(answer.code < 300, "{answer:?}");
        anyhow::Ok(serde_json::from_str::<Value>(&answer.body)?["node"]["value"].clone())
    })
}

/// API v2 needs etcd 3.5 and has its own authentication, so this is a plaintext cluster.
fn v2_keys_are_restored_from_encrypted_copies(kind: oracle::Kind) -> Result<()> {
    let settings = flags(5000) + "enable-v2 = true\n";
    let hosts = match kind {
        oracle::Kind::Ours => Hosts::formed_apart(3, 0, &settings)?,
        _ => Hosts::formed_apart_of(oracle::server(kind)?, 3, &settings)?,
    };
    let run = |number: u8, line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let output = joined(hosts.run_on(number, oracle::manager(), &words))?;
        ensure!(output.code == 0, "{line}: {output:?}");
        anyhow::Ok(output.out)
    };
    let recipient = run(15, "backup keygen v2.key")?;
    hosts.write_spec(&(settings + "[backup]\nto = \"data/backups\"\nkey-file = \"v2.key\"\n"))?;
    hosts.apply()?;
    let first = everywhere(&hosts, &hosts.numbers, "")?;

    // The leader agent's node misses the write, so the keys must come from another host.
    let leader = hosts.leader()?;
    let other = if leader == 16 { 17 } else { 16 };
    run(leader, &format!("stop n{leader}"))?;
    hidden_v2_key(&hosts, other, "PUT", "value=good")?;
    run(leader, "backup create")?;
    let id = everywhere(&hosts, &hosts.numbers, &first)?;
    for number in &hosts.numbers {
        let copy = on(&hosts, *number)?.remove(0);
        ensure!(copy["v2_keys"] == 2 && copy["recipients"][0] == recipient.trim(), "{copy:#}");
    }
    run(leader, &format!("start n{leader}"))?;
    run(other, &format!("backup export --id {id} data/state.db"))?;
    for source in [format!("--id {id}"), "--from-snapshot data/state.db --again".to_owned()] {
        hidden_v2_key(&hosts, other, "PUT", "value=bad")?;
        run(other, &format!("restore --confirm many {source}"))?;
        for number in &hosts.numbers {
            assert_eq!(hidden_v2_key(&hosts, *number, "GET", "quorum=true")?, "good", "{source}");
        }
    }
    Ok(())
}

#[test]
fn soak_v2_keys_are_restored_from_encrypted_copies_on_every_host() -> Result<()> {
    for kind in [oracle::Kind::Real35, oracle::Kind::Ours] {
        v2_keys_are_restored_from_encrypted_copies(kind).with_context(|| format!("{kind:?}"))?;
    }
    Ok(())
}

#[test]
fn soak_a_destroyed_cluster_of_stock_etcd_is_restored() -> Result<()> {
    let hosts = Hosts::new(Profile::of(oracle::Kind::Real36))?;
    hosts.etcdctl(&["put", "key", "kept"])?;
    hosts.succeed(&["backup", "create"])?;
    hosts.succeed(&["backup", "export", "old.db"])?;
    hosts.succeed(&["destroy", "--confirm", "many"])?;
    hosts.succeed(&["restore", "--from-snapshot", "old.db", "--confirm", "many"])?;
    ensure!(hosts.etcdctl(&["get", "key"])?.contains("kept"));
    Ok(())
}
