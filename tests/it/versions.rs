//! The reference versions that the differential tests do not cover: the manager runs each, and its `etcdctl` works with
//! `etcd-node`.

use anyhow::{Context, Result, ensure};

use crate::harness::{
    cluster::Cluster,
    ctl,
    manager::Managed,
    oracle::{self, Kind, Version},
};

fn forms_and_restarts(kind: Kind) -> Result<()> {
    let version = kind.version().context("a stock version")?;
    let spec = format!("[defaults]\nbinary = \"{}\"\n", oracle::server(kind)?.display());
    let managed = Managed::new(3, &spec)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    ctl::ok(version, &managed.endpoints(), &["put", "key", "value"])?;
    managed.ended(&["restart", "n1"], 0)?;

    let status = managed.status()?;
    let members = status["members"].as_array().context("members")?;
    assert_eq!(members.len(), 3);
    for member in members {
        ensure!(member["version"] == version.number() && member["health"] == "healthy", "{member}");
    }
    assert_eq!(ctl::ok(version, &managed.urls()[0], &["get", "key"])?, "key\nvalue\n");
    Ok(())
}

#[test]
fn the_manager_runs_etcd_3_3() -> Result<()> {
    forms_and_restarts(Kind::Real33)
}

#[test]
fn the_manager_runs_etcd_3_6() -> Result<()> {
    forms_and_restarts(Kind::Real36)
}

#[test]
fn the_manager_runs_etcd_3_7() -> Result<()> {
    forms_and_restarts(Kind::Real37)
}

#[tokio::test]
async fn oldest_and_newest_etcdctl_print_the_same_for_etcd_node_and_3_5() -> Result<()> {
    const COMMANDS: [&[&str]; 8] = [
        &["put", "a", "1"],
        &["put", "a", "2", "--prev-kv"],
        &["put", "b", "3"],
        &["get", "", "--prefix"],
        &["get", "a", "--rev", "2"],
        &["get", "a", "--rev", "1000"],
        &["lease", "list"],
        &["del", "", "--prefix", "--prev-kv"],
    ];
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    let real = Cluster::start(Kind::Real35, 1, &[]).await?;
    for version in [Version::V37, Version::V36, Version::V33] {
        for command in COMMANDS {
            let output = |cluster: &Cluster| {
                ctl::run(version, &cluster.nodes[0].url(), command).map(|it| (it.code, it.out))
            };
            let expected = output(&real)?;
            assert_eq!(expected.0 == 0, !command.contains(&"1000"), "{version:?} {command:?}");
            assert_eq!(output(&ours)?, expected, "{version:?} {command:?}");
        }
    }
    Ok(())
}
