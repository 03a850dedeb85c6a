//! What a folder of backups says of each: a manifest, and that it was verified. docs/on-disk.md

use serde::{Deserialize, Serialize};

use crate::{delta::Position, id::BackupId, keyring::ENCRYPTED, snapshot::SnapshotFacts};

/// Ends the name of a snapshot.
pub(crate) const PACKED: &str = ".db.zst";
/// Version of both documents.
pub(crate) const SCHEMA: u32 = 1;
/// Version of the manifest of an encrypted backup.
pub(crate) const SCHEMA_ENCRYPTED: u32 = 2;

/// What a backup holds, and how to know that it is whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// 1, or 2 if it has recipients.
    pub schema: u32,
    /// Its name.
    pub id: BackupId,
    /// Name of the cluster.
    pub cluster: String,
    /// The cluster's identity for life.
    pub uuid: String,
    /// The node that gave the snapshot.
    pub node: String,
    /// What the snapshot holds.
    pub facts: SnapshotFacts,
    /// Keys that exist at its revision; none if the node did not say.
    pub keys: Option<u64>,
    /// What the node said the hash of its key space is there; none if it did not.
    pub hash: Option<KeysHash>,
    /// The other members that had the same hash as `node`, or `node` itself if it was the only voter. Empty if none did: such a
    /// backup is never verified. Absent in backups of builds that did not compare.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed_by: Option<Vec<String>>,
    /// The snapshot: the file as `etcdctl snapshot save` writes it.
    pub snapshot: Content,
    /// The same, compressed and maybe encrypted, as it lies in the folder.
    pub stored: Content,
    /// The build that took it.
    pub build: String,
    /// Whether a person asked for it, or a restore.
    #[serde(default)]
    pub by_hand: bool,
    /// The public keys that it is encrypted to; none if it is not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
}

impl Manifest {
    /// The name of the file with the compressed snapshot.
    #[must_use]
    pub fn file_name(&self) -> String {
        let age = if self.recipients.is_empty() { "" } else { ENCRYPTED };
        format!("{}{PACKED}{age}", self.id)
    }

    /// The position that deltas continue from; `None` for a backup of a build without deltas.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        Some(Position { revision: self.facts.revision, puts: self.facts.puts? })
    }
}

/// A hash of the key space, by etcd's own rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysHash {
    /// CRC-32C.
    pub hash: u32,
    /// The compaction it goes by: after a later one the same keys have another hash.
    pub compact_revision: i64,
}

/// Length and digest of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// Its length.
    pub bytes: u64,
    /// SHA-256, hexadecimal.
    pub sha256: String,
}

/// What came of making a member of a backup: it served what the manifest says, unless there is a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// 1
    pub schema: u32,
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// Why it does not restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
}

impl Verified {
    /// That it was verified at this time.
    #[must_use]
    pub const fn new(at_ms: u64) -> Self {
        Self { schema: SCHEMA, at_ms, fault: None }
    }

    /// That it does not restore, as was seen at this time.
    #[must_use]
    pub const fn damaged(at_ms: u64, fault: String) -> Self {
        Self { schema: SCHEMA, at_ms, fault: Some(fault) }
    }

    /// Whether an earlier build recorded that its test member did not start. That is no evidence of
    /// damage: it happened to every backup of etcd 3.6 and later.
    pub(crate) fn is_inconclusive(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.starts_with("the copy does not serve: "))
    }
}
