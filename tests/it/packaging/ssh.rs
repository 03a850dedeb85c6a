//! `--ssh`. Most tests run tests/system/ssh.sh, whose hosts boot systemd and run OpenSSH.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};

use crate::{
    harness::{
        child::Process,
        note,
        oracle::{self, Version},
        release, skip, soak,
    },
    packaging::manual::blocks,
};

const TUTORIAL: &str = include_str!("../../../docs/handbook/three-hosts.md");
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system");
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

fn scenario(name: &str, commands: &str) -> Result<()> {
    run_in_containers("ssh.sh", name, commands)
}

/// Runs a scenario of a script that uses tests/system/containers.sh. `input` is its last argument.
pub(super) fn run_in_containers(script: &str, name: &str, input: &str) -> Result<()> {
    skip::unless_root()?;
    ::oracle::cached("trees/ssh", "ssh-hosts", "scripts/fetch/ssh-hosts")?;
    for tool in ["systemd-nspawn", "nft", "ssh-keygen", "strip"] {
        if !PATH.split(':').any(|dir| Path::new(dir).join(tool).exists()) {
            return Err(skip::unavailable(format!("{tool} is not installed")));
        }
    }
    let dir_of = |file: &Path| Some(file.parent()?.to_str()?.to_owned());
    let programs = dir_of(&oracle::manager()).context("the programs' directory")?;
    let etcd = dir_of(&oracle::tool(Version::V35, "etcd")?).context("etcd's directory")?;
    // The script's own limit, after which it removes its containers. It must be below nextest's.
    let longest = Duration::from_secs(if soak::is_soak() { 1500 } else { 240 });
    let limit = longest.as_secs().to_string();
    let file = format!("{SCRIPTS}/{script}");
    let arguments = [limit.as_str(), &file, name, &programs, &etcd, input].map(str::to_owned);
    let dir = tempfile::tempdir()?;
    let (path, log) = ([("PATH".to_owned(), PATH.to_owned())], dir.path().join("log"));
    let mut script = Process::start(Path::new("timeout"), &arguments, &path, &log)?;
    let status = script.wait(longest + Duration::from_secs(40))?;
    note(&script.log());
    ensure!(status.success(), "scenario {name} failed with {status}");
    Ok(())
}

#[test]
fn the_three_host_tutorial_works_as_written() -> Result<()> {
    scenario("tutorial", &blocks(TUTORIAL, "sh"))
}

#[test]
fn soak_faults_are_reported_and_runs_resume() -> Result<()> {
    scenario("faults", "")
}

#[test]
fn soak_stock_etcd_is_installed_and_uninstalled_through_a_jump_host() -> Result<()> {
    scenario("jump", "")
}

#[test]
fn soak_hardened_hosts_need_one_login_and_one_sudo_password() -> Result<()> {
    scenario("hardened", "")
}

#[test]
fn soak_join_works_from_a_private_directory_without_chkconfig() -> Result<()> {
    scenario("unpacked", "")
}

#[test]
fn soak_a_downgrade_works_until_a_new_key_is_applied_and_is_then_refused() -> Result<()> {
    scenario("downgrade", &release::program("etcd-manager")?.to_string_lossy())
}

#[test]
fn soak_a_host_returns_to_the_latest_release_over_ssh() -> Result<()> {
    scenario("roll_back", &release::program("etcd-manager")?.to_string_lossy())
}

#[test]
fn soak_a_running_cluster_is_adopted() -> Result<()> {
    scenario("adopt", "")
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test saves the spec as a user would")]
fn a_single_machine_spec_is_refused_without_starting_anything() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let spec = dir.path().join("cluster.toml");
    fs::write(&spec, "[cluster]\nname = \"a\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n")?;
    for (user, code) in [("--ssh=root", 5), ("--ssh=-v", 2)] {
        let arguments = ["apply".to_owned(), user.to_owned(), spec.display().to_string()];
        let mut apply =
            Process::start(&oracle::manager(), &arguments, &[], &dir.path().join("log"))?;
        ensure!(apply.wait(Duration::from_secs(30))?.code() == Some(code), "{}", apply.log());
    }
    ensure!(fs::read_dir(dir.path())?.count() == 2, "only the spec and the log may exist");
    Ok(())
}
