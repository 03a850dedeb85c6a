//! Recovery of stock etcd from a lost quorum: the result, the guard and rolled-back disks.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use super::{
    SOON, agent,
    disaster::{await_recovery, check_kept, damage, put, wipe},
};
use crate::harness::{
    ctl::Said,
    hosts::{Hosts, Profile, joined},
    oracle::{self, Kind, Version},
    safety::ensure_safety,
    wait,
};

const VERSIONS: [Version; 5] =
    [Version::V33, Version::V34, Version::V35, Version::V36, Version::V37];
const ASK: &str = "[supervise]\nbackoff-min = \"100ms\"\n[recovery]\nafter = \"1s\"\n";
const ANY_LOSS: [&str; 4] = ["recover", "--yes", "--accept-loss", "any"];
const KEYS: u32 = 20;

/// A cluster with some keys. Returns it with its status and revision.
fn formed(server: Kind, count: u8, spec: &str) -> Result<(Hosts, Value, i64)> {
    filled(Hosts::new(Profile { server, hosts: count, ..Profile::with(spec) })?)
}

fn filled(hosts: Hosts) -> Result<(Hosts, Value, i64)> {
    hosts.apply()?;
    let revision = put(&hosts, 15, 0..KEYS)?;
    let status = hosts.await_converged(15)?;
    Ok((hosts, status, revision))
}

/// Wipes the hosts' data directories while their nodes are frozen, so that no restart comes first.
fn lose_disks(hosts: &Hosts, victims: &[u8]) -> Result<()> {
    let nodes = victims.iter().map(|number| hosts.node_pid(*number).map(Pid::from_raw));
    let nodes = nodes.collect::<Result<Vec<_>>>()?;
    for (node, number) in nodes.iter().zip(victims) {
        crate::harness::child::freeze(*node)?;
        wipe(&hosts.data_dir(*number))?;
    }
    Ok(nodes.into_iter().try_for_each(|node| kill(node, Signal::SIGKILL))?)
}

fn is_guarded(hosts: &Hosts, number: u8) -> bool {
    hosts.data_dir(number).join(disk::GUARD).is_file()
}

/// Waits until a recovery is possible, and returns its plan.
fn await_plan(hosts: &Hosts) -> Result<Value> {
    wait::until_blocking(SOON, "a recovery is planned", || {
        let said = hosts.run(&["recover", "--dry-run", "--output", "json"])?;
        let plan: Value = serde_json::from_str(&said.out).with_context(|| format!("{said:?}"))?;
        ensure!(plan["verdict"] == "choose", "{plan:#}");
        Ok::<_, anyhow::Error>(plan)
    })
}

/// R9: every member has every key, in a new cluster with a higher revision.
fn check_recovered(hosts: &Hosts, before: &Value, revision: i64) -> Result<()> {
    let report = await_recovery(hosts, 15)?;
    assert_eq!(report["chosen"]["loss"], "unknown", "R18: {report:#}");
    let status = hosts.await_converged(15)?;
    assert_ne!(status["cluster_id"], before["cluster_id"]);
    assert_eq!(status["quorum"]["healthy"], hosts.numbers.len(), "{status:#}");
    for number in hosts.numbers.clone() {
        let now = check_kept(hosts, number, KEYS)?;
        ensure_safety!(now >= revision + 1_000_000_000, "{now} after {revision}");
        ensure!(!is_guarded(hosts, number), "host {number} still has its guard");
    }
    // The initial corruption check would keep members that start together waiting for each other.
    let log = hosts.data_dir(15).with_file_name("log").join(hosts.node(15) + ".log");
    let log = fs::read_to_string(log)?;
    // After an aborted attempt, the old member has started alone, and has made that check.
    let old_members = before["members"].to_string();
    for line in log.lines().filter(|line| line.contains("failed hash kv request")) {
        let entry: Value = serde_json::from_str(line)?;
        let member = entry["local-member-id"].as_str();
        ensure!(member.is_some_and(|member| old_members.contains(member)), "{line}");
    }
    let archives = fs::read_dir(hosts.data_dir(15).with_file_name("archive"))?;
    let has_log = |archive: fs::DirEntry| archive.path().join("member/wal").is_dir();
    ensure!(archives.flatten().any(has_log), "R4: the survivor's data is not archived");
    Ok(())
}

