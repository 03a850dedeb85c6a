//! Decodes log entries and snapshots into the control state. The version is checked first, so data
//! written by a newer build is never misread.

use serde::Deserialize;
use wire::raftpb;

use crate::{
    entry::{ENTRY_VERSION, Envelope},
    error::ControlError,
    state::{ControlState, Rejected},
};

/// A decoded entry and the result of applying it.
pub(crate) type Folded = (Envelope, Result<(), Rejected>);

/// The part of an entry that every build can decode.
#[derive(Deserialize)]
struct Head {
    version: u32,
}

/// The part of a snapshot that every build can decode.
#[derive(Deserialize)]
struct StateHead {
    #[serde(default)]
    entry_version: u32,
}

/// Decodes the state in a snapshot. Rejects a snapshot that includes entries of a newer build,
/// because decoding would drop the fields that this build does not know.
pub(crate) fn state_of(snapshot: &raftpb::Snapshot) -> Result<ControlState, ControlError> {
    let bytes = snapshot.data.as_deref().unwrap_or_default();
    let index = snapshot.metadata.index;
    let unclear = |source| ControlError::Entry { index, source };
    let StateHead { entry_version: version } = serde_json::from_slice(bytes).map_err(unclear)?;
    if version > ENTRY_VERSION {
        return Err(ControlError::TooNew { index, version });
    }
    serde_json::from_slice(bytes).map_err(unclear)
}

/// Applies one log entry to `state`. Returns `None` for empty entries and raft membership changes.
pub(crate) fn fold(
    state: &mut ControlState,
    entry: &raftpb::Entry,
) -> Result<Option<Folded>, ControlError> {
    let payload = entry.data.as_deref().unwrap_or_default();
    state.applied = entry.index;
    if entry.r#type() != raftpb::EntryType::EntryNormal || payload.is_empty() {
        return Ok(None);
    }
    // Decode the version first: a newer build's entry may have any shape.
    let unclear = |source| ControlError::Entry { index: entry.index, source };
    let Head { version } = serde_json::from_slice(payload).map_err(unclear)?;
    if version > ENTRY_VERSION {
        return Err(ControlError::TooNew { index: entry.index, version });
    }
    let envelope: Envelope = serde_json::from_slice(payload).map_err(unclear)?;
    let outcome = state.apply(&envelope);
    Ok(Some((envelope, outcome)))
}
