//! R19: disasters that coincide with a reboot, a pending change or another recovery still have a way
//! out. All tests use the production profile.
#![expect(clippy::disallowed_methods, reason = "the tests damage and restore files")]

use std::fs;

use anyhow::{Result, ensure};
use lineage::{Attempt, Choice, EntryId, Fence, FenceRequest, Identity};
use nix::{
    sys::{
        signal::{Signal, kill},
        stat::Mode,
    },
    unistd::{Pid, mkfifo},
};
use serde_json::Value;

use super::{
    SOON,
    disaster::{await_recovery, check_kept, put, strike, wipe},
};
use crate::harness::{
    documents,
    hosts::{Hosts, Profile, joined},
    oracle::Kind,
    past_backups::cluster_dir,
    phrases, wait,
};

const ALL: [u8; 3] = [15, 16, 17];
const KEYS: u32 = 30;
const AUTO: &str = "[recovery]\nmode = \"auto\"\n";
/// Stock etcd is recovered automatically only if any loss is accepted.
const AUTO_ANY: &str = "[recovery]\nmode = \"auto\"\nmax-loss = \"any\"\n";
const BAD_SETTING: &str =
    "[defaults.flags]\nauth-token = \"jwt,priv-key=/etc/etcd/missing.key,sign-method=RS256\"";
const RECOVER: [&str; 6] = ["recover", "--yes", "--accept-loss", "any", "--timeout", "120s"];

fn cluster(server: Kind, settings: &str) -> Result<Hosts> {
    let hosts = Hosts::new(Profile { settings, ..Profile::of(server) })?;
    put(&hosts, 15, 0..KEYS)?;
    Ok(hosts)
}

fn await_status(hosts: &Hosts, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    wait::until_blocking(SOON * 2, what, || {
        let status = hosts.status_of(15)?;
        ensure!(holds(&status), "{status:#}");
        Ok::<_, anyhow::Error>(status)
    })
}

fn all_serve(hosts: &Hosts) -> Result<Value> {
    let status = await_status(hosts, "three voters are healthy", |it| {
        it["quorum"]["healthy"] == 3 && it["goal"].is_null()
    })?;
    ALL.into_iter().try_for_each(|number| check_kept(hosts, number, KEYS).map(drop))?;
    Ok(status)
}

/// Powers all hosts off, applies `fault` to the victims' data directories, and boots the hosts.
fn power_failure(
    hosts: &mut Hosts,
    victims: &[u8],
    fault: fn(&std::path::Path) -> Result<()>,
) -> Result<()> {
    ALL.into_iter().try_for_each(|number| hosts.power_off(number))?;
    victims.iter().try_for_each(|number| fault(&hosts.data_dir(*number)))?;
    ALL.into_iter().try_for_each(|number| hosts.start_agent(number))
}

#[test]
fn a_power_failure_that_takes_two_disks_is_recovered_unattended_r19() -> Result<()> {
    let mut hosts = cluster(Kind::Ours, AUTO)?;
    power_failure(&mut hosts, &[16, 17], wipe)?;
    let report = await_recovery(&hosts, 15)?;
    assert_eq!(report["question"]["trust"], "all-voters", "{report:#}");
    ensure!(report["chosen"]["loss"]["at-most"].is_object(), "{report:#}");
    all_serve(&hosts).map(drop)
}

#[test]
fn soak_stock_databases_that_a_power_failure_emptied_are_recovered() -> Result<()> {
    let mut hosts = cluster(Kind::Real35, "[defaults.flags]\nsnapshot-count = 10")?;
    power_failure(&mut hosts, &[16, 17], |dir| Ok(fs::write(dir.join("member/snap/db"), "")?))?;
    await_status(&hosts, "`recover` is advised", |it| {
        it["advice"]["command"] == "etcd-manager recover"
    })?;
    hosts.succeed(&RECOVER)?;
    all_serve(&hosts).map(drop)
}

#[test]
fn soak_apply_replaces_a_damaged_member_that_keeps_crashing_on_the_leader_host() -> Result<()> {
    let hosts = cluster(Kind::Real36, "[supervise]\nbackoff-max = \"5m\"")?;
    let leader = hosts.leader()?;
    let node = hosts.node(leader);
    hosts.succeed(&["stop", &node])?;
    let database = hosts.data_dir(leader).join("member/snap/db");
    fs::OpenOptions::new().write(true).open(database)?.set_len(8192)?;
    hosts.run(&["start", &node, "--timeout", "30s"])?;
    await_status(&hosts, "`apply` is advised for the crash loop", |it| {
        it["members"][usize::from(leader - 15)]["state"] == "crash-loop"
            && it["advice"]["command"].as_str().is_some_and(|it| it.contains(" apply "))
    })?;
    hosts.succeed(&["apply", "--yes"])?;
    all_serve(&hosts).map(drop)
}

