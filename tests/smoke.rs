//! The main job from start to end, on three real nodes with TLS and authentication. It needs neither
//! root nor stock etcd. It is a program of its own, so that `scripts/test --quick` need not compile
//! the other system tests.
#![expect(clippy::tests_outside_test_module, reason = "this program contains only tests")]

#[path = "it/harness"]
#[expect(dead_code, reason = "the other system tests use the rest")]
mod harness {
    pub(crate) mod choices;
    pub(crate) mod ctl;
    pub(crate) mod logs;
    pub(crate) mod manager;
    pub(crate) mod oracle;
    pub(crate) mod panics;
    pub(crate) mod ports;
    pub(crate) mod safety;
    pub(crate) mod wait;

    pub(crate) fn note(line: &str) {
        eprintln!("{line}");
    }
}

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use harness::{
    manager::{Managed, kill_all, pids},
    note,
    safety::ensure_safety_eq,
    wait,
};

const SOON: Duration = Duration::from_secs(60);
const SETTINGS: &str = r#"
etcd-version = "3.7"
[tls]
mode = "managed"
renew = true
restrict-peers = true
[backup]
to = "backups"
[auth]
enabled = true
[[user]]
name = "admin"
roles = ["root"]
"#;

#[test]
fn a_cluster_keeps_its_data_through_a_crash_a_replacement_a_restore_and_a_recovery() -> Result<()> {
    let cluster = Managed::new(3, SETTINGS)?;
    for command in ["pki init", "pki issue 127.0.0.1", "pki issue admin --for operator", "apply"] {
        run(&cluster, command)?;
    }
    run(&cluster, "ctl put a 1")?;
    let formed = converged_with(&cluster, &["a", "1"])?;

    crash_first_node(&cluster, &formed)?;
    converged_with(&cluster, &["a", "1"])?;

    run(&cluster, "member replace n2 --yes")?;
    let replaced = converged_with(&cluster, &["a", "1"])?;
    assert_ne!(replaced["members"][1]["id"], formed["members"][1]["id"]);
    assert_eq!(replaced["cluster_id"], formed["cluster_id"]);

    run(&cluster, "ctl put b 2")?;
    let backup = verified_backup(&cluster)?;
    run(&cluster, "ctl del a")?;
    run(&cluster, "ctl put b mistake")?;
    run(&cluster, &format!("restore --id {backup} --confirm it"))?;
    run(&cluster, "ctl put c 3")?;
    let restored = converged_with(&cluster, &["a", "1", "b", "2", "c", "3"])?;

    lose_two_disks(&cluster)?;
    run(&cluster, "recover --lost n2,n3 --yes --accept-loss 10000")?;
    run(&cluster, "ctl put d 4")?;
    let recovered = converged_with(&cluster, &["a", "1", "b", "2", "c", "3", "d", "4"])?;
    assert_ne!(recovered["cluster_id"], restored["cluster_id"]);
    Ok(())
}

/// Runs a command that must succeed, and returns its standard output.
fn run(cluster: &Managed, command: &str) -> Result<String> {
    note(&format!("etcd-manager {command}"));
    let output = cluster.run(&command.split(' ').collect::<Vec<_>>())?;
    ensure!(output.code == 0, "{command}: {output:?}");
    Ok(output.out)
}

/// Waits for three healthy voters, and checks that each has exactly these keys and values. Returns
/// the status.
fn converged_with(cluster: &Managed, expected: &[&str]) -> Result<Value> {
    let status = wait::until_blocking(SOON, "the cluster has converged", || {
        let status = cluster.status()?;
        ensure!(status["converged"] == true && status["quorum"]["healthy"] == 3, "{status:#}");
        Ok(status)
    })?;
    for (port, _) in &cluster.ports {
        let url = format!("https://127.0.0.1:{}", port.number());
        let found = run(cluster, &format!("ctl --endpoints {url} get a z"))?;
        ensure_safety_eq!(found.lines().collect::<Vec<_>>(), expected, "{url}");
    }
    Ok(status)
}

fn crash_first_node(cluster: &Managed, status: &Value) -> Result<()> {
    let killed = pids(status)?[0];
    kill_all(&[(killed.try_into()?, String::new())]);
    wait::until_blocking(SOON, "the agent has restarted the node", || {
        ensure!(pids(&cluster.status()?)?[0] != killed, "it has the same PID");
        Ok(())
    })
}

/// Takes a backup of the two keys, and returns its ID.
fn verified_backup(cluster: &Managed) -> Result<String> {
    run(cluster, "backup create")?;
    let backups: Vec<Value> = serde_json::from_str(&run(cluster, "backup list --output json")?)?;
    let backup = backups.iter().find(|it| it["keys"] == 2 && it["verification_level"] == "full");
    let id = backup.and_then(|it| it["id"].as_str());
    id.map(str::to_owned).with_context(|| format!("no verified backup in {backups:#?}"))
}

#[expect(clippy::disallowed_methods, reason = "simulates lost disks")]
fn lose_two_disks(cluster: &Managed) -> Result<()> {
    run(cluster, "stop n2 n3")?;
    for node in ["n2", "n3"] {
        fs::remove_dir_all(cluster.root().join("data").join(node))?;
    }
    Ok(())
}
