//! Restores and recoveries that meet an alarm, a separate WAL directory or an agent that is down.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use wire::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};

use super::{RESTORE, SOON, check_restored, etcdctl, put, spec, value};
use crate::harness::{
    api::Api,
    hosts::{Hosts, Profile},
    manager::{self, Managed},
    oracle::{self, Kind},
    phrases,
    safety::ensure_safety,
    wait,
};

const RECOVER: [&str; 6] = ["recover", "--yes", "--accept-loss", "any", "--timeout", "2m"];

/// Raises alarms for the members at these indexes, and then loses the data of all but n3. Returns
/// the cluster and the header of its last write.
#[expect(clippy::disallowed_methods, reason = "simulates lost disks")]
async fn lost_with(kind: Kind, alarms: &[(usize, AlarmType)]) -> Result<(Managed, Value)> {
    let managed = Managed::new(3, &(spec(kind, "backups")? + "[recovery]\nafter = \"1s\"\n"))?;
    managed.ended(&["apply"], 0)?;
    let (header, status) = (put(&managed, "good")?, managed.status()?);
    let mut survivor = Api::lazy(&managed.urls()[2])?;
    for (at, alarm) in alarms {
        let id = status["members"][*at]["id"].as_str().context("a member ID")?;
        let request = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: u64::from_str_radix(id, 16)?,
            alarm: (*alarm).into(),
        };
        survivor.maintenance.alarm(request).await?;
    }
    for (pid, node) in manager::pids(&status)?.into_iter().zip(["n1", "n2"]) {
        let pid = Pid::from_raw(i32::try_from(pid)?);
        crate::harness::child::freeze(pid)?;
        fs::remove_dir_all(managed.root().join("data").join(node))?;
        kill(pid, Signal::SIGKILL)?;
    }
    wait::until_blocking(SOON, "a recovery is planned", || {
        let said = managed.run(&["recover", "--dry-run", "--output", "json"])?;
        let plan: Value = serde_json::from_str(&said.out).with_context(|| format!("{said:?}"))?;
        ensure!(plan["verdict"] == "choose", "{plan:#}");
        Ok(())
    })?;
    Ok((managed, header))
}

async fn clears_alarms(kind: Kind) -> Result<()> {
    let alarms = [(1, AlarmType::Nospace), (0, AlarmType::Corrupt)];
    let (managed, before) = lost_with(kind, &alarms).await?;
    let output = managed.ended(&RECOVER, 0)?;
    for name in ["CORRUPT", "NOSPACE"] {
        assert_eq!(output.matches(&format!("{name} alarm of member")).count(), 1, "{output}");
    }
    assert_eq!(etcdctl(&managed, &["alarm", "list"])?, "");
    check_restored(&managed, &before)
}

#[tokio::test]
async fn a_recovery_clears_the_alarms_of_lost_members() -> Result<()> {
    clears_alarms(Kind::Real37).await
}

#[tokio::test]
async fn soak_a_recovery_of_etcd_node_clears_alarms_too() -> Result<()> {
    clears_alarms(Kind::Ours).await
}

#[tokio::test]
async fn soak_a_survivor_with_a_corrupt_alarm_is_used_only_on_request_r5() -> Result<()> {
    let (managed, before) = lost_with(Kind::Real35, &[(2, AlarmType::Corrupt)]).await?;
    let output = managed.ended(&RECOVER, 1)?;
    ensure!(output.contains("CORRUPT") && output.contains("--from-snapshot"), "{output}");
    let report: Value = serde_json::from_str(&managed.run(&["report", "--output", "json"])?.out)?;
    assert_eq!(report["phase"], "aborted", "{report:#}");
    managed.ended(&["stop", "n3"], 0)?;
    managed.ended(&[&RESTORE[..], &["--from-snapshot", "data/n3"]].concat(), 0)?;
    assert_eq!(etcdctl(&managed, &["alarm", "list"])?, "");
    check_restored(&managed, &before)
}

