//! Builds a host's report for a recovery from a member's record and data directory. The promise is
//! durable before it is reported.

use std::{collections::BTreeSet, io::ErrorKind, path::PathBuf, sync::Arc};

use base::{Epoch, ErrorChain, Index, MemberId};
use disk::Disk;
use lineage::{
    Attestation, Configuration, EntryId, Fence, FenceRequest, HighWater, LogPosition, LogState,
    RecordState, Reservation,
};
use records::{Marker, Part, Record, RecordError, RecordHeader, StockRecord, record_dir};
use spec::DataPaths;
use supervise::{child, process::data_dir_owner};

use crate::{
    error::PathError,
    recovery::{
        error::RecoveryError,
        evidence::{self, DirEvidence, ExpectedIdentity},
    },
    storage::stock_member::{install_guard, log_position},
};

/// A stopped node, with everything needed to report on it from a blocking thread.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct StoppedNode {
    pub(crate) disk: Arc<dyn Disk>,
    /// Directory of all member records.
    pub(crate) root: PathBuf,
    /// Path of `etcd-node`.
    pub(crate) inspector: PathBuf,
    pub(crate) node: String,
    pub(crate) member: MemberId,
    pub(crate) paths: DataPaths,
    /// Whether the node last ran in this data directory during the current boot.
    pub(crate) saw_the_end: bool,
    /// Whether a majority outvoted its data, which then must not seed a recovery (R7).
    pub(crate) is_divergent: bool,
    /// Whether a prepared restore replaces its keys, so that they need no check.
    pub(crate) is_replaced: bool,
    /// Set if the node runs stock etcd: the voters according to the control state.
    pub(crate) stock_voters: Option<BTreeSet<MemberId>>,
}

/// The content of a member record.
struct Remembered {
    state: RecordState,
    header: Option<RecordHeader>,
    fence: Fence,
    configurations: Vec<Configuration>,
    mark: Option<HighWater>,
    reservation: Option<Reservation>,
}

impl StoppedNode {
    /// Promises the attempt and reads the evidence. The node must have exited. The record stays
    /// locked so that it cannot restart, and the promise is durable before the directory is read,
    /// so the report stays true.
    ///
    /// # Errors
    /// The fence refuses, or the record cannot be locked or written.
    pub(crate) fn attest(&self, request: &FenceRequest) -> Result<Attestation, RecoveryError> {
        let dir = self.record_dir(request)?;
        let record = Record::seize(self.disk.clone(), &dir)?;
        let remembered = self.remember(&record, request);
        // R13: never overwrite a record that cannot be read.
        let fence = if remembered.state == RecordState::Unreadable {
            remembered.fence.clone()
        } else {
            let fence = remembered.fence.promise(request).map_err(RecoveryError::Fenced)?;
            record.write(&fence)?;
            fence
        };
        if self.stock_voters.is_some() && remembered.state != RecordState::Unreadable {
            self.guard()?;
        }
        let observed = self.inspect(remembered.header.as_ref(), request);
        Ok(self.attestation(remembered, fence, observed))
    }

    /// R3: stock etcd reads neither the fence nor the record's lock, so only the guard keeps it from
    /// starting. It is placed after the promise, whose release removes it.
    fn guard(&self) -> Result<(), RecoveryError> {
        let dir = &self.paths.data_dir;
        if let Err(error) = install_guard(&*self.disk, &self.paths) {
            // A failed disk must not block the recovery: etcd cannot write there either. The agent
            // places the guard once that is possible.
            let has_log = wal::exists(&*self.disk, &self.paths.log()).unwrap_or(false);
            if has_log && error.kind() != ErrorKind::ReadOnlyFilesystem {
                return Err(RecoveryError::CannotGuard(PathError::at(dir)(error)));
            }
            tracing::warn!(node = self.node, "cannot guard {}: {error}", dir.display());
        }
        match data_dir_owner(dir) {
            Some(owner) => Err(RecoveryError::DataDirLocked { owner: owner.to_string() }),
            None => Ok(()),
        }
    }

    /// The position to assume for a running node that does not answer: its high-water mark, or the
    /// end of the WAL if it is a stock etcd that has never been seen serving.
    fn lower_bound(&self, mark: Option<HighWater>) -> Option<HighWater> {
        mark.or_else(|| {
            self.stock_voters.as_ref()?;
            let log = log_position(&*self.disk, &self.paths)?;
            Some(HighWater { term: log.term, commit: log.last.index, ..HighWater::default() })
        })
    }

