//! Backups that exceed the agent's memory limit, and backups of a node that is being replaced.

use std::{process::Command, thread};

use anyhow::{Context, Result, ensure};
use rand::{RngExt as _, SeedableRng, rngs::SmallRng};
use serde_json::Value;
use wire::etcdserverpb::PutRequest;

use super::{SOON, list};
use crate::harness::{api::Api, manager::Managed, phrases, wait};

const VALUE: usize = 500_000;

/// Writes `count` incompressible values, each to its own key.
async fn fill(managed: &Managed, count: u32) -> Result<()> {
    let (mut random, mut api) = (SmallRng::seed_from_u64(19), Api::lazy(&managed.urls()[0])?);
    for number in 0..count {
        let mut value = vec![0; VALUE];
        random.fill(&mut value[..]);
        let key = format!("k{number}").into();
        api.kv.put(PutRequest { key, value: value.into(), ..PutRequest::default() }).await?;
    }
    Ok(())
}

/// The size of a process's data segment (`VmData`), in bytes.
fn data_of(pid: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmData:")).context("VmData")?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib * 1024)
}

#[tokio::test]
async fn a_snapshot_larger_than_the_agents_memory_is_taken() -> Result<()> {
    // Disable verification, because its test member would inherit the agent's limit.
    let managed = Managed::new(1, "[backup]\nto = \"backups\"\nverify = false\ndeltas = false\n")?;
    managed.ended(&["apply"], 0)?;
    fill(&managed, 200).await?;
    let agent = managed.status()?["agent"]["pid"].to_string();
    let limit = data_of(&agent)? + (48 << 20);
    let limit_data = format!("--data={limit}");
    #[expect(clippy::disallowed_methods, reason = "the test's own tool")]
    let limited = Command::new("prlimit").args(["--pid", &agent, &limit_data]).status()?;
    ensure!(limited.success());
    managed.ended(&["backup", "create"], 0)?;
    let newest = list(&managed)?.into_iter().next().context("a backup")?;
    ensure!(
        newest["snapshot_bytes"].as_u64() > Some(limit),
        "the snapshot must be larger than {limit}: {newest:#}"
    );
    assert_eq!(managed.status()?["agent"]["pid"].to_string(), agent, "it lives");
    Ok(())
}

#[tokio::test]
async fn a_node_is_replaced_while_it_is_backed_up() -> Result<()> {
    let backup = "[backup]\nto = \"backups\"\nverify = false\nmax-bytes-per-second = 1000000\n";
    let managed = Managed::new(3, backup)?;
    managed.ended(&["apply"], 0)?;
    fill(&managed, 10).await?;
    thread::scope(|scope| {
        let taking = scope.spawn(|| managed.ended(&["backup", "create"], 0));
        let source = wait::until_blocking(SOON, "a follower sends its snapshot", || {
            let log = std::fs::read_to_string(managed.root().join("data/agent/agent.log"))?;
            let source = log.lines().rev().find_map(|line| {
                line.split(phrases::backup::RECEIVING_FROM).nth(1)?.split(':').next()
            });
            Ok::<_, anyhow::Error>(source.context("no source yet")?.to_owned())
        })?;
        managed.ended(&["member", "replace", &source], 0)?;
        let taken = taking.join().map_err(|_panicked| anyhow::anyhow!("it panicked"))??;
        ensure!(taken.contains(phrases::backup::CREATED), "{taken}");
        Ok::<_, anyhow::Error>(())
    })?;
    let status = managed.status()?;
    assert_eq!(status["quorum"]["healthy"], 3, "{status:#}");
    let newest = list(&managed)?.into_iter().next().context("a backup")?;
    assert_eq!((&newest["keys"], &newest["damage"]), (&10.into(), &Value::Null), "{newest:#}");
    Ok(())
}