/// The only directory in `parent`.
fn only_archive(parent: PathBuf) -> Result<PathBuf> {
    let mut found = fs::read_dir(parent)?.flatten().map(|it| it.path()).filter(|it| it.is_dir());
    found.next().filter(|_| found.next().is_none()).context("exactly one archive")
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor and a faulty disk")]
fn soak_an_archive_is_restored_with_its_separate_wal() -> Result<()> {
    use std::os::unix::fs::FileExt;
    let managed = Managed::new(1, &spec(Kind::Real35, "backups")?)?;
    let wal_dir = managed.root().join("logs/n1");
    let text = fs::read_to_string(managed.spec())?;
    fs::write(managed.spec(), format!("{text}wal-dir = \"{}\"\n", wal_dir.display()))?;
    managed.ended(&["apply"], 0)?;
    put(&managed, "early")?;
    managed.ended(&["backup", "create"], 0)?;
    let before = put(&managed, "good")?;
    managed.ended(&[&RESTORE[..], &["--revision", "2"]].concat(), 0)?;
    ensure_safety!(value(&managed)? == "early", "the restore has missed its revision");

    let archive = only_archive(managed.root().join("data/archive"))?.display().to_string();
    let (wal, aside) =
        (only_archive(managed.root().join("logs/archive"))?, managed.root().join("x"));
    let preview = ["restore", "--from-snapshot", &archive, "--dry-run"];
    fs::rename(&wal, &aside)?;
    managed.ended(&preview, 2)?;
    fs::rename(&aside, &wal)?;
    managed.ended(&preview, 0)?;
    managed.ended(&[&RESTORE[..], &["--from-snapshot", &archive]].concat(), 0)?;
    check_restored(&managed, &before)?;

    let segment = wal.join("0000000000000000-0000000000000000.wal");
    fs::OpenOptions::new().write(true).open(segment)?.write_all_at(&[0xff; 32], 100)?;
    managed.ended(&preview, 1).map(drop)
}

#[test]
fn soak_a_restore_warns_about_a_node_that_it_cannot_stop() -> Result<()> {
    let backups = "[backup]\nto = \"data/backups\"\n";
    let mut hosts = Hosts::of_binary(oracle::server(Kind::Real35)?, (3, 0), backups)?;
    hosts.apply()?;
    ensure!(hosts.run(&["backup", "create"])?.code == 0);
    let preview = |hosts: &Hosts| {
        wait::until_blocking(Duration::from_secs(30), "the restore is possible", || {
            let said = hosts.run(&["restore", "--revision", "1", "--dry-run"])?;
            ensure!(said.code == 0, "{said:?}");
            Ok(said.err)
        })
    };
    let warned = |text: &str, node: &str| text.contains(&phrases::restore::may_keep_running(node));
    let text = preview(&hosts)?;
    ensure!(text.contains(phrases::restore::ALL_NODES) && !warned(&text, "n17"), "{text}");
    hosts.kill_agent(17);
    let text = preview(&hosts)?;
    ensure!(
        !text.contains(phrases::restore::ALL_NODES)
            && warned(&text, "n17")
            && !warned(&text, "n16"),
        "{text}"
    );
    Ok(())
}

#[test]
fn soak_a_node_that_a_restore_left_out_is_not_counted_as_a_voter() -> Result<()> {
    let backups = "[backup]\nto = \"data/backups\"\n";
    let mut hosts = Hosts::of_binary(oracle::server(Kind::Real35)?, (3, 0), backups)?;
    hosts.apply()?;
    ensure!(hosts.run(&["backup", "create"])?.code == 0);
    hosts.power_off(17)?;
    wait::until_blocking(SOON, "the restore is possible", || {
        let said = hosts.run(&["restore", "--revision", "1", "--dry-run"])?;
        ensure!(said.code == 0, "{said:?}");
        Ok(())
    })?;
    let restored = hosts.run(&["restore", "--revision", "1", "--yes"])?;
    hosts.power_off(16)?;
    // Without a quorum there is no member list, so the count comes from the control state.
    wait::until_blocking(SOON, "the quorum is lost", || {
        let status = hosts.status_of(15)?;
        let (quorum, members) = (&status["quorum"], &status["members"]);
        ensure!(
            members[1]["non_voting"].is_null() && members[2]["non_voting"] == true,
            "{members}"
        );
        let is_lost = quorum["tolerance"].as_i64().is_some_and(|it| it < 0);
        ensure!(is_lost && quorum["voters"] == 2, "{quorum} after {restored:?}");
        Ok(())
    })
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator's file")]
fn soak_a_node_that_a_restore_left_out_removes_its_image_after_it_rejoins() -> Result<()> {
    for server in [Kind::Ours, Kind::Real37] {
        let hosts = Hosts::with_one_backup(Profile::of(server))?;
        hosts.succeed(&["backup", "create"])?;
        // The restore is sent to the leader, whose host is then the seed's.
        let leader = hosts.leader()?;
        let data_dir = hosts.data_dir(if leader == 17 { 16 } else { 17 });
        let (staged, image) = (data_dir.with_extension("e2"), data_dir.with_extension("e2.image"));
        // The host fetches the image, but cannot build its member here.
        fs::create_dir_all(&staged)?;
        fs::write(staged.join("notes"), "mine")?;
        std::thread::scope(|scope| {
            let restoring =
                scope.spawn(|| hosts.run_at(leader, &["restore", "--revision", "1", "--yes"]));
            let fetched = wait::until_blocking(SOON, "the image is fetched", || {
                fs::metadata(&image).map(drop)
            });
            fetched.with_context(|| format!("{:?}", restoring.join()))
        })?;
        hosts.await_converged(leader)?;
        wait::until_blocking(SOON, "the image is removed", || {
            ensure!(!image.exists());
            Ok(())
        })?;
        ensure_safety!(staged.join("notes").exists(), "an operator's file was deleted");
    }
    Ok(())
}
