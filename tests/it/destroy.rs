//! `destroy` asks for the cluster's name, archives all data, and allows a new cluster with the same
//! name.

use anyhow::{Context, Result, ensure};

use crate::harness::{
    ctl,
    manager::{Managed, pids},
    oracle::Version,
};

#[test]
fn destroy_requires_the_name_and_allows_a_new_cluster() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let said = managed.ended(&["destroy", "--confirm", "it"], 0)?;
    ensure!(said.contains("there is no cluster to destroy"), "{said}");
    managed.ended(&["apply"], 0)?;
    let before = managed.status()?;
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "a", "old"])?;
    // Nothing changes without the correct name.
    let said = managed.ended(&["destroy"], 5)?;
    ensure!(said.contains("3 of 3 members healthy") && said.contains("--confirm NAME"), "{said}");
    managed.ended(&["destroy", "--confirm", "other"], 5)?;
    managed.ended(&["pause"], 0)?;
    let said = managed.ended(&["destroy", "--confirm", "it"], 5)?;
    ensure!(said.contains("`etcd-manager resume` first"), "{said}");
    managed.ended(&["resume"], 0)?;
    assert_eq!(pids(&managed.status()?)?, pids(&before)?);

    let said = managed.ended(&["destroy", "--confirm", "it"], 0)?;
    ensure!(said.contains("destroyed; all data is archived"), "{said}");
    let status = managed.ended(&["status", "--wide"], 0)?;
    ensure!(
        status.contains("cluster it (UUID ") && status.contains("was destroyed at"),
        "{status}"
    );
    let nodes: Vec<_> =
        managed.processes()?.into_iter().filter(|(_, line)| line.contains("etcd-node")).collect();
    ensure!(nodes.is_empty(), "{nodes:?}");
    let archives = managed.ended(&["archives", "list"], 0)?;
    assert_eq!(archives.matches("the cluster was destroyed").count(), 3, "{archives}");
    let events = managed.ended(&["events"], 0)?;
    ensure!(events.contains("destroyed the cluster"), "{events}");
    let said = managed.ended(&["destroy", "--confirm", "it"], 0)?;
    ensure!(said.contains("there is no cluster to destroy"), "{said}");
    managed.ended(&["stop"], 0)?;

    managed.ended(&["apply"], 0)?;
    let after = managed.status()?;
    for identity in ["uuid", "cluster_id"] {
        ensure!(after[identity].is_string() && after[identity] != before[identity], "{identity}");
    }
    let revision = after["spec_revision"].as_u64().context("revision")?;
    ensure!(
        Some(revision) > before["spec_revision"].as_u64(),
        "spec revisions must keep increasing: {revision}"
    );
    let found = ctl::ok(Version::V35, &managed.endpoints(), &["get", "a"])?;
    ensure!(found.trim().is_empty(), "{found}");
    Ok(())
}