    /// Returns what [`Self::attest`] would, without locking or writing anything. If the node is
    /// running, `running` replaces the inspection of its directory.
    ///
    /// # Errors
    /// The fence would refuse.
    pub(crate) fn preview(
        &self,
        request: &FenceRequest,
        running: Option<DirEvidence>,
    ) -> Result<Attestation, RecoveryError> {
        let dir = self.record_dir(request)?;
        let record = Record::open_read_only(self.disk.clone(), &dir);
        let remembered = self.remember(&record, request);
        let fence = match remembered.state {
            RecordState::Unreadable => remembered.fence.clone(),
            _ => remembered.fence.promise(request).map_err(RecoveryError::Fenced)?,
        };
        let observed = match running {
            Some(observed) if self.is_divergent => outvoted(observed),
            Some(observed) => {
                caught_up(observed, self.lower_bound(remembered.mark).as_ref(), request.replaces)
            }
            None => self.inspect(remembered.header.as_ref(), request),
        };
        Ok(self.attestation(remembered, fence, observed))
    }

    /// The higher of two epochs in the member's fence: the current one and the last promised one.
    pub(crate) fn epoch(&self, request: &FenceRequest) -> Option<Epoch> {
        let dir = self.record_dir(request).ok()?;
        let fence = Record::open_read_only(self.disk.clone(), &dir).read::<Fence>().ok()??;
        Some(fence.promised.epoch.max(fence.lineage))
    }

    fn record_dir(&self, request: &FenceRequest) -> Result<PathBuf, RecoveryError> {
        let marker = Marker::read(&*self.disk, &self.paths.data_dir);
        match marker {
            Ok(Some(marker)) if marker.identity.cluster == request.cluster => Ok(marker.record),
            // The marker is missing, unreadable or another cluster's: use this host's default path.
            Ok(_) | Err(_) => Ok(record_dir(&self.root, request.cluster, &self.node)?),
        }
    }

    fn remember(&self, record: &Record, request: &FenceRequest) -> Remembered {
        self.read(record, request).unwrap_or_else(|error| {
            let reason = ErrorChain(&error).to_string();
            tracing::warn!(node = self.node, "cannot read the member record: {reason}");
            Remembered {
                state: RecordState::Unreadable,
                header: None,
                fence: Fence::new(request.cluster, request.replaces),
                configurations: Vec::new(),
                mark: None,
                reservation: None,
            }
        })
    }

    fn read(&self, record: &Record, request: &FenceRequest) -> Result<Remembered, RecordError> {
        fn part<P: Part + Default>(record: &Record) -> Result<P, RecordError> {
            Ok(record.read::<P>()?.unwrap_or_default())
        }
        let fence = record.read::<Fence>()?;
        if self.stock_voters.is_some() {
            let stock = record.read::<StockRecord>()?;
            return Ok(Remembered {
                state: self.record_state(stock.is_some()),
                header: None,
                fence: fence.unwrap_or_else(|| Fence::new(request.cluster, request.replaces)),
                configurations: Vec::new(),
                mark: stock.and_then(|stock| stock.mark_of(self.member)),
                reservation: None,
            });
        }
        let header = record.read::<RecordHeader>()?;
        if header.is_some() && fence.is_none() {
            return Err(RecordError::NoFence { path: record.dir().to_owned() });
        }
        // A host that never installed its member still has the record of the previous generation.
        let is_current = header.as_ref().is_none_or(|it| it.identity.epoch >= request.replaces);
        Ok(Remembered {
            state: self.record_state(header.is_some()),
            header,
            fence: fence.unwrap_or_else(|| Fence::new(request.cluster, request.replaces)),
            configurations: if is_current { part(record)? } else { Vec::new() },
            mark: record.read()?,
            reservation: record.read()?.filter(|_| is_current),
        })
    }

    const fn record_state(&self, exists: bool) -> RecordState {
        match (exists, self.saw_the_end) {
            (false, _) => RecordState::Absent,
            (true, true) => RecordState::Intact,
            // R17: the node has not run since the boot, so the record may have been rolled back.
            (true, false) => RecordState::Unproven,
        }
    }

