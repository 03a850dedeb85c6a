//! Measures what one operation costs the hosts, the workstation, the network and a client.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

use std::{
    path::PathBuf,
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use wire::etcdserverpb::{PutRequest, kv_client::KvClient};

use crate::{
    harness::{
        mount,
        netns::joined,
        s3::S3,
        switch::{Flow, Switch},
        wait,
    },
    network::{self, APPLICATION, BUCKET, HOSTS, WORKSTATION},
    production::Production,
    report,
    servers::READY_MAX,
    target::Target,
    usage,
};

const COLUMNS: [&str; 11] = [
    "Time, s",
    "Longest pause, s",
    "Hosts' CPU, s",
    "Workstation's CPU, s",
    "Extra disk on a host, MB",
    "Of that, until the longest pause ends, MB",
    "Extra disk on the workstation, MB",
    "Between hosts, MB",
    "Workstation's link, MB",
    "Bucket's link, MB",
    "Bucket requests",
];
/// The pause between the client's puts.
const PUT_INTERVAL: Duration = Duration::from_millis(100);
/// After this time, the client tries the next member.
const PUT_MAX: Duration = Duration::from_secs(2);
const DISK_INTERVAL: Duration = Duration::from_millis(10);
/// Background work has ended once the hosts were quiet for this long.
const QUIET: Duration = Duration::from_secs(5);
/// Quiet hosts exceed their idle CPU time by less than this, and send less than [`QUIET_BYTES`].
const QUIET_CPU: Duration = Duration::from_millis(250);
const QUIET_BYTES: u64 = 1_000_000;

/// Measures operations on one cluster, whose client writes until this is dropped.
#[derive(Debug)]
pub(crate) struct Meter<'a> {
    switch: &'a Switch,
    bucket: Option<&'a S3>,
    /// The workstation's disk, then those of the hosts.
    disks: Vec<PathBuf>,
    /// The times at which the client's puts were acknowledged.
    puts: Arc<Mutex<Vec<Instant>>>,
    /// The CPU time of idle hosts during [`QUIET`].
    idle_cpu: Duration,
}

impl<'a> Meter<'a> {
    /// Starts the client of an idle cluster, and prints the head of the table.
    pub(crate) fn new(
        title: &str,
        cluster: &Production,
        switch: &'a Switch,
        bucket: Option<&'a S3>,
    ) -> Result<Self> {
        let (target, puts) = (cluster.target()?, Arc::default());
        let weak = Arc::downgrade(&puts);
        network::get().on(APPLICATION, move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(write(&target, &weak));
            Ok(())
        });
        let mut disks = vec![cluster.root().to_owned()];
        disks.extend(HOSTS.map(|host| cluster.disk(host)));
        let idle_cpu = cpu_during_quiet()?.min(cpu_during_quiet()?);
        report::header(&[&[title], COLUMNS.as_slice()].concat());
        let meter = Self { switch, bucket, disks, puts, idle_cpu };
        meter.row("Idle", || cpu_during_quiet().map(drop))?;
        Ok(meter)
    }

    /// Runs an operation and prints its row. The time ends with the first put after it. The other
    /// figures include the background work that follows.
    #[expect(clippy::cast_precision_loss, reason = "figures for people")]
    pub(crate) fn row<T>(&self, name: &str, operation: impl FnOnce() -> Result<T>) -> Result<T> {
        self.settle()?;
        let before = self.counters()?;
        let (running, disks) = (Arc::new(()), self.disks.clone());
        let weak = Arc::downgrade(&running);
        let peaks = thread::spawn(move || peak_extra_bytes(&disks, &weak));

        let start = Instant::now();
        *self.puts.lock() = vec![start];
        let result = operation()?;
        let time = self.next_put()? - start;
        let (after, bytes) = self.settle()?;
        self.next_put()?;
        drop(running);

        let peaks = joined(peaks)?;
        let pause = self.puts.lock().windows(2).map(|pair| (pair[1] - pair[0], pair[1])).max();
        let (pause, resumed) = pause.unwrap_or((Duration::ZERO, start));
        let times = [
            time,
            pause,
            after.hosts_cpu.saturating_sub(before.hosts_cpu),
            after.workstation_cpu - before.workstation_cpu,
        ];
        let peak = |disks: &[Peaks], until| {
            let earlier = disks.iter().flatten().filter(|(at, _)| *at <= until);
            earlier.map(|(_, bytes)| *bytes).max().unwrap_or(0)
        };
        let ((workstation, hosts), now) = (peaks.split_at(1), Instant::now());
        let space = [peak(hosts, now), peak(hosts, resumed), peak(workstation, now)];
        let megabytes = space.into_iter().chain(bytes).map(|bytes| bytes as f64 / 1e6);
        let figures = times.iter().map(Duration::as_secs_f64).chain(megabytes);
        let mut cells: Vec<String> = figures.map(|figure| format!("{figure:.1}")).collect();
        cells.push((after.requests - before.requests).to_string());
        report::figure(name, &cells.join(" | "));
        Ok(result)
    }

    fn next_put(&self) -> Result<Instant> {
        let count = self.puts.lock().len();
        let next = || self.puts.lock().get(count).copied().ok_or("no put succeeds");
        wait::until_blocking(READY_MAX, "the cluster serves", next)
    }

    /// Waits until the hosts are quiet. Returns the counters from when they became so, and the
    /// bytes from the last call until then.
    fn settle(&self) -> Result<(Counters, [u64; 3])> {
        let (start, mut bytes) = (Instant::now(), self.take_bytes());
        loop {
            let counters = self.counters()?;
            let (cpu, more) = (cpu_during_quiet()?, self.take_bytes());
            if cpu < self.idle_cpu + QUIET_CPU && more.iter().sum::<u64>() < QUIET_BYTES {
                return Ok((counters, bytes));
            }
            ensure!(start.elapsed() < READY_MAX, "the hosts stay busy: {cpu:?}, {more:?} bytes");
            bytes = std::array::from_fn(|at| bytes[at] + more[at]);
        }
    }

    /// The bytes between the hosts, on the workstation's link and on the bucket's.
    fn take_bytes(&self) -> [u64; 3] {
        let traffic = self.switch.take_traffic();
        let of = |machine| traffic.bytes(|flow| flow.from == machine || flow.to == machine);
        let is_internal = |flow: Flow| HOSTS.contains(&flow.from) && HOSTS.contains(&flow.to);
        [traffic.bytes(is_internal), of(WORKSTATION), of(BUCKET)]
    }

    fn counters(&self) -> Result<Counters> {
        Ok(Counters {
            hosts_cpu: hosts_cpu()?,
            workstation_cpu: usage::children_cpu_time(std::process::id())?,
            requests: self.bucket.map_or(Ok(0), |bucket| bucket.requests("", ""))?,
        })
    }
}

