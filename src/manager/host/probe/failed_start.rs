//! Runs `etcd-node inspect` on a node that failed to start, to find corruption in its WAL or
//! database. The inspection is read-only and runs in the background; until it finishes, the
//! directory's state is unknown.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use base::{Index, Term};
use disk::Disk;
use lineage::{EntryId, LogPosition};
use parking_lot::Mutex;
use plan::{DataDir, Fact};
use serde::Deserialize;
use spec::{Binary, DataPaths};
use supervise::{Cause, NodeState, Phase, StartLock, child};
use tokio::{runtime::Handle, sync::watch};

use crate::{
    inspection::{Condition, Part},
    storage::{node_records, stock_database},
};

/// Caches one inspection per node, until the node runs again or its files change.
#[derive(Debug)]
pub(crate) struct Inspections {
    /// Path of `etcd-node`.
    inspector: PathBuf,
    disk: Arc<dyn Disk>,
    /// Incremented when an inspection finishes.
    changes: Arc<watch::Sender<u64>>,
    known: Mutex<BTreeMap<String, Inspection>>,
    /// These outlast the supervisors, because an inspection can precede a node's first one.
    start_locks: Mutex<BTreeMap<String, StartLock>>,
}

#[derive(Debug)]
struct Inspection {
    run: u64,
    files: Vec<File>,
    /// `None` while the inspection is running.
    outcome: Option<Outcome>,
}

/// Path, size and modification time of a file. A change invalidates the inspection.
type File = (PathBuf, u64, Option<SystemTime>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Damaged,
    /// Older than the high-water mark in the member record (R17).
    Stale,
    /// Intact or undetermined. The state read from the WAL's header applies.
    NotDamaged,
}

/// The fields needed from docs/etcd-node/inspect-json.md.
#[derive(Deserialize)]
struct Report {
    wal: Part,
    snapshots: Part,
    backend: Part,
    /// The snapshot after which the log starts.
    start: Option<EntryId>,
    last: Option<EntryId>,
    hard_state: Option<HardState>,
}

#[derive(Deserialize)]
struct HardState {
    term: Term,
    commit: Index,
}

impl Inspections {
    pub(crate) fn new(
        manager: &Path,
        disk: Arc<dyn Disk>,
        changes: Arc<watch::Sender<u64>>,
    ) -> Self {
        let inspector = Binary::InTree.resolve(manager);
        Self { inspector, disk, changes, known: Mutex::default(), start_locks: Mutex::default() }
    }

    /// Every inspection of a node that is not fenced must hold this lock.
    pub(crate) fn start_lock(&self, name: &str) -> StartLock {
        self.start_locks.lock().entry(name.to_owned()).or_default().clone()
    }

    /// Returns the directory's state if the node's exit calls for an inspection and that has a
    /// finding or is still running. The first call starts it.
    pub(crate) fn of(
        self: &Arc<Self>,
        name: &str,
        node: &NodeState,
        DataPaths { data_dir, wal_dir }: DataPaths,
    ) -> Option<Fact<DataDir>> {
        let run = suspicious(node)?;
        let files = files(&data_dir, wal_dir.as_deref());
        let mut known = self.known.lock();
        if let Some(last) = known.get(name)
            && (last.outcome.is_none() || (last.run == run && last.files == files))
        {
            return match last.outcome {
                None => Some(unknown()),
                Some(Outcome::Damaged) => Some(Fact::Known(DataDir::Damaged)),
                Some(Outcome::Stale) => Some(Fact::Known(DataDir::Stale)),
                Some(Outcome::NotDamaged) => None,
            };
        }
        known.insert(name.to_owned(), Inspection { run, files, outcome: None });
        drop(known);
        let (own, name) = (self.clone(), name.to_owned());
        tokio::task::spawn_blocking(move || {
            let guard = Handle::current().block_on(own.start_lock(&name).for_inspection());
            let outcome = if guard.has_started() {
                Outcome::NotDamaged
            } else {
                inspect(&own.inspector, &own.disk, &data_dir, wal_dir.as_deref())
            };
            drop(guard);
            if let Some(inspection) = own.known.lock().get_mut(&name) {
                inspection.outcome = Some(outcome);
            }
            own.changes.send_modify(|count| *count = count.wrapping_add(1));
        });
        Some(unknown())
    }

    /// Whether the last inspection found the node's files unusable, and they have not changed since.
    pub(crate) fn has_finding(&self, name: &str, paths: &DataPaths) -> bool {
        let known = self.known.lock().get(name).map(|last| (last.outcome, last.files.clone()));
        matches!(known, Some((Some(Outcome::Damaged | Outcome::Stale), inspected))
            if inspected == files(&paths.data_dir, paths.wal_dir.as_deref()))
    }
}

fn unknown() -> Fact<DataDir> {
    Fact::Unknown("the data directory is being inspected after a failed start".to_owned())
}

