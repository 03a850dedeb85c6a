//! Restores that are prepared while the cluster serves: their traffic, their failures, and slow links.
#![expect(clippy::disallowed_methods, reason = "simulates an operator's file and a link failure")]

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::SOON;
use crate::harness::{
    ctl::Said,
    hosts::{Hosts, OPERATOR, Profile, joined},
    manager::processes_of,
    oracle::Kind,
    phrases::recovery::SWITCHED,
    phrases::restore::{
        ABORTED_CODE, BEING_PREPARED, BUILT_AGAIN, COMMAND_LOST, NEW_CONNECTION, NODE_FENCED,
        SNAPSHOT_HOST_LOST,
    },
    safety::ensure_safety,
    switch::{Link, Switch},
    values, wait,
};

const MB: u64 = 1_000_000;
const MEGABYTES: u64 = 10;

/// Returns the revision before a write that a restore must undo. It lies after the last backup.
fn fill(hosts: &Hosts) -> Result<String> {
    hosts.fill("/app/old/", MEGABYTES - 1)?;
    hosts.succeed(&["backup", "create"])?;
    let revision = hosts.fill("/app/new/", 1)?;
    hosts.etcdctl(&["put", "/app/bad", "write"])?;
    Ok(revision.to_string())
}

fn check_keys(hosts: &Hosts, is_restored: bool) -> Result<()> {
    for number in &hosts.numbers {
        let keys = wait::until_blocking(SOON, "the member serves", || {
            let keys = hosts.etcdctl_as(
                "app",
                &[*number],
                &["get", "/app/", "--prefix", "--keys-only"],
            )?;
            ensure!(keys.code == 0, "{keys:?}");
            Ok(keys.out.matches("/app/").count() as u64)
        })?;
        let expected = MEGABYTES * values::KEYS_PER_MB + u64::from(!is_restored);
        ensure_safety!(keys == expected, "host {number} has {keys} of {expected} keys");
    }
    Ok(())
}

fn await_no_files(hosts: &Hosts) -> Result<()> {
    let none = "! find /var/lib /var/backups -name '*.e[0-9]*' -o -name 'upload-*.db*' | grep .";
    wait::until_blocking(SOON, "the temporary files are removed", || {
        hosts.numbers.iter().try_for_each(|number| hosts.shell(*number, none))
    })
}

fn await_file(hosts: &Hosts, number: u8, extension: &str) -> Result<()> {
    let file = hosts.data_dir(number).with_extension(extension);
    wait::until_blocking(SOON, extension, || fs::metadata(&file).map(drop))
}

fn pids(hosts: &Hosts) -> Result<Vec<i32>> {
    hosts.numbers.iter().map(|number| hosts.node_pid(*number)).collect()
}

fn fails_cleanly_and_then_restores(server: Kind) -> Result<()> {
    let mut hosts = Hosts::with_auth(Profile::of(server))?;
    let (switch, revision, before) = (hosts.network.switch()?, fill(&hosts)?, pids(&hosts)?);
    let spec = hosts.spec().display().to_string();
    let restore = ["restore", "-f", &spec, "--yes", "--revision", &revision];

    let obstacle = hosts.data_dir(17).with_extension("e0");
    fs::create_dir_all(obstacle.join("notes"))?;
    let failed = hosts.run(&restore)?;
    ensure!(failed.code == 1 && failed.err.contains("notes"), "{failed:?}");
    fs::remove_dir(obstacle.join("notes"))?;
    // The agent may already have removed the empty directory.
    drop(fs::remove_dir(&obstacle));
    await_no_files(&hosts)?;

    let restoring = hosts.run_in_background(&restore);
    await_file(&hosts, 15, "e0.image")?;
    for (pid, _) in processes_of(std::slice::from_ref(&spec))? {
        kill(Pid::from_raw(pid), Signal::SIGINT)?;
    }
    assert_eq!(joined(restoring)?.code, 6);
    await_no_files(&hosts)?;

    // A command that falls silent may have been interrupted behind a failed link.
    let restoring = hosts.run_in_background(&restore);
    await_file(&hosts, 15, "e0.image")?;
    let commands = processes_of(std::slice::from_ref(&spec))?;
    let signal =
        |signal| commands.iter().try_for_each(|(pid, _)| kill(Pid::from_raw(*pid), signal));
    signal(Signal::SIGSTOP)?;
    let status = hosts.run(&["status"]);
    let cancelled = wait::until_blocking(2 * SOON, "both restores are cancelled", || {
        let events = hosts.succeed(&["events"])?;
        ensure!(events.contains("interrupted") && events.contains(COMMAND_LOST), "{events}");
        Ok(())
    });
    signal(Signal::SIGCONT)?;
    cancelled?;
    ensure!(joined(restoring)?.code != 0 && status?.out.contains(BEING_PREPARED));
    await_no_files(&hosts)?;

    let (leader, restoring) = (hosts.leader()?, hosts.run_in_background(&restore));
    await_file(&hosts, 16, "e0")?;
    hosts.kill_agent(leader);
    ensure!(joined(restoring)?.code != 0);
    hosts.start_agent(leader)?;
    await_no_files(&hosts)?;
    ensure_safety!(pids(&hosts)? == before, "a preparation has restarted a node");
    check_keys(&hosts, false)?;

    hosts.await_converged(15)?;
    switch.take_traffic();
    let restoring = hosts.run_in_background(&[&restore[..], &["--no-backup"]].concat());
    await_file(&hosts, 16, "e0")?;
    let traffic = switch.take_traffic();
    let output = joined(restoring)?;
    ensure!(output.code == 0 && !output.out.contains(BUILT_AGAIN), "{output:?}");
    // The compressed snapshot has 3 MB.
    ensure!(traffic.bytes(|it| it.from == OPERATOR || it.to == OPERATOR) < MB / 2, "{traffic:?}");
    ensure!(traffic.bytes(|it| it.to == 16) < 2 * MB, "{traffic:?}");
    check_keys(&hosts, true)?;
    await_no_files(&hosts)
}

