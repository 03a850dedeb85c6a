//! Recovery from a survivor whose log is behind: backups and deltas supply the rest, or the recovery stops and asks.

use std::{
    fs,
    ops::{Range, RangeInclusive},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};

use super::{
    SOON, agent,
    disaster::{ask, await_recovery, check_kept, put, read, wipe},
    etcdctl,
    matrix::{await_whole, declared},
};
use crate::harness::{
    child::freeze,
    hosts::{Hosts, Profile, joined},
    note, phrases,
    s3::S3,
    safety::ensure_safety,
    wait,
};

const BACKUP: &str = "[backup]\ndelta-every = \"1s\"\n";
const AUTO: &str =
    "[supervise]\nbackoff-min = \"100ms\"\n[recovery]\nmode = \"auto\"\nafter = \"1s\"\n";

/// Three hosts with a disk each, and a backup on every one.
fn cluster(more: &str) -> Result<Hosts> {
    let hosts = Hosts::with_one_backup(Profile::with(&format!("{AUTO}{BACKUP}{more}")))?;
    await_recorded(&hosts, &[15, 16, 17], put(&hosts, 15, 0..10)?)?;
    Ok(hosts)
}

/// The newest backup on a host's own disk, as `backup list` shows it.
fn newest(hosts: &Hosts, number: u8) -> Result<Value> {
    let directory = hosts.backup_dir(number).display().to_string();
    let listed = hosts.run(&["backup", "list", "--output", "json", "--from", &directory])?;
    let listed: Value = serde_json::from_str(&listed.out).with_context(|| format!("{listed:?}"))?;
    Ok(listed[0].clone())
}

fn await_recorded(hosts: &Hosts, numbers: &[u8], revision: i64) -> Result<()> {
    wait::until_blocking(SOON, "the writes are recorded", || {
        for number in numbers {
            let newest = newest(hosts, *number)?;
            let is_recorded = newest["reaches_revision"].as_i64() >= Some(revision);
            ensure!(is_recorded && newest["verified_ms"].is_u64(), "{number}: {newest:#}");
        }
        anyhow::Ok(())
    })
}

/// Writes through the first of these hosts, and waits until all of them have the deltas. Returns the revision.
fn put_recorded(hosts: &Hosts, numbers: &[u8], keys: Range<u32>) -> Result<i64> {
    let revision =
        wait::until_blocking(SOON, "a quorum serves", || put(hosts, numbers[0], keys.clone()))?;
    await_recorded(hosts, numbers, revision)?;
    Ok(revision)
}

/// Kills nodes and deletes their data directories. The backups on their hosts stay.
fn lose_data(hosts: &Hosts, numbers: &[u8]) -> Result<()> {
    let pids = numbers.iter().map(|number| hosts.node_pid(*number).map(Pid::from_raw));
    let pids = pids.collect::<Result<Vec<_>>>()?;
    pids.iter().copied().try_for_each(freeze)?;
    for number in numbers {
        let directory = hosts.data_dir(*number);
        ensure!(directory.exists(), "{} is missing", directory.display());
        wipe(&directory)?;
    }
    Ok(pids.iter().try_for_each(|pid| kill(*pid, Signal::SIGKILL))?)
}

/// The files in the backup directories of hosts 15 and 16, with their names.
fn files(hosts: &Hosts) -> Result<Vec<(String, PathBuf)>> {
    let mut files = Vec::new();
    for number in [15, 16] {
        for directory in fs::read_dir(hosts.backup_dir(number))? {
            for file in fs::read_dir(directory?.path())? {
                let file = file?;
                files.push((file.file_name().to_string_lossy().into_owned(), file.path()));
            }
        }
    }
    Ok(files)
}

/// The last revision of a backup or delta, by the name of its file.
fn revision_in(name: &str) -> Option<i64> {
    name.split_once("-e1-r")?.1.split_once('.')?.0.parse().ok()
}

/// Removes the deltas whose last revision is in a range.
fn remove_deltas(hosts: &Hosts, revisions: RangeInclusive<i64>) -> Result<()> {
    let is_lost = |name: &str| {
        name.contains(".delta.") && revision_in(name).is_some_and(|it| revisions.contains(&it))
    };
    let lost = files(hosts)?.into_iter().filter(|(name, _)| is_lost(name));
    let lost: Vec<_> = lost.collect();
    ensure!(!lost.is_empty(), "no such delta");
    lost.iter().try_for_each(|(_, path)| Ok(fs::remove_file(path)?))
}

