//! Does for a stock etcd what `etcd-node` does for itself: keeps its record, and checks the fence
//! and the high-water mark before it starts (R3, R17). Also decides when its data directory has a
//! guard.
//!
//! Callers that change anything hold `Host::stock_lock`.

#[cfg(test)]
mod tests;

use std::{io, path::Path, sync::Arc};

use base::{ClusterId, ErrorChain, Index, MemberId, Term};
use control::{ControlState, NodeRecord};
use disk::Disk;
use lineage::{EntryId, Fence, HighWater, Hold, LogPosition};
use records::{Marker, MemberMark, Record, RecordError, StockRecord, record_dir};
use spec::{DataPaths, Lineage};
use supervise::dirs::make_private;

use crate::{
    error::PathError,
    start_error::{RecordRefusal, StartError},
    storage::{data_dir, guard, node_records::RecordVerdict},
};

/// Why the record or the guard of a stock etcd cannot be updated.
#[derive(Debug, thiserror::Error)]
pub enum UpkeepError {
    #[error("{}", ErrorChain(.0))]
    Record(RecordError),
    #[error(transparent)]
    Path(#[from] PathError),
}

impl From<RecordError> for UpkeepError {
    fn from(error: RecordError) -> Self {
        Self::Record(error)
    }
}

/// One node's record and directories, seen from a control state. The node may be an `etcd-node`,
/// for which nothing is found and nothing changes.
#[derive(Debug)]
pub(crate) struct StockMember<'a> {
    disk: &'a Arc<dyn Disk>,
    state: &'a ControlState,
    lineage: &'a Lineage,
    record: Record,
    paths: DataPaths,
    /// Whether the node's member of this generation has been seen with a WAL.
    has_run: bool,
}

impl<'a> StockMember<'a> {
    /// `root` is the directory of all member records. `None` if there is no cluster.
    pub(crate) fn new(
        disk: &'a Arc<dyn Disk>,
        root: &Path,
        state: &'a ControlState,
        node: &str,
        paths: DataPaths,
    ) -> Option<Self> {
        let lineage = state.lineage()?;
        let record =
            Record::open_read_only(disk.clone(), &record_dir(root, lineage.uuid, node).ok()?);
        let observed = state.node(node).and_then(NodeRecord::member);
        let has_run = observed.is_some_and(|(cluster, _)| cluster == lineage.cluster_id());
        Some(Self { disk, state, lineage, record, paths, has_run })
    }

    /// The verdict on the data directory; `None` if nothing speaks against it.
    pub(crate) fn verdict(&self) -> Option<RecordVerdict> {
        self.read_verdict()
            .unwrap_or_else(|error| Some(RecordVerdict::Unusable(ErrorChain(&error).to_string())))
    }

    fn read_verdict(&self) -> Result<Option<RecordVerdict>, RecordError> {
        let (disk, dir) = (&**self.disk, &self.paths.data_dir);
        let stock = self.record.read::<StockRecord>()?;
        if stock.is_none() && disk.exists(&Marker::path(dir)).unwrap_or(false) {
            return Ok(None);
        }
        let fence = self.record.read::<Fence>()?;
        let is_held = fence.as_ref().is_some_and(|fence| fence.hold != Hold::Free);
        if is_held && (stock.is_some() || guard::is_placed(disk, dir)) {
            return Ok(Some(RecordVerdict::Fenced)); // R3
        }
        let Some((cluster, member)) = self.held() else { return Ok(None) };
        let stock = stock.filter(|stock| stock.cluster == cluster);
        let is_over = stock.as_ref().is_some_and(|stock| self.is_over(stock, fence.as_ref()));
        if is_over || cluster != self.lineage.cluster_id() && self.was_replaced(member) {
            return Ok(Some(RecordVerdict::Older)); // R3
        }
        let found = stock.and_then(|stock| stock.rolled_back);
        Ok((found.is_some() && found == self.log_stamp()).then_some(RecordVerdict::RolledBack))
    }

    /// Whether the record's generation has been replaced. A higher epoch than the control state's
    /// only means that this agent lags.
    fn is_over(&self, stock: &StockRecord, fence: Option<&Fence>) -> bool {
        fence.is_some_and(|fence| stock.epoch < fence.lineage)
            || stock.epoch <= self.lineage.epoch && stock.cluster != self.lineage.cluster_id()
    }

    /// Whether a recovery replaced a cluster with this voter. This needs no record on this host.
    fn was_replaced(&self, member: MemberId) -> bool {
        self.state.recoveries.iter().chain(&self.state.recovery).any(|recovery| {
            recovery.phase.has_opened() && recovery.request.voters.contains_key(&member)
        })
    }

