//! The record of how a recovery combined the seed's log with backups and deltas, and the limits that apply to the result.

use std::fmt;

use lineage::{Loss, Objection};
use serde::{Deserialize, Serialize};

/// The revisions of the replaced epoch that one backup directory or object store covers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceCoverage {
    /// The host and directory, or the URL.
    pub source: String,
    /// The revision of its newest backup.
    pub backup: Option<i64>,
    /// The highest revision that this source alone can restore.
    #[serde(rename = "reach")]
    pub restorable_to: Option<i64>,
    /// The highest revision in any of its files.
    pub highest: Option<i64>,
}

/// A revision, and a time by which it had been written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dated {
    pub revision: i64,
    /// Milliseconds since 1970.
    pub at_ms: u64,
}

/// The content of a recovery's image, and everything that was considered for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Salvage {
    /// The backup directories and object stores that were listed.
    pub sources: Vec<SourceCoverage>,
    /// The hosts, directories and stores that could not be listed, and why.
    pub unread_sources: Vec<String>,
    /// The revision at the end of the seed's log.
    pub log_revision: i64,
    /// The first revision of the log's tail that committed history contradicts.
    pub discarded_from: Option<i64>,
    /// The backup that replaces the log.
    pub backup: Option<String>,
    /// The revision of the image.
    pub revision: i64,
    /// The latest revision of the image at which a backup or delta ends.
    pub dated: Option<Dated>,
    /// Reasons why the image omits data that still exists in some source.
    pub objections: Vec<Objection>,
    /// Files that could not be read, and recorders that did not report.
    pub warnings: Vec<String>,
}

impl Salvage {
    /// The highest revision in any source.
    #[must_use]
    pub fn highest(&self) -> i64 {
        self.sources.iter().filter_map(|source| source.highest).max().unwrap_or_default()
    }

    /// Reduces `loss`, the bound for the log alone, by the revisions that backups and deltas add.
    #[must_use]
    pub fn remaining(&self, loss: Loss) -> Loss {
        loss.less(self.revision - self.log_revision)
    }
}

impl fmt::Display for Salvage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { log_revision, revision, .. } = self;
        write!(f, "the log ends at revision {log_revision}")?;
        if let Some(from) = self.discarded_from {
            write!(
                f,
                "; its uncommitted tail from revision {from} contradicts committed history and is discarded"
            )?;
        }
        match &self.backup {
            Some(backup) => {
                write!(f, "; backup {backup} and its deltas reach revision {revision}")?;
            }
            None if *revision > self.discarded_from.map_or(*log_revision, |from| from - 1) => {
                write!(f, "; deltas extend it to revision {revision}")?;
            }
            None => {}
        }
        self.objections.iter().try_for_each(|objection| write!(f, "; {objection}"))
    }
}

impl fmt::Display for SourceCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.source)?;
        match (self.backup, self.restorable_to, self.highest) {
            (Some(backup), Some(restorable_to), highest) => {
                write!(
                    f,
                    "backup at revision {backup}, restorable up to revision {restorable_to}"
                )?;
                let beyond = highest.filter(|highest| *highest > restorable_to);
                beyond.map_or(Ok(()), |highest| write!(f, ", and after a gap up to {highest}"))
            }
            (_, _, Some(highest)) => write!(f, "no usable backup, deltas up to revision {highest}"),
            _ => f.write_str("no backups or deltas of this epoch"),
        }
    }
}
