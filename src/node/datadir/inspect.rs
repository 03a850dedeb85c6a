//! `etcd-node inspect`: reports the contents and integrity of a stopped member's data directory,
//! ours or a Go etcd's. Checks the log, the snapshots and the backend separately. Writes and
//! repairs nothing.

pub mod command;
mod hash;
mod history;
mod log;
mod report;
mod store;
mod table;

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

pub use backend::is_inspecting;
use disk::{Disk, DiskLock};
use records::Marker;
use wal::WalError;

use self::{history::LogExtent, log::LogFindings, store::Facts};
pub use self::{
    report::{
        Alarm, Condition, Configuration, DataDirVerdict, Engine, HardState, INSPECT_SCHEMA,
        Integrity, Kind, Log, Managed, Member, Membership, OtherFile, PendingChange, Position,
        Report, Segment, SnapFile, Snapshots, Store,
    },
    table::table,
};
use crate::{Layout, stock};

/// Why a directory could not be inspected.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// A node is running on it and must be stopped first.
    #[error("the data directory is in use: another process holds the lock on {}", path.display())]
    InUse {
        /// The locked file.
        path: PathBuf,
    },
    /// A file operation failed. `what` is its verb.
    #[error("cannot {what} {}", path.display())]
    Unreadable { what: &'static str, path: PathBuf, source: io::Error },
    /// The segments of the log cannot be locked.
    #[error("lock the log")]
    Lock(#[source] WalError),
}

/// How much of the backend is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    EveryPage,
    /// Everything is read after all if the metadata cannot be.
    Metadata,
}

/// Inspects a data directory. `wal_dir` defaults to `member/wal` inside it.
///
/// # Errors
/// See [`InspectError`]. Damage is not an error; it appears in the report.
pub fn inspect(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    wal_dir: Option<&Path>,
    depth: Depth,
) -> Result<Report, InspectError> {
    let own_wal = data_dir.join("member").join("wal");
    let layout = Layout::new(data_dir, wal_dir.unwrap_or(&own_wal));
    let _locks = lock(&**disk, &layout)?;
    let kind = kind(&**disk, &layout)?;
    let needs_snap_files = !stock::ignores_snap_files(&**disk, &layout.guard);
    let found = log::examine(disk, &layout.wal, &layout.snap, kind, needs_snap_files);
    let (engine, file) = match kind {
        Kind::GoEtcd => (Engine::Bbolt, &layout.guard),
        _ => (Engine::Redb, &layout.store),
    };
    let glanced = (depth == Depth::Metadata).then(|| store::glance(&**disk, engine, file));
    let (backend, facts) = glanced.flatten().unwrap_or_else(|| match engine {
        Engine::Bbolt => store::inspect_bolt(&**disk, file),
        Engine::Redb => store::inspect_redb(&**disk, file),
    });
    let mut report = assemble(&layout, kind, found, backend, facts);
    match Marker::read(&**disk, data_dir) {
        Ok(marker) => report.managed = marker.map(managed),
        Err(error) => {
            // An unreadable marker does not mean that the directory is unmanaged (R13).
            let text = base::ErrorChain(&error).to_string();
            report
                .findings
                .insert(0, format!("the marker of the managed directory is unusable: {text}"));
            report.verdict = DataDirVerdict::Damaged;
        }
    }
    Ok(report)
}

fn managed(marker: Marker) -> Managed {
    Managed {
        record: marker.record.display().to_string(),
        claim: marker.claim.to_string(),
        cluster_uuid: marker.identity.cluster.to_string(),
        epoch: marker.identity.epoch.get(),
        token: marker.identity.token,
    }
}

/// Takes shared locks that keep a member from starting. A Go etcd locks its WAL segments;
/// `etcd-node` also locks `member/lock`.
pub fn lock(disk: &dyn Disk, layout: &Layout) -> Result<Vec<Box<dyn DiskLock>>, InspectError> {
    let mut held = match disk.lock_shared(&layout.lock) {
        Ok(lock) => vec![lock],
        Err(error) => match error.kind() {
            ErrorKind::NotFound => Vec::new(),
            ErrorKind::WouldBlock => return Err(InspectError::InUse { path: layout.lock.clone() }),
            _ => return Err(unreadable("lock", &layout.lock)(error)),
        },
    };
    held.extend(wal::lock_shared(disk, &layout.wal).map_err(|error| match error {
        WalError::Locked { path } => InspectError::InUse { path },
        error => InspectError::Lock(error),
    })?);
    Ok(held)
}