#[test]
fn soak_with_the_boot_check_a_restore_after_a_power_failure_needs_a_confirmation() -> Result<()> {
    let mut hosts = cluster(Kind::Real37, "[recovery]\nboot-check = true")?;
    hosts.succeed(&["backup", "create"])?;
    hosts.succeed(&["backup", "verify"])?;
    power_failure(&mut hosts, &ALL, wipe)?;
    await_status(&hosts, "`restore` is advised", |it| {
        it["advice"]["command"] == "etcd-manager restore"
    })?;
    let refused = hosts.run(&["restore", "--yes"])?;
    ensure!(refused.code == 5 && refused.err.contains("--trust-records"), "{refused:?}");
    hosts.succeed(&["restore", "--yes", "--trust-records"])?;
    all_serve(&hosts).map(drop)
}

#[test]
fn soak_a_learner_that_a_bad_setting_stops_joins_with_the_corrected_spec() -> Result<()> {
    for server in [Kind::Ours, Kind::Real35] {
        let hosts = cluster(server, "")?;
        strike(&hosts, &[17], wipe)?;
        hosts.set(BAD_SETTING)?;
        let failed = hosts.run(&["apply", "--yes", "--timeout", "60s"])?;
        ensure!(failed.code == 1 && hosts.status_of(15)?["quorum"]["voters"] == 2, "{failed:?}");
        hosts.write_spec("")?;
        hosts.succeed(&["apply", "--yes", "--timeout", "90s"])?;
        all_serve(&hosts)?;
    }
    Ok(())
}

fn repairs_ignore_a_rolled_back_setting(server: Kind) -> Result<()> {
    let hosts = cluster(server, AUTO_ANY)?;
    hosts.set(BAD_SETTING)?;
    let failed = hosts.run(&["apply"])?;
    let before = all_serve(&hosts)?;
    ensure!(failed.code == 1 && before["last"]["rolled_back"].is_string(), "{failed:?}");

    strike(&hosts, &[17], wipe)?;
    let member = |status: &Value| status["members"][2]["id"].clone();
    await_status(&hosts, "the member is replaced", |it| {
        member(it).is_string() && member(it) != member(&before)
    })?;
    assert_eq!(all_serve(&hosts)?["last"], before["last"], "the rollback must stay visible");

    strike(&hosts, &[16, 17], wipe)?;
    await_recovery(&hosts, 15)?;
    assert_eq!(all_serve(&hosts)?["converged"], false, "the setting is still pending");
    Ok(())
}

#[test]
fn repairs_ignore_a_rolled_back_setting_r19() -> Result<()> {
    repairs_ignore_a_rolled_back_setting(Kind::Ours)
}

#[test]
fn soak_repairs_of_stock_etcd_ignore_a_rolled_back_setting() -> Result<()> {
    repairs_ignore_a_rolled_back_setting(Kind::Real37)
}

#[test]
fn soak_a_pause_blocks_a_restore_and_its_dry_run_but_a_pending_setting_does_not() -> Result<()> {
    let hosts = cluster(Kind::Ours, "")?;
    let revision = put(&hosts, 15, 0..1)?.to_string();
    hosts.succeed(&["backup", "create"])?;
    hosts.succeed(&["backup", "verify"])?;
    put(&hosts, 15, KEYS..KEYS + 1)?;
    hosts.succeed(&["pause"])?;
    for more in [&["--dry-run"][..], &["--yes"], &["--yes", "--prefix", "k"]] {
        let refused = hosts.run(&[&["restore", "--revision", &revision], more].concat())?;
        ensure!(refused.code == 5 && refused.err.contains("resume"), "{refused:?}");
    }
    hosts.succeed(&["resume"])?;
    hosts.set("[defaults.flags]\nmax-txn-ops = 256")?;
    let unfinished = hosts.run(&["apply", "--deadline", "1ms"])?;
    ensure!(unfinished.code == 6, "{unfinished:?}");
    hosts.succeed(&["restore", "--revision", &revision, "--yes"])?;
    assert_eq!(all_serve(&hosts)?["converged"], false, "the setting is still pending");
    Ok(())
}

