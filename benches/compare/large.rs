//! Measures one node with a large store: memory, restart, reads, the catch-up of a new member,
//! defragmentation, snapshot, lease revocation and restore.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use tokio::{task::JoinSet, time::sleep};
use wire::etcdserverpb::{
    DefragmentRequest, LeaseRevokeRequest, RangeRequest, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient,
};

use crate::{
    fill::{self, Contents, rewrite},
    report::{self, median, mib},
    servers::{self, Program, SNAPSHOT_COUNT, Servers},
    usage,
};

/// Number of clients that repeat a large read.
const READERS: usize = 4;
/// The approximate size of a large read, and its maximum number of keys.
const READ_BYTES: u64 = 64 << 20;
const READ_KEYS_MAX: u64 = 200_000;
/// How long one client puts alongside the readers. Each reader gets several responses in this time.
const PUTTING: Duration = Duration::from_secs(10);
/// Pause between puts. Without it, most puts would fall into a bursty server's fast periods.
const PUT_INTERVAL: Duration = Duration::from_millis(20);
/// Repetitions of each count or limit request.
const ASKED: u32 = 5;
/// Number of clients whose puts push the store's entries out of the raft log.
const PADDERS: u64 = 100;

/// The options of the large store.
#[derive(Debug, clap::Args)]
pub(crate) struct Large {
    #[command(flatten)]
    pub(crate) contents: Contents,
    /// Numbers of leases that its keys are spread over, comma-separated, with one run for each.
    #[arg(long, value_delimiter = ',', default_value = "0,1000")]
    leases: Vec<u64>,
    /// Its measurements, comma-separated. They run in the order of the default.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "restart,count,readers,catch-up,defragment,snapshot,revoke,restore"
    )]
    steps: Vec<Step>,
    /// Number of restarts; the first and the median are reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    restarts: u32,
}

/// A measurement of the filled store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Step {
    /// From a kill to the first linearizable read.
    Restart,
    /// Count all keys, and read the first ten.
    Count,
    /// Put during large reads.
    Readers,
    /// From adding a learner until it serves the current revision.
    CatchUp,
    /// Defragment the backend.
    Defragment,
    /// Save a snapshot to a file.
    Snapshot,
    /// Revoke all leases.
    Revoke,
    /// Restore the snapshot, until the member serves. Implies `snapshot`.
    Restore,
}

/// The named results of one program, in the order of their measurement.
#[derive(Debug)]
struct Figures {
    program: String,
    rows: Vec<(String, f64)>,
}

/// A node and the results that it has produced so far.
#[derive(Debug)]
struct Store<'a> {
    servers: Servers,
    keys: u64,
    figures: &'a mut Figures,
}

impl Large {
    /// Measures etcd-node and then `stock`. Prints each figure at once as progress, and a table
    /// for each number of leases. A failure of one program does not stop the other.
    pub(crate) async fn measure(&self, stock: Option<&Program>) -> Result<()> {
        fill::prepare();
        for &leases in &self.leases {
            let title = format!("one node, {}, {leases} leases", self.contents);
            report::progress(&title);
            let (mut columns, mut outcome) = (Vec::new(), Ok(()));
            for program in [&Program::Ours].into_iter().chain(stock) {
                let mut figures = Figures { program: program.name(), rows: Vec::new() };
                let result = Box::pin(self.run(program, leases, &mut figures)).await;
                if let Err(error) = &result {
                    report::progress(&format!("{} failed: {error:#}", program.name()));
                }
                outcome = outcome.and_then(|()| result.with_context(|| program.name()));
                columns.push(figures.rows);
            }
            report::comparison_header(&title, stock);
            let longest = columns.iter().max_by_key(|rows| rows.len());
            for (row, (name, _)) in longest.into_iter().flatten().enumerate() {
                let cell = |column: usize| {
                    columns.get(column).and_then(|rows| rows.get(row)).map_or(f64::NAN, |it| it.1)
                };
                report::compared(name, cell(0), cell(1));
            }
            outcome?;
        }
        Ok(())
    }

    async fn run(&self, program: &Program, leases: u64, figures: &mut Figures) -> Result<()> {
        let has = |step| self.steps.contains(&step);
        let directory = tempfile::Builder::new().prefix("etcd-bench-").tempdir()?;
        let snapshot = directory.path().join("snapshot.db");
        let servers = Servers::start(program, 1).await?;
        let mut store = Store { servers, keys: self.contents.keys, figures };
        store.fill(self.contents, leases).await?;
        if has(Step::Restart) {
            store.restart(self.restarts).await.context("restart")?;
        }
        if has(Step::Count) {
            store.count().await.context("count")?;
        }
        if has(Step::Readers) {
            store.put_during_reads().await.context("large reads")?;
        }
        if has(Step::CatchUp) {
            store.catch_up().await.context("catch-up")?;
        }
        if has(Step::Defragment) {
            store.defragment().await.context("defragment")?;
        }
        if has(Step::Snapshot) || has(Step::Restore) {
            store.snapshot(&snapshot).await.context("snapshot")?;
        }
        if has(Step::Revoke) && leases > 0 {
            store.revoke(leases).await.context("revoke")?;
        }
        if has(Step::Restore) {
            store.restore(program, &snapshot).await.context("restore")?;
        }
        Ok(())
    }
}

