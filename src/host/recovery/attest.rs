//! Builds a host's report for a recovery from a member's record and data directory. The promise is
//! durable before it is reported.

use std::{collections::BTreeSet, io::ErrorKind, path::PathBuf, sync::Arc};

use base::{Epoch, ErrorChain, Index, MemberId};
use disk::Disk;
use lineage::{
    Attestation, Configuration, EntryId, Fence, FenceOrder, HighWater, LogPosition, LogState,
    RecordState, Reservation,
};
use records::{Charter, Marker, Part, Record, RecordError, StockRecord, record_dir};
use spec::DataPlace;
use supervise::{child, process::data_dir_owner};

use crate::{
    error::PathError,
    recovery::{
        error::RecoveryError,
        evidence::{self, Own, Seen},
    },
    storage::stock_member::{log_position, place_guard},
};

/// A stopped node, with everything needed to report on it from a blocking thread.
#[derive(Debug, Clone)]
pub(crate) struct StoppedNode {
    pub(crate) disk: Arc<dyn Disk>,
    /// Directory of all member records.
    pub(crate) root: PathBuf,
    /// Path of `etcd-node`.
    pub(crate) inspector: PathBuf,
    pub(crate) node: String,
    pub(crate) member: MemberId,
    pub(crate) place: DataPlace,
    /// Whether the node last ran in this data directory during the current boot.
    pub(crate) saw_the_end: bool,
    /// Whether a majority outvoted its data, which then must not seed a recovery (R7).
    pub(crate) is_divergent: bool,
    /// Set if the node runs stock etcd: the voters according to the control state.
    pub(crate) stock_voters: Option<BTreeSet<MemberId>>,
}

/// The content of a member record.
struct Remembered {
    state: RecordState,
    charter: Option<Charter>,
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
    pub(crate) fn attest(&self, order: &FenceOrder) -> Result<Attestation, RecoveryError> {
        let folder = self.record_folder(order)?;
        let record = Record::seize(self.disk.clone(), &folder)?;
        let remembered = self.remember(&record, order);
        // R13: never overwrite a record that cannot be read.
        let fence = if remembered.state == RecordState::Unreadable {
            remembered.fence.clone()
        } else {
            let fence = remembered.fence.promise(order).map_err(RecoveryError::Fenced)?;
            record.write(&fence)?;
            fence
        };
        if self.stock_voters.is_some() && remembered.state != RecordState::Unreadable {
            self.guard()?;
        }
        let seen = self.inspect(remembered.charter.as_ref(), order);
        Ok(self.attestation(remembered, fence, seen))
    }

