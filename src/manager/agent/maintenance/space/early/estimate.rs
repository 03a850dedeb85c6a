//! Estimates the gain of a compaction, which etcd does not report.
//!
//! Whenever the database has grown, a few of the writes are selected in proportion to their sizes. Each
//! stands for a share of that growth. A compaction frees the shares whose writes were replaced or
//! deleted before its revision. Reading the whole history instead would take gigabytes of a stock
//! member's memory.

use std::collections::{BTreeMap, BTreeSet};

use base::Revision;
use client::{Client, ClientError};
use futures::future::try_join_all;
use tokio::time::{Duration, timeout};
use wire::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use super::decide::Increase;
use crate::maintenance::space::work::is_already_compacted;

/// The limits for reading the writes of one increase.
const READ_REVISIONS_MAX: i64 = 1000;
const READ_BYTES_MAX: u64 = 16 << 20;
const READ_MAX: Duration = Duration::from_secs(2);
/// The approximate size of a row without its key and value.
const ROW_BYTES: u64 = 64;
const SAMPLES_A_PERCENT: u64 = 2;
const SAMPLES_MAX: usize = 256;
const CONCURRENT_READS: usize = 32;

#[derive(Debug, Clone)]
struct Write {
    key: Vec<u8>,
    revision: i64,
    bytes: u64,
}

impl Write {
    fn of(row: &KeyValue) -> Self {
        let bytes = ROW_BYTES + (row.key.len() + row.value.len()) as u64;
        Self { key: row.key.to_vec(), revision: row.mod_revision, bytes }
    }
}

/// The selected writes, oldest first, each with the bytes that it stands for.
#[derive(Debug, Default)]
pub(super) struct Samples(Vec<Write>);

impl Samples {
    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|it| it.bytes).sum()
    }

    /// If the writes cannot be read, the increase remains data of unknown kind.
    pub(super) async fn add(&mut self, client: &Client, increase: &Increase) {
        let mut writes = Vec::new();
        if timeout(READ_MAX, read(client, increase, &mut writes)).await != Ok(Some(())) {
            tracing::debug!("cannot sample all of the revisions {:?}", increase.revisions);
        }
        self.0.extend(select(&writes, increase));
        self.0.drain(..self.0.len().saturating_sub(SAMPLES_MAX));
    }

    /// Drops the writes that the last compaction has removed, whoever ran it.
    pub(super) async fn forget_compacted(
        &mut self,
        client: &Client,
        oldest: i64,
    ) -> Result<(), ClientError> {
        let current = self.current_at(client, oldest).await?;
        self.0.retain(|it| !is_obsolete(it, oldest, &current));
        Ok(())
    }

    pub(super) async fn freed_at(
        &self,
        client: &Client,
        revision: i64,
    ) -> Result<u64, ClientError> {
        let current = self.current_at(client, revision).await?;
        Ok(self.0.iter().filter(|it| is_obsolete(it, revision, &current)).map(|it| it.bytes).sum())
    }

    /// The sampled keys that existed at `revision`, with the revisions of their values.
    async fn current_at(
        &self,
        client: &Client,
        revision: i64,
    ) -> Result<BTreeMap<Vec<u8>, i64>, ClientError> {
        let keys: BTreeSet<&[u8]> =
            self.0.iter().filter(|it| it.revision <= revision).map(|it| &*it.key).collect();
        let mut current = BTreeMap::new();
        for keys in Vec::from_iter(keys).chunks(CONCURRENT_READS) {
            let reads: Vec<_> =
                keys.iter().map(|key| client.range(key_at(key, revision))).collect();
            let rows = try_join_all(reads).await?.into_iter().flat_map(|it| it.kvs);
            current.extend(rows.map(|it| (it.key.to_vec(), it.mod_revision)));
        }
        Ok(current)
    }
}

fn is_obsolete(write: &Write, at: i64, current: &BTreeMap<Vec<u8>, i64>) -> bool {
    write.revision <= at && current.get(&write.key) != Some(&write.revision)
}

fn key_at(key: &[u8], revision: i64) -> RangeRequest {
    RangeRequest { key: key.to_vec().into(), revision, keys_only: true, ..RangeRequest::default() }
}

/// Finds the oldest readable revision by bisection. The metric for it may be missing or out of date.
pub(super) async fn oldest_revision(client: &Client) -> Result<i64, ClientError> {
    let (mut low, mut high) = (1, client.revision().await?.get());
    while low < high {
        let middle = low + (high - low) / 2;
        match client.range(key_at(&[0], middle)).await {
            Ok(_) => high = middle,
            Err(error) if is_already_compacted(&error) => low = middle + 1,
            Err(error) => return Err(error),
        }
    }
    Ok(low)
}

async fn read(client: &Client, increase: &Increase, writes: &mut Vec<Write>) -> Option<()> {
    let (first, last) = increase.revisions.clone().into_inner();
    // This call logs in, which a watch cannot do.
    client.revision().await.ok()?;
    let watch_from = |revision| client.watch_all_in_fragments(Revision::new(revision));
    let mut watch = watch_from(first.max(last - READ_REVISIONS_MAX + 1)).await.ok()?;
    let (mut bytes, mut reached) = (0, 0);
    loop {
        let response = watch.next().await.ok()?;
        if (1..last).contains(&response.compact_revision) {
            watch = watch_from(response.compact_revision + 1).await.ok()?;
        } else if response.canceled {
            return None;
        }
        for write in response.events.iter().filter_map(|it| it.kv.as_ref()).map(Write::of) {
            (bytes, reached) = (bytes + write.bytes, write.revision);
            writes.extend((reached <= last).then_some(write));
        }
        if bytes >= READ_BYTES_MAX || reached > last || reached == last && !response.fragment {
            return Some(());
        }
    }
}

/// Takes the writes at evenly spaced byte offsets.
fn select(writes: &[Write], increase: &Increase) -> Vec<Write> {
    let total: u64 = writes.iter().map(|it| it.bytes).sum();
    let count = increase.percent.min(100) * SAMPLES_A_PERCENT;
    let mut offsets = (0..count).map(|at| total * (2 * at + 1) / (2 * count)).peekable();
    let (mut end, mut selected) = (0, Vec::new());
    for write in writes {
        end += write.bytes;
        while offsets.next_if(|at| *at < end).is_some() {
            selected.push(Write { bytes: increase.bytes / count, ..write.clone() });
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_attributed_by_size_and_not_by_the_number_of_writes() {
        let write = |key, revision, bytes| Write { key: vec![key], revision, bytes };
        let mut writes: Vec<_> = (1..=100).map(|revision| write(1, revision, 10)).collect();
        writes.push(write(2, 101, 9000));
        let selected = select(&writes, &Increase { revisions: 1..=101, bytes: 20_000, percent: 5 });
        let freed = |at, current: &[(u8, i64)]| -> u64 {
            let current = current.iter().map(|(key, revision)| (vec![*key], *revision)).collect();
            selected.iter().filter(|it| is_obsolete(it, at, &current)).map(|it| it.bytes).sum()
        };
        assert_eq!(freed(100, &[(1, 100)]), 2000);
        assert_eq!(freed(101, &[(1, 100), (2, 101)]), 2000);
        assert_eq!(freed(102, &[(1, 100)]), 20_000, "the large key was deleted");
    }
}