/// Runs etcd as an init script would that still bootstraps. It is ended if it does start.
fn run_init_script(hosts: &Hosts, number: u8, version: Version) -> Result<Said> {
    let (etcd, host) = (oracle::tool(version, "etcd")?, hosts.host(number));
    let arguments = format!(
        "10 {} --name n --data-dir {} --initial-cluster-state new --initial-cluster n=http://{host}:2380 \
         --listen-peer-urls http://{host}:2380 --initial-advertise-peer-urls http://{host}:2380 \
         --listen-client-urls http://{host}:2379 --advertise-client-urls http://{host}:2379",
        etcd.display(),
        hosts.data_dir_on_host(number)
    );
    joined(hosts.run_on(number, "timeout".into(), &arguments.split(' ').collect::<Vec<_>>()))
}

/// The path, size and modification time of everything below `dir`.
fn tree(dir: &Path) -> Result<Vec<(PathBuf, u64, std::time::SystemTime)>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let found = entry.metadata()?;
        all.push((entry.path(), found.len(), found.modified()?));
        if found.is_dir() {
            all.extend(tree(&entry.path())?);
        }
    }
    all.sort();
    Ok(all)
}

/// R3: no release of etcd starts in the host's data directory, or changes it.
fn check_nothing_starts(hosts: &Hosts, number: u8) -> Result<()> {
    let before = tree(&hosts.data_dir(number))?;
    for version in VERSIONS {
        let said = run_init_script(hosts, number, version)?;
        let after = tree(&hosts.data_dir(number))?;
        ensure_safety!(after == before, "R3: {version:?} ran in a guarded directory: {after:?}");
        ensure!([1, 2].contains(&said.code) && said.err.contains("proxy"), "{version:?}: {said:?}");
    }
    Ok(())
}

#[test]
fn no_etcd_starts_in_a_guarded_directory_r3() -> Result<()> {
    let hosts = Hosts::without_agents(1, 0)?;
    let dir = hosts.data_dir(15);
    fs::create_dir_all(&dir)?;
    drop(fs::File::create(dir.join(disk::GUARD))?);
    check_nothing_starts(&hosts, 15)?;
    fs::create_dir_all(dir.join("member/wal"))?;
    check_nothing_starts(&hosts, 15)
}

