//! `check perf` and `check datascale`: write a standard load, report the result, and delete the keys.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ffi::OsString,
    time::Duration,
};

use bytes::Bytes;
use clap::{Args, Subcommand};
use tokio::time::{Instant, sleep_until, timeout};
use wire::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};

use crate::{
    connection::Client,
    console::{self, Interrupts},
    context::Context,
    dial::Address,
    failure::{FAILED, Failure, INVALID_INPUT, UNSUPPORTED},
    go, http, kv, parse,
};

const PERF_SECONDS: u32 = 60;
const CALL_LIMIT: Option<Duration> = Some(Duration::from_secs(30));
const MEMORY_METRIC: &str = "process_resident_memory_bytes";

/// The figures of one value of `--load`.
#[derive(Debug)]
struct Size {
    names: [&'static str; 2],
    clients: usize,
    /// For `perf`.
    writes_per_second: u32,
    /// For `datascale`.
    keys: u32,
}

const SIZES: [Size; 4] = [
    Size { names: ["s", "small"], clients: 50, writes_per_second: 150, keys: 10_000 },
    Size { names: ["m", "medium"], clients: 200, writes_per_second: 1000, keys: 100_000 },
    Size { names: ["l", "large"], clients: 500, writes_per_second: 8000, keys: 1_000_000 },
    Size { names: ["xl", "xLarge"], clients: 1000, writes_per_second: 15_000, keys: 3_000_000 },
];

#[derive(Debug, Subcommand)]
pub(crate) enum Check {
    /// Write for 60 seconds, and check throughput and latency
    ///
    /// The loads s, m, l and xl are 150, 1000, 8000 and 15000 writes per second.
    Perf(Options),
    /// Write keys of 1 KiB, and print how much the first endpoint's memory grew
    ///
    /// The loads s, m, l and xl are 10 thousand, 100 thousand, 1 million and 3 million keys.
    Datascale(Options),
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The size of the load: s, m, l or xl
    #[arg(long, default_value = "s")]
    load: String,
    /// Write under this unused prefix [default: /etcdctl-check-perf/ or /etcdctl-check-datascale/]
    #[arg(long)]
    prefix: Option<OsString>,
    /// Afterwards, compact the history of all keys
    #[arg(long)]
    auto_compact: bool,
    /// Afterwards, defragment each endpoint
    #[arg(long)]
    auto_defrag: bool,
}

impl Check {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let (options, default_prefix) = match self {
            Self::Perf(options) => (options, "/etcdctl-check-perf/"),
            Self::Datascale(options) => (options, "/etcdctl-check-datascale/"),
        };
        let size = SIZES.iter().find(|size| size.names.contains(&options.load.as_str()));
        let size = size.ok_or_else(|| Failure::new(UNSUPPORTED, "--load must be s, m, l or xl"))?;
        let prefix = options.prefix.as_deref().map_or_else(|| default_prefix.into(), parse::bytes);
        let client = context.client().await?;
        if !client.call(RangeRequest { limit: 1, ..kv::under(&prefix) }).await?.kvs.is_empty() {
            let text = format!(
                "the prefix {} has keys. Delete them, or pass another --prefix",
                go::quote(&prefix)
            );
            return Err(Failure::new(INVALID_INPUT, text));
        }
        let verdict = match self {
            Self::Perf(_) => Box::pin(perf(context, size, &prefix)).await,
            Self::Datascale(_) => Box::pin(datascale(context, size, &prefix)).await,
        };
        Box::pin(options.clean_up(context, &client, prefix)).await?;
        let (lines, has_passed) = verdict?;
        console::line(lines.join("\n"))?;
        if has_passed { Ok(()) } else { Err(Failure::silent(FAILED)) }
    }
}

