//! The current manager with a released `etcd-node`, as after a rollback of that program alone.

use std::fs;

use anyhow::{Result, ensure};

use crate::harness::{
    ctl,
    manager::Managed,
    oracle::{self, Version},
    release,
};

#[test]
fn soak_a_restore_works_with_the_latest_release_of_the_node() -> Result<()> {
    let managed = Managed::new(1, "")?;
    let manager = managed.root().join("etcd-manager");
    fs::copy(oracle::manager(), &manager)?;
    fs::copy(release::program("etcd-node")?, managed.root().join("etcd-node"))?;
    let run = |arguments: &[&str]| {
        let output = managed.run_program(&manager, arguments, &[])?;
        ensure!(output.code == 0, "{arguments:?}: {output:?}");
        Ok(())
    };
    let etcdctl = |arguments: &[&str]| ctl::ok(Version::V35, &managed.endpoints(), arguments);
    run(&["apply"])?;
    etcdctl(&["put", "key", "saved"])?;
    etcdctl(&["snapshot", "save", &managed.root().join("saved.db").to_string_lossy()])?;
    etcdctl(&["del", "key"])?;
    run(&["restore", "--from-snapshot", "saved.db", "--confirm", "it"])?;
    ensure!(etcdctl(&["get", "key", "--print-value-only"])?.trim() == "saved");
    Ok(())
}