    fn held(&self) -> Option<(ClusterId, MemberId)> {
        data_dir::held(&**self.disk, &self.paths)
    }

    fn holds_another_cluster(&self) -> bool {
        self.held().is_some_and(|(cluster, _)| cluster != self.lineage.cluster_id())
    }

    /// Identifies the WAL's content cheaply.
    fn log_stamp(&self) -> Option<String> {
        let items = self.disk.list(&self.paths.log()).ok()?.into_iter();
        let segments = items.filter(|item| item.path.extension().is_some_and(|end| end == "wal"));
        let last = segments.max_by(|one, other| one.name.cmp(&other.name))?;
        let changed = std::fs::metadata(&last.path).and_then(|found| found.modified()).ok()?;
        Some(format!("{} {}", last.name, base::unix_ms(changed)))
    }

    fn new_record(&self) -> StockRecord {
        StockRecord {
            epoch: self.lineage.epoch,
            cluster: self.lineage.cluster_id(),
            data_dir: self.paths.data_dir.clone(),
            wal_dir: self.paths.wal_dir.clone(),
            mark: None,
            rolled_back: None,
            is_guarded: false,
        }
    }

    /// Creates the record of a member that has run on this host, if it has none.
    ///
    /// A stopped member with a guard or a fence but no record has lost it, and may have forgotten a
    /// promise. It gets no new one, so that it never counts as a witness (R13).
    pub(crate) fn enrol(&self, is_running: bool) -> Result<(), UpkeepError> {
        if self.record.read::<StockRecord>()?.is_some() || self.holds_another_cluster() {
            return Ok(());
        }
        let has_fence = self.record.read::<Fence>()?.is_some();
        if !is_running && (has_fence || guard::is_placed(&**self.disk, &self.paths.data_dir)) {
            return Ok(());
        }
        let dir = self.record.dir();
        make_private(&**self.disk, dir).map_err(PathError::at(dir))?;
        self.record.write(&self.new_record())?;
        if !has_fence {
            self.record.write(&Fence::new(self.lineage.uuid, self.lineage.epoch))?;
        }
        Ok(())
    }

    /// Takes over from the `etcd-node` whose data was exported: keeps its high-water mark (R17),
    /// archives its record and removes its marker. The fence stays (R3). Can be repeated after a
    /// crash, because the marker goes last. `root` is the directory of all member records.
    pub(crate) fn inherit(&self, root: &Path, node: &str) -> Result<(), UpkeepError> {
        let (disk, marker) = (&**self.disk, Marker::path(&self.paths.data_dir));
        if !disk.exists(&marker).map_err(PathError::at(&marker))? {
            return Ok(());
        }
        let Some((_, member)) = self.held().filter(|_| !self.holds_another_cluster()) else {
            return Ok(());
        };
        let kept = self.record.read::<StockRecord>()?.and_then(|stock| stock.mark_of(member));
        let reached = self.record.read::<HighWater>()?.or(kept);
        let mark = reached.map(|reached| MemberMark { member, reached });
        let dir = self.record.dir();
        if !disk.exists(dir).map_err(PathError::at(dir))? {
            make_private(disk, dir).map_err(PathError::at(dir))?;
        }
        self.record.write(&StockRecord { mark, ..self.new_record() })?;
        Record::retire(disk, root, self.lineage.uuid, node, &format!("{node}-{member}-exported"))?;
        let removed = disk.remove_file(&marker);
        let synced = removed.and_then(|()| disk.sync_dir(&self.paths.data_dir.join("member")));
        Ok(synced.map_err(PathError::at(&marker))?)
    }

    /// Stores the high-water mark of a running member of the current generation.
    pub(crate) fn note(&self, mark: MemberMark) -> Result<(), UpkeepError> {
        let Some(before) = self.record.read::<StockRecord>()? else { return Ok(()) };
        let next = StockRecord { mark: Some(mark), ..self.new_record() };
        if before != next && before.epoch <= next.epoch {
            self.record.write(&next)?;
        }
        Ok(())
    }

