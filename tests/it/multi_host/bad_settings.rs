//! Operator mistakes and full disks on several hosts give a clear error, and leave no partial
//! change.

use std::{fs, io::Write as _, path::PathBuf};

use anyhow::{Context, Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::{SOON, flags, pids};
use crate::harness::{
    hosts::{Hosts, Profile},
    phrases, wait,
};

#[test]
fn most_voters_at_once_are_not_replaced() -> Result<()> {
    let mut hosts = Hosts::new(Profile { spare: 2, ..Profile::with(&flags(5000)) })?;
    let before = pids(&hosts.await_converged(15)?);
    hosts.numbers = vec![15, 18, 19];
    hosts.write_spec(&flags(5000))?;
    let output = hosts.run(&["apply", "cluster.toml", "--agent", "10.0.34.15:2378"])?;
    ensure!(output.code == 5, "{output:?}");
    ensure!(output.err.contains(&phrases::change::replaces_voters(2, 3)), "{output:?}");
    hosts.numbers = vec![15, 16, 17];
    hosts.write_spec(&flags(5000))?;
    hosts.apply()?;
    assert_eq!(pids(&hosts.await_converged(16)?), before, "nothing was touched");
    Ok(())
}

/// Without TLS, no CA keeps the two clusters apart.
#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn an_agent_of_another_cluster_is_left_alone() -> Result<()> {
    let mut hosts = Hosts::with_spare(3, 1, &flags(5000))?;
    hosts.apply()?;
    let dir = hosts.spec().parent().context("the path has no parent directory")?.to_owned();
    let other = format!(
        "[cluster]\nname = \"other\"\ndir = \"{}\"\n[tls]\nmode = \"off\"\n[[node]]\nname = \"o18\"\nhost = \"10.0.34.18\"\n",
        dir.join("other-data").display()
    );
    fs::write(dir.join("other.toml"), other)?;
    let theirs = ["--agent", "10.0.34.18:2378"];
    let output = hosts.run(&[&["apply", "other.toml"], &theirs[..]].concat())?;
    ensure!(output.code == 0, "{output:?}");
    let before = pids(&hosts.status_of(18)?);
    hosts.numbers = vec![15, 16, 17, 18];
    hosts.write_spec(&flags(5000))?;
    let output =
        hosts.run(&["apply", "cluster.toml", "--agent", "10.0.34.15:2378", "--timeout", "5s"])?;
    ensure!(output.code == 1 && output.err.contains("10.0.34.18"), "{output:?}");
    ensure!(
        output.err.contains("group"),
        "the error must name the other control group: {output:?}"
    );
    let status = hosts.status_of(18)?;
    assert_eq!(status["cluster"], "other", "{status:#}");
    assert_eq!(pids(&status), before, "its node keeps running");
    hosts.numbers = vec![15, 16, 17];
    hosts.write_spec(&flags(5000))?;
    hosts.apply()?;
    let status = hosts.await_converged(16)?;
    assert_eq!(status["quorum"]["voters"], 3, "{status:#}");
    Ok(())
}

/// A small tmpfs.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn new(path: PathBuf) -> Result<Self> {
        fs::create_dir_all(&path)?;
        let size = Some("size=8m,mode=700");
        mount(Some("tmpfs"), &path, Some("tmpfs"), MsFlags::empty(), size)?;
        Ok(Self(path))
    }

    /// Fills the disk completely.
    #[expect(clippy::disallowed_methods, reason = "something else fills the disk")]
    fn fill(&self) {
        let chunk = vec![1_u8; 4096];
        for number in 0..4096 {
            if fs::write(self.0.join(format!("fill{number}")), &chunk).is_err() {
                return;
            }
        }
    }

    fn free_space(&self) -> Result<()> {
        for item in fs::read_dir(&self.0)? {
            let path = item?.path();
            let is_filling =
                path.file_name().is_some_and(|it| it.to_string_lossy().starts_with("fill"));
            if is_filling {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Otherwise the mount would stay until the machine shuts down.
        umount2(&self.0, MntFlags::MNT_DETACH).unwrap_or_default();
    }
}

/// R13: an agent that cannot write makes no decisions. The nodes and the other agents keep running.
#[test]
fn full_state_disk_stops_only_its_agent() -> Result<()> {
    let mut hosts = Hosts::before_apply(Profile::with(&flags(5000)))?;
    hosts.power_off(17)?;
    hosts.lose_state(17)?;
    let disk = SmallDisk::new(hosts.state_dir(17))?;
    hosts.shell(17, "cp -a /var/lib/etcd-manager/agent.lost/. /var/lib/etcd-manager/agent")?;
    hosts.start_agent(17)?;
    hosts.form()?;
    let load = hosts.load();
    let before = pids(&hosts.await_converged(15)?);
    disk.fill();
    let mut count = 6000;
    // Writes to preallocated space still succeed, so the agent exits only when it needs more.
    wait::until_blocking(SOON * 2, "the agent cannot write any more", || {
        count += 1;
        // Use long specs to fill the space quickly.
        hosts.write_spec(&flags(count))?;
        writeln!(
            fs::File::options().append(true).open(hosts.spec())?,
            "# {}",
            "x".repeat(100_000)
        )?;
        let output = hosts.run(&[
            "apply",
            "cluster.toml",
            "--agent",
            "10.0.34.15:2378",
            "--timeout",
            "4s",
        ])?;
        let reported = output.code == 0 || output.code == 9 || output.err.contains("10.0.34.17");
        ensure!(reported, "the error must name the missing host: {output:?}");
        disk.fill();
        ensure!(hosts.is_dead(17), "the agent is still running: {output:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    let log = hosts.log_of(17).to_lowercase();
    ensure!(log.contains("no space left"), "the log must give the cause: {log}");
    let status = hosts.status_of(15)?;
    let members = status["members"].as_array().context("members")?;
    ensure!(members[2]["state"] == "unknown", "an unreachable node's state is unknown: {status:#}");
    disk.free_space()?;
    hosts.start_agent(17)?;
    let status = hosts.await_converged(17)?;
    for node in ["n1", "n2", "n3"] {
        assert_eq!(hosts.variable(&status, node, "ETCD_SNAPSHOT_COUNT")?, count.to_string());
    }
    assert_eq!(pids(&status).len(), before.len());
    load.check()?;
    Ok(())
}