impl Figures {
    fn add(&mut self, name: String, figure: f64) {
        report::progress(&format!("{}: {name}: {}", self.program, report::number(figure)));
        self.rows.push((name, figure));
    }

    fn seconds(&mut self, name: &str, time: Duration) {
        self.add(format!("{name}, s"), time.as_secs_f64());
    }

    fn milliseconds(&mut self, name: &str, time: Duration) {
        self.add(format!("{name}, ms"), time.as_secs_f64() * 1000.0);
    }

    fn size(&mut self, name: &str, bytes: u64) {
        self.add(format!("{name}, MiB"), mib(bytes));
    }

    fn peak(&mut self, step: &str, pid: u32) -> Result<()> {
        self.size(&format!("{step}: peak RSS"), usage::peak_bytes(pid)?);
        Ok(())
    }

    fn memory(&mut self, step: &str, pid: u32) -> Result<()> {
        self.peak(step, pid)?;
        self.size(&format!("{step}: RSS afterwards"), usage::rss_bytes(pid)?);
        self.size(&format!("{step}: anonymous RSS afterwards"), usage::anonymous_bytes(pid)?);
        Ok(())
    }
}

impl Store<'_> {
    fn pid(&self) -> u32 {
        self.servers.pids()[0]
    }

    /// Resets the node's peak memory for a step that starts now.
    fn start_step(&self) -> Result<Instant> {
        usage::reset_peak(self.pid())?;
        Ok(Instant::now())
    }

    async fn record_database_size(&mut self, step: &str) -> Result<()> {
        let status = servers::status(&self.servers.url()).await?;
        self.figures.size(&format!("{step}: database size"), status.db_size.try_into()?);
        self.figures.size(&format!("{step}: size in use"), status.db_size_in_use.try_into()?);
        Ok(())
    }

    async fn fill(&mut self, contents: Contents, leases: u64) -> Result<()> {
        let start = Instant::now();
        contents.fill(&self.servers.url(), leases).await?;
        self.figures.seconds("fill", start.elapsed());
        self.figures.memory("fill", self.pid())?;
        self.record_database_size("fill").await
    }

    async fn restart(&mut self, restarts: u32) -> Result<()> {
        let mut times = Vec::new();
        for _ in 0..restarts {
            // etcd 3.5.0 to 3.5.2 may lose the last write if they are killed right after it.
            KvClient::new(servers::connect(&self.servers.url()).await?).put(rewrite()).await?;
            sleep(Duration::from_millis(500)).await;
            let start = Instant::now();
            self.servers.restart().await?;
            times.push(start.elapsed());
            if times.len() == 1 {
                self.figures.seconds("restart: first", times[0]);
            }
        }
        if restarts > 1 {
            self.figures.seconds(&format!("restart: median of {restarts}"), median(times));
        }
        self.figures.memory("restart", self.pid())?;
        check_keys(&self.servers.url(), self.keys).await
    }

    async fn count(&mut self) -> Result<()> {
        let mut kv = KvClient::new(servers::connect(&self.servers.url()).await?);
        for (name, request) in [
            ("count all keys", RangeRequest { count_only: true, ..all() }),
            ("read the first 10 keys", RangeRequest { limit: 10, ..all() }),
        ] {
            let start = Instant::now();
            for _ in 0..ASKED {
                let counted = kv.range(request.clone()).await?.into_inner().count;
                ensure!(counted == i64::try_from(self.keys)?, "counted {counted} keys");
            }
            self.figures.milliseconds(name, start.elapsed() / ASKED);
        }
        Ok(())
    }

    async fn put_during_reads(&mut self) -> Result<()> {
        let url = self.servers.url();
        let mut kv = KvClient::new(servers::connect(&url).await?);
        kv = kv.max_decoding_message_size(usize::MAX);
        let sample = kv.range(RangeRequest { limit: 100, ..all() }).await?.into_inner().kvs;
        let key_bytes = sample.iter().map(|it| it.value.len()).max().unwrap_or(0).max(1);
        let limit = i64::try_from(READ_KEYS_MAX.min(READ_BYTES / u64::try_from(key_bytes)?))?;
        let mut readers = JoinSet::new();
        for _ in 0..READERS {
            let kv = KvClient::new(servers::connect(&url).await?);
            let mut kv = kv.max_decoding_message_size(usize::MAX);
            readers.spawn(async move {
                loop {
                    let request = RangeRequest { limit, serializable: true, ..all() };
                    if let Err(status) = kv.range(request).await {
                        return status;
                    }
                }
            });
        }
        // Use a separate runtime, because this one's workers are busy decoding the responses.
        let writer = tokio::task::spawn_blocking(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(puts(&url))
        });
        let mut times = writer.await??;
        if let Some(ended) = readers.try_join_next() {
            bail!("a reader was refused: {}", ended?);
        }
        times.sort_unstable();
        let name = format!("put while {READERS} clients read {limit} keys, p95");
        self.figures.milliseconds(&name, times[times.len() * 95 / 100]);
        Ok(())
    }

    async fn catch_up(&mut self) -> Result<()> {
        let url = self.servers.url();
        discard_log(&url).await?;
        let start = self.start_step()?;
        tokio::select! {
            result = self.servers.add_learner() => result?,
            result = keep_writing(&url) => result?,
        }
        self.figures.seconds("catch-up", start.elapsed());
        self.figures.peak("catch-up, leader", self.pid())?;
        self.figures.peak("catch-up, new member", self.servers.pids()[1])?;
        check_keys(&self.servers.urls()[1], self.keys).await?;
        self.servers.remove_learner().await
    }

    async fn defragment(&mut self) -> Result<()> {
        let mut maintenance = MaintenanceClient::new(servers::connect(&self.servers.url()).await?);
        let start = self.start_step()?;
        maintenance.defragment(DefragmentRequest {}).await?;
        self.figures.seconds("defragment", start.elapsed());
        self.figures.peak("defragment", self.pid())?;
        self.record_database_size("defragment").await
    }

    async fn snapshot(&mut self, file: &Path) -> Result<()> {
        let start = self.start_step()?;
        servers::save_snapshot(&self.servers.url(), file).await?;
        self.figures.seconds("snapshot", start.elapsed());
        self.figures.size("snapshot: size", fs::metadata(file)?.len());
        self.figures.peak("snapshot", self.pid())
    }

    async fn revoke(&mut self, leases: u64) -> Result<()> {
        let mut lease = LeaseClient::new(servers::connect(&self.servers.url()).await?);
        let start = Instant::now();
        for id in 1..=i64::try_from(leases)? {
            lease.lease_revoke(LeaseRevokeRequest { id }).await?;
        }
        self.figures.seconds("revoke all leases in sequence", start.elapsed());
        Ok(())
    }

    async fn restore(self, program: &Program, snapshot: &Path) -> Result<()> {
        drop(self.servers);
        let start = Instant::now();
        let (servers, tool_bytes) = Servers::restored(program, snapshot, 1).await?;
        self.figures.seconds("restore, until the member serves", start.elapsed());
        self.figures.size("restore, tool: peak RSS", tool_bytes);
        self.figures.peak("restore, member", servers.pids()[0])?;
        check_keys(&servers.url(), self.keys).await
    }
}

