//! Most voters lose their data. Tests automatic recovery, manual recovery, and the cases where
//! recovery must not start.

use std::{collections::BTreeMap, fs, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use client::{Client, ClientOptions};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use tls::CertificateFiles;
use wire::etcdserverpb::RangeRequest;

use super::{SOON, agent, pids};
use crate::harness::{
    documents,
    hosts::{Hosts, OPERATOR, Profile, joined},
    note,
    oracle::{self, Kind, Version},
    phrases,
    safety::ensure_safety,
    wait,
};

/// A spec with automatic recovery after a short delay.
fn auto(more: &str) -> String {
    format!(
        "[supervise]\nbackoff-min = \"100ms\"\n[recovery]\nmode = \"auto\"\nafter = \"2s\"\n{more}"
    )
}

fn requested() -> String {
    "[supervise]\nbackoff-min = \"100ms\"\n[recovery]\nafter = \"2s\"\n".to_owned()
}

/// Runs `work` with a client of one member, on the operator's machine. With TLS, it is the user `app`.
pub(super) fn ask<T: Send + 'static>(
    hosts: &Hosts,
    number: u8,
    work: impl AsyncFnOnce(Client) -> Result<T> + Send + 'static,
) -> Result<T> {
    joined(ask_alongside(hosts, number, work))
}

/// Like [`ask`], in the background.
pub(super) fn ask_alongside<T: Send + 'static>(
    hosts: &Hosts,
    number: u8,
    work: impl AsyncFnOnce(Client) -> Result<T> + Send + 'static,
) -> std::thread::JoinHandle<Result<T>> {
    let (url, files) = (hosts.url(number), hosts.person("app"));
    let identity = CertificateFiles {
        certificate: files.join("client.pem"),
        key: files.join("client-key.pem"),
    };
    let tls = url.starts_with("https:").then(|| client::tls(&files.join("ca.pem"), Some(identity)));
    hosts.network.on(OPERATOR, move || {
        let tls = tls.transpose()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async move {
            let request_timeout = Duration::from_secs(5);
            let options = ClientOptions { request_timeout, ..ClientOptions::default() };
            work(Client::with_tls(&[url], options, tls.as_ref())?).await
        })
    })
}

pub(super) fn put(hosts: &Hosts, number: u8, keys: std::ops::Range<u32>) -> Result<i64> {
    ask(hosts, number, async move |client| {
        let mut revision = 0;
        for key in keys {
            let answer = client.put(format!("k{key}"), format!("v{key}")).await?;
            revision = answer.header.map_or(0, |header| header.revision);
        }
        Ok(revision)
    })
}

/// Reads all keys and the revision linearizably.
pub(super) fn read(hosts: &Hosts, number: u8) -> Result<(BTreeMap<String, String>, i64)> {
    ask(hosts, number, async move |client| {
        let (key, range_end) = ("k".into(), "l".into());
        let answer =
            client.range(RangeRequest { key, range_end, ..RangeRequest::default() }).await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let pairs = answer.kvs.iter().map(|pair| (text(&pair.key), text(&pair.value)));
        Ok((pairs.collect(), answer.header.map_or(0, |header| header.revision)))
    })
}

/// Checks that a member has exactly the first `count` keys of [`put`], and returns its revision.
pub(super) fn check_kept(hosts: &Hosts, number: u8, count: u32) -> Result<i64> {
    let (pairs, revision) = read(hosts, number)?;
    let written = (0..count).map(|key| (format!("k{key}"), format!("v{key}"))).collect();
    ensure_safety!(pairs == written, "host {number} should have {count} keys, but has {pairs:?}");
    Ok(revision)
}

fn path(hosts: &Hosts, number: u8) -> usize {
    hosts.numbers.iter().position(|known| *known == number).expect("a host of the spec")
}

