//! The bytes that backups, `backup diff` and an undo move between machines.
#![expect(clippy::disallowed_methods, reason = "a rate limit sets a lower bound on real time")]

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::{SOON, agent};
use crate::harness::{
    hosts::{BUCKET, Hosts, OPERATOR, Profile},
    note,
    oracle::Kind,
    phrases::backup::{
        NO_LATER_WRITES, RESUMING_COPY, STOPPED_COPYING, UPLOAD_WAITS, VERIFYING_DELTAS,
    },
    switch::Switch,
    wait,
};

const MEGABYTES: u64 = 6;
/// The size of that fill in a backup or in deltas.
const COPY_BYTES: u64 = MEGABYTES * 300_000;
const RATE_LIMIT: &str = "[backup]\nmax-copy-bytes-per-second = 150000";

/// Takes a backup, waits until every host has it, and returns its name and the command's output.
fn back_up(hosts: &Hosts, via: u8) -> Result<(String, String)> {
    let (id, output) = create(hosts, via)?;
    await_copies(hosts, &id)?;
    Ok((id, output))
}

fn create(hosts: &Hosts, via: u8) -> Result<(String, String)> {
    let output = hosts.succeed(&["backup", "create", "--agent", &agent(via)])?;
    let id = output.split(" created: ").next().and_then(|it| it.rsplit(' ').next());
    let id = id.context("the backup's name")?.to_owned();
    Ok((id, output))
}

fn await_copies(hosts: &Hosts, id: &str) -> Result<()> {
    for number in &hosts.numbers {
        wait::until_blocking(SOON, "every host has the backup", || {
            let mut clusters = hosts.backup_dir(*number).read_dir()?.flatten();
            ensure!(clusters.any(|it| it.path().join(format!("{id}.json")).exists()));
            anyhow::Ok(())
        })?;
    }
    Ok(())
}

/// Waits until a host has a part of a backup. Returns the name of the cluster's directory.
fn await_part(hosts: &Hosts, number: u8) -> Result<String> {
    let is_part = |file: std::fs::DirEntry| {
        file.file_name().to_string_lossy().starts_with("copy.part-")
            && file.metadata().is_ok_and(|it| it.len() > 0)
    };
    wait::until_blocking(SOON, "the copy has started", || {
        let mut clusters = hosts.backup_dir(number).read_dir()?.flatten();
        let cluster = clusters
            .find(|it| it.path().read_dir().is_ok_and(|files| files.flatten().any(is_part)));
        anyhow::Ok(cluster.context("no partial file")?.file_name().to_string_lossy().into_owned())
    })
}

/// Writes and deletes keys after a backup. Returns how many copies of them a diff and an undo download.
fn diff_and_undo(hosts: &Hosts, switch: &Switch, uploads: u64) -> Result<[u64; 2]> {
    let (backup, _) = back_up(hosts, 15)?;
    hosts.etcdctl(&["put", "/app/key", "value"])?;
    switch.take_traffic();
    let revision = hosts.fill("/fill/", MEGABYTES)?;
    hosts.etcdctl(&["del", "/app/key"])?;
    let mut uploaded = 0;
    wait::until_blocking(SOON, "all sources have the deltas", || {
        uploaded += switch.take_traffic().bytes(|it| it.to == BUCKET);
        ensure!(uploaded >= uploads * COPY_BYTES);
        for number in &hosts.numbers {
            let clusters = hosts.backup_dir(*number).read_dir()?.flatten();
            let mut files = clusters.flat_map(|it| it.path().read_dir()).flatten().flatten();
            let end = format!("-r{}.after-", revision + 1);
            ensure!(files.any(|it| it.file_name().to_string_lossy().contains(&end)));
        }
        anyhow::Ok(())
    })?;
    let copies = |arguments: &[&str]| {
        switch.take_traffic();
        let output = hosts.succeed(&[arguments, &["--agent", &agent(15)]].concat())?;
        ensure!(output.contains("/app/"), "{output}");
        let bytes = switch.take_traffic().bytes(|it| it.to == OPERATOR);
        note(&format!("{arguments:?}: {bytes} bytes"));
        Ok((bytes + COPY_BYTES / 2) / COPY_BYTES)
    };
    let diff = copies(&["backup", "diff", "--since", &backup])?;
    let undo =
        copies(&["restore", "--prefix", "/app/", "--revision", &revision.to_string(), "--yes"])?;
    ensure!(hosts.etcdctl(&["get", "/app/key"])?.contains("value"));
    Ok([diff, undo])
}

#[test]
fn deltas_are_downloaded_once_and_backups_verified_once() -> Result<()> {
    each_step_runs_once(Kind::Ours)
}

#[test]
fn soak_deltas_of_stock_etcd_are_downloaded_once_and_backups_verified_once() -> Result<()> {
    each_step_runs_once(Kind::Real37)
}

