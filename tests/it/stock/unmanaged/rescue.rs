//! `rescue` on the files of a real member, and the commands that it prints.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use disk::RealDisk;
use serde_json::Value;

use super::Shell;
use crate::harness::{
    cluster::{Cluster, READY},
    damage::{BLOCK, mixed},
    oracle::Kind,
    phrases::recovery::{WRITES_BEHIND_GAP, WRITES_MERGED},
    safety::{ensure_safety, ensure_safety_eq},
    wait,
};

const RESCUE: &str = "etcd-manager rescue $DATA";
const READ: &str = "etcdctl get / --prefix | cksum; etcdctl user list; etcdctl lease list";
const FILES: &str = "find $DATA -type f | sort | xargs cksum";
const ENABLE_AUTH: &str =
    "etcdctl user add root:secret; etcdctl role add root; etcdctl user grant-role root root
etcdctl role add app; etcdctl role grant-permission app --prefix readwrite /app/
etcdctl user grant-role ann app; etcdctl auth enable";

async fn write(cluster: &Cluster, round: usize) -> Result<i64> {
    let (mut api, mut revision) = (cluster.nodes[0].api()?, 0);
    for number in round * 50..round * 50 + 80 {
        let value = format!("{round}.{number} ").repeat(1 + number % 7 * 150);
        revision = api.put(&format!("/key/{number}"), &value).await?;
    }
    Ok(revision)
}

/// Runs the commands of a report, and returns the content of the restored member.
fn restore(cluster: &mut Cluster, shell: &Shell, report: &Value) -> Result<String> {
    let commands = report["commands"].as_array().context("no commands")?;
    let commands: Vec<_> = commands.iter().filter_map(Value::as_str).collect();
    shell.run(0, &format!("{}\nrm -r $DATA; mv *.restored $DATA", commands.join("\n")))?;
    start(cluster, shell)?;
    shell.run(0, READ)
}

/// Waits as the shell's user, because authentication may be enabled.
fn start(cluster: &mut Cluster, shell: &Shell) -> Result<()> {
    cluster.nodes[0].start()?;
    wait::until_blocking(READY, "the member answers a read", || shell.run(0, "etcdctl get /held"))
        .map(drop)
}

async fn rescues(kind: Kind) -> Result<()> {
    let mut cluster = Cluster::start(kind, 1, &["--snapshot-count=40"]).await?;
    let (mut shell, dir) = (Shell::new(&cluster)?, cluster.nodes[0].data_dir());
    shell.variables.extend([("DATA", dir.display().to_string()), ("ETCDCTL_API", "3".to_owned())]);
    write(&cluster, 0).await?;
    let expected = shell.run(0, READ)?;
    shell.run(5, RESCUE)?;
    shell.run(5, &format!("{RESCUE}/member/snap/db"))?;

    // The first log reaches back to the empty cluster, so it suffices.
    cluster.nodes[0].kill();
    shell.run(0, "rm -f $DATA/member/snap/db $DATA/member/kv/state.redb")?;
    let report = shell.json(0, &format!("{RESCUE} --to first.db"))?;
    ensure_safety_eq!(restore(&mut cluster, &shell, &report)?, expected);

    shell.run(0, "etcdctl del /key/1 --prefix")?;
    let revision = write(&cluster, 1).await?;
    shell.run(0, &format!("etcdctl compaction --physical {}", revision - 20))?;
    let database = dir.join("member/snap/db");
    let old = fs::read(&database)?;
    shell.run(0, "etcdctl user add ann:secret; etcdctl del /key/2 --prefix; etcdctl put /leased x --lease $(etcdctl lease grant 900 | cut -d' ' -f2)")?;
    write(&cluster, 2).await?;
    let expected = shell.run(0, READ)?;
    cluster.nodes[0].stop()?;
    let report = if kind == Kind::Ours {
        shell.json(0, &format!("rm $DATA/member/wal/*; {RESCUE} --to last.db"))?
    } else {
        damage_database(&shell, &database, &old)?
    };
    ensure_safety_eq!(restore(&mut cluster, &shell, &report)?, expected);
    merges(&mut cluster, &mut shell)
}

