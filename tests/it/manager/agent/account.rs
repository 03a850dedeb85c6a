//! `user = "..."`: the node runs as that user, and the agent keeps its own.

use std::{os::unix::fs::MetadataExt, process::Command, sync::Arc};

use anyhow::{Context, Result, ensure};
use disk::RealDisk;
use lineage::Fence;
use records::{Record, RecordHeader};

use super::{agent_pid, pid_of};
use crate::harness::{
    ctl::{self, Said},
    manager::Managed,
    oracle::{self, Kind, Version},
    phrases,
    ports::Port,
    safety::ensure_safety_eq,
    skip,
};

/// The owner of a path. A process's directory in /proc belongs to its effective user.
fn owner(path: &str) -> Result<u32> {
    Ok(std::fs::metadata(path).with_context(|| path.to_owned())?.uid())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn a_node_and_its_files_belong_to_the_user_of_the_spec() -> Result<()> {
    let managed = Managed::new(1, "")?;
    // The user may have no access to the build directory. The manager finds etcd-node next to
    // itself.
    let (node, manager) = (managed.root().join("etcd-node"), managed.root().join("etcd-manager"));
    std::fs::copy(oracle::server(Kind::Ours)?, &node)?;
    std::fs::copy(oracle::manager(), &manager)?;
    managed.write_spec("[defaults]\nuser = \"nobody\"\n")?;
    if !nix::unistd::Uid::effective().is_root() {
        let output = managed.run(&["apply", "cluster.toml", "--timeout", "10s"])?;
        assert_eq!(output.code, 1, "{output:?}");
        ensure!(output.err.contains(phrases::health::CANNOT_START), "this needs root: {output:?}");
        return skip::unless_root();
    }
    let nobody = nix::unistd::User::from_name("nobody")?
        .context("user `nobody` does not exist")?
        .uid
        .as_raw();
    // Temporary directories are private, but this user needs access.
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(managed.root(), open)?;
    let mut apply = Command::new(manager);
    let applied: Said =
        apply.args(["apply", "cluster.toml"]).current_dir(managed.root()).output()?.into();
    assert_eq!(applied.code, 0, "{applied:?}");
    let status = managed.status()?;
    let node = pid_of(&status["members"][0])?;
    assert_eq!(owner(&format!("/proc/{node}/status"))?, nobody);
    let groups = std::fs::read_to_string(format!("/proc/{node}/status"))?;
    let groups = groups.lines().find(|line| line.starts_with("Gid:")).context("Gid")?.to_owned();
    ensure!(!groups.split_whitespace().any(|gid| gid == "0"), "no group of root: {groups}");
    assert_eq!(owner(&format!("/proc/{}/status", agent_pid(&status)?))?, 0);
    let dir = status["members"][0]["data_dir"].as_str().context("data_dir")?;
    for path in ["", "/member", "/member/wal", "/member/snap"] {
        assert_eq!(owner(&format!("{dir}{path}"))?, nobody, "{path}");
    }
    assert_eq!(std::fs::metadata(dir)?.mode() & 0o777, 0o700);
    let uuid = status["uuid"].as_str().context("uuid")?;
    let record = managed.root().join(format!("data/agent-records/{uuid}/n1"));
    for part in ["", "charter", "fence", "reservation"] {
        assert_eq!(owner(&record.join(part).display().to_string())?, nobody, "{part}");
    }
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "a", "1"])?;
    let output = managed.run(&["restart", "n1"])?;
    assert_eq!(output.code, 0, "{output:?}");
    ensure_safety_eq!(ctl::ok(Version::V35, &managed.endpoints(), &["get", "a"])?, "a\n1\n");
    Ok(())
}

