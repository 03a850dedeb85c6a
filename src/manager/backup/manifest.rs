//! The JSON documents stored with each backup: its manifest and its verification result. See
//! docs/on-disk.md.

use base::{ClusterId, VerificationLevel};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use verdict::{Confirmed, Doubt, Expected, KeysHash, Pass};

use crate::{
    delta::Position,
    id::BackupId,
    job_record::{IncludedFiles, JobRecord},
    keyring::ENCRYPTED,
    snapshot::SnapshotFacts,
};

/// The suffix of a compressed snapshot.
pub(crate) const PACKED: &str = ".db.zst";
/// The schema version of both documents.
pub(crate) const SCHEMA: u32 = 1;
/// The schema version of the manifest of an encrypted backup.
pub(crate) const SCHEMA_ENCRYPTED: u32 = 2;
/// The schema version of the manifest of a backup with API v2 content, encrypted or not.
pub(crate) const SCHEMA_V2: u32 = 3;
/// How [`SCHEMA_V2`] is stored. Earlier builds accept any number, and would restore the backup
/// without its v2 keys. A string makes them fail, with an error that quotes it. Do not reword it.
const SCHEMA_V2_TEXT: &str = "3: this backup has API v2 keys; upgrade etcd-manager to read it";

/// Describes a backup, with the checksums needed to verify it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// 3 if it has API v2 content, else 2 if it has recipients, else 1.
    #[serde(serialize_with = "write_schema", deserialize_with = "read_schema")]
    pub schema: u32,
    pub id: BackupId,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's permanent identity.
    pub uuid: String,
    /// The node that sent the snapshot.
    pub node: String,
    pub facts: SnapshotFacts,
    /// The number of keys at the snapshot's revision, if a member reported it.
    pub keys: Option<u64>,
    /// The key space hash at that revision, if a member reported it.
    pub hash: Option<KeysHash>,
    /// The other members that had the same hash as `node`, or `node` itself if it was the only voter. Empty if none did: such a
    /// backup is never verified. Absent in backups of builds that did not compare.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed_by: Option<Vec<String>>,
    /// The uncompressed snapshot, as `etcdctl snapshot save` writes it.
    pub snapshot: Content,
    /// The stored file: compressed and optionally encrypted.
    pub stored: Content,
    /// The build that took the backup.
    pub build: String,
    /// Whether an operator or a restore requested the backup, rather than the schedule.
    #[serde(default)]
    #[serde(rename = "by_hand")]
    pub manual: bool,
    /// Whether only `max-age` prunes the backup. `migrate-v2` sets this before it deletes keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pinned: bool,
    /// Set by `backup create --endpoints`. `uuid` then identifies the writer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmanaged: Option<Box<UnmanagedCluster>>,
    /// The public keys that the backup is encrypted to; empty if it is not encrypted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
}

/// A cluster without a spec, as it was when a backup was taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmanagedCluster {
    pub id: ClusterId,
    /// The version of the member that sent the snapshot.
    pub version: String,
    /// Each voter's name and peer URLs.
    pub voters: Vec<(String, Vec<String>)>,
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "JobRecord::read"
    )]
    pub job: Option<JobRecord>,
}

impl Manifest {
    #[must_use]
    pub fn job(&self) -> Option<&JobRecord> {
        self.unmanaged.as_ref()?.job.as_ref()
    }

    #[must_use]
    pub fn included(&self) -> Option<&IncludedFiles> {
        self.job()?.files.as_ref()
    }

    /// The name of the file with the compressed snapshot.
    #[must_use]
    pub fn file_name(&self) -> String {
        let age = if self.recipients.is_empty() { "" } else { ENCRYPTED };
        format!("{}{PACKED}{age}", self.id)
    }

    /// What a member restored from exactly this snapshot must hold.
    #[must_use]
    pub fn expected(&self) -> Expected {
        Expected { keys: self.keys, hash: self.hash, ..self.facts.expected() }
    }

    /// Whether the backup may be verified. `is_divergent` describes its source today.
    pub fn confirmed(&self, is_divergent: bool) -> Result<Confirmed, Doubt> {
        verdict::confirmed(self.confirmed_by.as_deref(), is_divergent)
    }

    /// The position that deltas continue from; `None` for a backup of a build without deltas.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        Some(Position { revision: self.facts.revision, puts: self.facts.puts? })
    }
}

