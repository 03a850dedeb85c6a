//! Starts `etcd-node` on the directories that the stock tools create.

use anyhow::{Result, ensure};

use super::{Visible, await_cluster_version, exits, fill, offline, start_as, visible};
use crate::{
    harness::{
        cluster::Cluster,
        ctl,
        oracle::{self, Kind, Version},
    },
    node::restore::{flags, ours, run},
};

/// Saves a snapshot of a new member of `kind`, and returns the stopped member, its content and
/// the file.
async fn snapshot_of(kind: Kind) -> Result<(Cluster, Visible, String)> {
    let mut old = Cluster::start(kind, 1, &[]).await?;
    let node = &mut old.nodes[0];
    fill(node).await?;
    let (before, file) = (visible(node).await?, node.root().join("saved.db").display().to_string());
    ctl::ok(Version::V35, &node.url(), &["snapshot", "save", &file])?;
    node.kill();
    Ok((old, before, file))
}

#[tokio::test]
async fn a_directory_from_snapshot_restore_is_served_and_can_be_exported() -> Result<()> {
    for (kind, tool, (back, version)) in [
        (Kind::Real33, (Version::V33, "etcdctl"), (Kind::Real36, "3.5")),
        (Kind::Real35, (Version::V35, "etcdutl"), (Kind::Real35, "3.5")),
        (Kind::Real37, (Version::V37, "etcdutl"), (Kind::Real37, "3.7")),
    ] {
        let (_old, before, file) = snapshot_of(kind).await?;
        let mut new = Cluster::prepare(&[Kind::Ours], &[])?;
        let command = vec!["snapshot".to_owned(), "restore".to_owned(), file];
        let arguments = [command, flags(&new.nodes[0], &new.nodes[0].data_dir())].concat();
        exits(0, &run(oracle::tool(tool.0, tool.1)?, &arguments)?);
        if kind == Kind::Real33 {
            exits(0, &offline(&new.nodes[0], "convert", &[])?);
        }
        start_as(&mut new, 0, Kind::Ours).await?;
        let node = &mut new.nodes[0];
        let after = visible(node).await?;
        assert_eq!((&after.keys, &after.leases), (&before.keys, &before.leases), "{kind:?}");
        ensure!(after.members.len() == 1 && after.members[0].1 == [node.peer_url()], "{after:?}");
        await_cluster_version(node, version).await?;
        node.stop()?;

        // The tool of 3.3 leaves the old member in the database, where 3.6 would find it.
        exits(0, &offline(node, "export", &[])?);
        start_as(&mut new, 0, back).await?;
        assert_eq!(visible(&new.nodes[0]).await?, after, "{kind:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_directory_from_etcdctl_backup_is_served_as_a_forced_cluster() -> Result<()> {
    let cases =
        [(Kind::Real33, Version::V33), (Kind::Real34, Version::V34), (Kind::Real35, Version::V35)];
    for ((kind, version), count) in cases.into_iter().flat_map(|it| [(it, "10"), (it, "1000")]) {
        let mut cluster = Cluster::prepare(&[kind], &[&format!("--snapshot-count={count}")])?;
        // The forced member gets this URL too.
        cluster.nodes[0].set_flag("--initial-advertise-peer-urls", "http://localhost:2380");
        cluster.nodes[0].set_flag("--initial-cluster", "m0=http://localhost:2380");
        start_as(&mut cluster, 0, kind).await?;
        let node = &mut cluster.nodes[0];
        fill(node).await?;
        let before = visible(node).await?;
        node.stop()?;
        let backup = node.root().join("backup").display().to_string();
        let from = format!("--data-dir={}", node.data_dir().display());
        ctl::save_dir(version, &["backup", "--with-v3", &from, "--backup-dir", &backup])?;
        node.set_flag("--data-dir", &backup);
        node.set_flag("--force-new-cluster", "true");
        start_as(&mut cluster, 0, Kind::Ours).await?;
        let after = visible(&cluster.nodes[0]).await?;
        assert_eq!((&after.keys, &after.roles), (&before.keys, &before.roles), "{kind:?} {count}");
        assert_eq!(after.members.len(), 1, "{kind:?} {count}");
        assert_eq!(cluster.nodes[0].api()?.put("k", "v").await?, before.revision + 1);
    }
    Ok(())
}

#[tokio::test]
async fn a_restore_records_the_chosen_version_whatever_the_backup_had() -> Result<()> {
    let (_old, before, file) = snapshot_of(Kind::Real36).await?;
    for version in ["3.5", "3.7"] {
        let mut new = Cluster::prepare(&[Kind::Ours], &[])?;
        let more = vec![format!("--etcd-version={version}"), file.clone()];
        exits(0, &ours(&[flags(&new.nodes[0], &new.nodes[0].data_dir()), more].concat())?);
        start_as(&mut new, 0, Kind::Ours).await?;
        await_cluster_version(&new.nodes[0], version).await?;
        assert_eq!(visible(&new.nodes[0]).await?.keys, before.keys);
    }
    Ok(())
}