impl Options {
    async fn clean_up(
        &self,
        context: &Context<'_>,
        client: &Client,
        prefix: Bytes,
    ) -> Result<(), Failure> {
        let name = go::quote(&prefix);
        let (key, range_end) = kv::prefix_range(prefix);
        let deleted = client
            .call_within(CALL_LIMIT, DeleteRangeRequest { key, range_end, prev_kv: false })
            .await;
        let deleted = deleted.map_err(|error| {
            Failure::failed(format!("cannot delete the keys under {name}: {error}"))
        })?;
        if self.auto_compact {
            let revision = deleted.header.unwrap_or_default().revision;
            console::line(format_args!("Compacting with revision {revision}"))?;
            client.call_within(CALL_LIMIT, CompactionRequest { revision, physical: true }).await?;
            console::line(format_args!("Compacted with revision {revision}"))?;
        }
        if self.auto_defrag {
            for endpoint in context.endpoints().await? {
                console::line(format_args!("Defragmenting {endpoint:?}"))?;
                context
                    .client_of(endpoint)
                    .await?
                    .call_within(CALL_LIMIT, DefragmentRequest {})
                    .await?;
                console::line(format_args!("Defragmented {endpoint:?}"))?;
            }
        }
        Ok(())
    }
}

/// Returns the lines of the report, and whether the check passed.
async fn perf(
    context: &Context<'_>,
    size: &Size,
    prefix: &Bytes,
) -> Result<(Vec<String>, bool), Failure> {
    let rate = size.writes_per_second;
    let load = Load {
        prefix,
        key_bytes: 256,
        value_bytes: 1024,
        writes: rate * PERF_SECONDS,
        rate: Some(rate),
    };
    Ok(load.write(context, size.clients).await?.evaluate(rate))
}

async fn datascale(
    context: &Context<'_>,
    size: &Size,
    prefix: &Bytes,
) -> Result<(Vec<String>, bool), Failure> {
    let before = resident_bytes(context).await?;
    console::line(format_args!(
        "Start data scale check for work load [{} key-value pairs, 1024 bytes per key-value, {} concurrent clients].",
        size.keys, size.clients
    ))?;
    let load = Load { prefix, key_bytes: 512, value_bytes: 512, writes: size.keys, rate: None };
    let results = load.write(context, size.clients).await?;
    if !results.errors.is_empty() {
        return Ok((results.error_lines(), false));
    }
    let megabytes = (resident_bytes(context).await? - before) / f64::from(1 << 20);
    Ok((vec![format!("PASS: Approximate system memory used : {megabytes:.2} MB.")], true))
}

async fn resident_bytes(context: &Context<'_>) -> Result<f64, Failure> {
    let (settings, endpoints) = (context.settings()?, context.endpoints().await?);
    let address = Address::new(&endpoints[0], &settings.security, http::PROTOCOL)?;
    let unreadable = |cause: &str| {
        Failure::failed(format!("cannot read {MEMORY_METRIC} from {}: {cause}", address.text))
    };
    let page = timeout(settings.command_timeout, Box::pin(http::get(&address, "/metrics"))).await;
    let page = page
        .map_err(|_elapsed| unreadable("no response"))?
        .map_err(|error| unreadable(&error.to_string()))?;
    let text = String::from_utf8_lossy(page.body());
    let value = text.lines().find_map(|line| line.strip_prefix(MEMORY_METRIC)?.trim().parse().ok());
    value.ok_or_else(|| unreadable("/metrics does not have it"))
}

struct Load<'a> {
    prefix: &'a Bytes,
    key_bytes: usize,
    value_bytes: usize,
    writes: u32,
    /// Writes per second. With a rate, the load also ends after [`PERF_SECONDS`].
    rate: Option<u32>,
}