/// Kills the victims' nodes at once, and applies `fault` to their data directories before they
/// restart.
pub(super) fn strike(
    hosts: &Hosts,
    victims: &[u8],
    fault: impl Fn(&std::path::Path) -> Result<()>,
) -> Result<()> {
    let status = hosts.status_of(hosts.numbers[0])?;
    let running = pids(&status);
    for number in victims {
        let pid = running[path(hosts, *number)].as_i64().context("it runs")?;
        kill(Pid::from_raw(i32::try_from(pid)?), Signal::SIGKILL)?;
    }
    for number in victims {
        fault(&hosts.data_dir(*number))?;
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the test loses disks")]
pub(super) fn wipe(dir: &std::path::Path) -> Result<()> {
    wait::until_blocking(SOON, "the dir is gone", || match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    })?;
    Ok(())
}

/// Overwrites every page of the store except the first. Only reading the rows detects this.
pub(super) fn damage_store(dir: &std::path::Path) -> Result<()> {
    use std::os::unix::fs::FileExt;
    crate::harness::panics::declare(crate::harness::panics::IN_REDB);
    let file = fs::OpenOptions::new().write(true).open(dir.join("member/kv/state.redb"))?;
    let pages = usize::try_from(file.metadata()?.len())?.saturating_sub(4096);
    Ok(file.write_all_at(&vec![0x5a; pages], 4096)?)
}

/// Damages the middle of the WAL, which a crash cannot explain.
pub(super) fn damage(dir: &std::path::Path) -> Result<()> {
    use std::os::unix::fs::FileExt;
    for file in fs::read_dir(dir.join("member/wal"))? {
        let path = file?.path();
        if path.extension().is_some_and(|end| end == "wal") {
            let file = fs::OpenOptions::new().write(true).open(&path)?;
            file.write_all_at(&[0xff; 64], 600)?;
        }
    }
    Ok(())
}

/// Waits until a recovery has finished, and returns its JSON report.
pub(super) fn await_recovery(hosts: &Hosts, number: u8) -> Result<Value> {
    wait::until_blocking(SOON * 2, "the cluster has recovered itself", || {
        let output = hosts.run(&["report", "--output", "json", "--agent", &agent(number)])?;
        ensure!(output.code == 0, "{output:?}");
        let report: Value = serde_json::from_str(&output.out)?;
        ensure!(report["phase"] == "closed", "{report:#}");
        Ok::<_, anyhow::Error>(report)
    })
}

/// The revision of a backup, according to stock etcdutl.
#[expect(clippy::disallowed_methods, reason = "the tests run the real etcdutl")]
fn backed_up(backup: &std::path::Path) -> Result<i64> {
    let tool = oracle::tool(Version::V35, "etcdutl")?;
    let output =
        Command::new(tool).args(["snapshot", "status", "-w", "json"]).arg(backup).output()?;
    let warning = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {warning}", backup.display());
    let status: Value = serde_json::from_slice(&output.stdout)?;
    status["revision"].as_i64().with_context(|| status.to_string())
}

/// After hosts 16 and 17 lose their data, checks that all three have host 15's keys, in a new
/// epoch.
fn comes_back(hosts: &Hosts, before: i64) -> Result<()> {
    let report = await_recovery(hosts, 15)?;
    let loss = &report["chosen"]["loss"];
    ensure!(loss["at-most"]["entries"].as_u64().is_some_and(|most| most <= 10_000), "{loss}");
    let status = hosts.await_converged(15)?;
    assert_eq!(status["quorum"]["healthy"], 3, "{status:#}");
    for number in [15, 16, 17] {
        let revision = check_kept(hosts, number, 50)?;
        ensure_safety!(revision >= before + 1_000_000_000, "{revision} after {before}");
    }
    let path = report["built"][hosts.node(15)]["installed"].as_str().unwrap_or_default();
    let backup = path.rsplit(phrases::recovery::DATABASE_SAVED_IN).next().unwrap_or_default();
    let revision = backed_up(&hosts.file(15, backup)).with_context(|| report.to_string())?;
    ensure!(revision >= before, "the backup must be complete: {revision} of {before}");
    let after = put(hosts, 16, 100..101)?;
    ensure!(after > before + 1_000_000_000, "{after}");
    let text = hosts.run(&["report", "--agent", &agent(17)])?;
    note(&text.out);
    for word in [
        phrases::recovery::COMPLETED,
        phrases::recovery::DECISION,
        phrases::recovery::POSSIBLY_LOST,
        phrases::recovery::OLD_DATA,
        phrases::recovery::TIMELINE,
        phrases::recovery::VOTER_LOST,
    ] {
        ensure!(text.out.contains(word), "{word}: {text:?}");
    }
    Ok(())
}

/// The new disks lack even the parent of the data directory.
#[test]
fn two_of_three_lost_disks_are_recovered_automatically() -> Result<()> {
    let hosts = Hosts::new(Profile { settings: &auto(""), ..Profile::of(Kind::Ours) })?;
    let before = put(&hosts, 15, 0..50)?;
    let status = hosts.await_converged(15)?;
    strike(&hosts, &[16, 17], |dir| wipe(dir.parent().context("the cluster's directory")?))?;
    comes_back(&hosts, before)?;
    let now = hosts.status_of(16)?;
    ensure_safety!(now["cluster_id"] != status["cluster_id"], "R9: another cluster: {now:#}");
    ensure!(now["uuid"] == status["uuid"], "the UUID must not change: {now:#}");
    Ok(())
}

/// No WAL is lost, so no acknowledged write is either. The key space is copied from the third
/// member, and the epoch stays the same.
#[test]
fn two_of_three_lost_key_spaces_come_from_the_third_and_nothing_is_recovered() -> Result<()> {
    let flags = "[defaults.flags]\nsnapshot-count = 20\nsnapshot-catchup-entries = 5\n";
    let hosts = Hosts::new(Profile::with(&auto(flags)))?;
    put(&hosts, 15, 0..50)?;
    let before = hosts.await_converged(15)?;
    strike(&hosts, &[16], |dir| Ok(fs::remove_file(dir.join("member/kv/state.redb"))?))?;
    strike(&hosts, &[17], damage_store)?;
    let now = wait::until_blocking(SOON, "all three serve", || {
        let now = hosts.status_of(15)?;
        let is_new = pids(&now).iter().zip(pids(&before)).skip(1).all(|(now, then)| *now != then);
        ensure!(is_new && now["quorum"]["healthy"] == 3, "{now:#}");
        Ok::<_, anyhow::Error>(now)
    })?;
    assert_eq!(now["cluster_id"], before["cluster_id"], "the cluster ID must not change");
    let reported = now["notes"].to_string();
    ensure!(
        reported.contains(&phrases::health::database_was_corrupt("n3")),
        "its disk may fail: {reported}"
    );
    ensure!(!reported.contains("n2"), "the database of n2 was removed, not damaged: {reported}");
    for number in [15, 16, 17] {
        check_kept(&hosts, number, 50)?;
    }
    let output = hosts.run(&["report", "--agent", &agent(15)])?;
    ensure!(output.code != 0, "no recovery may have started: {output:?}");
    let archives = hosts.run(&["archives", "list", "--all-hosts", "--agent", &agent(15)])?;
    ensure!(
        !["n2", "n3"].iter().any(|node| archives.out.contains(node)),
        "no member was replaced: {archives:?}"
    );
    Ok(())
}

/// The data directories are mount points, so they cannot be renamed.
#[test]
fn soak_two_of_three_damaged_logs_are_recovered_from_the_third() -> Result<()> {
    let mut hosts = Hosts::before_apply(Profile::with(&auto("")))?;
    let disks = [15, 16, 17].map(|number| hosts.mount_data_disk(number, "2g"));
    let _disks = disks.into_iter().collect::<Result<Vec<_>>>()?;
    hosts.form()?;
    let before = put(&hosts, 15, 0..50)?;
    hosts.await_converged(15)?;
    strike(&hosts, &[16, 17], damage)?;
    comes_back(&hosts, before)?;
    for number in [15, 16, 17] {
        ensure!(
            hosts.data_dir(number).join("archive").is_dir(),
            "R4: on the disk of host {number}"
        );
    }
    Ok(())
}

/// R1: an unreachable host may still be running, and one agent of three has no quorum.
#[test]
fn one_agent_of_three_changes_nothing_and_reports_the_remedy() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&auto("")))?;
    put(&hosts, 15, 0..50)?;
    let before = hosts.await_converged(15)?;
    hosts.power_off(16)?;
    hosts.power_off(17)?;
    let dry = ["recover", "--dry-run", "--agent", &agent(15)];
    let output = wait::until_blocking(SOON, "the remedy is reported", || {
        let output = hosts.run(&dry)?;
        ensure!(output.code == 9, "{output:?}");
        ensure!(
            output.out.contains(phrases::recovery::VOTER_INTACT)
                && output.out.contains(phrases::recovery::VOTER_UNKNOWN),
            "{output:?}"
        );
        Ok::<_, anyhow::Error>(output)
    })?;
    ensure!(output.out.contains(&phrases::recovery::start_agent_on("10.0.34.16")), "{output:?}");
    let json = hosts.run(&[&dry[..], &["--output", "json"]].concat())?;
    let json: Value = serde_json::from_str(&json.out)?;
    assert_eq!((&json["verdict"], &json["voters"][0]["class"]), (&"wait".into(), &"LIVE".into()));
    let output = hosts.run(&["recover", "--yes", "--agent", &agent(15)])?;
    ensure!(output.code == 9, "{output:?}");
    let status = hosts.status_of(15)?;
    assert_eq!(pids(&status)[0], pids(&before)[0], "its node keeps running");
    hosts.start_agent(16)?;
    hosts.start_agent(17)?;
    hosts.await_converged(16)?;
    let healthy = pids(&hosts.status_of(16)?);
    let output = hosts.run(&["recover", "--yes"])?;
    ensure!(output.code == 0 && output.out.contains(phrases::recovery::HAS_QUORUM), "{output:?}");
    assert_eq!(pids(&hosts.status_of(16)?), healthy, "no node was stopped for it");
    check_kept(&hosts, 17, 50)?;
    Ok(())
}