/// Leaves an old database, and a log with a bad block that is followed by a refused write.
fn merges(cluster: &mut Cluster, shell: &mut Shell) -> Result<()> {
    let file = if cluster.nodes[0].kind == Kind::Ours { "kv/state.redb" } else { "snap/db" };
    shell.run(0, ENABLE_AUTH)?;
    cluster.nodes[0].stop()?;
    shell.run(0, &format!("cp $DATA/member/{file} morning"))?;
    shell.variables.insert("ETCDCTL_USER", "root:secret".to_owned());
    start(cluster, shell)?;
    shell.run(0, "etcdctl put /held before")?;
    shell.run(0, "etcdctl put /held in-the-gap; etcdctl put /held after; etcdctl put /held true; etcdctl del /key/3 --prefix")?;
    shell.run(0, "ETCDCTL_USER=ann:secret etcdctl put /app/own permitted")?;
    shell.run(1, "ETCDCTL_USER=ann:secret etcdctl put /held refused")?;
    let expected = shell.run(0, READ)?;
    cluster.nodes[0].kill();
    shell.run(0, &format!("cp morning $DATA/member/{file}; LC_ALL=C sed -i s/in-the-gap/IN-THE-GAP/ $DATA/member/wal/*.wal"))?;

    let report = shell.says(0, RESCUE, WRITES_BEHIND_GAP)?;
    let advised = report.lines().find(|it| it.ends_with("--merge-later")).context("no advice")?;
    shell.says(11, advised, WRITES_MERGED)?;
    let report = shell.json(11, &format!("{advised} --to merged.db"))?;
    ensure_safety_eq!(restore(cluster, shell, &report)?, expected);
    Ok(())
}

/// Tries several kinds of damage, and returns the report for the last.
fn damage_database(shell: &Shell, database: &Path, old: &[u8]) -> Result<Value> {
    let (new, intact) = (fs::read(database)?, shell.json(0, RESCUE)?);
    ensure!(intact["damage"] == serde_json::json!([]), "{intact}");
    for file in [old, &[&[0; 2 * BLOCK], &new[2 * BLOCK..]].concat()] {
        disk::replace(&RealDisk, database, file)?;
        shell.says(1, "etcd-node image --data-dir $DATA --out refused.db", "rescue PATH")?;
        let report = shell.json(0, RESCUE)?;
        let facts = ["revision", "keys", "users", "leases"];
        ensure_safety!(facts.iter().all(|it| report[it] == intact[it]), "{report}");
    }
    // An interrupted defragmentation leaves a copy, which makes up for a lost database.
    disk::replace(&RealDisk, &database.with_file_name("db.tmp.1"), &new)?;
    disk::replace(&RealDisk, database, &new[..4 * BLOCK])?;
    ensure_safety_eq!(shell.json(0, RESCUE)?["keys"], intact["keys"]);
    shell.run(0, "mv $DATA/member/snap/db.tmp.1 $DATA/member/snap/db")?;
    shell.run(12, "head -c 65536 /dev/zero >blank; etcd-manager rescue blank --to none.db")?;
    shell.run(0, "LC_ALL=C sed s/authUsers/authUserz/g $DATA/member/snap/db >no-users")?;
    shell.run(5, "etcd-manager rescue no-users --to none.db")?;
    shell.run(11, "etcd-manager rescue no-users --to none.db --allow-weaker-auth")?;

    disk::replace(&RealDisk, database, &mixed(old, &new, 1))?;
    let before = shell.run(0, FILES)?;
    for refused in ["$DATA/new.db", "first.db"] {
        shell.run(2, &format!("{RESCUE} --to {refused}"))?;
    }
    let report = shell.json(11, &format!("{RESCUE} --to last.db"))?;
    ensure_safety_eq!(shell.run(0, FILES)?, before);
    ensure_safety_eq!(shell.run(0, "stat -c %a last.db last.db.doubtful.txt")?.trim(), "600\n600");
    Ok(report)
}

#[tokio::test]
async fn a_rescue_gives_the_last_acknowledged_state_and_changes_no_source() -> Result<()> {
    rescues(Kind::Real35).await
}

#[tokio::test]
async fn soak_a_write_without_a_quorum_is_doubtful() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real35, 3, &["--election-timeout=10000"]).await?;
    let mut shell = Shell::new(&cluster)?;
    shell.run(0, "etcdctl put /kept x")?;
    let mut leader = 0;
    for (number, node) in cluster.nodes.iter().enumerate() {
        let status = format!("etcdctl endpoint status --endpoints {}", node.url());
        if shell.run(0, &format!("unset ETCDCTL_ENDPOINTS; {status}"))?.contains(", true, ") {
            leader = number;
        }
    }
    cluster.nodes.swap(0, leader);
    for node in &mut cluster.nodes[1..] {
        node.kill();
    }
    shell.variables.insert("ETCDCTL_ENDPOINTS", cluster.nodes[0].url());
    shell.variables.insert("DATA", cluster.nodes[0].data_dir().display().to_string());
    shell.run(1, "etcdctl del /kept --command-timeout 1s")?;
    cluster.nodes[0].kill();
    shell.run(11, &format!("{RESCUE} --to r.db"))?;
    shell.run(0, "grep -x inferred./kept r.db.doubtful.txt").map(drop)
}

#[tokio::test]
async fn soak_every_server_can_be_rescued() -> Result<()> {
    for kind in [Kind::Real33, Kind::Real34, Kind::Real36, Kind::Real37, Kind::Ours] {
        Box::pin(rescues(kind)).await.with_context(|| format!("{kind:?}"))?;
    }
    Ok(())
}
