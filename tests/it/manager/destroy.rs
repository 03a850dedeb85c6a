//! `destroy` asks for the cluster's name, archives all data, and allows a new cluster with the same
//! name.

use anyhow::{Context, Result, ensure};

use crate::harness::{
    ctl, documents,
    manager::{Managed, pids},
    oracle::Version,
    phrases,
};

#[test]
fn destroy_requires_the_name_and_allows_a_new_cluster() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let output = managed.ended(&["destroy", "--confirm", "it"], 0)?;
    ensure!(output.contains(phrases::change::NOTHING_TO_DESTROY), "{output}");
    managed.ended(&["apply"], 0)?;
    let before = managed.status()?;
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "a", "old"])?;
    // Nothing changes without the correct name.
    let output = managed.ended(&["destroy"], 5)?;
    ensure!(
        output.contains(&phrases::change::members_healthy(3, 3)) && output.contains("--confirm it"),
        "{output}"
    );
    managed.ended(&["destroy", "--confirm", "other"], 5)?;
    let output = managed.ended(&["destroy", "--dry-run", "--yes"], 0)?;
    ensure!(output.contains(&phrases::change::members_healthy(3, 3)), "{output}");
    managed.ended(&["pause"], 0)?;
    managed.ended(&["destroy", "--dry-run"], 5)?;
    managed.ended(&["defrag", "--dry-run"], 5)?;
    let output = managed.ended(&["destroy", "--confirm", "it"], 5)?;
    ensure!(output.contains(phrases::change::RESUME_FIRST), "{output}");
    managed.ended(&["resume"], 0)?;
    assert_eq!(pids(&managed.status()?)?, pids(&before)?);

    managed.ended(&["destroy", "--confirm", "it"], 0)?;
    let status = managed.status()?;
    let destroyed = &status["destroyed"];
    ensure!(destroyed["cluster"] == "it" && destroyed["uuid"] == before["uuid"], "{status:#}");
    let text = managed.ended(&["status", "--wide"], 0)?;
    ensure!(text.contains(before["uuid"].as_str().context("uuid")?), "{text}");
    let nodes: Vec<_> =
        managed.processes()?.into_iter().filter(|(_, line)| line.contains("etcd-node")).collect();
    ensure!(nodes.is_empty(), "{nodes:?}");
    let archives = documents::rows(&managed.run(&["archives", "list", "--output", "json"])?, 0)?;
    let reasons: Vec<_> = archives.iter().map(|archive| archive["reason"].as_str()).collect();
    assert_eq!(reasons, [Some(phrases::storage::ARCHIVED_BY_DESTROY); 3], "{archives:#?}");
    let events = managed.ended(&["events"], 0)?;
    ensure!(events.contains(phrases::change::DESTROYED), "{events}");
    let output = managed.ended(&["destroy", "--confirm", "it"], 0)?;
    ensure!(output.contains(phrases::change::NOTHING_TO_DESTROY), "{output}");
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