/// Waits until the automatic recovery has stopped. Returns the reason, and the arguments of the command that it names.
fn await_request(hosts: &Hosts) -> Result<(String, Vec<String>)> {
    let reason = wait::until_blocking(SOON * 2, "the recovery asks", || {
        let events = hosts.run(&["events", "--agent", &agent(15)])?;
        let line = events.out.lines().find(|line| line.contains(phrases::recovery::NEEDS_DECISION));
        line.map(str::to_owned).with_context(|| format!("{events:?}"))
    })?;
    let (_, command) = reason.split_once(phrases::change::RUN_COMMAND).context("a command")?;
    let (command, _) = command.split_once('`').context("the end of the command")?;
    let command = command.split(' ').map(str::to_owned).collect();
    Ok((reason, command))
}

fn run(hosts: &Hosts, command: &[String]) -> Result<()> {
    let output = hosts.run(&command.iter().map(String::as_str).collect::<Vec<_>>())?;
    ensure!(output.code == 0, "{output:?}");
    Ok(())
}

#[test]
fn deltas_on_other_hosts_supply_the_writes_that_the_survivor_missed() -> Result<()> {
    let mut hosts = cluster("")?;
    let clients = hosts.clients();
    clients.await_writes(20, SOON)?;
    hosts.power_off(17)?;
    clients.await_writes(100, SOON)?;
    let recorded = put_recorded(&hosts, &[15, 16], 10..20)?;
    lose_data(&hosts, &[15, 16])?;
    hosts.start_agent(17)?;
    let report = await_recovery(&hosts, 15)?;
    await_whole(&hosts)?;
    clients.await_writes(20, SOON)?;
    let outcome = clients.end()?.check(&declared(&hosts)?)?;
    assert_eq!(outcome.recoveries, 1);
    ensure!(report["salvage"]["log_revision"].as_i64() < Some(recorded - 50), "{report:#}");
    ensure!(report["outcome"]["recovered_revision"].as_i64() >= Some(recorded), "{report:#}");
    assert_eq!(report["recorders"].as_object().map(serde_json::Map::len), Some(3), "{report:#}");
    for number in [15, 16, 17] {
        check_kept(&hosts, number, 20)?;
    }
    let text = hosts.run(&["report", "--agent", &agent(16)])?.out;
    note(&text);
    for part in [
        phrases::recovery::RECOVERED_UP_TO,
        phrases::recovery::KNOWN_LOST,
        phrases::recovery::POSSIBLY_LOST,
    ] {
        ensure!(text.lines().any(|line| line.starts_with(part)), "{part:?} in {text}");
    }
    ensure!(text.contains(&phrases::recovery::written_by(20)), "{text}");
    assert_eq!(text.matches(phrases::recovery::RESTORABLE_UP_TO).count(), 3, "{text}");
    Ok(())
}

#[test]
fn committed_history_wins_over_the_uncommitted_tail_of_a_former_leader() -> Result<()> {
    let mut hosts = cluster("[defaults.flags]\nelection-timeout = 2000\n")?;
    let status = hosts.await_converged(15)?;
    let members = status["members"].as_array().context("members")?;
    let leader = members.iter().position(|it| it["role"] == "leader").context("a leader")?;
    let survivor = hosts.numbers[leader];
    let others: Vec<u8> = hosts.numbers.iter().copied().filter(|it| *it != survivor).collect();
    let followers = [hosts.node_pid(others[0])?, hosts.node_pid(others[1])?].map(Pid::from_raw);
    ask(&hosts, survivor, async move |client| {
        client.put("k10", "committed").await?;
        followers.into_iter().try_for_each(freeze)?;
        let answer = tokio::time::timeout(Duration::from_secs(1), client.put("kghost", "")).await;
        ensure!(answer.is_err(), "it waits for a quorum: {answer:?}");
        Ok(())
    })?;
    hosts.power_off(survivor)?;
    // They restart without having read the entry.
    followers.iter().try_for_each(|pid| kill(*pid, Signal::SIGKILL))?;
    let last = put_recorded(&hosts, &others, 11..20)?;
    lose_data(&hosts, &others)?;
    hosts.start_agent(survivor)?;
    let report = await_recovery(&hosts, 15)?;
    assert_eq!(report["salvage"]["discarded_from"], 13, "{report:#}");
    assert_eq!(report["outcome"]["recovered_revision"], last, "{report:#}");
    await_whole(&hosts)?;
    let (pairs, _) = read(&hosts, survivor)?;
    ensure_safety!(pairs.len() == 20 && !pairs.contains_key("kghost"), "{pairs:?}");
    ensure_safety!(pairs["k10"] == "committed" && pairs["k11"] == "v11", "{pairs:?}");
    Ok(())
}