/// R1, R8: the third log could still form a quorum with the first, so its host must be confirmed
/// off.
#[test]
fn unreachable_host_is_fenced_before_recovery() -> Result<()> {
    let mut hosts = Hosts::before_apply(Profile::of(Kind::Ours))?;
    let fence = hosts.install_hook(
        "echo \"$ETCD_MANAGER_HOST of $ETCD_MANAGER_CLUSTER\" >> /srv/requests\n\
         [ -e /srv/switch ] || { echo no switch; exit 3; }",
    )?;
    hosts.write_spec(&auto(&format!("fence = \"{fence}\"\n")))?;
    hosts.form()?;
    put(&hosts, 15, 0..50)?;
    hosts.await_converged(15)?;
    hosts.power_off(17)?;
    hosts.network.cut(17)?;
    strike(&hosts, &[16], wipe)?;
    wait::until_blocking(SOON, "the program's failure is reported", || {
        let output = hosts.run(&["events", "--agent", &agent(15)])?;
        ensure!(output.out.contains(&phrases::recovery::quorum_needs_hosts_of("n3")), "{output:?}");
        ensure!(
            output.out.contains(&phrases::recovery::power_off_unconfirmed("10.0.34.17")),
            "{output:?}"
        );
        ensure!(output.out.contains("output: no switch"), "{output:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    let output = hosts.run(&["report", "--agent", &agent(15)])?;
    ensure!(output.code != 0, "no recovery may have started: {output:?}");
    // The next leader agent runs the fence hook immediately.
    for number in [15, 16] {
        fs::File::create(hosts.file(number, "/srv/switch"))?;
        hosts.kill_agent(number);
    }
    for number in [15, 16] {
        hosts.start_agent(number)?;
    }
    let report = await_recovery(&hosts, 15)?;
    assert_eq!(report["question"]["by_hand"], false);
    check_kept(&hosts, 16, 50)?;
    let requested = [15, 16]
        .map(|it| fs::read_to_string(hosts.file(it, "/srv/requests")).unwrap_or_default())
        .concat();
    ensure!(
        !requested.is_empty() && requested.lines().all(|line| line == "10.0.34.17 of many"),
        "no other host: {requested}"
    );
    Ok(())
}

/// By default the loss is only reported, and an operator recovers with one command.
#[test]
fn ask_mode_reports_the_loss_and_an_operator_recovers() -> Result<()> {
    let hosts = Hosts::new(Profile::with(&requested()))?;
    let before = put(&hosts, 15, 0..50)?;
    hosts.await_converged(15)?;
    strike(&hosts, &[16, 17], wipe)?;
    wait::until_blocking(SOON, "the problem is reported", || {
        let output = hosts.run(&["events", "--agent", &agent(15)])?;
        ensure!(output.out.contains(phrases::recovery::QUORUM_IMPOSSIBLE), "{output:?}");
        ensure!(output.out.contains(phrases::recovery::RECOVER_MANUALLY), "{output:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    let dry_run = ["recover", "--dry-run", "--output", "json", "--agent", &agent(16)];
    let plan = documents::parse(&hosts.run(&dry_run)?, 0)?;
    ensure!(plan["verdict"] == "choose" && plan["seed"] == "n1", "{plan:#}");
    let lost = ["recover", "--confirm-lost", "10.0.34.16", "--yes"];
    let output = hosts.run(&lost)?;
    ensure!(output.code == 5 && output.err.contains(phrases::recovery::NOT_LOST), "{output:?}");
    let unknown = ["recover", "--confirm-lost", "10.0.34.99", "--yes"];
    let output = hosts.run(&unknown)?;
    ensure!(
        output.code == 2 && output.err.contains(&phrases::recovery::known_hosts("10.0.34.15")),
        "{output:?}"
    );
    let output = hosts.run(&["recover"])?;
    ensure!(
        output.code == 5 && output.err.contains(phrases::change::NO_TERMINAL),
        "no terminal: {output:?}"
    );
    let output = hosts.run(&["recover", "--yes"])?;
    ensure!(
        output.code == 5 && output.err.contains(phrases::recovery::ENTRIES_MAY_BE_LOST),
        "{output:?}"
    );
    let output = hosts.run(&["recover", "--yes", "--accept-loss", "10000"])?;
    ensure!(output.code == 0 && output.out.contains(phrases::recovery::ALL_HEALTHY), "{output:?}");
    comes_back(&hosts, before)
}

/// R3: the third member took no part in the recovery, and its old data never forms a second
/// cluster.
#[test]
fn a_host_that_took_no_part_comes_back_as_a_new_member() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&requested()))?;
    put(&hosts, 15, 0..50)?;
    hosts.await_converged(15)?;
    hosts.power_off(17)?;
    // Requests are slow while the dead member still counts as the leader.
    let two_serve = || put(&hosts, 15, 50..60);
    let before = wait::until_blocking(SOON, "two members serve", two_serve)?;
    strike(&hosts, &[16], wipe)?;
    // No agent or node runs on that host, but the machine still responds.
    let lost = ["recover", "--confirm-lost", "10.0.34.17", "--dry-run", "--agent", &agent(15)];
    let output = hosts.run(&lost)?;
    ensure!(output.code == 5 && output.err.contains(phrases::recovery::NOT_LOST), "{output:?}");
    hosts.network.cut(17)?;
    let plan = documents::parse(&hosts.run(&[&lost[..], &["--output", "json"]].concat())?, 0)?;
    let is_fenced = |voter: &Value| voter["host"] == "10.0.34.17" && voter["class"] == "FENCED";
    ensure!(plan["voters"].as_array().is_some_and(|all| all.iter().any(is_fenced)), "{plan:#}");
    hosts.network.heal(17)?;
    let recover = ["recover", "--yes", "--accept-loss", "any", "--agent", &agent(15)];
    let output = wait::until_blocking(SOON, "the agents of 15 and 16 recover the cluster", || {
        let output = hosts.run(&recover)?;
        ensure!(
            output.code == 6 && output.err.contains(&phrases::recovery::waits_for("10.0.34.17")),
            "{output:?}"
        );
        Ok::<_, anyhow::Error>(output)
    })?;
    ensure!(output.out.contains(&phrases::change::unreachable("n3")), "{output:?}");
    check_kept(&hosts, 16, 60)?;
    hosts.start_agent(17)?;
    let status = wait::until_blocking(SOON * 2, "the third has come back", || {
        let status = hosts.status_of(17)?;
        ensure!(status["quorum"]["voters"] == 3, "{status:#}");
        ensure!(status["quorum"]["healthy"] == 3, "{status:#}");
        Ok::<_, anyhow::Error>(status)
    })?;
    let revision = check_kept(&hosts, 17, 60)?;
    ensure_safety!(revision >= before + 1_000_000_000, "{revision} after {before}");
    let list = ["archives", "list", "--output", "json", "--agent", &agent(17)];
    let archives = documents::rows(&hosts.run(&list)?, 0)?;
    ensure!(documents::has_archive(&archives, "n3"), "R4: {archives:?} {status:#}");
    Ok(())
}
