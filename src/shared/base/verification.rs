//! The level of a backup's verification.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How much a successful test restore has shown. Each level includes those below it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VerificationLevel {
    /// The checksums match, and `etcd-node` serves the backup.
    Checksums = 1,
    /// The restored keys have the hash that the cluster reported.
    Data = 2,
    /// The cluster's server serves the backup, as the cluster's user and with its access control.
    Full = 3,
    /// The verifying build recorded no level, or one that this build does not know.
    #[default]
    #[serde(other)]
    Unknown = 0,
}

impl VerificationLevel {
    #[must_use]
    pub const fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown)
    }

    /// Describes the checks that are missing for the full level.
    #[must_use]
    pub const fn limitation(self) -> Option<&'static str> {
        match self {
            Self::Unknown => Some("another build verified it, and its checks are not known"),
            Self::Checksums => Some("the hash of its keys was not compared with the cluster's"),
            Self::Data => {
                Some("it has not been served with the cluster's server, user and access control")
            }
            Self::Full => None,
        }
    }
}

impl fmt::Display for VerificationLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "unknown",
            Self::Checksums => "checksums",
            Self::Data => "data",
            Self::Full => "full",
        })
    }
}
