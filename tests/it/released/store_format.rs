//! A member with large values can return to a released build: after a failed upgrade, and after a
//! change to store format 2 and back. A release's store of format 2 is read completely.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use backend::{Format, format_of};
use disk::RealDisk;
use serde_json::Value;
use wire::etcdserverpb::{DefragmentRequest, StatusRequest};

use crate::{
    harness::{
        cluster::{Cluster, Node},
        grow::MemberKind,
        hosts::copy_dir,
        oracle::Kind,
        release::Release,
        safety::ensure_safety_eq,
    },
    node::restore,
};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/testdata");

async fn fill(node: &Node) -> Result<()> {
    let mut api = node.api()?;
    for number in 0..60 {
        api.put(&format!("k{number}"), &format!("{number:03}").repeat(3000)).await?;
    }
    Ok(())
}

async fn hash(node: &Node) -> Result<(u32, i64)> {
    let mut api = node.api()?;
    api.get("k0").await?;
    Ok(api.hash_kv(0).await?)
}

async fn defragmented_bytes(node: &Node) -> Result<i64> {
    let mut api = node.api()?;
    api.maintenance.defragment(DefragmentRequest {}).await?;
    Ok(api.maintenance.status(StatusRequest {}).await?.into_inner().db_size)
}

fn restart(node: &mut Node, format: Option<&str>) -> Result<()> {
    node.stop()?;
    node.release = None;
    node.start_in(format.map(|it| ("EM_STORE_FORMAT".to_owned(), it.to_owned())).as_slice())
}

async fn roll_back(cluster: &mut Cluster, index: usize) -> Result<()> {
    let node = &mut cluster.nodes[index];
    let before = hash(node).await?;
    node.stop()?;
    node.release = Some(Release::Third);
    node.start()?;
    cluster.ready().await?;
    let node = &cluster.nodes[index];
    ensure!(hash(node).await? == before);
    ensure!(!node.data_dir().join("member/kv/state.redb.damaged-1").exists());
    Ok(())
}

async fn released_member() -> Result<Cluster> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &["--snapshot-count=10"])?;
    cluster.nodes[0].release = Some(Release::Third);
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    fill(&cluster.nodes[0]).await?;
    Ok(cluster)
}

#[tokio::test]
async fn the_golden_store_of_format_2_keeps_its_values_and_its_hash() -> Result<()> {
    for release in Release::stable() {
        let golden = Path::new(GOLDEN).join(release.commit()).join("store");
        check_golden_store(&golden).await.map_err(|error| error.context(release.commit()))?;
    }
    Ok(())
}

async fn check_golden_store(golden: &Path) -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &[])?;
    let member = cluster.nodes[0].data_dir().join("member");
    copy_dir(&golden.join("member"), &member)?;
    assert_eq!(format_of(&RealDisk, &member.join("kv/state.redb")), Some(Format::V2));
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    let mut api = cluster.nodes[0].api()?;
    for (key, count) in [("small", 10), ("medium", 200), ("large", 3000)] {
        let expected: String = (0..count).map(|number| format!("{number:04} ")).collect();
        let found = api.get(key).await?.kvs.pop().unwrap_or_default().value;
        ensure_safety_eq!(found, expected, "{key}");
    }
    // The hash also covers the deleted value.
    let recorded: Value = serde_json::from_slice(&fs::read(golden.join("hashkv.json"))?)?;
    ensure_safety_eq!(api.hash_kv(0).await?.0, recorded[0]["HashKV"]["hash"]);
    ensure!(!member.join("kv/state.redb.damaged-1").exists(), "the store was rebuilt from the log");
    Ok(())
}

#[tokio::test]
async fn a_store_changes_its_format_only_on_request() -> Result<()> {
    let mut cluster = released_member().await?;
    restart(&mut cluster.nodes[0], None)?;
    cluster.ready().await?;
    fill(&cluster.nodes[0]).await?;
    let bytes = defragmented_bytes(&cluster.nodes[0]).await?;
    roll_back(&mut cluster, 0).await?;
    let before = hash(&cluster.nodes[0]).await?;

    restart(&mut cluster.nodes[0], Some("2"))?;
    cluster.ready().await?;
    ensure!(defragmented_bytes(&cluster.nodes[0]).await? < bytes * 2 / 3);
    ensure!(hash(&cluster.nodes[0]).await? == before);

    restart(&mut cluster.nodes[0], Some("1"))?;
    cluster.ready().await?;
    ensure!(hash(&cluster.nodes[0]).await? == before);
    roll_back(&mut cluster, 0).await
}

#[tokio::test]
async fn soak_a_member_that_joins_during_an_upgrade_can_be_rolled_back() -> Result<()> {
    for is_leader_upgraded in [false, true] {
        let mut cluster = released_member().await?;
        // After a restart, the leader has no entries from before its snapshot.
        cluster.nodes[0].stop()?;
        cluster.nodes[0].release = (!is_leader_upgraded).then_some(Release::Third);
        cluster.nodes[0].start()?;
        cluster.ready().await?;
        let new = cluster.reserve(Kind::Ours)?;
        cluster.join(0, new, MemberKind::Voter).await?;
        cluster.ready().await?;
        ensure!(cluster.nodes[new].snapshots_received()? > 0);
        roll_back(&mut cluster, new).await?;
    }
    Ok(())
}

#[tokio::test]
async fn soak_a_restore_can_keep_the_format_of_the_member_that_it_replaces() -> Result<()> {
    let mut cluster = released_member().await?;
    let node = &mut cluster.nodes[0];
    node.stop()?;
    let mut new = Cluster::start(Kind::Ours, 1, &[]).await?;
    new.nodes[0].kill();
    for (like, expected) in
        [(new.nodes[0].data_dir(), Format::V2), (node.root().join("lost"), Format::V1)]
    {
        let dir = node.root().join(format!("restored-{expected}"));
        let mut arguments = restore::flags(node, &dir);
        arguments.push(format!("--store-format-of={}", like.display()));
        arguments.push(node.data_dir().display().to_string());
        let output = restore::ours(&arguments)?;
        ensure!(output.code == 0, "{output:?}");
        ensure!(format_of(&RealDisk, &dir.join("member/kv/state.redb")) == Some(expected));
    }
    Ok(())
}
