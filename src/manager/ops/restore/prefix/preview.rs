//! Compares the earlier keys with the cluster, a chunk at a time, and spools the resulting writes to disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use backup::{Scratch, Spool, SpoolReader};
use wire::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use super::{
    cluster::{ClusterError, Connection},
    namespace::NamespaceSurvey,
    pages::{Pager, size},
    plan::{self, Current, OnChange, Summary},
    report::print_key,
    selection::KeySelection,
};
use crate::{catalog::net_change::PairStream, outcome::Failure, scratch, session::Session};

/// Size of a chunk of earlier keys.
const CHUNK_KEYS: usize = 2000;
const CHUNK_BYTES: usize = 4 << 20;
const CACHED_LEASES_MAX: usize = 100_000;

/// Returns the summary, the planned writes in key order, and notes for the plan.
pub(super) async fn preview(
    keys: &mut PairStream<'_>,
    selection: &KeySelection,
    overwrite: bool,
    cluster: &mut Connection,
    scratch: &Scratch,
    session: &mut Session,
) -> Result<(Summary, SpoolReader, Vec<String>), Failure> {
    let on_change = if overwrite { OnChange::Overwrite } else { OnChange::Keep };
    let failed = |error: io::Error| scratch::failed(scratch, &error);
    let mut reader =
        Reader { cluster, pager: Pager::new(CHUNK_KEYS), has_expired: BTreeMap::new() };
    let (mut summary, mut writes) = (Summary::default(), Spool::new(scratch).map_err(failed)?);
    session.step("Comparing with the cluster".to_owned());
    let mut survey = NamespaceSurvey::new(selection);
    let mut unmatched = Vec::from_iter(&selection.prefixes);
    loop {
        let select = |pair: &KeyValue| {
            unmatched.retain(|it| !selection.matches(it, &pair.key));
            if let Some(survey) = &mut survey {
                survey.observe(pair);
            }
            selection.contains(&pair.key)
        };
        let (chunk, is_last) = next_chunk(keys, select).map_err(failed)?;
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
                print_key(action, &earlier.key, session);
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
                unmatched
                    .iter()
                    .map(|it| format!("No key has the {} {it} in this state.", selection.noun())),
            );
            return Ok((summary, writes.into_reader().map_err(failed)?, notes));
        }
        session.update(&|| format!("{} keys", summary.keys()));
    }
}

/// Returns the next keys, and whether they are the last.
fn next_chunk(
    keys: &mut PairStream<'_>,
    mut select: impl FnMut(&KeyValue) -> bool,
) -> io::Result<(Vec<KeyValue>, bool)> {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    while chunk.len() < CHUNK_KEYS && bytes < CHUNK_BYTES {
        let Some(pair) = keys()? else { return Ok((chunk, true)) };
        if select(&pair) {
            bytes += size(&pair);
            chunk.push(pair);
        }
    }
    Ok((chunk, false))
}

struct Reader<'a> {
    cluster: &'a mut Connection,
    pager: Pager,
    has_expired: BTreeMap<i64, bool>,
}

impl Reader<'_> {
    /// Each range ends with the chunk: etcd walks a whole range to count it, so paging through the prefix would take quadratic time.
    async fn current(&mut self, chunk: &[KeyValue]) -> Result<Vec<Current>, ClusterError> {
        let mut current = Vec::with_capacity(chunk.len());
        while let (Some(first), Some(last)) = (chunk.get(current.len()), chunk.last()) {
            let range = RangeRequest {
                key: first.key.clone(),
                range_end: [&last.key[..], &[0]].concat().into(),
                ..RangeRequest::default()
            };
            let page = self.pager.read(self.cluster, &range).await?;
            let compared = plan::compare(&chunk[current.len()..], &page);
            if compared.is_empty() {
                return Err(ClusterError::Inconsistent);
            }
            current.extend(compared);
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