    /// R3: stock etcd reads neither the fence nor the record's lock, so only the guard keeps it from
    /// starting. It is placed after the promise, whose release removes it.
    fn guard(&self) -> Result<(), RecoveryError> {
        let dir = &self.place.data_dir;
        if let Err(error) = place_guard(&*self.disk, &self.place) {
            // A failed disk must not block the recovery: etcd cannot write there either. The agent
            // places the guard once that is possible.
            let has_log = wal::exists(&*self.disk, &self.place.log()).unwrap_or(false);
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
            let log = log_position(&*self.disk, &self.place)?;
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
        order: &FenceOrder,
        running: Option<Seen>,
    ) -> Result<Attestation, RecoveryError> {
        let folder = self.record_folder(order)?;
        let record = Record::look(self.disk.clone(), &folder);
        let remembered = self.remember(&record, order);
        let fence = match remembered.state {
            RecordState::Unreadable => remembered.fence.clone(),
            _ => remembered.fence.promise(order).map_err(RecoveryError::Fenced)?,
        };
        let seen = match running {
            Some(seen) if self.is_divergent => outvoted(seen),
            Some(seen) => {
                caught_up(seen, self.lower_bound(remembered.mark).as_ref(), order.replaces)
            }
            None => self.inspect(remembered.charter.as_ref(), order),
        };
        Ok(self.attestation(remembered, fence, seen))
    }

    /// The higher of two epochs in the member's fence: the current one and the last promised one.
    pub(crate) fn epoch(&self, order: &FenceOrder) -> Option<Epoch> {
        let folder = self.record_folder(order).ok()?;
        let fence = Record::look(self.disk.clone(), &folder).read::<Fence>().ok()??;
        Some(fence.promised.epoch.max(fence.lineage))
    }

    fn record_folder(&self, order: &FenceOrder) -> Result<PathBuf, RecoveryError> {
        let marker = Marker::read(&*self.disk, &self.place.data_dir);
        match marker {
            Ok(Some(marker)) if marker.identity.cluster == order.cluster => Ok(marker.record),
            // The marker is missing, unreadable or another cluster's: use this host's default path.
            Ok(_) | Err(_) => Ok(record_dir(&self.root, order.cluster, &self.node)?),
        }
    }

    fn remember(&self, record: &Record, order: &FenceOrder) -> Remembered {
        self.read(record, order).unwrap_or_else(|error| {
            let reason = ErrorChain(&error).to_string();
            tracing::warn!(node = self.node, "cannot read the member record: {reason}");
            Remembered {
                state: RecordState::Unreadable,
                charter: None,
                fence: Fence::new(order.cluster, order.replaces),
                configurations: Vec::new(),
                mark: None,
                reservation: None,
            }
        })
    }

    fn read(&self, record: &Record, order: &FenceOrder) -> Result<Remembered, RecordError> {
        fn part<P: Part + Default>(record: &Record) -> Result<P, RecordError> {
            Ok(record.read::<P>()?.unwrap_or_default())
        }
        let fence = record.read::<Fence>()?;
        if self.stock_voters.is_some() {
            let stock = record.read::<StockRecord>()?;
            return Ok(Remembered {
                state: self.record_state(stock.is_some()),
                charter: None,
                fence: fence.unwrap_or_else(|| Fence::new(order.cluster, order.replaces)),
                configurations: Vec::new(),
                mark: stock.and_then(|stock| stock.mark_of(self.member)),
                reservation: None,
            });
        }
        let charter = record.read::<Charter>()?;
        if charter.is_some() && fence.is_none() {
            return Err(RecordError::NoFence { path: record.dir().to_owned() });
        }
        // A host that never installed its member still has the record of the previous generation.
        let is_current = charter.as_ref().is_none_or(|it| it.identity.epoch >= order.replaces);
        Ok(Remembered {
            state: self.record_state(charter.is_some()),
            charter,
            fence: fence.unwrap_or_else(|| Fence::new(order.cluster, order.replaces)),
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

    fn inspect(&self, charter: Option<&Charter>, order: &FenceOrder) -> Seen {
        let DataPlace { data_dir, wal_dir } = &self.place;
        let own = Own {
            cluster: order.cluster,
            epoch: order.replaces,
            member: self.member,
            claim: charter.map(|charter| charter.claim),
            is_stock: self.stock_voters.is_some(),
        };
        match child::inspect(&self.inspector, data_dir, wal_dir.as_deref()) {
            Ok(document) if self.is_divergent => outvoted(evidence::evaluate(&document, own)),
            Ok(document) => evidence::evaluate(&document, own),
            Err(error) => Seen::unread(format!("cannot inspect the data directory: {error}")),
        }
    }

    fn attestation(&self, remembered: Remembered, fence: Fence, seen: Seen) -> Attestation {
        let mut configurations = seen.configurations;
        configurations.extend(remembered.configurations);
        configurations.sort();
        configurations.dedup();
        Attestation {
            record: remembered.state,
            fence,
            dir_lineage: seen.epoch,
            log: seen.log,
            applied: seen.applied,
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
fn caught_up(seen: Seen, mark: Option<&HighWater>, epoch: Epoch) -> Seen {
    let Some(mark) = mark else { return seen };
    let (seen, mut log) = match seen.log {
        LogState::Intact(log) => (seen, log),
        LogState::Empty | LogState::Corrupt(_) | LogState::Foreign(_) => return seen,
        LogState::Unread(_) => {
            (running(mark.term, mark.commit, mark.commit, epoch), LogPosition::default())
        }
    };
    log.term = log.term.max(mark.term);
    log.commit = log.commit.max(mark.commit);
    log.last.term = log.last.term.max(mark.term);
    log.last.index = log.last.index.max(mark.commit).max(mark.acknowledged);
    Seen { log: LogState::Intact(log), ..seen }
}

/// The evidence of a running member, as if it had just been stopped at this commit index.
pub(crate) fn running(term: base::Term, index: Index, applied: Index, epoch: Epoch) -> Seen {
    let last = EntryId { term, index };
    Seen {
        log: LogState::Intact(LogPosition { term, commit: index, last }),
        applied,
        configurations: Vec::new(),
        epoch: Some(epoch),
    }
}

/// R7: the data of an outvoted member never seeds a recovery.
fn outvoted(seen: Seen) -> Seen {
    Seen { log: LogState::Corrupt("its data differs from that of the majority".to_owned()), ..seen }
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

    fn end(seen: &Seen) -> Option<(u64, u64)> {
        let LogState::Intact(log) = &seen.log else { return None };
        Some((log.last.term.get(), log.last.index.get()))
    }

    #[test]
    fn an_unresponsive_node_is_assessed_by_its_high_water_mark() {
        let silent = || Seen::unread("no answer".to_owned());
        assert_eq!(end(&caught_up(silent(), None, EPOCH)), None);
        let seen = caught_up(silent(), Some(&mark(2, 58)), EPOCH);
        assert_eq!((end(&seen), seen.epoch), (Some((2, 58)), Some(EPOCH)));
        let said = || running(Term::new(2), Index::new(60), Index::new(60), EPOCH);
        assert_eq!(end(&caught_up(said(), Some(&mark(2, 58)), EPOCH)), Some((2, 60)));
        assert_eq!(end(&caught_up(said(), Some(&mark(3, 61)), EPOCH)), Some((3, 61)));
        // A high-water mark does not make a node without a database count as live.
        let lost = Seen { log: LogState::Corrupt("its key space is lost".to_owned()), ..silent() };
        assert_eq!(end(&caught_up(lost, Some(&mark(2, 58)), EPOCH)), None);
    }
}
