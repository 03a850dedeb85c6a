//! The part of a manifest that describes the job behind `backup create --endpoints`. Release 1.1.0
//! neither writes nor reads it. See docs/on-disk.md.

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use crate::key_sample::KeySample;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecord {
    pub version: u32,
    /// The job's name, or else its `--keep-*` options. Empty for a run that has neither.
    pub owner: String,
    /// The machine that ran the job.
    pub host: String,
    pub endpoints: Vec<String>,
    pub is_kubernetes: bool,
    /// `None` if the keys could not be read.
    pub sample: Option<KeySample>,
    /// Repeated in each backup of the epoch, because the first one is pruned in time.
    pub epoch_cause: Option<EpochCause>,
    pub files: Option<IncludedFiles>,
}

/// The reason why an epoch does not continue the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EpochCause {
    OtherCluster,
    OtherHistory,
    KeysGone,
    Restored,
    Unreadable,
    Uncounted,
    Unproven,
}

/// Describes the archive of `--include`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncludedFiles {
    pub count: usize,
    /// Whether every path could be read.
    pub is_complete: bool,
    /// Of the encrypted archive.
    pub sha256: String,
}

impl JobRecord {
    pub const VERSION: u32 = 1;

    /// A record of another version keeps only that number. Its backup can still be restored, and
    /// has no owner that would prune it.
    pub(crate) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Self>, D::Error> {
        let stored = serde_json::Value::deserialize(from)?;
        match u32::deserialize(&stored["version"]).map_err(D::Error::custom)? {
            Self::VERSION => Self::deserialize(stored).map(Some).map_err(D::Error::custom),
            version => Ok(Some(Self { version, ..Self::default() })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_version_is_readable_and_has_no_owner() {
        let stored = serde_json::json!({ "version": 2, "owner": "hourly", "sample": "other" });
        let expected = JobRecord { version: 2, ..JobRecord::default() };
        assert_eq!(JobRecord::read(stored).unwrap(), Some(expected));
    }
}
