//! `migrate` from a source that was restored from a snapshot, and its checks around the cut-over.

use anyhow::{Result, ensure};
use wire::etcdserverpb::LeaseRevokeRequest;

use super::{OPEN, assert_migrated, connect, is_closed, lease, migrate};
use crate::harness::{
    cluster::Cluster,
    ctl,
    manager::Managed,
    oracle::{self, Kind, Version},
    safety::ensure_safety,
};

/// Restores the only member from `old.db` into a new directory. The cluster keeps its ID.
async fn restore(source: &mut Cluster, directory: &str, options: &str) -> Result<()> {
    let node = &mut source.nodes[0];
    node.kill();
    let (root, peer) = (node.root().display().to_string(), node.peer_url());
    let etcdutl = oracle::tool(Version::V35, "etcdutl")?;
    let command = format!(
        "{} snapshot restore {root}/old.db --data-dir {root}/{directory} --name m0 --initial-cluster m0={peer} --initial-advertise-peer-urls {peer} --initial-cluster-token it {options}",
        etcdutl.display()
    );
    ctl::shell(Version::V35, "", &command)?;
    node.set_flag("--data-dir", &format!("{root}/{directory}"));
    node.start()?;
    source.ready().await
}

async fn revoke(source: &Cluster, id: i64) -> Result<()> {
    source.nodes[0].api()?.lease.lease_revoke(LeaseRevokeRequest { id }).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_source_is_copied_again_and_a_late_deletion_is_reported() -> Result<()> {
    let (mut source, target) = (Cluster::start(Kind::Real35, 1, &[]).await?, Managed::new(1, "")?);
    let url = source.endpoints();
    let old = connect(&url)?;
    // These fill the first batch of the comparison.
    for number in 0..5_u8 {
        old.put(format!("a{number}"), vec![number; 1 << 20]).await?;
    }
    for key in ["x", "y"] {
        old.put(key, "old").await?;
    }
    let snapshot = source.nodes[0].root().join("old.db").display().to_string();
    ctl::ok(Version::V35, &url, &["snapshot", "save", &snapshot])?;
    old.put("x", "rolled back").await?;
    old.put("z", "1").await?;
    migrate(&target, &url, "", 6)?;

    // The two histories have the same keys, and the same write at the verified revision.
    restore(&mut source, "plain", "").await?;
    let old = connect(&url)?;
    for (key, value) in [("y", "acknowledged"), ("z", "1"), ("z", "2")] {
        old.put(key, value).await?;
    }
    ensure!(migrate(&target, &url, OPEN, 1)?.has("resumed"));
    ensure_safety!(is_closed(&target).await?, "the new cluster serves before the cut-over");

    restore(&mut source, "bumped", "--bump-revision 1000 --mark-compacted").await?;
    let old = connect(&url)?;
    assert_eq!(migrate(&target, &url, "", 6)?.last("verified")["keys"], 7);
    lease(&source, 1, 600, "leased").await?;
    lease(&source, 2, 600, "").await?;
    ensure!(!migrate(&target, &url, OPEN, 0)?.has("snapshot"));
    assert_migrated(&old, &connect(&target.urls()[0])?).await?;

    // A repeated command only checks the source again.
    revoke(&source, 1).await?;
    migrate(&target, &url, OPEN, 0)?;
    old.delete("x").await?;
    revoke(&source, 2).await?;
    assert_eq!(migrate(&target, &url, OPEN, 1)?.last("result")["opened"], true);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn soak_a_source_that_the_manager_restored_is_migrated() -> Result<()> {
    let binary = format!("[defaults]\nbinary = \"{}\"\n", oracle::server(Kind::Real35)?.display());
    for extra in [binary.as_str(), ""] {
        let (source, target) = (Managed::new(1, extra)?, Managed::new(1, "")?);
        let (url, snapshot) = (source.endpoints(), source.root().join("old.db"));
        let snapshot = snapshot.display().to_string();
        source.ended(&["apply"], 0)?;
        connect(&url)?.put("a", "1").await?;
        ctl::ok(Version::V35, &url, &["snapshot", "save", &snapshot])?;
        source.ended(
            &["restore", "--from-snapshot", &snapshot, "--no-backup", "--confirm", "it"],
            0,
        )?;
        migrate(&target, &url, "", 6)?;
        connect(&url)?.put("b", "2").await?;
        ensure!(!migrate(&target, &url, OPEN, 0)?.has("snapshot"));
        assert_migrated(&connect(&url)?, &connect(&target.urls()[0])?).await?;
    }
    Ok(())
}