#[test]
fn soak_restarting_all_skips_a_node_that_a_restore_left_out() -> Result<()> {
    let mut hosts = cluster(Kind::Ours, "")?;
    let revision = put(&hosts, 15, 0..1)?.to_string();
    hosts.succeed(&["backup", "create"])?;
    hosts.power_off(17)?;
    wait::until_blocking(SOON, "the remaining hosts have their leaders", || {
        put(&hosts, 15, 0..1)?;
        hosts.succeed(&["restore", "--revision", &revision, "--dry-run"])
    })?;
    let held = hosts.run(&["restore", "--revision", &revision, "--yes"])?;
    ensure!(held.code == 6, "{held:?}");
    let before = [hosts.node_pid(15)?, hosts.node_pid(16)?];
    hosts.succeed(&["restart", "--all", "--timeout", "60s"])?;
    ensure!(hosts.node_pid(15)? != before[0] && hosts.node_pid(16)? != before[1]);
    Ok(())
}

/// The nodes need a file that is lost together with the disks, so no recovered member can start.
#[test]
fn soak_a_recovery_that_cannot_serve_gives_precedence_to_a_corrected_spec() -> Result<()> {
    let hosts = cluster(Kind::Ours, "[supervise]\nready-timeout = \"20s\"")?;
    let (good, key) = (fs::read(hosts.spec())?, "/etc/etcd-manager/jwt.key");
    ALL.into_iter().try_for_each(|number| fs::write(hosts.file(number, key), "secret"))?;
    hosts
        .set(&format!("[defaults.flags]\nauth-token = \"jwt,priv-key={key},sign-method=HS256\""))?;
    hosts.apply()?;
    ALL.into_iter().try_for_each(|number| fs::remove_file(hosts.file(number, key)))?;
    strike(&hosts, &[16, 17], wipe)?;
    await_status(&hosts, "`recover` is advised", |it| {
        it["advice"]["command"] == "etcd-manager recover"
    })?;
    let recovering = hosts.run_in_background(&RECOVER);
    await_status(&hosts, "the recovery has started", |it| it["rebuilding"].is_string())?;
    let cancelled = hosts.run(&["destroy", "--confirm", "many", "--timeout", "1s"])?;
    ensure!(cancelled.code == 1, "{cancelled:?}");
    assert_eq!(joined(recovering)?.code, 1);
    assert_eq!(
        documents::parse(&hosts.run(&["report", "--output", "json"])?, 0)?["phase"],
        "failed"
    );
    fs::write(hosts.spec(), good)?;
    hosts.succeed(&["apply", "--yes"])?;
    all_serve(&hosts).map(drop)
}

/// The request must not hold the recovery up for its `ready-timeout`, which outlasts this test.
#[test]
fn soak_a_rolling_restart_does_not_delay_an_automatic_recovery() -> Result<()> {
    let hosts = cluster(Kind::Ours, &format!("{AUTO_ANY}[supervise]\nready-timeout = \"1h\""))?;
    hosts.set("[update]\nsoak = \"30m\"\n[defaults.flags]\nmax-txn-ops = 256")?;
    let before = super::pids(&hosts.status_of(15)?);
    let applying = hosts.run_in_background(&["apply", "--timeout", "1h"]);
    let status = await_status(&hosts, "the first node has restarted", |it| {
        it["quorum"]["healthy"] == 3 && super::pids(it) != before
    })?;
    let after = super::pids(&status);
    let others: Vec<u8> = (0..3).filter(|at| before[*at] == after[*at]).map(|at| ALL[at]).collect();
    strike(&hosts, &others, wipe)?;
    await_recovery(&hosts, 15)?;
    assert_eq!(joined(applying)?.code, 1);
    all_serve(&hosts).map(drop)
}

#[test]
fn soak_a_host_that_returns_to_a_snapshot_rejoins() -> Result<()> {
    let mut hosts = cluster(Kind::Ours, AUTO)?;
    let victim = if hosts.leader()? == 17 { 16 } else { 17 };
    let (live, snapshot) =
        (hosts.file(victim, "/var/lib/etcd-manager"), hosts.file(victim, "/snapshot"));
    hosts.power_off(victim)?;
    ensure!(
        std::process::Command::new("cp").arg("-a").args([&live, &snapshot]).status()?.success()
    );
    hosts.start_agent(victim)?;
    hosts.await_converged(victim)?;
    put(&hosts, victim, 0..KEYS)?;
    hosts.succeed(&["backup", "create"])?;
    hosts.power_off(victim)?;
    wipe(&live)?;
    fs::rename(snapshot, live)?;
    hosts.begin_agent(victim)?;
    wait::until_blocking(SOON, "the control state is archived", || {
        fs::metadata(hosts.state_dir(victim).join("archive"))
    })?;
    hosts.follow_advice(15)?;
    all_serve(&hosts).map(drop)
}

