//! Measures the conversion of a large database.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use wire::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};

use super::{database, exits, offline, start_as};
use crate::harness::{
    api::Api,
    child::Process,
    cluster::Cluster,
    note,
    oracle::{self, Kind},
    wait,
};

const KEYS: usize = 1_000_000;
const KEYS_PER_TXN: usize = 125;
const TIME_MAX: Duration = Duration::from_secs(15);
const MEMORY_KIB_MAX: u64 = 200 * 1024;

/// The time limit applies only to a build without debug assertions.
#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test measures real time")]
async fn soak_a_million_keys_are_converted_within_the_aim() -> Result<()> {
    // Up to 100,000 keys follow the last snapshot, as with single puts and etcd's default.
    let mut cluster = Cluster::start(Kind::Real35, 1, &["--snapshot-count=810"]).await?;
    let node = &mut cluster.nodes[0];
    let mut api = Api::with_timeout(&node.url(), Duration::from_secs(120))?;
    for first in (0..KEYS).step_by(KEYS_PER_TXN) {
        let success = (first..first + KEYS_PER_TXN).map(put).collect();
        api.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
    }
    let hash = api.hash_kv(0).await?;
    node.stop()?;
    let megabytes = fs::metadata(database(node))?.len() / 1_000_000;

    let arguments = ["convert".to_owned(), format!("--data-dir={}", node.data_dir().display())];
    let (program, log) = (oracle::server(Kind::Ours)?, node.root().join("convert.log"));
    let began = Instant::now();
    let mut process = Process::start(&program, &arguments, &[], &log)?;
    let (mut peak_kib, mut cpu) = (0, Duration::ZERO);
    wait::until_blocking(Duration::from_secs(900), "the conversion has finished", || {
        peak_kib = peak_of(&process).unwrap_or(peak_kib);
        cpu = cpu_time_of(&process).unwrap_or(cpu);
        if process.is_alive() { Err("still running") } else { Ok(()) }
    })?;
    let took = began.elapsed();
    ensure!(process.wait(TIME_MAX)?.success(), "{}", process.log_tail());

    note(&format!(
        "{KEYS} keys, {megabytes} MB, debug assertions {}: converted in {took:.1?} ({cpu:.1?} of CPU time) and {} MiB",
        cfg!(debug_assertions),
        peak_kib / 1024
    ));

    exits(0, &offline(node, "export", &[])?);
    start_as(&mut cluster, 0, Kind::Real35).await?;
    let mut api = Api::with_timeout(&cluster.nodes[0].url(), Duration::from_secs(120))?;
    assert_eq!(api.hash_kv(0).await?, hash);
    ensure!((1..MEMORY_KIB_MAX).contains(&peak_kib), "{peak_kib} KiB");
    ensure!(cfg!(debug_assertions) || took < TIME_MAX, "{took:?}");
    Ok(())
}

/// A key of 40 bytes, out of order, with a value of 100 bytes.
fn put(number: usize) -> RequestOp {
    let key = format!("/registry/pods/default/{:017}", number * 7919 % KEYS);
    let put = PutRequest { key: key.into(), value: vec![b'v'; 100].into(), ..Default::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}

/// The peak resident memory of a running process, in KiB.
fn peak_of(process: &Process) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.pid()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("VmHWM")?;
    Ok(line.trim_end_matches("kB").trim().parse()?)
}

/// The user and system time of all threads of a process.
fn cpu_time_of(process: &Process) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", process.pid()))?;
    let fields = stat.rsplit_once(") ").context("the fields after the name")?.1.split(' ');
    let ticks = fields.skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(Duration::from_millis(ticks * 10))
}