/// The data changes owner with the node, in both directions.
#[test]
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn changing_the_user_changes_file_ownership() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(1, "")?;
    let (node, manager) = (managed.root().join("etcd-node"), managed.root().join("etcd-manager"));
    std::fs::copy(oracle::server(Kind::Ours)?, &node)?;
    std::fs::copy(oracle::manager(), &manager)?;
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(managed.root(), open)?;
    let nobody = nix::unistd::User::from_name("nobody")?
        .context("user `nobody` does not exist")?
        .uid
        .as_raw();
    for (at, (user, uid)) in [("root", 0), ("nobody", nobody), ("root", 0)].iter().enumerate() {
        managed.write_spec(&format!("[defaults]\nuser = \"{user}\"\n"))?;
        let mut apply = Command::new(&manager);
        let applied: Said =
            apply.args(["apply", "cluster.toml"]).current_dir(managed.root()).output()?.into();
        ensure!(applied.code == 0, "to {user}: {applied:?}");
        let status = managed.status()?;
        assert_eq!(owner(&format!("/proc/{}/status", pid_of(&status["members"][0])?))?, *uid);
        let key = format!("k{at}");
        ctl::ok(Version::V35, &managed.endpoints(), &["put", &key, user])?;
        let first = ctl::ok(Version::V35, &managed.endpoints(), &["get", "k0"])?;
        assert_eq!(first, "k0\nroot\n", "as {user}");
    }
    Ok(())
}

/// The user is checked before the node is stopped.
#[test]
fn unknown_user_is_rejected_before_the_node_is_stopped() -> Result<()> {
    let managed = Managed::new(1, "")?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    let pid = pid_of(&managed.status()?["members"][0])?;
    managed.write_spec("[defaults]\nuser = \"no-such-user\"\n")?;
    let output = managed.ended(&["apply", "cluster.toml"], 5)?;
    ensure!(output.contains(&phrases::change::no_such_user("no-such-user")), "{output}");
    assert_eq!(pid_of(&managed.status()?["members"][0])?, pid);
    Ok(())
}

#[test]
fn an_unknown_user_is_named_with_the_remedy() -> Result<()> {
    let managed = Managed::new(1, "[defaults]\nuser = \"no-such-user\"\n")?;
    let output = managed.run(&["apply", "cluster.toml", "--timeout", "10s"])?;
    ensure!(output.code == 1 || output.code == 3, "{output:?}");
    ensure!(output.err.contains("no-such-user"), "{output:?}");
    ensure!(output.err.contains("user"), "{output:?}");
    Ok(())
}

/// R2, R3, R9: a failed bootstrap is replaced by one with a higher epoch, also in the member
/// records.
#[test]
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn failed_bootstrap_is_replaced_at_a_higher_epoch() -> Result<()> {
    skip::unless_root()?;
    let mut managed = Managed::new(1, "")?;
    let (node, manager) = (managed.root().join("etcd-node"), managed.root().join("etcd-manager"));
    std::fs::copy(oracle::server(Kind::Ours)?, &node)?;
    std::fs::copy(oracle::manager(), &manager)?;
    // This user may not run the program.
    std::fs::set_permissions(&node, std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
    managed.write_spec("[defaults]\nuser = \"nobody\"\n")?;
    let mut apply = Command::new(manager);
    apply.args(["apply", "cluster.toml", "--timeout", "5s"]).current_dir(managed.root());
    let failed: Said = apply.output()?.into();
    ensure!(failed.code == 1 && failed.err.contains(phrases::health::CANNOT_START), "{failed:?}");
    let uuid = managed.status()?["uuid"].as_str().context("uuid")?.to_owned();
    let records = managed.root().join("data/agent-records").join(&uuid);
    let epochs = |node: &str| -> Result<(u64, u64)> {
        let record = Record::open_read_only(Arc::new(RealDisk), &records.join(node));
        let header: RecordHeader = record.read()?.context("a member record header")?;
        let fence: Fence = record.read()?.context("a fence")?;
        Ok((header.identity.epoch.get(), fence.lineage.get()))
    };
    assert_eq!(epochs("n1")?, (1, 1));
    managed.ports.push((Port::take()?, Port::take()?));
    managed.write_spec("")?;
    let output = managed.run(&["apply", "cluster.toml"])?;
    assert_eq!(output.code, 0, "{output:?}");
    for name in ["n1", "n2"] {
        assert_eq!(epochs(name)?, (2, 2), "{name}");
    }
    assert_eq!(managed.status()?["uuid"], uuid, "the cluster's identity must not change");
    Ok(())
}