#[test]
fn soak_a_failed_preparation_leaves_etcd_node_untouched_r23() -> Result<()> {
    fails_cleanly_and_then_restores(Kind::Ours)
}

#[test]
fn soak_a_failed_preparation_leaves_stock_etcd_untouched_r23() -> Result<()> {
    fails_cleanly_and_then_restores(Kind::Real37)
}

/// Runs a restore, and cuts the link of the command's own agent once the leader agent logs `step`.
fn restore_despite_cut(hosts: &Hosts, revision: &str, step: &str) -> Result<Said> {
    let leader = hosts.leader()?;
    let count = || hosts.log_of(leader).matches(step).count();
    let before = count();
    let restoring = hosts.run_in_background(&["restore", "--yes", "--revision", revision]);
    let deadline = Instant::now() + 2 * SOON;
    // The steps follow each other within milliseconds.
    while count() == before && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(2));
    }
    hosts.network.cut(15)?;
    let output = joined(restoring);
    hosts.network.heal(15)?;
    output
}

#[test]
fn soak_the_command_reports_the_result_of_a_restore_whose_agent_is_lost() -> Result<()> {
    let mut hosts = Hosts::with_auth(Profile::of(Kind::Ours))?;
    let (switch, revision) = (hosts.network.switch()?, fill(&hosts)?);
    for from in [15, 16, 17] {
        switch.one_way(&[from], &hosts.numbers, Link::new(20, 1000));
    }
    let is_warned = || Ok::<_, anyhow::Error>(hosts.run(&["status"])?.out.contains(ABORTED_CODE));

    let aborted = restore_despite_cut(&hosts, &revision, NODE_FENCED)?;
    ensure!(aborted.code == 1 && aborted.err.contains(NEW_CONNECTION), "{aborted:?}");
    ensure!(aborted.err.contains(SNAPSHOT_HOST_LOST) && is_warned()?, "{aborted:?}");
    hosts.await_converged(15)?;
    check_keys(&hosts, false)?;

    let held = restore_despite_cut(&hosts, &revision, SWITCHED)?;
    ensure!(held.code == 6 && held.err.contains(NEW_CONNECTION) && !is_warned()?, "{held:?}");
    hosts.await_converged(15)?;
    check_keys(&hosts, true)
}

/// Disconnects `cut` for 5 s once 2 MB have gone from one machine to another. Returns those bytes.
fn interrupt(hosts: &Hosts, switch: &Switch, route: (u8, u8), cut: u8) -> Result<u64> {
    let mut sent = 0;
    wait::until_blocking(2 * SOON, "the transfer is under way", || {
        sent += switch.take_traffic().bytes(|it| (it.from, it.to) == route);
        if sent > 2 * MB { Ok(()) } else { Err(sent) }
    })?;
    hosts.network.cut(cut)?;
    thread::sleep(Duration::from_secs(5));
    hosts.network.heal(cut)?;
    Ok(sent)
}

#[test]
fn soak_a_file_is_restored_over_slow_links_that_fail() -> Result<()> {
    let mut hosts = Hosts::with_auth(Profile::of(Kind::Real37))?;
    let (switch, revision) = (hosts.network.switch()?, fill(&hosts)?);
    hosts.succeed(&["backup", "export", "state.db", "--revision", &revision])?;
    let slow = Link { queue: Duration::from_millis(600), ..Link::new(150, 3) };
    switch.one_way(&[OPERATOR], &hosts.numbers, slow);
    switch.one_way(&[15], &[17], slow);
    switch.take_traffic();
    let restoring = hosts.run_in_background(&[
        "restore",
        "--yes",
        "--no-backup",
        "--allow-weaker-auth",
        "--from-snapshot",
        "state.db",
    ]);
    // Each transfer has 3 MB, so one that is plain or starts again exceeds the limit.
    let transfers = [((OPERATOR, 15), OPERATOR, "e0.image"), ((15, 17), 17, "e0")];
    let checked = transfers.into_iter().try_for_each(|(route, cut, next_file)| {
        let before = interrupt(&hosts, &switch, route, cut)?;
        await_file(&hosts, route.1, next_file)?;
        let sent = before + switch.take_traffic().bytes(|it| (it.from, it.to) == route);
        ensure!(sent < 5 * MB, "{sent} bytes on {route:?}");
        Ok(())
    });
    let output = joined(restoring)?;
    ensure!(
        checked.is_ok() && output.code == 0 && output.err.contains("/s"),
        "{checked:?}: {output:?}"
    );
    check_keys(&hosts, true)?;
    await_no_files(&hosts)
}

#[test]
fn soak_a_host_reads_the_bucket_for_the_workstation() -> Result<()> {
    let mut hosts = Hosts::with_auth(Profile::of(Kind::Ours))?;
    let (_s3, switch) = (hosts.add_bucket()?, hosts.network.switch()?);
    hosts.apply()?;
    let revision = fill(&hosts)?;
    let restore =
        |mode| hosts.succeed(&["restore", "--from", "s3://one", "--revision", &revision, mode]);
    wait::until_blocking(SOON, "the bucket has the revision", || restore("--dry-run"))?;
    await_no_files(&hosts)?;
    switch.take_traffic();
    restore("--yes")?;
    let traffic = switch.take_traffic();
    ensure!(traffic.bytes(|it| it.from == OPERATOR || it.to == OPERATOR) < MB / 2, "{traffic:?}");
    check_keys(&hosts, true)
}
