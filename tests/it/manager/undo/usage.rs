//! `backup usage` explains a full quota, and its figures follow the remedies.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{BACKUP, SOON, delete_app, grant, put, run, start};
use crate::harness::{
    ctl,
    manager::Managed,
    oracle::{Kind, Version},
    wait,
};

const MIB: u64 = 1 << 20;

fn usage(managed: &Managed, options: &str) -> Result<Value> {
    let line = format!("backup usage --output json {options}");
    let output = managed.run(&line.split_whitespace().collect::<Vec<_>>())?;
    ensure!(output.code == 0, "{line}: {output:?}");
    Ok(serde_json::from_str(&output.out)?)
}

async fn a_full_quota_is_explained(kind: Kind) -> Result<()> {
    let quota = format!("[defaults.flags]\nquota-backend-bytes = {}\n", 8 * MIB);
    let (managed, mut api) = start(kind, 1, &format!("{quota}{BACKUP}"))?;
    let (lease, value) = (grant(&mut api).await?, b"s3cr3t--".repeat(8192));
    put(&mut api, b"/locks/\x1b/a", b"s3cr3t", lease).await?;
    for number in 0..16 {
        put(&mut api, format!("/app/blobs/{number}").as_bytes(), &value, 0).await?;
    }
    run(&managed, "backup create", 0)?;
    let early = usage(&managed, "")?;
    for _ in 0..1000 {
        if put(&mut api, b"/jobs/state", &value, 0).await.is_err() {
            break;
        }
    }
    let full = wait::until_blocking(SOON, "the status shows the full quota", || {
        let warnings = managed.status()?["warnings"].to_string();
        ensure!(warnings.contains("backup usage"), "{warnings}");
        let report = usage(&managed, "")?;
        ensure!(report["notes"] == json!([]), "{report:#}");
        Ok(report)
    })?;
    let column = |name: &str| json!([0, 1, 2].map(|row| &full["prefixes"][row][name]));
    let rewrites = full["until"]["revision"].as_u64().context("a revision")? - 18;
    assert_eq!(column("name"), json!(["/jobs/", "/app/blobs/", r"/locks/\x1b/"]));
    assert_eq!(column("keys"), json!([1, 16, 1]));
    assert_eq!(column("leased_keys"), json!([0, 0, 1]));
    assert_eq!(column("writes"), json!([rewrites, 16, 1]));
    assert_eq!(column("growth_bytes"), column("bytes"));
    assert_eq!(full["old_bytes"].as_u64().map(|bytes| bytes >> 16), Some(rewrites - 1));
    assert_eq!(full["most_written_keys"][0]["name"], "/jobs/state");
    let text = run(&managed, "backup usage", 0)?;
    crate::harness::note(&text);
    ensure!(!format!("{text}{full}").contains("s3cr3t") && !text.contains('\x1b'), "{text}");

    let top = usage(&managed, "--sort keys --limit 1 --depth 1")?;
    assert_eq!(json!([top["prefixes"][0]["name"], top["unlisted"]["keys"]]), json!(["/app/", 2]));
    assert_eq!(usage(&managed, "--prefix /app")?["total"]["keys"], 16);
    let id = early["backup"].as_str().context("a backup")?;
    assert_eq!(usage(&managed, &format!("--id {id}"))?["total"], early["total"]);
    let save = format!("cd {}; etcdctl snapshot save s.db; gzip -k s.db", managed.root().display());
    ctl::shell(Version::V35, &managed.endpoints(), &save)?;
    for source in ["--from backups", "--from-snapshot s.db", "--from-snapshot s.db.gz"] {
        assert_eq!(usage(&managed, source)?["prefixes"], full["prefixes"], "{source}");
    }
    for bad in ["cluster.toml", "backups", "missing", "s.db --since 1h", "s.db --depth 0"] {
        run(&managed, &format!("backup usage --from-snapshot {bad}"), 2)?;
    }

    delete_app(&mut api).await?;
    run(&managed, "defrag --compact", 0)?;
    wait::until_blocking(SOON, "the compaction is reflected, and the period is quiet", || {
        let report = usage(&managed, "--since 3s")?;
        ensure!(report["old_bytes"].as_u64() < Some(1000), "{report:#}");
        ensure!(report["total"]["keys"] == 2 && report["total"]["writes"] == 0, "{report:#}");
        Ok(())
    })
}

#[tokio::test]
async fn soak_a_full_quota_of_etcd_node_is_explained() -> Result<()> {
    a_full_quota_is_explained(Kind::Ours).await
}

#[tokio::test]
async fn soak_a_full_quota_of_stock_etcd_is_explained() -> Result<()> {
    a_full_quota_is_explained(Kind::Real35).await
}

#[tokio::test]
async fn soak_usage_shows_the_restored_keys_right_after_a_restore() -> Result<()> {
    let (managed, mut api) = start(Kind::Ours, 1, BACKUP)?;
    put(&mut api, b"/app/blobs/1", b"v", 0).await?;
    run(&managed, "backup create", 0)?;
    delete_app(&mut api).await?;
    run(&managed, "backup create", 0)?;
    run(&managed, "restore --revision 2 --yes", 0)?;
    let report = usage(&managed, "")?;
    assert_eq!(report["total"]["keys"], 1, "{report:#}");
    assert_eq!(report["largest_keys"][0]["name"], "/app/blobs/1");
    Ok(())
}