    /// Checks that a member may start in these directories, and removes their guard.
    ///
    /// # Errors
    /// The node is fenced, or its data is missing, belongs to a replaced generation or has been
    /// rolled back.
    pub(crate) fn admit(&self) -> Result<(), StartError> {
        let (disk, dir) = (&**self.disk, &self.paths.data_dir);
        if let Some(refusal) = self.verdict().and_then(|verdict| verdict.forbids()) {
            return Err(refusal.into());
        }
        if guard::is_placed(disk, dir) && self.holds_another_cluster() {
            return Err(RecordRefusal::OldGeneration.into()); // R3
        }
        // R17: the disk may have failed since the start was planned.
        if let Some(path) = data_dir::lost(disk, &self.paths).filter(|_| self.has_run) {
            return Err(StartError::DataVanished { path });
        }
        if let Some(stock) = self.record.read::<StockRecord>().map_err(StartError::Record)? {
            self.check_mark(stock).map_err(StartError::Record)??;
        }
        Ok(guard::remove(disk, dir).map_err(PathError::at(dir))?)
    }

    /// R17: compares the WAL with the high-water mark, and records the outcome.
    fn check_mark(&self, stock: StockRecord) -> Result<Result<(), RecordRefusal>, RecordError> {
        if stock.epoch <= self.lineage.epoch && stock.cluster != self.lineage.cluster_id() {
            // A member of the current generation starts, so the directory needs no new guard.
            return self.record.write(&self.new_record()).map(Ok);
        }
        let mark = self.held().and_then(|(_, member)| stock.mark_of(member));
        // A WAL that cannot be read is left to etcd, whose exit starts an inspection.
        let Some(log) = mark.and_then(|_| log_position(&**self.disk, &self.paths)) else {
            return Ok(Ok(()));
        };
        if lineage::staleness(&log, mark.as_ref()).is_none() {
            return Ok(Ok(()));
        }
        if self.is_restored(&log) {
            return self.record.write(&StockRecord { mark: None, ..stock }).map(Ok);
        }
        self.record.write(&StockRecord { rolled_back: self.log_stamp(), ..stock })?;
        Ok(Err(RecordRefusal::RolledBack))
    }

    /// Whether an operator has just created the directory with `etcdutl snapshot restore`, which
    /// writes a snapshot of term 1 at the end of the log.
    fn is_restored(&self, log: &LogPosition) -> bool {
        let snapshot = format!("member/snap/{:016x}-{:016x}.snap", 1, log.last.index.get());
        log.term.get() == 1
            && self.disk.exists(&self.paths.data_dir.join(snapshot)).unwrap_or(false)
    }

    /// Whether the data directory must have a guard: the node is fenced, or its generation has been
    /// replaced. An emptied directory is guarded only once, because its path may get another use.
    pub(crate) fn needs_guard(&self) -> Result<bool, RecordError> {
        if matches!(self.read_verdict()?, Some(RecordVerdict::Fenced | RecordVerdict::Older)) {
            return Ok(true);
        }
        let Some(stock) = self.record.read::<StockRecord>()? else { return Ok(false) };
        let is_over = self.is_over(&stock, self.record.read::<Fence>()?.as_ref());
        Ok(is_over && !stock.is_guarded && self.held().is_none())
    }

    /// Places the guard, and notes that in the record of a replaced generation.
    pub(crate) fn guard(&self) -> Result<(), UpkeepError> {
        let dir = &self.paths.data_dir;
        if !guard::is_placed(&**self.disk, dir) {
            install_guard(&**self.disk, &self.paths).map_err(PathError::at(dir))?;
        }
        let fence = self.record.read::<Fence>()?;
        let stock = self.record.read::<StockRecord>()?;
        if let Some(stock) = stock.filter(|it| !it.is_guarded && self.is_over(it, fence.as_ref())) {
            self.record.write(&StockRecord { is_guarded: true, ..stock })?;
        }
        Ok(())
    }

    /// Removes the guard of an aborted recovery. The data of an earlier generation keeps its guard.
    pub(crate) fn release(&self) -> Result<(), PathError> {
        if self.holds_another_cluster() {
            return Ok(());
        }
        let dir = &self.paths.data_dir;
        guard::remove(&**self.disk, dir).map_err(PathError::at(dir))
    }
}

/// Places the guard. A missing directory is created, because etcd would bootstrap in its place.
pub(crate) fn install_guard(disk: &dyn Disk, paths: &DataPaths) -> io::Result<()> {
    if !disk.exists(&paths.data_dir)? {
        make_private(disk, &paths.data_dir)?;
    }
    guard::install(disk, &paths.data_dir)
}

/// The position of a WAL; `None` if it cannot be read.
pub(crate) fn log_position(disk: &dyn Disk, paths: &DataPaths) -> Option<LogPosition> {
    let log = wal::scan_end(disk, &paths.log()).ok()?;
    Some(LogPosition {
        term: Term::new(log.hard_state.term.max(log.last_term)),
        commit: Index::new(log.hard_state.commit),
        last: EntryId { term: Term::new(log.last_term), index: Index::new(log.last_index) },
    })
}