fn write_schema<S: Serializer>(schema: &u32, serializer: S) -> Result<S::Ok, S::Error> {
    match *schema {
        SCHEMA_V2 => serializer.serialize_str(SCHEMA_V2_TEXT),
        number => serializer.serialize_u32(number),
    }
}

fn read_schema<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    match serde_json::Value::deserialize(deserializer)? {
        stored if stored == SCHEMA => Ok(SCHEMA),
        stored if stored == SCHEMA_ENCRYPTED => Ok(SCHEMA_ENCRYPTED),
        stored if stored == SCHEMA_V2_TEXT => Ok(SCHEMA_V2),
        stored => Err(D::Error::custom(format!(
            "unknown backup format {stored}; upgrade etcd-manager to read it"
        ))),
    }
}

/// Length and digest of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub bytes: u64,
    /// SHA-256, hexadecimal.
    pub sha256: String,
}

/// The result of a test restore. The backup passed unless `fault` is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verified {
    /// Always 1.
    pub schema: u32,
    /// The Unix time of the test.
    pub at_ms: u64,
    /// Why the backup cannot be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// Whether the snapshot is intact but does not match what the cluster reported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub differs_from_cluster: bool,
    /// Absent in failed results and in those of earlier builds.
    #[serde(default, skip_serializing_if = "VerificationLevel::is_unknown")]
    pub level: VerificationLevel,
}

impl Verified {
    /// The result for a backup that has just passed.
    #[must_use]
    pub const fn passed(at_ms: u64, _source: Confirmed, pass: Pass) -> Self {
        Self::recorded(at_ms, pass.level())
    }

    /// A result that is already on record: in the control log, or next to another copy.
    #[must_use]
    pub const fn recorded(at_ms: u64, level: VerificationLevel) -> Self {
        Self { schema: SCHEMA, at_ms, fault: None, differs_from_cluster: false, level }
    }

    #[cfg(test)]
    pub(crate) const fn new(at_ms: u64) -> Self {
        Self::recorded(at_ms, VerificationLevel::Unknown)
    }

    /// The result for an intact snapshot that does not match what the cluster reported.
    #[must_use]
    pub fn differs(at_ms: u64, fault: String) -> Self {
        Self { differs_from_cluster: true, ..Self::damaged(at_ms, fault) }
    }

    /// The result for a damaged copy.
    #[must_use]
    pub const fn damaged(at_ms: u64, fault: String) -> Self {
        Self {
            schema: SCHEMA,
            at_ms,
            fault: Some(fault),
            differs_from_cluster: false,
            level: VerificationLevel::Unknown,
        }
    }

    /// Whether an earlier build recorded that its test member did not start. That is no evidence of
    /// damage: it happened to every backup of etcd 3.6 and later.
    pub(crate) fn is_inconclusive(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.starts_with(legacy::NOT_SERVING))
    }

    /// Like `differs_from_cluster`, but also recognises the results of earlier builds.
    pub(crate) fn is_mismatch(&self) -> bool {
        self.differs_from_cluster
            || self.fault.as_ref().is_some_and(|fault| fault.contains(legacy::MISMATCH))
    }
}

/// Texts in the verification results of build e3bad29, which stored no codes. Do not reword them.
mod legacy {
    pub(super) const NOT_SERVING: &str = "the copy does not serve: ";
    pub(super) const MISMATCH: &str = ", and the cluster's was ";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_newer_level_is_unknown() {
        for (field, level) in [
            ("", VerificationLevel::Unknown),
            (r#","level":"newer""#, VerificationLevel::Unknown),
            (r#","level":"full""#, VerificationLevel::Full),
        ] {
            let stored = format!(r#"{{"schema":1,"at_ms":5{field}}}"#);
            let result: Verified = serde_json::from_str(&stored).unwrap();
            assert_eq!(result, Verified { level, ..Verified::new(5) });
        }
    }

    #[test]
    fn results_without_codes_are_classified_by_their_text() {
        for (fault, expected) in [
            ("the copy does not serve: it ended", (true, false)),
            ("its revision is 8, and the cluster's was 9", (false, true)),
            ("it is not what was stored", (false, false)),
        ] {
            let stored = serde_json::json!({ "schema": 1, "at_ms": 5, "fault": fault });
            let result: Verified = serde_json::from_value(stored).unwrap();
            assert_eq!((result.is_inconclusive(), result.is_mismatch()), expected, "{fault}");
        }
        assert!(Verified::differs(5, "any".into()).is_mismatch());
    }
}
