//! Checks the WAL and the `.snap` files of a stopped member.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use disk::Disk;
use wal::{
    Examination,
    snap::{SnapDir, SnapFault, SnapReport},
};

use wire::raftpb::{Snapshot, SnapshotMetadata};

use super::report::{
    HardState, Integrity, Kind, Log, OtherFile, Position, Segment, SnapFile, Snapshots,
};

/// The results for the WAL and the snapshots.
#[derive(Debug)]
pub(super) struct LogFindings {
    pub(super) examined: Examination,
    pub(super) log: Log,
    pub(super) snapshots: Snapshots,
    /// The snapshot that a start would use.
    pub(super) start: Option<SnapReport>,
}

/// Examines every WAL segment and snapshot file. Without `needs_snap_files`, as for etcd 3.7, the
/// log's newest snapshot record stands in for a file that is missing or damaged.
pub(super) fn examine(
    disk: &Arc<dyn Disk>,
    wal_dir: &Path,
    snap_dir: &Path,
    kind: Kind,
    needs_snap_files: bool,
) -> LogFindings {
    let examined = wal::examine(&**disk, wal_dir);
    let commit = examined.hard_state.as_ref().map_or(0, |state| state.commit);
    let is_marked = |term: u64, index: u64| {
        let mut marks = examined.marks.iter();
        index <= commit && marks.any(|mark| (mark.term, mark.index) == (term, index))
    };
    let mut start: Option<SnapReport> = None;
    let (mut snapshots, reports) = match SnapDir::new(Arc::clone(disk), snap_dir).examine() {
        Ok(reports) => {
            let files: Vec<SnapFile> =
                reports.iter().map(|one| snap_file(one, is_marked(one.term, one.index))).collect();
            // etcd 3.3 marks the log first and writes the file in place, so a kill can leave it
            // empty. It then starts from the previous one.
            let is_unwritten = kind == Kind::GoEtcd
                && reports.last().is_some_and(|it| {
                    it.bytes == 0 && matches!(it.content, Err(SnapFault::Corrupt(_)))
                });
            let integrity = files[..files.len() - usize::from(is_unwritten)]
                .iter()
                .filter(|file| file.marked)
                .map(|file| &file.integrity)
                .max_by_key(|integrity| integrity.verdict())
                .cloned();
            let integrity = integrity.unwrap_or(Integrity::ABSENT);
            (Snapshots { integrity, files, other_files: others(&**disk, snap_dir) }, reports)
        }
        Err(error) => {
            let integrity = Integrity::unreadable(base::ErrorChain(&error).to_string());
            (Snapshots { integrity, files: Vec::new(), other_files: Vec::new() }, Vec::new())
        }
    };
    for report in reports {
        if report.content.is_ok() && is_marked(report.term, report.index) {
            start = Some(report);
        }
    }
    if !needs_snap_files {
        let from = start.as_ref().map_or(0, |snapshot| snapshot.index);
        start = of_mark(&examined, from, commit).or(start);
        if snapshots.integrity != Integrity::INTACT {
            snapshots.integrity = Integrity::ABSENT;
        }
    }
    let mut log = log(&examined);
    log.other_files = others(&**disk, wal_dir);
    if log.integrity == Integrity::INTACT
        && let Some(what) = head_is_missing(&examined, start.as_ref())
    {
        log.integrity = Integrity::corrupt(wal_dir, what);
    }
    LogFindings { examined, log, snapshots, start }
}

/// The newest committed snapshot record after entry `from`, as a snapshot without a v2 store.
fn of_mark(examined: &Examination, from: u64, commit: u64) -> Option<SnapReport> {
    let marks = examined.marks.iter().filter(|mark| mark.index > from && mark.index <= commit);
    let mark = marks.max_by_key(|mark| mark.index)?;
    let (term, index, conf_state) = (mark.term, mark.index, mark.conf_state.clone()?);
    let snapshot = Snapshot { data: None, metadata: SnapshotMetadata { conf_state, index, term } };
    Some(SnapReport { path: PathBuf::new(), term, index, bytes: 0, content: Ok(snapshot) })
}

