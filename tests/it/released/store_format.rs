//! A release's store of format 2 is read completely. `full_stop` and the parent module open stores
//! of format 1.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::{
    cluster::Cluster, hosts::copy_dir, oracle::Kind, release, safety::ensure_safety_eq,
};

#[tokio::test]
async fn the_golden_store_of_format_2_keeps_its_values_and_its_hash() -> Result<()> {
    for commit in release::stable() {
        check_golden_store(&release::golden(commit, "store")).await.context(commit)?;
    }
    Ok(())
}

async fn check_golden_store(golden: &Path) -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &[])?;
    let member = cluster.nodes[0].data_dir().join("member");
    copy_dir(&golden.join("member"), &member)?;
    // A spec of an earlier release may still set the variable.
    cluster.nodes[0].start_in(&[("EM_STORE_FORMAT".to_owned(), "1".to_owned())])?;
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
