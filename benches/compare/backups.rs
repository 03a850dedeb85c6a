//! Measures the cost of backups: put throughput with and without deltas, delta lag, and the time to
//! back up and restore many keys.

use std::{
    fs,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use base::{Clock as _, SystemClock};
use serde_json::Value;

use crate::{
    fill::Contents,
    load::Load,
    managed::Managed,
    report::{self, median},
    servers::{self, QUOTA_BYTES, READY_MAX},
    target::Target,
    usage,
};

const WITHOUT: &str =
    "[backup]\nto = \"backups\"\nevery = \"9h\"\ndeltas = false\nverify = false\n";
const WITH: &str = "[backup]\nto = \"backups\"\nevery = \"9h\"\nverify = false\n";

/// Measures and prints the throughput of puts with and without deltas.
pub(crate) async fn deltas(rounds: usize, length: Duration) -> Result<()> {
    let (mut plain, mut recorded, mut behind) = (Vec::new(), Vec::new(), 0);
    let mut agent_peak_bytes = 0;
    for round in 0..rounds {
        report::progress(&format!("puts with and without deltas: round {} of {rounds}", round + 1));
        plain.push(puts(WITHOUT, length).await?.per_second);
        let run = puts(WITH, length).await?;
        recorded.push(run.per_second);
        behind = behind.max(run.behind_ms.context("the deltas have a gap, or were never started")?);
        agent_peak_bytes = agent_peak_bytes.max(run.agent_peak_bytes);
    }
    let (plain, recorded) = (median(plain), median(recorded));
    report::figure("put-100 without deltas, ops/s", &format!("{plain:.0}"));
    report::figure("put-100 with deltas, ops/s", &format!("{recorded:.0}"));
    report::figure("ratio", &format!("{:.3}", recorded / plain));
    report::figure("furthest behind at the end of a round, s", &format!("{:.1}", seconds(behind)));
    report::figure(
        "largest RSS of the recording agent, MiB",
        &(agent_peak_bytes >> 20).to_string(),
    );
    Ok(())
}

fn seconds(ms: u64) -> f64 {
    Duration::from_millis(ms).as_secs_f64()
}

fn status(cluster: &Managed) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.run(&["status", "--output", "json"])?)?)
}

fn urls(status: &Value) -> Vec<String> {
    let members = status["members"].as_array().into_iter().flatten();
    members.filter_map(|member| Some(member["client_urls"][0].as_str()?.to_owned())).collect()
}

/// The result of one run of puts.
struct Puts {
    per_second: f64,
    /// The age of the last recorded state at the end; `None` if nothing is being recorded.
    behind_ms: Option<u64>,
    agent_peak_bytes: u64,
}

async fn puts(backup: &str, length: Duration) -> Result<Puts> {
    let cluster = Managed::with(3, backup)?;
    cluster.apply()?;
    // Wait for the first backup to finish.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let mut target = Target { urls: urls(&status(&cluster)?), credentials: None };
    let load = Load::named("put-100")?;
    let channels = load.prepare(&mut target).await?;
    let measured = Box::pin(load.drive(&target, &channels, length)).await?;
    let after = status(&cluster)?;
    let now = base::unix_ms(SystemClock.wall());
    let operations = f64::from(u32::try_from(measured.operations)?);
    let warnings = after["warnings"].to_string();
    ensure!(!warnings.contains("have a gap"), "the recorder did not keep up: {warnings}");
    let pid = u32::try_from(after["agent"]["pid"].as_u64().context("the agent's pid")?)?;
    Ok(Puts {
        per_second: operations / measured.elapsed.as_secs_f64(),
        behind_ms: after["backup"]["recorded_ms"].as_u64().map(|until| now.saturating_sub(until)),
        agent_peak_bytes: usage::peak_bytes(pid)?,
    })
}

/// Times a backup of a large store on `members` nodes, its verification and its restore.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
pub(crate) async fn large(contents: Contents, members: usize) -> Result<()> {
    report::header(&[&format!("backup of {contents}, {members} members"), ""]);
    let limits = format!(
        "[defaults.flags]\nquota-backend-bytes = {QUOTA_BYTES}\n[supervise]\nready-timeout = \"{}s\"\n",
        READY_MAX.as_secs()
    );
    let cluster = Managed::with(members, &(limits + WITHOUT))?;
    cluster.apply()?;
    let before = status(&cluster)?;
    contents.fill(&urls(&before)[0], 0).await?;
    let timed = |arguments: &[&str]| {
        let start = Instant::now();
        tokio::task::block_in_place(|| cluster.run(arguments))?;
        anyhow::Ok(start.elapsed())
    };
    let pid = u32::try_from(before["agent"]["pid"].as_u64().context("the agent's pid")?)?;
    let time = |name, time: Duration| report::figure(name, &report::number(time.as_secs_f64()));
    let size = |name, bytes| report::figure(name, &report::number(report::mib(bytes)));
    time("`backup create`, s", timed(&["backup", "create"])?);
    size("largest RSS of the agent, MiB", usage::peak_bytes(pid)?);
    let listed: Value =
        serde_json::from_str(&cluster.run(&["backup", "list", "--output", "json"])?)?;
    size("snapshot, MiB", listed[0]["snapshot_bytes"].as_u64().context("a backup")?);
    size("compressed backup, MiB", listed[0]["bytes"].as_u64().context("a backup")?);
    time("`backup verify`, s", timed(&["backup", "verify"])?);
    let id = listed[0]["id"].as_str().context("a backup")?;
    let (restored, largest) =
        with_peak(pid, || timed(&["restore", "--id", id, "--no-backup", "--confirm", "bench"]))?;
    time("`restore`, to all members serving, s", restored);
    size("`restore`, largest RSS of one process, MiB", largest);
    Ok(())
}

/// The pids of all processes that run this build's programs.
fn processes() -> Vec<u32> {
    let dir = Some(servers::programs());
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    let own =
        all.filter(|it| fs::read_link(it.path().join("exe")).is_ok_and(|exe| exe.parent() == dir));
    own.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect()
}

/// Runs `work`, and also returns the peak RSS of the agent or of any process started meanwhile.
fn with_peak<T>(agent: u32, work: impl FnOnce() -> Result<T>) -> Result<(T, u64)> {
    let (before, (working, ended), mut peak) = (processes(), mpsc::channel::<()>(), 0);
    let done = thread::scope(|scope| {
        let peak = &mut peak;
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
                let new =
                    processes().into_iter().filter(|pid| *pid == agent || !before.contains(pid));
                *peak = new.filter_map(|pid| usage::peak_bytes(pid).ok()).fold(*peak, u64::max);
            }
        });
        let done = work();
        drop(working);
        done
    });
    Ok((done?, peak))
}