fn all() -> RangeRequest {
    RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() }
}

/// Fails unless the member itself has exactly `keys` keys.
async fn check_keys(url: &str, keys: u64) -> Result<()> {
    let request = RangeRequest { count_only: true, serializable: true, ..all() };
    let counted = KvClient::new(servers::connect(url).await?).range(request).await?;
    let counted = counted.into_inner().count;
    ensure!(counted == i64::try_from(keys)?, "{url} has {counted} of {keys} keys");
    Ok(())
}

/// Writes until the leader has discarded the start of its log, so that a new member needs a
/// snapshot. That takes one raft snapshot, and more than twice the 5,000 entries that are kept.
async fn discard_log(url: &str) -> Result<()> {
    let index = servers::status(url).await?.raft_index;
    let missing = (2 * SNAPSHOT_COUNT).saturating_sub(index);
    let (kv, mut clients) = (KvClient::new(servers::connect(url).await?), JoinSet::new());
    for _ in 0..PADDERS {
        let mut kv = kv.clone();
        clients.spawn(async move {
            for _ in 0..missing / PADDERS {
                kv.put(rewrite()).await?;
            }
            anyhow::Ok(())
        });
    }
    clients.join_all().await.into_iter().collect()
}

/// Puts ten times a second, and returns only with an error. After a snapshot, stock etcd advances
/// its applied index only with the next entry, so it would never finish joining an idle cluster.
async fn keep_writing(url: &str) -> Result<()> {
    let mut kv = KvClient::new(servers::connect(url).await?);
    loop {
        sleep(Duration::from_millis(100)).await;
        kv.put(rewrite()).await?;
    }
}

/// The latency of each put.
async fn puts(url: &str) -> Result<Vec<Duration>> {
    let mut kv = KvClient::new(servers::connect(url).await?);
    let (mut times, end) = (Vec::new(), Instant::now() + PUTTING);
    while Instant::now() < end {
        sleep(PUT_INTERVAL).await;
        let start = Instant::now();
        kv.put(rewrite()).await?;
        times.push(start.elapsed());
    }
    Ok(times)
}