#[test]
fn a_gap_stops_the_automatic_recovery_and_the_printed_command_recovers_up_to_it() -> Result<()> {
    let mut hosts = cluster("")?;
    hosts.power_off(17)?;
    let before = put_recorded(&hosts, &[15, 16], 10..20)?;
    let missing = put_recorded(&hosts, &[15, 16], 20..30)?;
    let last = put_recorded(&hosts, &[15, 16], 30..40)?;
    lose_data(&hosts, &[15, 16])?;
    remove_deltas(&hosts, before + 1..=missing)?;
    hosts.start_agent(17)?;
    let (reason, command) = await_request(&hosts)?;
    ensure!(reason.contains(&phrases::recovery::gap_after(before)), "{reason}");
    // The stopped attempt lets the seed's node start again, and its log is unknown until it has.
    let evidence = wait::until_blocking(SOON, "the dry run has a seed", || {
        let plan = hosts.run(&["recover", "--dry-run", "--output", "json"])?;
        let plan: Value = serde_json::from_str(&plan.out)?;
        ensure!(plan["verdict"] == "choose", "{plan:#}");
        Ok(plan)
    })?;
    assert_eq!(evidence["expected_revision"], before, "{evidence:#}");
    assert_eq!(
        evidence["objections"],
        json!([{ "kind": "gap", "after": before, "highest": last }])
    );
    let source = &evidence["sources"][0];
    assert_eq!(
        (&source["reach"], &source["highest"]),
        (&before.into(), &last.into()),
        "{evidence:#}"
    );
    note(&hosts.run(&["recover", "--dry-run"])?.out);
    run(&hosts, &command)?;
    let report = await_recovery(&hosts, 15)?;
    assert_eq!(report["outcome"]["known_lost"], json!({ "first": before + 1, "last": last }));
    check_kept(&hosts, 15, 20)?;
    Ok(())
}

#[test]
fn soak_a_missing_key_is_reported_in_advance_and_stops_a_manual_recovery() -> Result<()> {
    let mut hosts = Hosts::with_one_backup(Profile::with(""))?;
    let secrets = tempfile::tempdir()?;
    let key = secrets.path().join("backup.key");
    run(&hosts, &["backup".to_owned(), "keygen".to_owned(), key.display().to_string()])?;
    let installed = hosts.install_secret(&key)?;
    hosts.write_spec(&format!("{BACKUP}key-file = \"{installed}\"\n"))?;
    hosts.apply()?;
    put_recorded(&hosts, &[15, 16, 17], 0..10)?;
    hosts.power_off(17)?;
    let last = put_recorded(&hosts, &[15, 16], 10..20)?;
    lose_data(&hosts, &[15, 16])?;
    hosts.start_agent(17)?;
    (15..=17).try_for_each(|number| fs::remove_file(hosts.file(number, &installed)))?;
    wait::until_blocking(SOON, "the dry run has an objection", || {
        let plan = hosts.run(&["recover", "--dry-run", "--output", "json"])?.out;
        let plan: Value = serde_json::from_str(&plan)?;
        let is_short = plan["expected_revision"].as_i64() < Some(last);
        ensure!(is_short && plan["objections"][0]["kind"] == "unusable", "{plan:#}");
        Ok(())
    })?;
    let recover = ["recover", "--yes", "--accept-loss", "100000"];
    let stopped = hosts.run(&recover)?;
    ensure!(stopped.code != 0 && stopped.err.contains("--accept-loss any"), "{stopped:?}");
    hosts.install_secret(&key)?;
    wait::until_blocking(SOON, "the dry run has no objection", || {
        let plan = hosts.run(&["recover", "--dry-run", "--output", "json"])?.out;
        let plan: Value = serde_json::from_str(&plan)?;
        ensure!(plan["objections"] == json!([]) && plan["stopped_attempt"] == 1, "{plan:#}");
        Ok(())
    })?;
    wait::until_blocking(SOON, "the cluster recovers", || {
        run(&hosts, &recover.map(str::to_owned))
    })?;
    check_kept(&hosts, 15, 20)?;
    Ok(())
}

