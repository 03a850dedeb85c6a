//! Detects a stock etcd database that is readable, but too old for etcd to start on.

use base::Index;
use lineage::EntryId;
use serde::Deserialize;

use crate::inspection::{DirectoryKind, Part};

/// The fields needed from docs/etcd-node/inspect-json.md.
#[derive(Deserialize)]
struct Report {
    kind: DirectoryKind,
    applied: Option<Index>,
    start: EntryId,
    snapshots: Snapshots,
    backend: Part,
}

#[derive(Deserialize)]
struct Snapshots {
    other_files: Vec<File>,
}

#[derive(Deserialize)]
struct File {
    name: String,
}

/// Whether an inspection shows a stock database that is behind its newest snapshot, with no received
/// one to take its place.
pub(crate) fn is_outdated(inspection: &[u8]) -> bool {
    serde_json::from_slice(inspection).is_ok_and(|report: Report| {
        let received = format!("{:016x}.snap.db", report.start.index.get());
        report.kind == DirectoryKind::GoEtcd
            && report.backend.is_readable()
            && report.applied.unwrap_or_default() < report.start.index
            && report.snapshots.other_files.iter().all(|file| file.name != received)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn a_database_behind_its_snapshot_is_outdated_unless_a_newer_one_was_received() {
        let is_outdated = |applied: Option<u64>, state: &str, file: &str| {
            let report = json!({
                "kind": "go-etcd",
                "applied": applied,
                "start": { "term": 1, "index": 5 },
                "snapshots": { "other_files": [{ "name": file }] },
                "backend": { "integrity": { "state": state } },
            });
            super::is_outdated(report.to_string().as_bytes())
        };
        assert!(is_outdated(None, "intact", ""));
        assert!(is_outdated(Some(4), "intact", "0000000000000003.snap.db"));
        assert!(!is_outdated(Some(4), "intact", "0000000000000005.snap.db"));
        assert!(!is_outdated(Some(5), "intact", "") && !is_outdated(None, "unreadable", ""));
    }
}
