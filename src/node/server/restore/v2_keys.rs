//! Carries the source's API v2 keys into the new member's first snapshot.

use base::{
    v2::V2Keys,
    versions::{Capability, NodeVersion},
};
use state::StateError;

use super::{RestoreError, RestoreOptions, StockVersion};

/// Refuses keys that the new member's version cannot hold. Returns a note if there are any keys.
pub(super) fn check(
    keys: &V2Keys,
    options: RestoreOptions,
) -> Result<Option<String>, RestoreError> {
    if keys.is_empty() {
        return Ok(None);
    }
    let users = if keys.auth.is_empty() { "" } else { ", and the v2 users and roles" };
    let content = format!("{} API v2 keys and directories{users}", keys.nodes.len());
    if options.discard_v2_keys {
        return Ok(Some(format!("discarded {content}")));
    }
    let stock = options.stock.map(StockVersion::release);
    match stock.or_else(|| options.version.map(NodeVersion::release)) {
        Some(release) if !release.can(Capability::V2Keys) => {
            Err(RestoreError::V2Unsupported(release))
        }
        _ => Ok(Some(format!("restored {content}"))),
    }
}

/// Adds the keys to the data of the snapshot. A bump of the revision also raises the v2 index, to
/// `revision` at least, so that v2 clients never see an index twice either.
pub(super) fn add(
    snapshot: Vec<u8>,
    keys: &V2Keys,
    revision: i64,
    options: RestoreOptions,
) -> Result<Vec<u8>, StateError> {
    if keys.is_empty() || options.discard_v2_keys {
        return Ok(snapshot);
    }
    let bumped = |bump| keys.index.saturating_add(bump).max(revision.unsigned_abs());
    state::with_v2_keys(&snapshot, keys, options.bump.map_or(keys.index, bumped))
}