struct Counters {
    hosts_cpu: Duration,
    workstation_cpu: Duration,
    requests: usize,
}

/// The CPU time of every process that has run on a host. Its first process reaps the orphans.
fn hosts_cpu() -> Result<Duration> {
    // A process that exits meanwhile moves its time to its parent, so the sum starts again.
    wait::until_blocking(READY_MAX, "the hosts' CPU time is read", || {
        let time = |pid| anyhow::Ok(usage::cpu_time(pid)? + usage::children_cpu_time(pid)?);
        network::processes()?.into_iter().map(time).sum::<Result<Duration>>()
    })
}

/// Sleeps for [`QUIET`], and returns the hosts' CPU time meanwhile.
fn cpu_during_quiet() -> Result<Duration> {
    let before = hosts_cpu()?;
    thread::sleep(QUIET);
    Ok(hosts_cpu()?.saturating_sub(before))
}

/// Each new maximum, with its time.
type Peaks = Vec<(Instant, u64)>;

/// The largest drops in each disk's free space until `running` is dropped.
fn peak_extra_bytes(disks: &[PathBuf], running: &Weak<()>) -> Result<Vec<Peaks>> {
    let before = disks.iter().map(|disk| mount::free_bytes(disk)).collect::<Result<Vec<_>>>()?;
    let mut peaks = vec![Peaks::new(); disks.len()];
    while running.strong_count() > 0 {
        for (at, disk) in disks.iter().enumerate() {
            let extra = before[at].saturating_sub(mount::free_bytes(disk)?);
            if peaks[at].last().is_none_or(|(_, peak)| extra > *peak) {
                peaks[at].push((Instant::now(), extra));
            }
        }
        thread::sleep(DISK_INTERVAL);
    }
    Ok(peaks)
}

/// Puts one key repeatedly, and moves to the next member after a failure.
async fn write(target: &Target, puts: &Weak<Mutex<Vec<Instant>>>) {
    let (mut member, mut connection) = (0, None);
    while let Some(puts) = puts.upgrade() {
        let put = Box::pin(async {
            let mut kv = match connection.take() {
                Some(kv) => kv,
                None => KvClient::new(target.channel(member).await?),
            };
            kv.put(PutRequest { key: "/probe".into(), ..PutRequest::default() }).await?;
            anyhow::Ok(kv)
        });
        connection = tokio::time::timeout(PUT_MAX, put).await.ok().and_then(Result::ok);
        match connection {
            Some(_) => puts.lock().push(Instant::now()),
            None => member += 1,
        }
        tokio::time::sleep(PUT_INTERVAL).await;
    }
}