#[test]
fn a_blocked_agent_gives_up_leadership_and_still_restarts_its_node() -> Result<()> {
    let hosts = cluster(Kind::Ours, "")?;
    let leader = hosts.leader()?;
    let (pid, other) = (hosts.node_pid(leader)?, if leader == 15 { 16 } else { 15 });
    // Every observation opens this file, and a FIFO blocks like a hung mount.
    let dir = hosts.state_dir(leader).join("nodes").join(hosts.node(leader));
    mkfifo(&dir.join("fifo"), Mode::S_IRWXU)?;
    fs::rename(dir.join("fifo"), dir.join("version"))?;
    wait::until_blocking(SOON, "the agent is blocked, and another leads", || {
        let host = &hosts.status_of(other)?["hosts"][usize::from(leader - 15)];
        ensure!(
            host["role"] == "follower"
                && host["reason"].to_string().contains(phrases::agent::BLOCKED),
            "{host}"
        );
        Ok(())
    })?;
    kill(Pid::from_raw(pid), Signal::SIGKILL)?;
    wait::until_blocking(SOON, "the node serves", || put(&hosts, leader, 0..1))?;
    assert_ne!(hosts.node_pid(leader)?, pid);
    hosts.succeed(&["pause"]).map(drop)
}

#[test]
fn soak_a_restore_whose_staged_directories_are_lost_can_be_repeated() -> Result<()> {
    let hosts = cluster(Kind::Ours, "")?;
    let revision = put(&hosts, 15, 0..1)?.to_string();
    hosts.succeed(&["backup", "create"])?;
    // A file in the way of the archive holds up the installation.
    let archive = |number| hosts.data_dir(number).with_file_name("archive");
    let staged = |number| hosts.data_dir(number).with_extension("e2");
    let restore =
        ["restore", "--yes", "--revision", &revision, "--timeout", "90s", "--allow-weaker-auth"];
    let latest_backup = || {
        let dirs = ALL.iter().filter_map(|it| cluster_dir(&hosts.backup_dir(*it)).ok());
        let files = dirs.flat_map(fs::read_dir).flatten().flatten();
        let ids =
            files.filter_map(|it| Some(it.file_name().to_str()?.strip_suffix(".json")?.to_owned()));
        ids.filter(|id| !id.contains('.')).max()
    };
    let earlier = latest_backup();
    let restoring = hosts.run_in_background(&restore);
    wait::until_blocking(SOON, "the backup that follows the preparation exists", || {
        Some(latest_backup()).filter(|it| *it != earlier).ok_or(&earlier)
    })?;
    // Building one directory again leaves time between the staging and the installation.
    wipe(&hosts.data_dir(15).with_extension("e0"))?;
    for number in [16, 17] {
        wait::until_blocking(SOON, "the directory is staged", || fs::metadata(staged(number)))?;
        fs::write(archive(number), "")?;
    }
    wait::until_blocking(SOON, "one member is installed", || fs::metadata(archive(15)))?;
    let following = hosts.run_in_background(&restore);
    for number in [16, 17] {
        [staged(number), hosts.data_dir(number)].iter().try_for_each(|dir| wipe(dir))?;
        fs::remove_file(archive(number))?;
    }
    for output in [joined(restoring)?, joined(following)?] {
        ensure!(output.code == 1, "{output:?}");
    }
    super::walk::operator::follow_advice(&hosts)?;
    all_serve(&hosts).map(drop)
}

