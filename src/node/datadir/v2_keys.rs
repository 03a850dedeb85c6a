//! Reads the keys of API v2 from a member's newest `.snap` file and its log. Unlike a listing, this
//! finds hidden keys, and works while the API is disabled. The member may be running.

pub mod command;

use std::{path::Path, sync::Arc};

use backend::{Backend, Bucket, Options, WriteBatch};
use base::{ErrorChain, v2::V2Keys};
use disk::{Disk, sim::SimDisk};
use lineage::EntryId;
use prost::Message as _;
use state::{Machine, StateError};
use wal::WalError;
use wire::raftpb::{ConfChange, ConfState, Entry, EntryType};

use crate::{Layout, import::CONSISTENT_INDEX, stopped_log::StoppedLog};

/// Why the keys could not be read. With a running member, a retry may succeed.
#[derive(Debug, thiserror::Error)]
pub enum V2KeysError {
    #[error("read the log")]
    Log(#[from] WalError),
    #[error("replay the log")]
    State(#[from] StateError),
    #[error("the log does not contain entry {}/{} yet", .0.term, .0.index)]
    Behind(EntryId),
}

/// Returns the keys after all entries that the log marks as committed.
///
/// A member writes its commit index lazily. `committed` is the term and commit index that the
/// running member has reported, and extends the result to that entry.
///
/// # Errors
/// See [`V2KeysError`].
pub fn read(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    committed: Option<EntryId>,
) -> Result<V2Keys, V2KeysError> {
    let log = StoppedLog::read_unlocked(disk, layout)?;
    let mut until = log.replay.hard_state.commit.max(log.begins());
    if let Some(desired) = committed.filter(|desired| desired.index.get() > until) {
        // An entry of another term may be about to be overwritten.
        let id = (desired.term.get(), desired.index.get());
        if !log.replay.entries.iter().any(|entry| (entry.term, entry.index) == id) {
            return Err(V2KeysError::Behind(desired));
        }
        until = desired.index.get();
    }
    Ok(replay(&log, until)?)
}

/// Returns the keys after entry `until`. Keys that an upgrade to 3.6 has abandoned are left out.
///
/// Membership changes are applied too, because they advance the store's index, on which in-order
/// names and `prevIndex` depend.
pub(crate) fn replay(log: &StoppedLog, until: u64) -> Result<V2Keys, StateError> {
    let none = V2Keys { raft_index: until, ..V2Keys::default() };
    let snapshot = log.snapshot.as_ref().and_then(|snapshot| snapshot.data.as_deref());
    let snapshot = snapshot.filter(|store| !store.is_empty());
    if snapshot.is_none() && log.begins() > 0 {
        return Ok(none);
    }
    // An empty database in memory that claims to have all entries, so that they change only the v2 store.
    let backend = Backend::open(Arc::new(SimDisk::new()), Path::new("/store"), Options::default())?;
    let mut batch = WriteBatch::default();
    batch.put(Bucket::Meta, CONSISTENT_INDEX, u64::MAX.to_be_bytes().to_vec());
    backend.write(batch)?;
    let mut machine = log.machine(&backend)?;
    if let Some(snapshot) = snapshot {
        machine.restore(snapshot)?;
    }
    for entry in log.replay.entries.iter().take_while(|entry| entry.index <= until) {
        apply(&mut machine, entry)?;
    }
    backend.close()?;
    if machine.withholds_v2_content() {
        return Ok(none);
    }
    state::v2_keys(&machine.v2_snapshot()?, until)
}

/// Applies an entry of any type, and skips the attributes of unknown members.
pub fn apply(machine: &mut Machine, entry: &Entry) -> Result<(), StateError> {
    match entry.r#type() {
        EntryType::EntryNormal => match machine.apply(entry, &|_| false) {
            // `etcdctl backup` removes membership changes from the log.
            Err(StateError::UnknownMember { .. }) => machine.pass_over(entry),
            applied => applied.map(drop),
        },
        EntryType::EntryConfChange => {
            let change = ConfChange::decode(entry.data.clone().unwrap_or_default());
            let change = change.map_err(|error| StateError::Entry {
                index: entry.index.into(),
                reason: ErrorChain(&error).to_string(),
            })?;
            machine.apply_conf_change(entry, &change, &ConfState::default()).map(drop)
        }
        EntryType::EntryConfChangeV2 => machine.pass_over(entry),
    }
}

/// Returns the keys that a snapshot file carries, if any.
///
/// # Errors
/// `Damaged` if the file cannot be read.
pub fn in_snapshot(disk: &dyn Disk, file: &Path) -> Result<Option<V2Keys>, StateError> {
    let content = bolt::Reader::open(disk, file).and_then(|it| bolt::v2_bucket::read(&it));
    let content = content.map_err(|error| StateError::Damaged(ErrorChain(&error).to_string()))?;
    let keys = content.map(|json| serde_json::from_slice(&json)).transpose();
    keys.map_err(|error| StateError::Damaged(format!("v2 keys of {}: {error}", file.display())))
}
