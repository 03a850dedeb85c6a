//! Builds the state machine as it was at an earlier position.

use std::collections::{BTreeMap, HashMap, HashSet};

use backend::Bucket;
use datadir::ReplayedAuth;
use prost::Message;
use state::StateError;
use wire::mvccpb::KeyValue;

use crate::{
    anchors::Position,
    buckets::{AUTH, AUTH_ENABLED, TERM},
    draft::{Draft, free_rev},
    effects::Effect,
    error::RescueError,
    leases,
    log::effects,
    rows::{KeyId, Origin, Rev, Row},
    workspace::Simulation,
};

/// Loads only the values that later entries read, so the temporary store stays small.
pub(super) fn open(
    draft: &Draft<'_>,
    start: Position,
) -> Result<(Simulation, ReplayedAuth), RescueError> {
    let (log, pool) = (&draft.evidence.log, &draft.evidence.pool);
    let live = draft.live(start.revision);
    let mut tables = leases::at(draft, start.index);
    for lease in live.iter().map(|it| it.content.lease).filter(|it| *it != 0) {
        let stored = draft.leases.buckets.tables[Bucket::Lease].get(&lease.to_be_bytes()[..]);
        let row = |key: &Vec<u8>| stored.cloned().unwrap_or_else(|| leases::substitute(key));
        tables[Bucket::Lease].entry(lease.to_be_bytes().to_vec()).or_insert_with_key(row);
    }
    let stored = &draft.auth.buckets.tables;
    AUTH.into_iter().for_each(|it| tables[it].clone_from(&stored[it]));
    if !draft.auth.has_whole(&AUTH) {
        tables[Bucket::Auth].remove(AUTH_ENABLED);
    }
    tables[Bucket::Meta].insert(TERM.to_vec(), stored.number(TERM).to_be_bytes().to_vec());
    tables.set_compacted(draft.compacted.min(start.revision));

    let read = effects(log.run_after(start.index)).filter_map(|it| match it.1 {
        Effect::Reads(key) | Effect::Keeps(key) => Some(*key),
        _ => None,
    });
    let read: HashSet<Option<KeyId>> = read.collect();
    let rows = with_lost_keys(draft, start, &live);
    let mut simulation = draft.evidence.workspace.simulate(&tables, &|loader| {
        for (rev, (key, row)) in &rows {
            let record = match row {
                Some(row) if read.contains(&None) || read.contains(&Some(*key)) => {
                    pool.read(row)?
                }
                Some(row) => pool.outline(row).encode_to_vec(),
                None => {
                    let (key, create_revision) = (pool.name(*key).to_vec().into(), rev.main);
                    KeyValue { key, create_revision, version: 1, ..KeyValue::default() }
                        .encode_to_vec()
                }
            };
            loader.put(Bucket::Key, &rev.encode(false), &record)?;
        }
        // The last row determines the revision.
        Ok(loader.put(Bucket::Key, &free_rev(&rows, start.revision).encode(true), b"")?)
    })?;
    let mut auth = ReplayedAuth::new(&simulation.machine);
    for logged in log.between(draft.auth.index, start.index).iter().filter(|it| it.changes_access())
    {
        if let Err(StateError::Backend(error)) =
            auth.apply(&mut simulation.machine, &log.read(logged)?)
        {
            return Err(error.into());
        }
    }
    Ok((simulation, auth))
}

/// Adds stand-ins for keys whose rows are lost, where later requests or rows show that they existed.
/// Otherwise a conditional write would fail, and shift the revisions of all that follow.
fn with_lost_keys<'a>(
    draft: &Draft<'_>,
    start: Position,
    live: &[&'a Row],
) -> BTreeMap<Rev, (KeyId, Option<&'a Row>)> {
    let mut rows = live.iter().map(|it| (it.rev, (it.content.key, Some(*it)))).collect();
    let Some(first_lost) = draft.lost.first_in(0, start.revision) else { return rows };
    let live: HashMap<KeyId, &Row> = live.iter().map(|it| (it.content.key, *it)).collect();
    let (mut revisions, mut written) = (BTreeMap::new(), HashSet::new());
    for (_, effect) in effects(draft.evidence.log.run_after(start.index)) {
        if let Effect::Put(put, _) = effect {
            written.insert(put.key);
        }
        if let Effect::Compare(comparison) = effect
            && let (key, Some(expected)) = (comparison.key, comparison.expected_revision())
            && expected <= start.revision
            && draft.lost.contains(expected)
            && live
                .get(&key)
                .is_none_or(|it| it.rev.main < expected || it.origin == Origin::Inferred)
        {
            revisions.entry(key).and_modify(|it| *it = expected.max(*it)).or_insert(expected);
        }
    }
    for row in draft.rows.range(Rev::first(start.revision + 1)..).map(|it| it.1) {
        let key = row.content.key;
        let existed =
            if row.is_put() { row.created <= start.revision } else { !written.contains(&key) };
        if existed && !live.contains_key(&key) {
            revisions.entry(key).or_insert(first_lost);
        }
    }
    for (key, revision) in revisions {
        let known = live.get(&key).and_then(|it| rows.remove(&it.rev)).and_then(|it| it.1);
        rows.insert(free_rev(&rows, revision), (key, known));
    }
    rows
}