fn kind(disk: &dyn Disk, layout: &Layout) -> Result<Kind, InspectError> {
    let exists = |path: &Path| disk.exists(path).map_err(unreadable("look for", path));
    // A regular file of that name is the manager's guard, which keeps stock etcd from starting.
    let proxy = disk.list(&layout.data.join("proxy")).is_ok();
    let member = exists(&layout.member)?;
    let formed = wal::exists(disk, &layout.wal).map_err(unreadable("list", &layout.wal))?;
    if proxy {
        return Ok(if member { Kind::Tombstone } else { Kind::Proxy });
    }
    if !exists(&layout.data)? && !formed {
        return Ok(Kind::Absent);
    }
    let guard = layout.guard(disk).map_err(unreadable("read", &layout.guard))?;
    let has_store = exists(&layout.store)?;
    Ok(match guard {
        Some(true) => Kind::EtcdNode,
        Some(false) => Kind::GoEtcd,
        None if has_store => Kind::EtcdNode,
        None if formed => Kind::GoEtcd,
        None if member => Kind::Empty,
        None => {
            let items = disk.list(&layout.data).map_err(unreadable("list", &layout.data))?;
            if items.iter().all(|item| disk::is_of_others(&item.name)) {
                Kind::Empty
            } else {
                Kind::Unknown
            }
        }
    })
}

fn assemble(
    layout: &Layout,
    kind: Kind,
    found: LogFindings,
    backend: Store,
    facts: Option<Facts>,
) -> Report {
    let LogFindings { examined, log, snapshots, start } = found;
    let commit = examined.hard_state.as_ref().map_or(0, |state| state.commit);
    let applied = facts.as_ref().and_then(Facts::consistent_index);
    let history = history::follow(&examined, start.as_ref(), LogExtent { applied, commit }, kind);
    let mut report = Report {
        schema: INSPECT_SCHEMA,
        data_dir: layout.data.display().to_string(),
        wal_dir: layout.wal.display().to_string(),
        kind,
        verdict: DataDirVerdict::Intact,
        member_id: examined.metadata.map(|by| base::MemberId::new(by.node_id).to_string()),
        cluster_id: examined.metadata.map(|by| base::ClusterId::new(by.cluster_id).to_string()),
        managed: None,
        last: (examined.last_index > 0)
            .then_some(Position { term: examined.last_term, index: examined.last_index }),
        hard_state: log::hard_state(&examined),
        applied,
        start: start.map(|snapshot| Position { term: snapshot.term, index: snapshot.index }),
        membership: facts.map(Facts::membership).or(history.membership),
        configurations: history.configurations,
        pending: history.pending,
        wal: log,
        snapshots,
        backend,
        findings: history.findings,
    };
    let contradictions = contradictions(&report);
    let parts = [&report.wal.integrity, &report.snapshots.integrity, &report.backend.integrity];
    let worst = parts.into_iter().map(Integrity::verdict).max().unwrap_or(DataDirVerdict::Intact);
    report.verdict = if contradictions.is_empty() { worst } else { DataDirVerdict::Damaged };
    report.findings.splice(0..0, contradictions);
    report
}

/// Lists inconsistencies between parts that may each be intact.
fn contradictions(report: &Report) -> Vec<String> {
    let mut found = Vec::new();
    let formed = !report.wal.segments.is_empty();
    let last = report.last.map_or(0, |last| last.index);
    if let Some(applied) = report.applied.filter(|applied| formed && *applied > last) {
        // A log that lacks acknowledged entries counts as lost (R17).
        found.push(format!(
            "the backend has applied entry {applied} but the log ends at {last}: acknowledged entries are missing from it"
        ));
    }
    if !formed && report.applied.is_some_and(|applied| applied > 0) {
        found.push(
            "there is a backend but no log: it was lost or is elsewhere (--wal-dir)".to_owned(),
        );
    }
    if !formed && report.snapshots.files.iter().any(|file| file.index > 0) {
        found.push(
            "there are snapshots but no log: it was lost or is elsewhere (--wal-dir)".to_owned(),
        );
    }
    let start = report.start.map_or(0, |start| start.index);
    let is_read =
        matches!(report.backend.integrity.state, Condition::Intact | Condition::Unchecked);
    let received = report.snapshots.other_files.iter().any(|file| file.name.ends_with(".snap.db"));
    if formed && is_read && report.applied.unwrap_or(0) < start && !received {
        let applied = report.applied.unwrap_or(0);
        found.push(format!(
            "the backend has only applied entry {applied}, but the newest snapshot is at entry {start}"
        ));
    }
    if formed && report.backend.integrity.state == Condition::Absent && start > 0 && !received {
        found.push(format!("the backend is missing, and the log begins after entry {start}"));
    }
    if let (Some(member), Some(known)) = (&report.member_id, &report.membership)
        && known.removed.contains(member)
    {
        found.push(format!(
            "member {member} was removed from the cluster: this directory can no longer be used"
        ));
    }
    found
}

fn member(member: state::Member) -> Member {
    Member {
        id: member.id.to_string(),
        name: member.name,
        peer_urls: member.peer_urls,
        client_urls: member.client_urls,
        is_learner: member.is_learner,
    }
}

fn unreadable<'a>(
    what: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> InspectError + use<'a> {
    move |source| InspectError::Unreadable { what, path: path.to_owned(), source }
}
