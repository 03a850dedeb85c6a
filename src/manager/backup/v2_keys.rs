//! Reads and replaces the API v2 keys that a snapshot file carries. See docs/on-disk.md.

use std::{fmt, io, path::Path};

use base::v2::V2Keys;
use disk::Disk;
use serde::{Deserialize, Serialize};

use crate::snapshot::{append_digest, bolt_error, damaged};

/// A summary of a snapshot's API v2 content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct V2Facts {
    /// The number of keys and directories.
    pub keys: u64,
    /// Whether there are v2 users or roles.
    pub has_users: bool,
    /// The last log entry that is included.
    pub raft_index: u64,
    /// CRC-32C of all keys, values, indexes and expiry times.
    pub hash: u32,
}

impl V2Facts {
    /// Returns `None` if there is no content.
    #[must_use]
    pub fn of(keys: &V2Keys) -> Option<Self> {
        // These types always serialise.
        let json = serde_json::to_vec(&(&keys.nodes, &keys.auth)).unwrap_or_default();
        (!keys.is_empty()).then(|| Self {
            keys: u64::try_from(keys.nodes.len()).unwrap_or(u64::MAX),
            has_users: !keys.auth.is_empty(),
            raft_index: keys.raft_index,
            hash: crc32c::crc32c(&json),
        })
    }
}

impl fmt::Display for V2Facts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.keys == 1 { "key or directory" } else { "keys and directories" };
        let users = if self.has_users { ", and v2 users or roles" } else { "" };
        write!(f, "{} API v2 {noun}{users}", self.keys)
    }
}

/// Returns the API v2 keys of a snapshot file, if it has any.
///
/// # Errors
/// `InvalidData` if the file is damaged.
pub fn read_v2_keys(disk: &dyn Disk, snapshot: &Path) -> io::Result<Option<V2Keys>> {
    keys_in(&bolt::Reader::open(disk, snapshot).map_err(bolt_error)?)
}

pub(crate) fn keys_in(reader: &bolt::Reader) -> io::Result<Option<V2Keys>> {
    let content = bolt::v2_bucket::read(reader).map_err(bolt_error)?;
    let keys = content.map(|json| serde_json::from_slice(&json)).transpose();
    keys.map_err(|error| damaged(format!("its v2 keys cannot be parsed: {error}")))
}

/// Gives a snapshot file exactly these API v2 keys. If they differ from its own, the file is
/// rewritten, which needs space for a second copy. After an error it is unchanged.
pub fn set_v2_keys(disk: &dyn Disk, snapshot: &Path, keys: &V2Keys) -> io::Result<()> {
    let reader = bolt::Reader::open(disk, snapshot).map_err(bolt_error)?;
    let content = (!keys.is_empty()).then(|| serde_json::to_vec(keys)).transpose()?;
    if bolt::v2_bucket::read(&reader).map_err(bolt_error)? == content {
        return Ok(());
    }
    let mut next = snapshot.as_os_str().to_owned();
    next.push(".v2");
    let next = Path::new(&next);
    let written = bolt::v2_bucket::replace(disk, &reader, next, content.as_deref())
        .map_err(|error| match error {
            bolt::BoltError::Write { source, .. } => source,
            error => bolt_error(error),
        })
        .and_then(|()| append_digest(disk, next))
        .and_then(|()| disk.rename(next, snapshot));
    if written.is_err() {
        // The partial file may have filled the disk.
        disk.remove_file(next).unwrap_or_default();
    }
    written
}
