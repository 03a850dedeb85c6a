//! Compares the earlier keys with the cluster, a chunk at a time, and spools the resulting writes to disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use backup::{Scratch, SortedKeys, Spool, SpoolReader};
use client::Rejection;
use wire::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use super::{
    cluster::{ClusterError, Connection},
    namespace::NamespaceSurvey,
    plan::{self, Current, OnChange, Summary},
    report::print_key,
    selection::KeySelection,
};
use crate::{catalog::read_keys::scratch_failed, outcome::Failure, reporter::Reporter};

/// Size of a chunk of earlier keys, and the intended size of a page of current ones.
const CHUNK_KEYS: usize = 2000;
const CHUNK_BYTES: usize = 4 << 20;
/// Pages start small because the size of the current values is unknown.
const FIRST_PAGE_KEYS: usize = 16;
/// A larger page is requested again with fewer keys.
const PAGE_BYTES_MAX: usize = 32 << 20;
const CACHED_LEASES_MAX: usize = 100_000;

/// Returns the summary, the planned writes in key order, and notes for the plan.
pub(super) async fn preview(
    mut keys: SortedKeys,
    selection: &KeySelection,
    overwrite: bool,
    cluster: &mut Connection,
    scratch: &Scratch,
    reporter: &mut dyn Reporter,
) -> Result<(Summary, SpoolReader, Vec<String>), Failure> {
    let on_change = if overwrite { OnChange::Overwrite } else { OnChange::Keep };
    let failed = |error: io::Error| scratch_failed(scratch, &error);
    let mut reader = Reader { cluster, page_keys: FIRST_PAGE_KEYS, has_expired: BTreeMap::new() };
    let (mut summary, mut writes) = (Summary::default(), Spool::new(scratch).map_err(failed)?);
    reporter.step("Comparing with the cluster".to_owned());
    let mut survey = NamespaceSurvey::new(selection);
    let mut unmatched = Vec::from_iter(&selection.prefixes);
    loop {
        let select = |pair: &KeyValue| {
            unmatched.retain(|it| !pair.key.starts_with(&it.0));
            if let Some(survey) = &mut survey {
                survey.observe(pair);
            }
            selection.contains(&pair.key)
        };
        let (chunk, is_last) = next_chunk(&mut keys, select).map_err(failed)?;
        let current =
            reader.current(&chunk).await.map_err(|error| reader.cluster.unreadable(&error))?;
        reader
            .look_up_leases(&chunk, &current)
            .await
            .map_err(|error| reader.cluster.unreadable(&error))?;
        for (earlier, current) in chunk.into_iter().zip(current) {
            let has_expired = reader.has_expired.get(&earlier.lease) == Some(&true);
            let action = plan::decide(current, has_expired, on_change);
            summary.add(action, &earlier.key);
            if selection.lists_keys {
                print_key(action, &earlier.key, reporter);
            }
            if let Some(write) = plan::planned_write(action, earlier) {
                writes.push(write).map_err(failed)?;
            }
        }
        if is_last {
            let mut notes = match survey {
                Some(survey) => Box::pin(survey.conclude(reader.cluster)).await?,
                None => Vec::new(),
            };
            notes.extend(
                unmatched.iter().map(|it| format!("No key has the prefix {it} in this state.")),
            );
            return Ok((summary, writes.into_reader().map_err(failed)?, notes));
        }
        reporter.update(&|| format!("{} keys", summary.keys()));
    }
}

/// Returns the next keys, and whether they are the last.
fn next_chunk(
    keys: &mut SortedKeys,
    mut select: impl FnMut(&KeyValue) -> bool,
) -> io::Result<(Vec<KeyValue>, bool)> {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    while chunk.len() < CHUNK_KEYS && bytes < CHUNK_BYTES {
        let Some(pair) = keys.next_pair()? else { return Ok((chunk, true)) };
        if select(&pair) {
            bytes += size(&pair);
            chunk.push(pair);
        }
    }
    Ok((chunk, false))
}

fn size(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len()
}

struct Reader<'a> {
    cluster: &'a mut Connection,
    /// The limit of the next range request.
    page_keys: usize,
    has_expired: BTreeMap<i64, bool>,
}

impl Reader<'_> {
    /// Each range ends with the chunk: etcd walks a whole range to count it, so paging through the prefix would take quadratic time.
    async fn current(&mut self, chunk: &[KeyValue]) -> Result<Vec<Current>, ClusterError> {
        let mut current = Vec::with_capacity(chunk.len());
        while let (Some(first), Some(last)) = (chunk.get(current.len()), chunk.last()) {
            let request = RangeRequest {
                key: first.key.clone(),
                range_end: [&last.key[..], &[0]].concat().into(),
                limit: i64::try_from(self.page_keys).unwrap_or(1),
                ..RangeRequest::default()
            };
            let bytes_max = if self.page_keys == 1 { usize::MAX } else { PAGE_BYTES_MAX };
            let read = self
                .cluster
                .read(async |member| member.range_within(request.clone(), bytes_max).await);
            let page = match read.await {
                Err(ClusterError::Client(error))
                    if error.rejection() == Some(Rejection::TooLarge) && self.page_keys > 1 =>
                {
                    self.page_keys = self.page_keys.div_ceil(8);
                    continue;
                }
                page => page?,
            };
            let compared = plan::compare(&chunk[current.len()..], &page);
            if compared.is_empty() {
                return Err(ClusterError::Inconsistent);
            }
            current.extend(compared);
            if let Some(average) =
                page.kvs.iter().map(size).sum::<usize>().checked_div(page.kvs.len())
            {
                self.page_keys =
                    (CHUNK_BYTES / average.max(1)).clamp(1, CHUNK_KEYS).min(4 * self.page_keys);
            }
        }
        Ok(current)
    }

    /// Looks up the leases of the keys that differ.
    async fn look_up_leases(
        &mut self,
        chunk: &[KeyValue],
        current: &[Current],
    ) -> Result<(), ClusterError> {
        if self.has_expired.len() > CACHED_LEASES_MAX {
            self.has_expired.clear();
        }
        let differing = chunk.iter().zip(current).filter(|(_, current)| **current != Current::Same);
        let leases = differing.map(|(pair, _)| pair.lease);
        let unknown: BTreeSet<i64> =
            leases.filter(|id| *id != 0 && !self.has_expired.contains_key(id)).collect();
        let expired = self.cluster.expired(&unknown).await?;
        self.has_expired.extend(unknown.into_iter().map(|id| (id, expired.contains(&id))));
        Ok(())
    }
}