    fn inspect(&self, header: Option<&RecordHeader>, request: &FenceRequest) -> DirEvidence {
        let DataPaths { data_dir, wal_dir } = &self.paths;
        let own = ExpectedIdentity {
            cluster: request.cluster,
            epoch: request.replaces,
            member: self.member,
            claim: header.map(|header| header.claim),
            is_stock: self.stock_voters.is_some(),
        };
        let inspected = if self.is_replaced {
            child::inspect_without_keys(&self.inspector, &self.paths)
        } else {
            child::inspect(&self.inspector, data_dir, wal_dir.as_deref())
        };
        match inspected {
            Ok(document) if self.is_divergent => outvoted(evidence::evaluate(&document, own)),
            Ok(document) => evidence::evaluate(&document, own),
            Err(error) => {
                DirEvidence::unread(format!("cannot inspect the data directory: {error}"))
            }
        }
    }

    fn attestation(
        &self,
        remembered: Remembered,
        fence: Fence,
        observed: DirEvidence,
    ) -> Attestation {
        let mut configurations = observed.configurations;
        configurations.extend(remembered.configurations);
        configurations.sort();
        configurations.dedup();
        Attestation {
            record: remembered.state,
            fence,
            dir_lineage: observed.epoch,
            log: observed.log,
            applied: observed.applied,
            configurations,
            mark: remembered.mark,
            reservation: remembered.reservation,
            saw_the_end: self.saw_the_end,
            stock_voters: self.stock_voters.clone(),
        }
    }
}

/// Advances a running node's reported position to its high-water mark, which may be newer. A node
/// that started without a quorum keeps its client port closed; then the mark is the only source.
fn caught_up(observed: DirEvidence, mark: Option<&HighWater>, epoch: Epoch) -> DirEvidence {
    let Some(mark) = mark else { return observed };
    let (observed, mut log) = match observed.log {
        LogState::Intact(log) => (observed, log),
        LogState::Empty | LogState::Corrupt(_) | LogState::Foreign(_) => return observed,
        LogState::Unread(_) => {
            (running(mark.term, mark.commit, mark.commit, epoch), LogPosition::default())
        }
    };
    log.term = log.term.max(mark.term);
    log.commit = log.commit.max(mark.commit);
    log.last.term = log.last.term.max(mark.term);
    log.last.index = log.last.index.max(mark.commit).max(mark.acknowledged);
    DirEvidence { log: LogState::Intact(log), ..observed }
}

/// The evidence of a running member, as if it had just been stopped at this commit index.
pub(crate) fn running(term: base::Term, index: Index, applied: Index, epoch: Epoch) -> DirEvidence {
    let last = EntryId { term, index };
    DirEvidence {
        log: LogState::Intact(LogPosition { term, commit: index, last }),
        applied,
        configurations: Vec::new(),
        epoch: Some(epoch),
    }
}

/// R7: the data of an outvoted member never seeds a recovery.
fn outvoted(observed: DirEvidence) -> DirEvidence {
    DirEvidence {
        log: LogState::Corrupt("its data differs from that of the majority".to_owned()),
        ..observed
    }
}

#[cfg(test)]
mod tests {
    use base::{Revision, Term};

    use super::*;

    const EPOCH: Epoch = Epoch::new(1);

    fn mark(term: u64, index: u64) -> HighWater {
        let (acknowledged, commit) = (Index::new(index), Index::new(index));
        HighWater { term: Term::new(term), acknowledged, commit, revision: Revision::new(1) }
    }

    fn end(observed: &DirEvidence) -> Option<(u64, u64)> {
        let LogState::Intact(log) = &observed.log else { return None };
        Some((log.last.term.get(), log.last.index.get()))
    }

    #[test]
    fn an_unresponsive_node_is_assessed_by_its_high_water_mark() {
        let unreachable = || DirEvidence::unread("no answer".to_owned());
        assert_eq!(end(&caught_up(unreachable(), None, EPOCH)), None);
        let observed = caught_up(unreachable(), Some(&mark(2, 58)), EPOCH);
        assert_eq!((end(&observed), observed.epoch), (Some((2, 58)), Some(EPOCH)));
        let said = || running(Term::new(2), Index::new(60), Index::new(60), EPOCH);
        assert_eq!(end(&caught_up(said(), Some(&mark(2, 58)), EPOCH)), Some((2, 60)));
        assert_eq!(end(&caught_up(said(), Some(&mark(3, 61)), EPOCH)), Some((3, 61)));
        // A high-water mark does not make a node without a database count as live.
        let lost = DirEvidence {
            log: LogState::Corrupt("its key space is lost".to_owned()),
            ..unreachable()
        };
        assert_eq!(end(&caught_up(lost, Some(&mark(2, 58)), EPOCH)), None);
    }
}