fn each_step_runs_once(server: Kind) -> Result<()> {
    let settings = "[backup]\ndelta-every = '2s'";
    let mut hosts = Hosts::with_auth(Profile { settings, ..Profile::of(server) })?;
    let (_bucket, switch) = (hosts.add_bucket()?, hosts.network.switch()?);
    hosts.apply()?;
    let copies = diff_and_undo(&hosts, &switch, 1)?;
    ensure!(copies == [1, 2], "{copies:?}");

    let (leader, mut backups) = (hosts.leader()?, Vec::new());
    for via in [leader, if leader == 15 { 16 } else { 15 }] {
        switch.take_traffic();
        let (id, output) = back_up(&hosts, via)?;
        ensure!(output.contains(VERIFYING_DELTAS), "{output}");
        // Two hosts copy the backup, and none downloads deltas.
        let bytes = switch.take_traffic().bytes(|it| {
            it.port != 2379 && [it.from, it.to].iter().all(|end| hosts.numbers.contains(end))
        });
        ensure!(bytes < 3 * COPY_BYTES, "{bytes}");
        backups.push(id);
        // The next comparison spans a compaction.
        let revision = hosts.fill("/fill/", 1)?;
        hosts.etcdctl(&["compact", "--physical", &(revision - 1).to_string()])?;
    }
    let output = wait::until_blocking(SOON, "a diff of an idle cluster", || {
        let output = hosts.run(&["backup", "diff", "--since", "1s", "--agent", &agent(15)])?;
        ensure!(output.code == 0 && output.err.contains(NO_LATER_WRITES), "{output:?}");
        anyhow::Ok(output.err)
    })?;
    let reads =
        output.lines().filter(|it| it.starts_with("Reading revision ") && it.ends_with("..."));
    ensure!(reads.count() == 1, "{output}");
    let logs: String = hosts.numbers.iter().map(|it| hosts.log_of(*it)).collect();
    for id in backups {
        ensure!(logs.matches(&format!("verifying backup {id}")).count() == 1, "{logs}");
    }
    Ok(())
}

#[test]
fn soak_a_backup_enters_each_zone_once_at_the_limited_rate() -> Result<()> {
    let mut hosts = Hosts::with_auth(Profile { hosts: 4, ..Profile::with(RATE_LIMIT) })?;
    hosts.edit_spec(|spec| {
        let nodes = spec["node"].as_array_mut().context("nodes")?;
        for (node, zone) in nodes.iter_mut().zip(["a", "a", "b", "b"]) {
            node.as_table_mut().context("a node")?.insert("zone".to_owned(), zone.into());
        }
        Ok(())
    })?;
    hosts.apply()?;
    let switch = hosts.network.switch()?;
    back_up(&hosts, 18)?;
    hosts.fill("/fill/", MEGABYTES)?;
    // The host that takes the backup then needs another member's snapshot.
    hosts.succeed(&["leader", "move", &hosts.node(18)])?;
    switch.take_traffic();
    let started = Instant::now();
    let (id, output) = create(&hosts, 18)?;
    // The zone's first host restarts while the second copies from it.
    let directory = await_part(&hosts, 16)?;
    hosts.kill_agent(15);
    let (host, scratch) = (hosts.host(15), hosts.backup_dir(15).join("scratch"));
    let uuid = directory.rsplit('-').next().context("the cluster's UUID")?;
    let [own, foreign] =
        [&*host, "other"].map(|it| scratch.join(format!("{it}-{uuid}-snapshot.db")));
    std::fs::create_dir_all(&scratch)?;
    [&own, &foreign].into_iter().try_for_each(|it| std::fs::write(it, "left over"))?;
    hosts.start_agent(15)?;
    await_copies(&hosts, &id)?;
    let log = hosts.log_of(16);
    ensure!(log.contains(&format!("{RESUMING_COPY} {id}")), "{log}");
    ensure!(!own.exists() && foreign.exists(), "{}", hosts.log_of(15));
    // Two copies in a row take 12 s each.
    ensure!(started.elapsed() > Duration::from_secs(20));
    let traffic = switch.take_traffic();
    let crossed = traffic.bytes(|it| {
        matches!((it.from, it.to), (15 | 16, 17 | 18) | (17 | 18, 15 | 16)) && it.port != 2380
    });
    note(&format!("{crossed} bytes crossed"));
    ensure!((COPY_BYTES..2 * COPY_BYTES).contains(&crossed), "{output}{traffic:?}");

    hosts.kill_agent(15);
    hosts.numbers.remove(0);
    hosts.leader()?;
    back_up(&hosts, 18).context("without the zone's first host").map(drop)
}

#[test]
fn soak_a_limited_copy_delays_an_upload_but_no_backup() -> Result<()> {
    let mut hosts = Hosts::with_auth(Profile::with(RATE_LIMIT))?;
    let _bucket = hosts.add_bucket()?;
    hosts.apply()?;
    hosts.fill("/fill/", 2 * MEGABYTES)?;
    let leader = hosts.leader()?;
    let follower = if leader == 15 { 16 } else { 15 };
    let (earlier, _) = create(&hosts, leader)?;
    await_part(&hosts, follower)?;
    let (_, output) = create(&hosts, follower)?;
    note(&output);
    let log = hosts.log_of(follower);
    ensure!(log.contains(&format!("{STOPPED_COPYING} {earlier}")), "{log}");
    ensure!(output.contains(UPLOAD_WAITS), "{output}");
    Ok(())
}