#[test]
fn soak_the_choice_of_an_earlier_group_whose_seed_is_gone_does_not_block_a_restore() -> Result<()> {
    let mut hosts = cluster(Kind::Ours, "")?;
    hosts.succeed(&["backup", "create"])?;
    let status = hosts.status_of(15)?;
    let cluster = serde_json::from_value(status["uuid"].clone())?;
    let seed = status["members"][0]["id"].as_str().unwrap_or_default().parse()?;
    let attempt = Attempt { epoch: 2.into(), by: cluster };
    let lineage =
        Identity { cluster, epoch: attempt.epoch, token: "earlier".to_owned(), cluster_id: None };
    let choice = Choice { lineage, seed, image_end: EntryId { term: 2.into(), index: 40.into() } };
    let order = FenceRequest { cluster, replaces: 1.into(), attempt };
    let fence = Fence::new(cluster, order.replaces).promise(&order)?.accept(attempt, &choice)?;
    for number in ALL {
        hosts.power_off(number)?;
        let dir = records::record_dir(
            &hosts.state_dir(number).with_file_name("nodes"),
            cluster,
            &hosts.node(number),
        )?;
        let seize = || records::Record::seize(std::sync::Arc::new(disk::RealDisk), &dir);
        wait::until_blocking(SOON, "the killed node has released its record", seize)?
            .write(&fence)?;
    }
    power_failure(&mut hosts, &ALL, wipe)?;
    super::walk::operator::follow_advice(&hosts)?;
    all_serve(&hosts).map(drop)
}

#[test]
fn soak_a_stalled_task_is_a_warning_until_it_continues() -> Result<()> {
    let hosts = Hosts::new(Profile { hosts: 1, ..Profile::of(Kind::Ours) })?;
    let key = hosts
        .file(15, "/etc/etcd-manager/pki/hosts")
        .join(hosts.host(15))
        .join(tls::issuer::ISSUER_KEY_FILE);
    let (aside, fifo) = (key.with_extension("aside"), key.with_extension("fifo"));
    fs::rename(&key, &aside)?;
    mkfifo(&key, Mode::S_IRWXU)?;
    let is_stalled =
        |it: &Value| it["warnings"].to_string().contains(phrases::agent::RENEWAL_STALLED);
    await_status(&hosts, "the renewal has stalled", is_stalled)?;
    fs::rename(&key, &fifo)?;
    fs::rename(aside, &key)?;
    fs::write(fifo, fs::read(key)?)?;
    await_status(&hosts, "the renewal continues", |it| !is_stalled(it)).map(drop)
}

#[test]
fn soak_a_disk_that_is_lost_just_after_a_member_was_removed_is_recovered() -> Result<()> {
    let hosts = cluster(Kind::Real35, "")?;
    let member = hosts.status_of(15)?["members"][2]["id"].clone();
    wait::until_blocking(SOON, "the member is removed", || {
        hosts
            .etcdctl(&["member", "remove", member.as_str().unwrap_or_default()])
            .unwrap_or_default();
        ensure!(hosts.status_of(15)?["members"][2]["state"] == "removed");
        Ok(())
    })?;
    strike(&hosts, &[16], wipe)?;
    super::walk::operator::follow_advice(&hosts)?;
    all_serve(&hosts).map(drop)
}

/// The stopped member never receives its removal, so its log seems to complete a quorum.
#[test]
fn soak_a_disk_that_is_lost_just_after_a_stopped_member_was_removed_is_recovered() -> Result<()> {
    let hosts = cluster(Kind::Real37, "")?;
    let member = hosts.status_of(15)?["members"][2]["id"].clone();
    hosts.succeed(&["stop", "n3", "--yes"])?;
    hosts.succeed(&["pause"])?;
    let remove = ["member", "remove", member.as_str().unwrap_or_default()];
    wait::until_blocking(SOON, "the member is removed", || hosts.etcdctl(&remove))?;
    strike(&hosts, &[16], wipe)?;
    hosts.succeed(&["resume"])?;
    ensure!(hosts.run(&["start", "n3"])?.code == 1, "the removed member runs");
    await_status(&hosts, "a recovery is advised", |it| {
        it["advice"]["command"] == "etcd-manager recover"
    })?;
    hosts.succeed(&RECOVER)?;
    all_serve(&hosts).map(drop)
}

#[test]
fn soak_a_lost_host_and_its_return_are_events() -> Result<()> {
    let mut hosts = cluster(Kind::Ours, "")?;
    let await_event = |hosts: &Hosts, text: &str| {
        let text = format!("{text} {}", hosts.host(17));
        await_status(hosts, &text, |it| it["journal"].to_string().contains(&text))
    };
    hosts.power_off(17)?;
    let advice = await_event(&hosts, phrases::agent::HOST_LOST)?["advice"].to_string();
    ensure!(advice.contains("member move n3"), "{advice}");
    hosts.start_agent(17)?;
    await_event(&hosts, phrases::agent::HOST_BACK).map(drop)
}