/// Returns the last run if its data directory may have caused the exit, and no restart is imminent.
fn suspicious(node: &NodeState) -> Option<u64> {
    let end = node.last_end.as_ref()?;
    let is_reason = match (&node.phase, end.cause) {
        (Phase::Held | Phase::Stopped, cause) => {
            matches!(cause, Cause::DataDirDamaged | Cause::DataLost)
        }
        (Phase::BackingOff { crash_loop: true, .. }, cause) => {
            matches!(
                cause,
                Cause::DataDirDamaged | Cause::KeySpaceLost | Cause::Panicked | Cause::Failed
            )
        }
        _ => false,
    };
    is_reason.then_some(end.run)
}

fn inspect(
    inspector: &Path,
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    wal_dir: Option<&Path>,
) -> Outcome {
    // If the inspection cannot run, nothing has been learned.
    let output = child::inspect(inspector, data_dir, wal_dir);
    output.map_or(Outcome::NotDamaged, |document| {
        evaluate(&document, |log| node_records::is_stale(disk, data_dir, log))
    })
}

/// Only a failed integrity check or an unusable database counts as damage. A read error or any other
/// inconsistency between parts does not.
fn evaluate(document: &[u8], is_stale: impl Fn(&LogPosition) -> bool) -> Outcome {
    let Ok(report) = serde_json::from_slice::<Report>(document) else { return Outcome::NotDamaged };
    // The database is missing, the log cannot rebuild it, and no peer has supplied a copy.
    let is_lost = report.backend.integrity.state == Condition::Absent && report.start.is_some();
    let parts = [report.wal, report.snapshots, report.backend];
    if is_lost
        || stock_database::is_outdated(document)
        || parts.iter().any(|part| part.integrity.state == Condition::Corrupt)
    {
        return Outcome::Damaged;
    }
    // A log without a hard state counts as term 0, with nothing committed.
    let log = report.last.map(|last| LogPosition {
        term: report.hard_state.as_ref().map_or_else(Term::default, |state| state.term),
        commit: report.hard_state.as_ref().map_or_else(Index::default, |state| state.commit),
        last,
    });
    match log {
        Some(log) if is_stale(&log) => Outcome::Stale,
        _ => Outcome::NotDamaged,
    }
}

fn files(data_dir: &Path, wal_dir: Option<&Path>) -> Vec<File> {
    let member = data_dir.join("member");
    let wal = wal_dir.map_or_else(|| member.join("wal"), Path::to_owned);
    let dirs = [wal, member.join("snap"), member.join("kv")];
    let entries = dirs.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    let mut files: Vec<File> = entries
        .filter_map(|entry| {
            let about = entry.metadata().ok()?;
            Some((entry.path(), about.len(), about.modified().ok()))
        })
        .collect();
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(wal: &str, backend: &str) -> Vec<u8> {
        let part = |state: &str| serde_json::json!({ "integrity": { "state": state } });
        let (wal, backend) = (part(wal), part(backend));
        serde_json::json!({ "schema": 1, "wal": wal, "snapshots": part("intact"), "backend": backend })
            .to_string()
            .into_bytes()
    }

    #[test]
    fn only_a_failed_check_is_damage() {
        let evaluate = |document: &[u8]| evaluate(document, |_| false);
        assert_eq!(evaluate(&document("corrupt", "intact")), Outcome::Damaged);
        assert_eq!(evaluate(&document("intact", "corrupt")), Outcome::Damaged);
        for (wal, backend) in
            [("torn", "absent"), ("unreadable", "intact"), ("intact", "unreadable")]
        {
            assert_eq!(evaluate(&document(wal, backend)), Outcome::NotDamaged, "{wal} {backend}");
        }
        assert_eq!(evaluate(b"no document"), Outcome::NotDamaged);
        let lost = |start: serde_json::Value| {
            let mut lost: serde_json::Value =
                serde_json::from_slice(&document("intact", "absent")).unwrap();
            lost["start"] = start;
            evaluate(lost.to_string().as_bytes())
        };
        assert_eq!(lost(serde_json::Value::Null), Outcome::NotDamaged, "the log can rebuild it");
        assert_eq!(lost(serde_json::json!({ "term": 2, "index": 7 })), Outcome::Damaged);
    }

    #[test]
    fn a_sound_log_that_ends_before_its_mark_is_stale_and_a_damaged_one_is_damaged() {
        let position = |wal: &str| {
            let mut document: serde_json::Value =
                serde_json::from_slice(&document(wal, "intact")).unwrap();
            document["last"] = serde_json::json!({ "term": 2, "index": 7 });
            document["hard_state"] = serde_json::json!({ "term": 3, "vote": null, "commit": 6 });
            document.to_string().into_bytes()
        };
        let ends_before = |index: u64| {
            move |log: &LogPosition| log.term.get() == 3 && log.last.index.get() < index
        };
        assert_eq!(evaluate(&position("intact"), ends_before(8)), Outcome::Stale);
        assert_eq!(evaluate(&position("intact"), ends_before(7)), Outcome::NotDamaged);
        assert_eq!(evaluate(&position("corrupt"), ends_before(8)), Outcome::Damaged);
        assert_eq!(evaluate(&document("intact", "intact"), |_| true), Outcome::NotDamaged);
    }
}
