//! `etcdctl watch` prints the same output for etcd-node and stock etcd, with each of its options.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::metric;
use crate::harness::{
    cluster::Cluster,
    ctl::{self, Running},
    oracle::{Kind, Version},
    reference, wait,
};

/// Masks the values that may differ between clusters.
fn masked(printed: &str) -> String {
    let line = |line: &str| {
        if let Ok(Value::Object(mut object)) = serde_json::from_str::<Value>(line) {
            if let Some(Value::Object(header)) = object.get_mut("Header") {
                for id in ["cluster_id", "member_id", "raft_term"] {
                    ensure!(header.remove(id).is_some(), "{header:?} has no {id}");
                }
            }
            return Ok(serde_json::to_string(&object)?);
        }
        let masked = ["\"ClusterID\"", "\"MemberID\"", "\"RaftTerm\""];
        let name = masked.iter().find(|name| line.starts_with(**name));
        Ok((*name.unwrap_or(&line)).to_owned())
    };
    let lines: Result<Vec<String>> = printed.lines().map(line).collect();
    lines.unwrap_or_else(|error| vec![error.to_string()]).join("\n")
}

/// Watches from past revisions: their options, and the last text that each prints.
const HISTORIES: &[(&[&str], &str)] = &[
    (&["k1", "--rev", "2"], "end"),
    (&["k", "--prefix", "--rev", "3"], "end"),
    (&["k", "--prefix", "--rev", "2", "--prev-kv"], "end"),
    (&["k1", "k3", "--rev", "2", "--prev-kv"], "end"),
    (&["k", "--prefix", "--rev", "2", "-w", "json"], "ZW5k"),
    (&["k", "--prefix", "--rev", "2", "--prev-kv", "-w", "fields"], "\"end\"\n\"Lease\" : 0\n"),
    (&["k1", "--rev", "7", "--", "sh", "-c", "env | grep ETCD_WATCH | sort"], "ETCD_WATCH_VALUE"),
];

async fn outputs(version: Version, kind: Kind) -> Result<Vec<String>> {
    let flags = ["--experimental-watch-progress-notify-interval=100ms"];
    let flags = if kind == Kind::Real34 { &[][..] } else { &flags[..] };
    let cluster = Cluster::start(kind, 1, flags).await?;
    let url = cluster.nodes[0].url();
    let run = |arguments: &[&str]| ctl::ok(version, &url, arguments);
    let watch = |options: &[&str]| Running::start(version, &url, &[&["watch"], options].concat());
    let mut printed = Vec::new();
    run(&["put", "k1", "one"])?;
    run(&["put", "k2", "two"])?;
    run(&["put", "k1", "three"])?;
    run(&["del", "k", "--prefix"])?;
    run(&["put", "other", "x"])?;
    run(&["put", "k1", "end"])?;
    for (arguments, last) in HISTORIES {
        let tool = watch(arguments)?;
        printed.push(masked(&tool.until(last).await?));
    }
    // Live events.
    let watchers = "etcd_debugging_mvcc_watcher_total";
    wait::until(Duration::from_secs(20), "earlier watchers are gone", async || {
        let left = metric(&url, watchers)?;
        ensure!(left == 0, "{left}");
        Ok(())
    })
    .await?;
    let tool = watch(&["k", "--prefix", "--prev-kv"])?;
    wait::until(Duration::from_secs(20), "the watch is established", async || {
        let there = metric(&url, watchers)?;
        ensure!(there == 1, "{there}");
        Ok(())
    })
    .await?;
    run(&["put", "k1", "live"])?;
    run(&["del", "k1"])?;
    run(&["put", "k9", "last"])?;
    printed.push(masked(&tool.until("last").await?));
    drop(tool);
    // Interactive mode, with several watchers and a progress request.
    let mut tool = watch(&["-i"])?;
    tool.say("watch k2 --rev 2")?;
    printed.push(tool.until("two").await?);
    tool.say("watch k9")?;
    tool.say("progress")?;
    printed.push(tool.until("progress notify: 10").await?);
    drop(tool);
    run(&["compaction", "9"])?;
    // This watch exits without being interrupted.
    let canceled = ctl::run(version, &url, &["watch", "k1", "--rev", "3"])?.err;
    ensure!(canceled.contains("watch was canceled"), "{canceled}");
    printed.push(canceled);
    if version == Version::V35 {
        let tool = watch(&["nothing", "--progress-notify"])?;
        printed.push(tool.until("progress notify: 10").await?.lines().take(1).collect());
    }
    Ok(printed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_output_matches_stock_etcd() -> Result<()> {
    for version in Version::ALL {
        let ours = outputs(version, Kind::Ours).await?;
        let real = outputs(version, reference::kind()).await?;
        assert_eq!(ours, real, "etcdctl {version:?}");
    }
    Ok(())
}
