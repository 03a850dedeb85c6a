//! Fills a store with many keys, optionally while overwriting them and compacting.

use std::{
    collections::BTreeSet,
    fmt,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    str::FromStr,
    sync::LazyLock,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::{task::JoinSet, time::sleep};
use tonic::transport::Channel;
use wire::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest, kv_client::KvClient,
    lease_client::LeaseClient, request_op::Request,
};

use crate::{
    calls::{LEASE_SECONDS, key},
    servers,
};

/// Puts per transaction. etcd allows 128 operations.
const BATCH_KEYS_MAX: u64 = 100;
/// Value bytes per transaction. etcd allows requests of 1.5 MiB.
const BATCH_BYTES_MAX: u64 = 1 << 20;
/// Concurrent transactions.
const WRITERS: u64 = 16;
/// The pause between compactions while keys are overwritten.
const COMPACTION_PAUSE: Duration = Duration::from_secs(5);
/// A prime above any number of keys, so that multiplying by it permutes them.
const SCATTER: u128 = 2_654_435_761;
/// Much larger than a compressor's window.
const NOISE_BYTES: u64 = 64 << 20;

/// Pseudo-random bytes, of which each value is a slice.
static NOISE: LazyLock<Bytes> =
    LazyLock::new(|| (0..NOISE_BYTES / 8).flat_map(|at| random(at).to_le_bytes()).collect());

/// The contents of a large store.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Contents {
    /// Number of keys in the large store; 0 skips its measurements.
    #[arg(long, default_value_t = 1_000_000)]
    pub(crate) keys: u64,
    /// Size of its values, which do not compress: BYTES, or MIN-MAX such as 1024-16384.
    #[arg(long, default_value = "256")]
    value_bytes: ValueBytes,
    /// Write its keys in a scattered order instead of ascending.
    #[arg(long)]
    scattered: bool,
    /// Overwrite this many earlier keys per 100 new ones, and compact every 5 s meanwhile.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=100))]
    overwrites: u64,
}

/// Value sizes are evenly distributed over this inclusive range.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ValueBytes {
    min: u64,
    max: u64,
}

/// One of the clients that fill the store.
#[derive(Debug)]
struct Writer {
    kv: KvClient<Channel>,
    contents: Contents,
    leases: u64,
}

impl Contents {
    /// Ascending keys with values of 256 bytes.
    pub(crate) fn plain(keys: u64) -> Self {
        let value_bytes = ValueBytes { min: 256, max: 256 };
        Self { keys, value_bytes, scattered: false, overwrites: 0 }
    }

    /// Writes the keys, spread over `leases` new leases with the IDs 1 to `leases`.
    pub(crate) async fn fill(self, url: &str, leases: u64) -> Result<()> {
        let mut lease = LeaseClient::new(servers::connect(url).await?);
        for id in 1..=i64::try_from(leases)? {
            lease.lease_grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id }).await?;
        }
        let mut writers = JoinSet::new();
        for at in 0..WRITERS {
            let kv = KvClient::new(servers::connect(url).await?);
            writers.spawn(Writer { kv, contents: self, leases }.run(at));
        }
        let written = async {
            while let Some(result) = writers.join_next().await {
                result??;
            }
            anyhow::Ok(())
        };
        if self.overwrites == 0 {
            return written.await;
        }
        tokio::select! {
            result = written => result?,
            result = keep_compacting(url) => result?,
        }
        compact(url).await
    }
}

/// Generates the values' bytes, so that the first fill does not take longer than the others.
pub(crate) fn prepare() {
    LazyLock::force(&NOISE);
}

/// A small put that adds no key to a filled store.
pub(crate) fn rewrite() -> PutRequest {
    PutRequest { key: key(0).into(), value: "v".into(), ..Default::default() }
}

impl Writer {
    /// Writes every [`WRITERS`]th batch, starting with batch `at`.
    async fn run(mut self, at: u64) -> Result<()> {
        let Contents { keys, value_bytes, overwrites, .. } = self.contents;
        let batch = BATCH_KEYS_MAX.min(BATCH_BYTES_MAX / value_bytes.max.max(1));
        for first in (at * batch..keys).step_by(usize::try_from(WRITERS * batch)?) {
            let new = first..keys.min(first + batch);
            // A set, because a transaction may not put a key twice.
            let earlier: BTreeSet<u64> = (new.clone())
                .filter(|position| random(position) % 100 < overwrites)
                .map(|position| random((position, first)) % (position + 1))
                .collect();
            self.put(new, first).await?;
            if !earlier.is_empty() {
                self.put(earlier, first + 1).await?;
            }
        }
        Ok(())
    }

    /// Puts the keys at these positions of the writing order in one transaction.
    async fn put(&mut self, positions: impl IntoIterator<Item = u64>, seed: u64) -> Result<()> {
        let Contents { keys, value_bytes, scattered, .. } = self.contents;
        let stride = if scattered { SCATTER } else { 1 };
        let mut success = Vec::new();
        for position in positions {
            let number = u64::try_from(u128::from(position) * stride % u128::from(keys))?;
            let put = PutRequest {
                key: key(number).into(),
                value: value_bytes.value(random((number, seed)))?,
                lease: number.checked_rem(self.leases).map_or(0, |at| at + 1).try_into()?,
                ..Default::default()
            };
            success.push(RequestOp { request: Some(Request::RequestPut(put)) });
        }
        self.kv.txn(TxnRequest { success, ..Default::default() }).await.context("fill")?;
        Ok(())
    }
}

/// Returns only with an error.
async fn keep_compacting(url: &str) -> Result<()> {
    loop {
        sleep(COMPACTION_PAUSE).await;
        compact(url).await?;
    }
}

/// Compacts at the current revision, and waits until the old revisions are deleted.
async fn compact(url: &str) -> Result<()> {
    let mut kv = KvClient::new(servers::connect(url).await?);
    // A revision can be compacted only once, so create a new one.
    let revision = kv.put(rewrite()).await?.into_inner().header.context("a header")?.revision;
    kv.compact(CompactionRequest { revision, physical: true }).await.context("compact")?;
    Ok(())
}

/// A pseudo-random number that depends only on `seed`, so that all servers get the same data.
pub(crate) fn random(seed: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(seed)
}

impl ValueBytes {
    /// The sizes of Kubernetes' objects.
    pub(crate) const KUBERNETES: Self = Self { min: 1 << 10, max: 16 << 10 };

    pub(crate) fn value(self, random: u64) -> Result<Bytes> {
        let length = self.min + (random >> 32) % (self.max - self.min + 1);
        let start = random % (NOISE_BYTES - self.max);
        Ok(NOISE.slice(usize::try_from(start)?..usize::try_from(start + length)?))
    }
}

impl FromStr for ValueBytes {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (min, max) = text.split_once('-').unwrap_or((text, text));
        let (min, max) = (min.parse()?, max.parse()?);
        ensure!(min <= max && max <= BATCH_BYTES_MAX, "use MIN <= MAX <= {BATCH_BYTES_MAX}");
        Ok(Self { min, max })
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ValueBytes { min, max } = self.value_bytes;
        let order = if self.scattered { "scattered" } else { "ascending" };
        write!(out, "{} {order} keys of {min}", self.keys)?;
        if max > min {
            write!(out, " to {max}")?;
        }
        write!(out, " bytes")?;
        if self.overwrites > 0 {
            write!(out, ", {}% overwrites", self.overwrites)?;
        }
        Ok(())
    }
}