/// With `auto` but a numeric `max-loss`, nothing happens until an operator accepts any loss.
fn recovers_by_command(server: Kind) -> Result<()> {
    let settings = format!("{ASK}mode = \"auto\"\n");
    let (hosts, before, revision) = match server {
        // etcd 3.3 cannot run the spec that `init` writes.
        Kind::Real33 => filled(Hosts::of_binary(oracle::server(server)?, (3, 0), &settings)?)?,
        _ => formed(server, 3, &settings)?,
    };
    ensure!(before["warnings"].to_string().contains("max-loss"), "{before:#}");
    lose_disks(&hosts, &[16, 17])?;
    let plan = await_plan(&hosts)?;
    assert_eq!(plan["seed"], hosts.node(15));
    assert_eq!(plan["loss"]["kind"], "unknown");
    wait::until_blocking(SOON, "the agents decline to recover", || {
        let events = hosts.run(&["events", "--agent", &agent(15)])?;
        ensure!(events.out.contains("max-loss"), "{events:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    assert_eq!(hosts.run(&["recover", "--yes", "--accept-loss", "10000"])?.code, 5);
    abort_an_attempt(&hosts)?;
    await_plan(&hosts)?;
    hosts.succeed(&ANY_LOSS)?;
    check_recovered(&hosts, &before, revision)
}

/// Makes the first attempt fail with a foreign file where the image is verified. The agents must
/// then remove their own files, and keep that one.
fn abort_an_attempt(hosts: &Hosts) -> Result<()> {
    let obstacle = hosts.data_dir(15).with_extension("e2.verify");
    fs::create_dir_all(&obstacle)?;
    drop(fs::File::create(obstacle.join("mine"))?);
    let said = hosts.run(&ANY_LOSS)?;
    ensure!(said.code == 1 && format!("{said:?}").contains("mine"), "{said:?}");
    wait::until_blocking(SOON, "the attempt's files are removed", || {
        let mut left = Vec::new();
        for number in &hosts.numbers {
            let dir = hosts.data_dir(*number);
            let entries = fs::read_dir(dir.parent().context("the cluster's directory")?)?;
            let entries =
                entries.flatten().filter(|it| it.file_name().to_string_lossy().contains(".e2"));
            left.extend(entries.map(|it| it.path()));
        }
        // Plaintext hosts share one directory.
        left.dedup();
        ensure!(left == std::slice::from_ref(&obstacle), "{left:?}");
        Ok(())
    })
}

#[test]
fn stock_etcd_is_recovered_once_any_loss_is_accepted_r18() -> Result<()> {
    recovers_by_command(Kind::Real35)
}

#[test]
fn soak_recover_etcd_3_3() -> Result<()> {
    recovers_by_command(Kind::Real33)
}

#[test]
fn soak_recover_etcd_3_4() -> Result<()> {
    recovers_by_command(Kind::Real34)
}

#[test]
fn soak_recover_etcd_3_6() -> Result<()> {
    recovers_by_command(Kind::Real36)
}

#[test]
fn soak_recover_etcd_3_7() -> Result<()> {
    recovers_by_command(Kind::Real37)
}

/// Host 15 survives, and the hosts in `stock` run stock 3.5 instead of `etcd-node`.
fn recovers_mixed(stock: &[u8]) -> Result<()> {
    let settings = &format!("{ASK}mode = \"auto\"\nmax-loss = \"any\"\n");
    let hosts = Hosts::before_apply(Profile { settings, ..Profile::of(Kind::Real35) })?;
    hosts.edit_spec(|spec| {
        let defaults = spec["defaults"].as_table_mut().context("[defaults]")?;
        let binary = defaults.remove("binary").context("binary")?;
        for number in stock {
            let node = spec["node"][usize::from(number - 15)].as_table_mut().context("a node")?;
            node.insert("binary".to_owned(), binary.clone());
        }
        Ok(())
    })?;
    hosts.form()?;
    let (hosts, before, revision) = filled(hosts)?;
    lose_disks(&hosts, &[16, 17])?;
    check_recovered(&hosts, &before, revision)
}

#[test]
fn soak_a_mixed_cluster_recovers_from_a_stock_survivor() -> Result<()> {
    recovers_mixed(&[15, 16])
}

#[test]
fn soak_a_mixed_cluster_recovers_from_an_etcd_node() -> Result<()> {
    recovers_mixed(&[16])
}

/// The survivor's WAL is damaged while it runs, which only the attempt itself finds.
#[test]
fn soak_an_aborted_recovery_removes_the_guards() -> Result<()> {
    let (hosts, _, _) = formed(Kind::Real35, 3, ASK)?;
    lose_disks(&hosts, &[16, 17])?;
    await_plan(&hosts)?;
    damage(&hosts.data_dir(15))?;
    let said = hosts.run(&ANY_LOSS)?;
    ensure!(said.code == 1, "{said:?}");
    wait::until_blocking(SOON, "the guards are gone", || {
        // The guard of a wiped node was placed in a new directory.
        ensure!(hosts.data_dir(16).is_dir(), "host 16 was never guarded");
        ensure!([15, 16, 17].iter().all(|number| !is_guarded(&hosts, *number)), "a guard is left");
        Ok::<_, anyhow::Error>(())
    })
}

/// The last host is off, and only the first keeps its data.
fn guards_the_host_that_missed_the_recovery(count: u8) -> Result<()> {
    let (mut hosts, before, revision) = formed(Kind::Real37, count, ASK)?;
    let absent = 14 + count;
    hosts.power_off(absent)?;
    lose_disks(&hosts, &(16..absent).collect::<Vec<_>>())?;
    await_plan(&hosts)?;
    let said = hosts.run(&ANY_LOSS)?;
    ensure!(said.code == 6, "{said:?}");
    assert_eq!(hosts.run(&["pause"])?.code, 0);
    hosts.start_agent(absent)?;
    wait::until_blocking(SOON, "the old member is guarded and stopped", || {
        let member = &hosts.status_of(absent)?["members"][usize::from(count) - 1];
        ensure!(is_guarded(&hosts, absent) && member["pid"].is_null(), "{member:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    let log = hosts.data_dir(absent).join("member/wal");
    ensure!(log.is_dir(), "nothing is archived during a pause");
    check_nothing_starts(&hosts, absent)?;
    assert_eq!(hosts.run(&["resume"])?.code, 0);
    check_recovered(&hosts, &before, revision)
}

#[test]
fn a_host_that_missed_the_recovery_is_guarded_until_it_rejoins_r3() -> Result<()> {
    guards_the_host_that_missed_the_recovery(3)
}

#[test]
fn soak_one_of_five_hosts_is_guarded_until_it_rejoins_r3() -> Result<()> {
    guards_the_host_that_missed_the_recovery(5)
}

#[test]
fn soak_a_node_that_is_not_recreated_keeps_its_guard_r3() -> Result<()> {
    let (mut hosts, _, _) = formed(Kind::Real35, 5, ASK)?;
    hosts.power_off(19)?;
    lose_disks(&hosts, &[16, 17, 18])?;
    await_plan(&hosts)?;
    assert_eq!(hosts.run(&ANY_LOSS)?.code, 6);
    assert_eq!(hosts.run(&["pause"])?.code, 0);
    hosts.start_agent(19)?;
    hosts.numbers.pop();
    hosts.write_spec(ASK)?;
    hosts.run(&["apply", "cluster.toml", "--timeout", "20s"])?;
    assert_eq!(hosts.run(&["resume"])?.code, 0);
    hosts.apply()?;
    wait::until_blocking(SOON, "the old data is archived", || {
        ensure!(!hosts.data_dir(19).join("member").exists(), "{}", hosts.log_of(19));
        Ok::<_, anyhow::Error>(())
    })?;
    check_nothing_starts(&hosts, 19)
}

#[test]
fn soak_lost_hosts_of_stock_etcd_are_recovered_with_one_command() -> Result<()> {
    let (mut hosts, before, _) = formed(Kind::Real36, 3, ASK)?;
    for number in [16, 17] {
        hosts.network.cut(number)?;
        hosts.power_off(number)?;
    }
    let from = agent(15);
    let said = hosts.run(&[&ANY_LOSS[..], &["--lost", "n2,n3", "--agent", &from]].concat())?;
    ensure!(said.code == 0, "{said:?}");
    check_kept(&hosts, 15, KEYS)?;
    assert_ne!(hosts.status_of(15)?["cluster_id"], before["cluster_id"]);
    Ok(())
}

#[test]
fn a_rolled_back_stock_member_is_replaced_instead_of_started_r17() -> Result<()> {
    let (hosts, before, _) = formed(Kind::Real35, 3, ASK)?;
    let data = hosts.data_dir_on_host(17);
    assert_eq!(hosts.run(&["stop", "n3"])?.code, 0);
    hosts.shell(17, &format!("cp -a {data} /srv/copy"))?;
    assert_eq!(hosts.run(&["start", "n3"])?.code, 0);
    let revision = put(&hosts, 17, KEYS..KEYS + 5)?;
    let uuid = before["uuid"].as_str().context("the cluster's UUID")?;
    let record = hosts.records_dir(17).join(uuid).join("n3/stock");
    wait::until_blocking(SOON, "the mark has the last write", || {
        let text = String::from_utf8_lossy(&fs::read(&record)?).into_owned();
        ensure!(text.contains(&format!("\"revision\":{revision}")), "{text}");
        Ok::<_, anyhow::Error>(())
    })?;
    assert_eq!(hosts.run(&["stop", "n3"])?.code, 0);
    wipe(&hosts.data_dir(17))?;
    hosts.shell(17, &format!("cp -a /srv/copy {data}"))?;
    let files = tree(&hosts.data_dir(17))?;
    let said = hosts.run(&["start", "n3"])?;
    ensure_safety!(tree(&hosts.data_dir(17))? == files, "R17: etcd ran on the old data: {said:?}");
    assert_ne!(said.code, 0);
    hosts.apply()?;
    let now = hosts.await_converged(15)?;
    assert_ne!(now["members"][2]["id"], before["members"][2]["id"], "{now:#}");
    Ok(())
}

/// The disk fails after the restart was planned, so only the check before the start can notice.
#[test]
fn a_disk_lost_during_a_rolling_restart_is_replaced_instead_of_started_r17() -> Result<()> {
    let hosts = Hosts::before_apply(Profile::of(Kind::Real37))?;
    let (data, gone) = (hosts.data_dir(17), hosts.data_dir(17).with_extension("gone"));
    let hook = hosts.install_hook(&format!(
        "[ \"$ETCD_MANAGER_STEP $ETCD_MANAGER_NODE\" != 'restart-node n3' ] || mv {0} {0}.gone",
        hosts.data_dir_on_host(17)
    ))?;
    let spec = format!("{ASK}[hooks]\nbefore = \"{hook}\"\n");
    hosts.write_spec(&spec)?;
    hosts.form()?;
    let (hosts, before, _) = filled(hosts)?;
    hosts.write_spec(&format!("{spec}[defaults.flags]\nmax-txn-ops = 256\n"))?;
    let said = hosts.run(&["apply", "--timeout", "60s"])?;
    ensure!(gone.is_dir(), "the hook did not run: {said:?}");
    ensure_safety!(!data.join("member/wal").exists(), "R17: n3 ran without its log: {said:?}");
    ensure!(said.code == 1, "{said:?}");
    hosts.apply()?;
    let now = hosts.await_converged(15)?;
    assert_ne!(now["members"][2]["id"], before["members"][2]["id"], "{now:#}");
    check_kept(&hosts, 17, KEYS).map(drop)
}
