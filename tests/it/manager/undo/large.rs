//! The commands stream. The suite uses a few thousand keys; the soak profile uses a million and so measures the memory limit.

use anyhow::{Result, ensure};
use nix::sys::resource::{UsageWho, getrusage};
use serde_json::json;
use wire::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request};

use super::{BACKUP, await_revision, counts, delete_app, first, json_lines, run, start};
use crate::{
    harness::{note, oracle::Kind, safety::ensure_safety, soak},
    manager::deltas::mass_delete::AgentMemory,
};

const MEMORY_KIB_MAX: i64 = 200 << 10;
const KEYS_PER_TRANSACTION: usize = 1000;

fn key(number: usize) -> String {
    // Writing order and key order differ.
    format!("/app/{:03}/object-{number:020}", number % 997)
}

fn value(key: &[u8]) -> Vec<u8> {
    key.iter().copied().cycle().take(256).collect()
}

/// The largest resident set of any command that has exited. The agent and the node are still running.
fn check_peak_memory(after: &str) -> Result<()> {
    let peak_kib = getrusage(UsageWho::RUSAGE_CHILDREN)?.max_rss();
    note(&format!("peak memory after {after}: {} MiB", peak_kib >> 10));
    ensure!(peak_kib < MEMORY_KIB_MAX, "{after}: {peak_kib} KiB");
    Ok(())
}

#[tokio::test]
async fn many_keys_are_compared_and_restored_in_bounded_memory() -> Result<()> {
    let count = soak::rounds(5000, 1_000_000);
    let flags = format!("[defaults.flags]\nmax-txn-ops = {KEYS_PER_TRANSACTION}\n");
    let (managed, mut api) = start(Kind::Real35, 1, &format!("{flags}{BACKUP}"))?;
    for start in (0..count).step_by(KEYS_PER_TRANSACTION) {
        let puts = (start..start + KEYS_PER_TRANSACTION).map(key).map(|key| {
            let put = PutRequest {
                value: value(key.as_bytes()).into(),
                key: key.into(),
                ..Default::default()
            };
            RequestOp { request: Some(Request::RequestPut(put)) }
        });
        api.kv.txn(TxnRequest { success: puts.collect(), ..Default::default() }).await?;
    }
    let diagnostic = api.put("/other", "kept").await? + 1;
    run(&managed, "backup create", 0)?;
    let agent_memory = AgentMemory::of(&managed)?;
    // Deleting a million keys can outlast etcd's request timeout, and is applied anyway.
    if let Err(error) = delete_app(&mut api).await {
        note(&format!("the deletion was not acknowledged: {error:#}"));
    }
    await_revision(&managed, diagnostic)?;
    agent_memory.ensure_bounded()?;

    let diff = json_lines(&managed, &format!("backup diff --since {}", diagnostic - 1), 0)?;
    assert_eq!(first(&diff, "net")?["deleted"], count);
    note(&format!("backup diff took {} ms", first(&diff, "end")?["elapsed_ms"]));
    check_peak_memory("backup diff")?;
    let usage = run(&managed, "backup usage --depth 1", 0)?;
    ensure!(usage.contains("/app/"), "{usage}");
    check_peak_memory("backup usage")?;

    let restore = format!("restore --prefix /app/ --revision {}", diagnostic - 1);
    let restored = json_lines(&managed, &format!("{restore} --confirm it"), 0)?;
    assert_eq!(counts(first(&restored, "end")?), json!({ "created": count }));
    note(&format!("restore --prefix took {} ms", first(&restored, "end")?["elapsed_ms"]));
    let again = json_lines(&managed, &restore, 0)?;
    assert_eq!(counts(first(&again, "end")?), json!({ "unchanged": count }));
    check_peak_memory("restore --prefix")?;

    let sample = RangeRequest {
        key: "/app/".into(),
        range_end: "/app0".into(),
        limit: 5000,
        ..Default::default()
    };
    let sample = api.kv.range(sample).await?.into_inner();
    assert_eq!(usize::try_from(sample.count)?, count);
    ensure_safety!(
        sample.kvs.iter().all(|pair| pair.value == value(&pair.key)),
        "a written key is missing or has another value"
    );
    // Checked last, so that a gap in the deltas does not hide the result of the restore.
    assert_eq!(first(&diff, "deletion")?["keys"], count);
    Ok(())
}
