//! Safety checks for a data directory that a manager owns: whether the member may run, and what it
//! must write to its member record before acknowledging anything. An unmanaged directory skips all
//! of this.

use std::{path::Path, sync::Arc};

use base::{ClusterId, ErrorChain, Index, MemberId, Term};
use consensus::{Configured, ExternalRecord, ExternalRecordError};
use disk::Disk;
use lineage::{Configuration, Fence, HighWater, LogPosition, Refusal, Stale, staleness};
use records::{BootstrapPhase, Marker, Record, RecordError, RecordHeader, Reserver};

/// Why a managed directory must not be run.
#[derive(Debug, thiserror::Error)]
pub enum Forbidden {
    /// The directory is fenced (R3). Only the manager can lift the fence.
    #[error(
        "this data directory must not be run: {0}. It was not modified; leave it to the manager"
    )]
    Fenced(#[source] Refusal),
    /// The record has no fence file, so the fence state is unknown.
    #[error(
        "this data directory is managed, but its member record {0} has no fence file, so the fence state is unknown; nothing was modified"
    )]
    NoFence(String),
    /// The marker file or the member record is unusable, so the fence state is unknown (R13).
    #[error("this data directory is managed, but its record is unusable; nothing was modified")]
    Record(#[from] RecordError),
    /// The record shows that the member had a log, but there is none (R2, R17).
    #[error(
        "the member record shows that this member had a log in {0}, but there is none: the disk was lost or emptied, or is not mounted. Mount it, or remove the member and add it again"
    )]
    LostLog(String),
    /// The log belongs to another cluster.
    #[error(
        "the log belongs to cluster {found}, but the member record belongs to cluster {own}: the disk was swapped"
    )]
    Foreign {
        /// The cluster ID in the log.
        found: ClusterId,
        /// The cluster ID in the record.
        own: ClusterId,
    },
    /// The log is older than what the member acknowledged (R17).
    #[error(
        "the log is older than its record: {0}. The disk was rolled back or swapped; remove this member and add it again"
    )]
    Stale(#[source] Stale),
}

impl Forbidden {
    /// Returns the error code, which has a page in docs/errors.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Fenced(_) => "E-NODE-02",
            Self::NoFence(_) | Self::Record(_) => "E-NODE-03",
            Self::LostLog(_) | Self::Foreign { .. } | Self::Stale(_) => "E-NODE-04",
        }
    }

    /// Exit status of the node.
    #[must_use]
    pub const fn exit(&self) -> u8 {
        match self {
            Self::Fenced(_) => 8,
            Self::NoFence(_) | Self::Record(_) => 9,
            Self::LostLog(_) | Self::Foreign { .. } | Self::Stale(_) => 10,
        }
    }
}

/// A managed directory that may be run. Holds the lock on its record.
#[derive(Debug)]
pub struct Managed {
    record: Arc<Record>,
    header: RecordHeader,
}

impl Managed {
    /// Reads the marker file and checks the fence (R3). Returns `None` for an unmanaged directory.
    ///
    /// # Errors
    /// See [`Forbidden`].
    pub fn open(disk: &Arc<dyn Disk>, data_dir: &Path) -> Result<Option<Self>, Forbidden> {
        let Some(marker) = Marker::read(&**disk, data_dir)? else { return Ok(None) };
        let (record, header) = Record::hold(Arc::clone(disk), &marker)?;
        let fence: Option<Fence> = record.read()?;
        let fence = fence.ok_or_else(|| Forbidden::NoFence(record.dir().display().to_string()))?;
        fence.permits(&marker.identity).map_err(Forbidden::Fenced)?; // R3
        Ok(Some(Self { record: Arc::new(record), header }))
    }

    /// Checks that the member may start with an empty log.
    ///
    /// # Errors
    /// If it has had a log before.
    pub(crate) fn may_begin(&self, wal_dir: &Path) -> Result<(), Forbidden> {
        match self.header.bootstrap {
            BootstrapPhase::Prepared => Ok(()),
            BootstrapPhase::Formed => Err(Forbidden::LostLog(wal_dir.display().to_string())), // R2
        }
    }

    /// Compares a log with the member's high-water mark (R17).
    ///
    /// # Errors
    /// If the log is older or belongs to another cluster.
    pub(crate) fn compare(&self, log: &LogPosition, cluster: ClusterId) -> Result<(), Forbidden> {
        if let Some(own) = self.header.identity.cluster_id.filter(|own| *own != cluster) {
            return Err(Forbidden::Foreign { found: cluster, own });
        }
        let mark: Option<HighWater> = self.record.read()?;
        staleness(log, mark.as_ref()).map_or(Ok(()), |stale| Err(Forbidden::Stale(stale)))
    }

    /// Records that the member has a log. From now on, an empty directory means data loss.
    ///
    /// # Errors
    /// If the record cannot be written.
    pub(crate) fn formed(&mut self) -> Result<(), Forbidden> {
        if self.header.bootstrap != BootstrapPhase::Formed {
            self.header.bootstrap = BootstrapPhase::Formed;
            self.record.write(&self.header)?;
        }
        Ok(())
    }

    /// Returns the writer that raft must call before it acknowledges anything.
    ///
    /// # Errors
    /// If the record cannot be read.
    pub(crate) fn record_writer(&self) -> Result<RecordWriter, Forbidden> {
        let record = Arc::clone(&self.record);
        let reserver = Reserver::start(Arc::clone(&record), base::limits::RESERVED_ENTRIES, true)?;
        Ok(RecordWriter { record, reserver })
    }

    /// Returns the record, for writing high-water marks.
    pub(crate) fn record(&self) -> Arc<Record> {
        Arc::clone(&self.record)
    }
}

/// Writes configurations and reservations to the member record.
#[derive(Debug)]
pub struct RecordWriter {
    record: Arc<Record>,
    reserver: Reserver,
}

impl ExternalRecord for RecordWriter {
    fn reserve(&mut self, term: Term, index: Index) -> Result<(), ExternalRecordError> {
        self.reserver.reserve(term, index).map_err(ExternalRecordError)
    }

    fn configurations(&mut self, all: &[Configured]) -> Result<(), ExternalRecordError> {
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId::new).collect();
        let noted: Vec<Configuration> = all
            .iter()
            .map(|one| Configuration {
                index: one.index,
                term: one.term,
                voters: ids(&one.members.voters),
                learners: ids(&one.members.learners),
            })
            .collect();
        self.record
            .write(&noted)
            .map_err(|error| ExternalRecordError(ErrorChain(&error).to_string()))
    }
}

#[cfg(test)]
mod tests;