#[test]
fn soak_deltas_that_only_an_object_store_has_are_used() -> Result<()> {
    let mut hosts = Hosts::with_one_backup(Profile::with(AUTO))?;
    let address = hosts.host(15);
    let s3 = joined(hosts.network.on(15, move || S3::start(&address)))?;
    let file = s3.credentials();
    let installed = hosts.install_secret(&file)?;
    let backup = format!("{BACKUP}to = [\"/var/backups/etcd\", \"s3://one\"]\n");
    hosts.write_spec(&format!("{AUTO}{backup}credentials-file = \"{installed}\"\n"))?;
    hosts.apply()?;
    let first = put_recorded(&hosts, &[15, 16, 17], 0..10)?;
    hosts.power_off(17)?;
    let last = put_recorded(&hosts, &[15, 16], 10..20)?;
    wait::until_blocking(SOON, "the object store has the deltas", || {
        let list = [
            "backup",
            "list",
            "--output",
            "json",
            "--from",
            "s3://one",
            "--credentials-file",
            &file,
        ];
        let listed: Value = serde_json::from_str(&hosts.run(&list)?.out)?;
        ensure!(listed[0]["reaches_revision"] == last, "{listed:#}");
        Ok(())
    })?;
    lose_data(&hosts, &[15, 16])?;
    remove_deltas(&hosts, first + 1..=last)?;
    hosts.start_agent(17)?;
    let report = await_recovery(&hosts, 15)?;
    assert_eq!(report["outcome"]["recovered_revision"], last, "{report:#}");
    await_whole(&hosts)?;
    check_kept(&hosts, 16, 20)?;
    Ok(())
}

/// Moves files to another directory and back.
#[expect(clippy::disallowed_methods, reason = "the test hides files")]
fn while_hidden(files: &[PathBuf], work: impl FnOnce() -> Result<()>) -> Result<()> {
    let hidden = |path: &Path| {
        let name = path.file_name().unwrap_or_default();
        path.ancestors().nth(3).unwrap_or(path).join(name)
    };
    files.iter().try_for_each(|path| fs::rename(path, hidden(path)))?;
    work()?;
    Ok(files.iter().try_for_each(|path| fs::rename(hidden(path), path))?)
}

#[test]
fn a_user_deletion_that_the_survivor_missed_comes_from_a_backup_or_stops_the_recovery() -> Result<()>
{
    let mut hosts = cluster("")?;
    let etcdctl = |hosts: &Hosts, line: &str| {
        let arguments: Vec<&str> = line.split(' ').collect();
        wait::until_blocking(SOON, "etcdctl succeeds", || etcdctl(hosts, &arguments))
    };
    etcdctl(&hosts, "user add alice:hers")?;
    let create = ["backup", "create"].map(str::to_owned);
    wait::until_blocking(SOON, "a backup has the users", || run(&hosts, &create))?;
    hosts.power_off(17)?;
    etcdctl(&hosts, "put k10 v10")?;
    etcdctl(&hosts, "user delete alice")?;
    wait::until_blocking(SOON, "a backup has the deletion", || run(&hosts, &create))?;
    let last = etcdctl(&hosts, "put k20 v20 --write-out=json")?;
    let last = serde_json::from_str::<Value>(&last)?["header"]["revision"].as_i64();
    await_recorded(&hosts, &[15, 16], last.context("a revision")?)?;
    lose_data(&hosts, &[15, 16])?;
    // The survivor is at revision 11.
    let is_later = |name: &str| !name.contains(".delta.") && revision_in(name) > Some(11);
    let later: Vec<_> =
        files(&hosts)?.into_iter().filter(|it| is_later(&it.0)).map(|it| it.1).collect();
    let mut command = Vec::new();
    while_hidden(&later, || {
        // Only these two agents have observed the deletion.
        for number in [15, 16] {
            hosts.kill_agent(number);
            hosts.start_agent(number)?;
        }
        hosts.start_agent(17)?;
        let reason;
        (reason, command) = await_request(&hosts)?;
        ensure!(reason.contains(phrases::recovery::AUTH_CHANGED), "{reason}");
        let refused = hosts.run(&["recover", "--yes", "--accept-loss", "100000"])?;
        ensure!(refused.code == 5 && refused.err.contains("--accept-loss any"), "{refused:?}");
        Ok(())
    })?;
    let plan = hosts.run(&["recover", "--dry-run", "--output", "json"])?.out;
    let plan: Value = serde_json::from_str(&plan)?;
    assert_eq!(plan["objections"], json!([]), "the backup is back: {plan:#}");
    run(&hosts, &command)?;
    let report = await_recovery(&hosts, 15)?;
    ensure!(report["salvage"]["backup"].is_string(), "{report:#}");
    assert_eq!(report["salvage"]["objections"], json!([]));
    let users = etcdctl(&hosts, "user list")?;
    ensure_safety!(users == "app\nroot\n", "a deleted user is back: {users}");
    let value = etcdctl(&hosts, "get k20 --print-value-only")?;
    ensure_safety!(value == "v20\n", "a recorded write is lost: {value:?}");
    Ok(())
}