impl Load<'_> {
    /// A signal is an error. The writes in flight finish first, so that their keys can be deleted.
    async fn write(&self, context: &Context<'_>, count: usize) -> Result<Results, Failure> {
        let mut clients: Vec<Client> = Vec::new();
        for _ in 0..count {
            let client = context.client().await?;
            client.ready().await?;
            clients.push(client);
        }
        let mut interrupts = Interrupts::catch()?;
        let bar =
            console::progress("{wide_bar} {pos} of {len} writes, {elapsed}", self.writes.into());
        let (start, next, results) =
            (Instant::now(), Cell::new(0), RefCell::new(Results::default()));
        let (next, results, bar) = (&next, &results, &bar);
        let writers = clients.iter().map(|client| async move {
            while next.get() < self.writes {
                let number = next.replace(next.get() + 1);
                if let Some(rate) = self.rate {
                    sleep_until(start + Duration::from_secs(number.into()) / rate).await;
                    if start.elapsed().as_secs() >= u64::from(PERF_SECONDS) {
                        break;
                    }
                }
                let sent = Instant::now();
                match client.call_within(CALL_LIMIT, self.put()).await {
                    Ok(_) => results.borrow_mut().latencies.push(sent.elapsed().as_secs_f64()),
                    Err(error) => {
                        *results.borrow_mut().errors.entry(error.to_string()).or_default() += 1;
                    }
                }
                bar.inc(1);
            }
        });
        let mut writers = futures::future::join_all(writers);
        tokio::select! {
            _ = &mut writers => {}
            () = interrupts.next() => {
                next.set(self.writes);
                writers.await;
                return Err(Failure::failed("interrupted before the check was complete"));
            }
        }
        Ok(Results { seconds: start.elapsed().as_secs_f64(), ..results.take() })
    }

    fn put(&self) -> PutRequest {
        let mut key = [&self.prefix[..], &rand::random::<u64>().to_be_bytes()].concat();
        key.resize(self.prefix.len() + self.key_bytes, 0);
        PutRequest {
            key: key.into(),
            value: vec![0; self.value_bytes].into(),
            ..PutRequest::default()
        }
    }
}

#[derive(Debug, Default)]
struct Results {
    /// Of the successful writes, in seconds.
    latencies: Vec<f64>,
    errors: BTreeMap<String, usize>,
    seconds: f64,
}

impl Results {
    fn error_lines(&self) -> Vec<String> {
        let title = (!self.errors.is_empty()).then(|| "FAIL: too many errors".to_owned());
        let errors =
            self.errors.iter().map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}"));
        title.into_iter().chain(errors).collect()
    }

    /// Applies upstream's limits: 90% of the rate, 500 ms for the slowest write, 100 ms of deviation.
    fn evaluate(&self, rate: u32) -> (Vec<String>, bool) {
        let count = self.latencies.len() as f64;
        let mean = self.latencies.iter().sum::<f64>() / count.max(1.0);
        let squares =
            self.latencies.iter().fold(0.0_f64, |sum, latency| sum + (latency - mean).powi(2));
        let deviation = (squares / count.max(1.0)).sqrt();
        let slowest = self.latencies.iter().copied().fold(0.0, f64::max);
        let throughput = count / self.seconds;
        let shown = throughput.floor() + 1.0;
        let checks = [
            (
                throughput > 0.9 * f64::from(rate),
                format!("PASS: Throughput is {shown} writes/s"),
                format!("FAIL: Throughput too low: {shown} writes/s"),
            ),
            (
                slowest <= 0.5,
                format!("PASS: Slowest request took {slowest:.6}s"),
                format!("Slowest request took too long: {slowest:.6}s"),
            ),
            (
                deviation <= 0.1,
                format!("PASS: Stddev is {deviation:.6}s"),
                format!("Stddev too high: {deviation:.6}s"),
            ),
        ];
        let has_passed = self.errors.is_empty() && checks.iter().all(|(is_met, ..)| *is_met);
        let mut lines = self.error_lines();
        lines.extend(checks.map(|(is_met, pass, fail)| if is_met { pass } else { fail }));
        lines.push(if has_passed { "PASS" } else { "FAIL" }.to_owned());
        (lines, has_passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_fails_the_performance_check() {
        let passes = |latencies: &[f64], errors: &[(String, usize)]| {
            let errors = errors.iter().cloned().collect();
            Results { latencies: latencies.to_vec(), errors, seconds: 1.0 }.evaluate(2).1
        };
        assert!(passes(&[0.01, 0.02], &[]));
        assert!(!passes(&[0.01], &[]));
        assert!(!passes(&[0.6, 0.6], &[]));
        assert!(!passes(&[0.01, 0.4], &[]));
        assert!(!passes(&[0.01, 0.02], &[("timed out".to_owned(), 1)]));
    }
}
