//! `etcd-node` continues as the member of a stock etcd's data directory, and `etcd-node export`
//! hands it back. Interruptions are tested in `src/node/datadir/convert/tests.rs`.

mod clusters;
mod large;
mod tools;

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use disk::{Disk, RealDisk};
use serde_json::Value;
use wire::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleListRequest, CompactionRequest, LeaseGrantRequest,
    LeaseLeasesRequest, PutRequest, RangeRequest, StatusRequest,
};

use crate::{
    harness::{
        cluster::{Cluster, Node, READY},
        ctl::Said,
        http,
        oracle::{self, Kind},
        phrases,
        safety::ensure_safety_eq,
        wait,
    },
    node::restore::run,
};

/// Everything that a member shows its clients and that a change of program must keep.
#[derive(Debug, PartialEq)]
struct Visible {
    cluster_and_member: (u64, u64),
    revision: i64,
    /// Each key with its value, revisions and lease.
    keys: Vec<String>,
    leases: Vec<i64>,
    roles: Vec<String>,
    /// The ID, peer URLs and learner flag of each member.
    members: Vec<(u64, Vec<String>, bool)>,
}

async fn visible(node: &Node) -> Result<Visible> {
    let mut api = node.api()?;
    let (key, range_end) = (vec![0].into(), vec![0].into());
    let all = api.kv.range(RangeRequest { key, range_end, ..RangeRequest::default() }).await?;
    let all = all.into_inner();
    let header = all.header.context("a header")?;
    let leases = api.lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
    let members = api.members().await?.into_iter();
    Ok(Visible {
        cluster_and_member: (header.cluster_id, header.member_id),
        revision: header.revision,
        keys: all.kvs.iter().map(|key| format!("{key:?}")).collect(),
        leases: leases.iter().map(|lease| lease.id).collect(),
        roles: api.auth.role_list(AuthRoleListRequest {}).await?.into_inner().roles,
        members: members.map(|it| (it.id, it.peer_ur_ls, it.is_learner)).collect(),
    })
}

/// Writes keys, a compaction, a lease and a role.
async fn fill(node: &Node) -> Result<()> {
    let mut api = node.api()?;
    let id = api.lease.lease_grant(LeaseGrantRequest { ttl: 3600, id: 0 }).await?.into_inner().id;
    let leased = PutRequest { key: "leased".into(), lease: id, ..PutRequest::default() };
    api.kv.put(leased).await?;
    for number in 0..25 {
        api.put(&format!("k{}", number % 10), &number.to_string()).await?;
    }
    api.kv.compact(CompactionRequest { revision: 10, physical: true }).await?;
    api.auth.role_add(AuthRoleAddRequest { name: "app".to_owned() }).await?;
    api.put("last", "v").await?;
    Ok(())
}

/// Runs an offline command on a node's directories.
fn offline(node: &Node, command: &str, more: &[&str]) -> Result<Said> {
    let mut arguments = vec![command.to_owned()];
    if !node.flag("--wal-dir").is_empty() {
        arguments.push(format!("--wal-dir={}", node.flag("--wal-dir")));
    }
    let dir = node.flag("--data-dir");
    arguments.push(if command == "inspect" { dir.to_owned() } else { format!("--data-dir={dir}") });
    arguments.extend(more.iter().map(|&flag| flag.to_owned()));
    run(oracle::server(Kind::Ours)?, &arguments)
}

#[track_caller]
fn exits(status: i32, printed: &Said) {
    assert_eq!(printed.code, status, "{printed:?}");
}

/// The identity, term, vote and last entry of an intact directory.
fn raft_state(node: &Node) -> Result<[Value; 5]> {
    let printed = offline(node, "inspect", &["--json"])?;
    exits(0, &printed);
    let report: Value = serde_json::from_str(&printed.out)?;
    let fields = ["/cluster_id", "/member_id", "/hard_state/term", "/hard_state/vote", "/last"];
    Ok(fields.map(|field| report.pointer(field).cloned().expect("inspect reports the field")))
}

fn database(node: &Node) -> PathBuf {
    node.data_dir().join("member/snap/db")
}

/// Starts a stopped node as another program, and waits until it serves.
async fn start_as(cluster: &mut Cluster, index: usize, kind: Kind) -> Result<()> {
    let node = &cluster.nodes[index];
    if kind == Kind::Ours && matches!(node.kind, Kind::Real33 | Kind::Real34) {
        // `etcdctl backup` of 3.3 leaves the previous member in the list.
        let more: &[&str] =
            if node.kind == Kind::Real33 { &["--all-members-stopped"] } else { &[] };
        exits(0, &offline(node, "convert", more)?);
    }
    cluster.nodes[index].kind = kind;
    cluster.nodes[index].start()?;
    cluster.ready().await
}

/// Starts `etcd-node`, expects it to exit with status 1, and returns the end of its log.
fn refused_start(node: &mut Node) -> Result<String> {
    let kind = std::mem::replace(&mut node.kind, Kind::Ours);
    node.start()?;
    node.kind = kind;
    let mut process = node.process.take().context("it was started")?;
    ensure!(process.wait(READY)?.code() == Some(1), "{}", process.log_tail());
    Ok(process.log_tail())
}

