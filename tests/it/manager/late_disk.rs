//! A disk that is mounted only after the agent of a single machine has started.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};

use crate::harness::{
    child::Process,
    ctl, documents,
    manager::Managed,
    mount::SmallDisk,
    oracle::{self, Version},
    phrases, wait,
};

const SOON: Duration = Duration::from_secs(60);

/// Boots without `dir`, waits until `status` contains `waiting`, and then provides the directory.
#[expect(clippy::disallowed_methods, reason = "a rename stands in for a mount")]
fn boot_without(managed: &Managed, dir: &str, waiting: &str) -> Result<()> {
    managed.ended(&["apply"], 0)?;
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "k", "v"])?;
    managed.ended(&["agent", "--stop"], 0)?;
    let root = managed.root();
    let (dir, unmounted) = (root.join(dir), root.join("unmounted"));
    fs::rename(&dir, &unmounted)?;
    let arguments = ["agent".to_owned(), "--file".to_owned(), managed.spec().display().to_string()];
    let _agent = Process::start(&oracle::manager(), &arguments, &[], &root.join("agent.log"))?;
    wait::until_blocking(SOON, waiting, || {
        let status = managed.run(&["status", "--wide"])?;
        ensure!(status.out.contains(waiting), "{status:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    if dir.exists() {
        fs::rename(&dir, root.join("below-the-mount-point"))?;
    }
    fs::rename(&unmounted, &dir)?;
    let value = wait::until_blocking(SOON, "the node serves", || {
        ctl::ok(Version::V35, &managed.endpoints(), &["get", "k", "--print-value-only"])
    })?;
    assert_eq!(value.trim(), "v");
    Ok(())
}

#[test]
fn a_node_starts_when_its_data_appears() -> Result<()> {
    let stock =
        format!("binary = {:?}\n", oracle::tool(Version::V35, "etcd")?.display().to_string());
    for binary in ["", &stock] {
        let managed = Managed::new(1, &format!("[defaults]\n{binary}"))?;
        boot_without(&managed, "data/n1", &phrases::storage::missing("data/n1"))?;
    }
    Ok(())
}

#[test]
fn an_agent_restarts_when_its_state_directory_appears() -> Result<()> {
    boot_without(&Managed::new(1, "")?, "data", phrases::agent::NO_CLUSTER_YET)
}

#[test]
fn a_member_is_not_replaced_while_its_disk_is_unmounted() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let disk = SmallDisk::mount(&managed.root().join("data/n3"), "512m")?;
    managed.ended(&["apply"], 0)?;
    let member = || anyhow::Ok(managed.status()?["members"][2]["id"].clone());
    let before = member()?;
    managed.ended(&["stop", "n3"], 0)?;
    drop(disk);
    managed.ended(&["apply", "--timeout", "3s"], 1)?;
    assert_eq!(member()?, before);
    let advice = managed.status()?["advice"]["text"].to_string();
    ensure!(
        advice.contains("data/n3") && advice.contains("`etcd-manager member replace n3`"),
        "{advice}"
    );
    doctor_reports_the_mount(&managed)?;
    managed.ended(&["member", "replace", "n3"], 0)?;
    assert_ne!(member()?, before);
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "fills the wrong disk")]
fn a_member_is_not_replaced_while_another_disk_hides_its_data() -> Result<()> {
    let managed = Managed::new(3, "")?;
    managed.ended(&["apply"], 0)?;
    let before = managed.status()?["members"][2]["id"].clone();
    managed.ended(&["stop", "n3"], 0)?;
    let dir = managed.root().join("data/n3");
    let disk = SmallDisk::mount(&dir, "512m")?;
    fs::write(dir.join("accounts.csv"), "other data")?;
    managed.ended(&["apply", "--timeout", "3s"], 1)?;
    let advice = managed.status()?["advice"]["text"].to_string();
    ensure!(advice.contains("data/n3") && advice.contains("/etc/fstab"), "{advice}");
    doctor_reports_the_mount(&managed)?;
    drop(disk);
    managed.ended(&["apply"], 0)?;
    assert_eq!(managed.status()?["members"][2]["id"], before);
    Ok(())
}

fn doctor_reports_the_mount(managed: &Managed) -> Result<()> {
    let report = documents::parse(&managed.run(&["doctor", "--output", "json"])?, 1)?;
    let mut findings = report["findings"].as_array().into_iter().flatten();
    ensure!(
        findings.any(|it| it["check"] == "disks" && it["text"].to_string().contains("mounts")),
        "{report:#}"
    );
    Ok(())
}