/// Returns a finding if there is a gap between the snapshot and the start of the log.
fn head_is_missing(examined: &Examination, start: Option<&SnapReport>) -> Option<String> {
    let from = start.map_or(0, |snapshot| snapshot.index);
    let begins = examined.segments.first().map_or(0, |segment| segment.first_index);
    let first = examined.first_index;
    // A mark shows that a snapshot existed, even if its file has since been lost.
    let marked = examined.marks.last().map_or(0, |mark| mark.index);
    if begins > from || (first > from + 1 && first > marked + 1) {
        let first = first.max(begins);
        return Some(format!(
            "a segment is missing: the log begins at entry {first}, and the newest intact snapshot is at entry {from}"
        ));
    }
    None
}

fn log(examined: &Examination) -> Log {
    let segment = |one: &wal::SegmentReport| Segment {
        name: name(&one.path),
        first_index: one.first_index,
        bytes: one.bytes,
        used_bytes: one.used_bytes,
        records: one.records,
        crc: format!("{:08x}", one.crc),
    };
    Log {
        integrity: Integrity::of(&examined.judgement),
        first_index: (examined.first_index > 0).then_some(examined.first_index),
        marks: examined
            .marks
            .iter()
            .map(|mark| Position { term: mark.term, index: mark.index })
            .collect(),
        segments: examined.segments.iter().map(segment).collect(),
        other_files: Vec::new(),
    }
}

fn snap_file(report: &SnapReport, marked: bool) -> SnapFile {
    let integrity = match &report.content {
        Ok(_) => Integrity::INTACT,
        Err(SnapFault::Corrupt(what)) => Integrity::corrupt(&report.path, what.clone()),
        Err(SnapFault::Unreadable(what)) => Integrity::unreadable(what.clone()),
    };
    SnapFile {
        name: name(&report.path),
        term: report.term,
        index: report.index,
        bytes: report.bytes,
        marked,
        integrity,
    }
}

/// The hard state, if the log has one.
pub(super) fn hard_state(examined: &Examination) -> Option<HardState> {
    let state = examined.hard_state.as_ref()?;
    let vote = (state.vote != 0).then(|| base::MemberId::new(state.vote).to_string());
    Some(HardState { term: state.term, vote, commit: state.commit })
}

/// Lists and describes the files that are neither segments nor snapshots.
fn others(disk: &dyn Disk, directory: &Path) -> Vec<OtherFile> {
    let items = match disk.list(directory) {
        Ok(items) => items,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => {
            tracing::warn!(%error, directory = %directory.display(), "cannot list the directory");
            Vec::new()
        }
    };
    let files = items.into_iter().filter(|item| !item.is_dir);
    let other = |item: disk::DirItem| {
        let what = what_is(&item.path, &item.name)?;
        Some(OtherFile { name: item.name, bytes: item.len, what })
    };
    files.filter_map(other).collect()
}

fn what_is(path: &Path, name: &str) -> Option<&'static str> {
    Some(match name {
        "recycled.tmp" => "a released segment waiting to be zeroed",
        "filling.tmp" => "the next segment, being zeroed",
        "db" => return None,
        _ if name.ends_with(".wal.broken") => {
            "a copy of a segment from before its torn tail was truncated"
        }
        _ if name.ends_with(".snap.broken") => "a damaged snapshot that was set aside",
        _ if name.ends_with(".snap.db") => "a received snapshot that is not installed yet",
        _ if name.ends_with(".snap.tmp") || name.starts_with("tmp") => "an unfinished snapshot",
        _ => match path.extension().and_then(std::ffi::OsStr::to_str) {
            Some("wal" | "snap") => return None,
            Some("tmp") => "the next segment, ready",
            _ => "an unrelated file",
        },
    })
}

fn name(path: &Path) -> String {
    path.file_name().map_or_else(|| path.to_owned(), PathBuf::from).display().to_string()
}