/// Kills a member of `from`, continues with `etcd-node`, kills that, and continues with `back`.
async fn there_and_back(from: Kind, back: Kind, version: &str) -> Result<()> {
    let mut cluster = Cluster::prepare(&[from], &["--snapshot-count=10"])?;
    let wal = cluster.nodes[0].root().join("wal");
    cluster.nodes[0].set_flag("--wal-dir", &wal.display().to_string());
    start_as(&mut cluster, 0, from).await?;
    fill(&cluster.nodes[0]).await?;
    let before = visible(&cluster.nodes[0]).await?;
    exits(3, &offline(&cluster.nodes[0], "convert", &[])?);
    cluster.nodes[0].kill();
    let original = fs::read(database(&cluster.nodes[0]))?;
    if from != back {
        ensure!(refused_start(&mut cluster.nodes[0])?.contains("`etcd-node convert --data-dir "));
    }

    start_as(&mut cluster, 0, Kind::Ours).await?;
    let node = &mut cluster.nodes[0];
    ensure_safety_eq!(visible(node).await?, before);
    ensure!(fs::read(node.data_dir().join("member/archive/db"))? == original, "the archive");
    let mut api = node.api()?;
    let reported = api.maintenance.status(StatusRequest {}).await?.into_inner().version;
    ensure!(reported.starts_with(version), "{reported}");
    await_cluster_version(node, version).await?;
    for number in 0..15 {
        api.put(&format!("ours{number}"), "v").await?;
    }
    let (before, hash) = (visible(node).await?, api.hash_kv(0).await?);
    exits(3, &offline(node, "export", &[])?);
    node.kill();
    let state = raft_state(node)?;
    exits(6, &offline(node, "export", &["--for-etcd=3.4"])?);
    for _ in 0..2 {
        exits(0, &offline(node, "export", &["--for-etcd", version])?);
        assert_eq!(raft_state(node)?, state);
    }

    start_as(&mut cluster, 0, back).await?;
    let mut api = cluster.nodes[0].api()?;
    ensure_safety_eq!((visible(&cluster.nodes[0]).await?, api.hash_kv(0).await?), (before, hash));
    api.put("stock", "again").await?;
    let before = visible(&cluster.nodes[0]).await?;
    cluster.nodes[0].stop()?;
    exits(0, &offline(&cluster.nodes[0], "convert", &[])?);
    start_as(&mut cluster, 0, Kind::Ours).await?;
    ensure_safety_eq!(visible(&cluster.nodes[0]).await?, before);
    Ok(())
}

