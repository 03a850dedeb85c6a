//! A busy cluster keeps its leader under large reads, preserves the order of a client's writes, and
//! lets a follower catch up.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use tokio::task::JoinHandle;
use wire::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, StatusRequest, TxnRequest, request_op::Request,
};

use crate::{
    crash::same_hash_everywhere,
    harness::{
        api::Api,
        cluster::{Cluster, Node},
        http,
        oracle::Kind,
        wait,
    },
};

/// Puts in one transaction.
const PUTS: usize = 100;

async fn fill(node: &Node, keys: usize, value_bytes: usize) -> Result<()> {
    let mut api = node.api()?;
    let value = vec![b'v'; value_bytes];
    for from in (0..keys).step_by(PUTS) {
        let put = |number: usize| {
            let (key, value) = (format!("k/{number:08}").into(), value.clone().into());
            let put = PutRequest { key, value, ..Default::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let success = (from..from + PUTS).map(put).collect();
        api.kv.txn(TxnRequest { success, ..Default::default() }).await?;
    }
    Ok(())
}

/// A task that repeats some work until it is stopped, and counts the repetitions.
struct Repeated {
    over: Arc<AtomicBool>,
    task: JoinHandle<Result<usize>>,
}

impl Repeated {
    fn start<F>(mut work: impl FnMut() -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<()>> + Send,
    {
        let over = Arc::new(AtomicBool::new(false));
        let is_over = Arc::clone(&over);
        let task = tokio::spawn(async move {
            let mut times = 0;
            while !is_over.load(Ordering::Relaxed) {
                work().await?;
                times += 1;
            }
            Ok(times)
        });
        Self { over, task }
    }

    async fn end(self) -> Result<usize> {
        self.over.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

fn all_keys() -> RangeRequest {
    let (key, range_end) = (b"k/".to_vec().into(), b"k0".to_vec().into());
    RangeRequest { key, range_end, serializable: true, ..Default::default() }
}

fn leaders_seen(node: &Node) -> Result<u64> {
    let page = http::request("GET", &node.url(), "/metrics")?.body;
    let name = "etcd_server_leader_changes_seen_total ";
    let line = page.lines().find_map(|line| line.strip_prefix(name));
    Ok(line.context("leader changes")?.parse()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_reads_cause_no_leader_change() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 3, &[]).await?;
    let leader = &cluster.nodes[cluster.leader().await?];
    fill(leader, 20_000, 10).await?;
    let before = leaders_seen(leader)?;
    let readers = (0..4).map(|_| {
        let api = Api::with_timeout(&leader.url(), Duration::from_secs(60))?;
        Ok(Repeated::start(move || {
            let mut api = api.clone();
            async move {
                let answer = api.kv.range(all_keys()).await?.into_inner();
                ensure!(answer.kvs.len() == 20_000, "{} keys", answer.kvs.len());
                Ok(())
            }
        }))
    });
    let readers = readers.collect::<Result<Vec<_>>>()?;
    let mut api = leader.api()?;
    for number in 0..20_u32 {
        api.put("small", &number.to_string()).await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for reader in readers {
        ensure!(reader.end().await? > 0, "a reader read nothing");
    }
    assert_eq!(leaders_seen(leader)?, before, "leaders changed");
    Ok(())
}

#[tokio::test]
async fn write_cancelled_without_a_leader_is_never_applied() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &[]).await?;
    cluster.nodes[0].api()?.put("key", "first").await?;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let mut left = Api::with_timeout(&cluster.nodes[0].url(), Duration::from_millis(300))?;
    wait::until(Duration::from_secs(20), "no leader is known", async || {
        let status = left.clone().maintenance.status(StatusRequest {}).await?.into_inner();
        ensure!(status.leader == 0, "{status:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    left.put("key", "given up").await.expect_err("there is no quorum");
    cluster.nodes[1].start()?;
    wait::until(Duration::from_secs(30), "a leader is back", || {
        let mut api = left.clone();
        async move { api.put("other", "1").await }
    })
    .await?;
    // Any request that waited for a leader was proposed before this read.
    let found = cluster.nodes[0].api()?.get("key").await?;
    assert_eq!(found.kvs[0].value, "first");
    Ok(())
}

/// The in-memory log is short and writes continue, so the entries after the snapshot must be
/// retained until it arrives. The follower may need no new snapshot if an earlier transfer retained
/// the log for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_catches_up_under_load_and_answers_reads_all_the_while() -> Result<()> {
    let flags = ["--snapshot-count=200", "--experimental-snapshot-catchup-entries=20"];
    let cluster = Cluster::start(Kind::Ours, 3, &flags).await?;
    let leader = cluster.leader().await?;
    let lagging = &cluster.nodes[(leader + 1) % 3];
    fill(&cluster.nodes[leader], 5000, 4000).await?;
    let mut reader = lagging.api()?;
    reader.get("k/00000001").await?;
    let process = lagging.process.as_ref().context("a process")?;
    process.signal(Signal::SIGSTOP)?;
    let writers = (0..4).map(|writer| {
        let api = cluster.nodes[leader].api()?;
        Ok(Repeated::start(move || {
            let mut api = api.clone();
            async move { Ok(api.put(&format!("w/{writer}"), "1").await.map(drop)?) }
        }))
    });
    let writers = writers.collect::<Result<Vec<_>>>()?;
    // Write far more than the sockets, queues and short log can hold.
    let writing = cluster.nodes[leader].api()?;
    let before = writing.clone().put("before", "1").await?;
    wait::until(Duration::from_secs(60), "a thousand writes are done", async || {
        let revision = writing.clone().put("since", "1").await?;
        ensure!(revision > before + 1000, "{revision}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    process.signal(Signal::SIGCONT)?;
    let reads = Repeated::start(move || {
        let mut api = reader.clone();
        let key = b"k/00000001".to_vec().into();
        async move {
            let read = RangeRequest { key, serializable: true, ..Default::default() };
            let found = api.kv.range(read).await?.into_inner();
            ensure!(found.kvs.len() == 1, "the key is gone");
            Ok(())
        }
    });
    let behind = lagging.api()?;
    wait::until(Duration::from_secs(60), "the follower has caught up", async || {
        let received = lagging.snapshots_received()?;
        let mut behind = behind.clone();
        let status = behind.maintenance.status(StatusRequest {}).await?.into_inner();
        let missing = status.raft_index.saturating_sub(status.raft_applied_index);
        ensure!(missing < 100, "{received} snapshots, {status:?}");
        ensure!(status.header.is_some_and(|header| header.revision > before + 1000), "{status:?}");
        // Missing entries would trigger another snapshot now.
        behind.get("k/00000001").await?;
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    ensure!(reads.end().await? > 0, "nothing was read");
    for writer in writers {
        writer.end().await?;
    }
    let received = lagging.snapshots_received()?;
    ensure!(received <= 2, "{received} snapshots were needed");
    same_hash_everywhere(&cluster).await
}

/// The file is as large as the key space, and the leader's next attempt uses another index.
#[tokio::test]
async fn a_received_snapshot_that_the_log_has_overtaken_is_removed() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 1, &["--snapshot-count=10"]).await?;
    let received =
        |index: u64| cluster.nodes[0].data_dir().join(format!("member/snap/{index:016x}.snap.db"));
    let (overtaken, ahead) = (received(8), received(1_000_000));
    for path in [&overtaken, &ahead] {
        std::fs::File::create(path)?;
    }
    let api = cluster.nodes[0].api()?;
    wait::until(Duration::from_secs(30), "it is removed", async || {
        api.clone().put("key", "value").await?;
        ensure!(!overtaken.exists(), "it is there");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    ensure!(ahead.exists(), "a snapshot that raft may still apply must be kept");
    Ok(())
}