async fn await_cluster_version(node: &Node, version: &str) -> Result<()> {
    wait::until(READY, "the cluster has the version", || async {
        let body = http::request("GET", &node.url(), "/version")?.body;
        ensure!(body.contains(&format!(r#""etcdcluster":"{version}.0""#)), "{body}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_member_of_3_3_continues_and_is_exported_for_3_5() -> Result<()> {
    there_and_back(Kind::Real33, Kind::Real35, "3.5").await
}

#[tokio::test]
async fn a_member_of_3_4_continues_and_is_exported_for_3_5() -> Result<()> {
    there_and_back(Kind::Real34, Kind::Real35, "3.5").await
}

#[tokio::test]
async fn a_member_of_3_5_goes_there_and_back() -> Result<()> {
    there_and_back(Kind::Real35, Kind::Real35, "3.5").await
}

#[tokio::test]
async fn a_member_of_3_6_goes_there_and_back() -> Result<()> {
    there_and_back(Kind::Real36, Kind::Real36, "3.6").await
}

#[tokio::test]
async fn a_member_of_3_7_goes_there_and_back() -> Result<()> {
    there_and_back(Kind::Real37, Kind::Real37, "3.7").await
}

#[tokio::test]
async fn a_database_that_would_outgrow_its_quota_is_not_converted() -> Result<()> {
    const QUOTA: &str = "--quota-backend-bytes=16384";
    let mut cluster = Cluster::start(Kind::Real35, 1, &[]).await?;
    let node = &mut cluster.nodes[0];
    node.stop()?;
    // An almost empty store is larger than stock etcd's database without its preallocated end.
    let used = bolt::Reader::open(&RealDisk, &database(node))?.bytes();
    fs::OpenOptions::new().write(true).open(database(node))?.set_len(used)?;
    node.set_flag("--quota-backend-bytes", "16384");
    exits(5, &offline(node, "convert", &[QUOTA])?);
    exits(2, &offline(node, "convert", &["--quota-backend-bytes=lots"])?);
    ensure!(refused_start(node)?.contains("quota-backend-bytes"));
    node.set_flag("--quota-backend-bytes", "80000000");
    start_as(&mut cluster, 0, Kind::Real35).await?;
    cluster.nodes[0].api()?.put("stock", "v").await?;
    cluster.nodes[0].stop()?;
    start_as(&mut cluster, 0, Kind::Ours).await?;
    cluster.nodes[0].api()?.put("ours", "v").await?;
    Ok(())
}

#[tokio::test]
async fn an_export_can_be_the_first_step_of_an_upgrade() -> Result<()> {
    for (version, next, kind) in [("3.5", "3.6", Kind::Real36), ("3.6", "3.7", Kind::Real37)] {
        // The log starts with v2 entries, which 3.7 cannot decode.
        let mut cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
        fill(&cluster.nodes[0]).await?;
        cluster.nodes[0].stop()?;
        cluster.nodes[0].set_flag("--etcd-version", version);
        start_as(&mut cluster, 0, Kind::Ours).await?;
        let node = &mut cluster.nodes[0];
        await_cluster_version(node, version).await?;
        let before = visible(node).await?;
        node.stop()?;
        exits(0, &offline(node, "export", &["--for-etcd", next])?);
        node.drop_flag("--etcd-version");
        start_as(&mut cluster, 0, kind).await?;
        ensure_safety_eq!(visible(&cluster.nodes[0]).await?, before);
    }
    Ok(())
}

#[tokio::test]
async fn a_start_below_the_cluster_version_leaves_the_directory_to_stock_etcd() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real37, 1, &[]).await?;
    let node = &mut cluster.nodes[0];
    await_cluster_version(node, "3.7").await?;
    node.stop()?;
    let original = fs::read(database(node))?;
    node.set_flag("--etcd-version", "3.6");
    let log = refused_start(node)?;
    ensure!(log.contains("invalid downgrade"), "{log}");
    ensure!(fs::read(database(node))? == original, "the database changed");
    Ok(())
}

#[tokio::test]
async fn a_start_on_the_directory_of_a_running_etcd_is_refused() -> Result<()> {
    for kind in [Kind::Real33, Kind::Real37] {
        let mut cluster = Cluster::start(kind, 1, &[]).await?;
        let (second, dir) = (cluster.reserve(Kind::Ours)?, cluster.nodes[0].data_dir());
        cluster.nodes[second].set_flag("--data-dir", &dir.display().to_string());
        let log = refused_start(&mut cluster.nodes[second])?;
        ensure!(log.contains(phrases::node::IN_USE), "{log}");
        ensure!(fs::read_dir(dir.join("member"))?.count() == 2, "files were created");
        cluster.nodes[0].api()?.put("still", "serving").await?;
    }
    Ok(())
}

/// Restarts the only member as `kind` and writes to it. Returns its database from before.
async fn outdated_database(cluster: &mut Cluster, kind: Kind) -> Result<Vec<u8>> {
    cluster.nodes[0].stop()?;
    let outdated = fs::read(database(&cluster.nodes[0]))?;
    start_as(cluster, 0, kind).await?;
    fill(&cluster.nodes[0]).await?;
    Ok(outdated)
}

#[tokio::test]
async fn a_snapshot_that_stock_etcd_had_received_but_not_installed_is_used() -> Result<()> {
    for kind in [Kind::Real34, Kind::Real37] {
        let mut cluster = Cluster::start(kind, 1, &["--snapshot-count=10"]).await?;
        let outdated = outdated_database(&mut cluster, kind).await?;
        let node = &mut cluster.nodes[0];
        let before = visible(node).await?;
        node.stop()?;
        let report: Value = serde_json::from_str(&offline(node, "inspect", &["--json"])?.out)?;
        let index = report["start"]["index"].as_u64().context("a snapshot")?;
        let received = database(node).with_file_name(format!("{index:016x}.snap.db"));
        RealDisk.rename(&database(node), &received)?;
        disk::replace(&RealDisk, &database(node), &outdated)?;
        start_as(&mut cluster, 0, Kind::Ours).await?;
        ensure_safety_eq!(visible(&cluster.nodes[0]).await?, before);
    }
    Ok(())
}

/// Covers safety rule R17 (docs/internals/invariants.md).
#[tokio::test]
async fn an_archived_database_that_is_copied_back_loses_no_write_r17() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real35, 1, &["--snapshot-count=10"]).await?;
    let archived = outdated_database(&mut cluster, Kind::Ours).await?;
    let node = &mut cluster.nodes[0];
    let before = visible(node).await?;
    node.stop()?;
    let stock_fails = |node: &mut Node| -> Result<()> {
        node.kind = Kind::Real35;
        node.start()?;
        let mut process = node.process.take().context("it was started")?;
        ensure!(!process.wait(READY)?.success(), "{}", process.log_tail());
        Ok(())
    };
    stock_fails(node)?;
    disk::replace(&RealDisk, &database(node), &archived)?;
    stock_fails(node)?;
    let log = refused_start(node)?;
    ensure!(log.contains("member/snap/db is stale"), "{log}");
    exits(4, &offline(node, "export", &[])?);

    // The error advises this.
    fs::remove_file(database(node))?;
    start_as(&mut cluster, 0, Kind::Ours).await?;
    ensure_safety_eq!(visible(&cluster.nodes[0]).await?, before);
    Ok(())
}
