//! Converts the report of `etcd-node inspect --json` (docs/etcd-node/inspect-json.md) into recovery evidence.

use std::collections::BTreeSet;

use base::{Epoch, Index, MemberId, Term};
use lineage::{Configuration, EntryId, LogPosition, LogState};
use serde::Deserialize;
use uuid::Uuid;

use crate::{
    inspection::{Condition, DirectoryKind, Part},
    storage::stock_database,
};

/// The fields needed from the report.
#[derive(Debug, Deserialize)]
struct Document {
    kind: DirectoryKind,
    member_id: Option<MemberId>,
    managed: Option<Managed>,
    last: Option<EntryId>,
    hard_state: Option<HardState>,
    applied: Option<Index>,
    start: Option<EntryId>,
    configurations: Vec<Known>,
    wal: Part,
    backend: Part,
}

#[derive(Debug, Deserialize)]
struct Managed {
    claim: Uuid,
    cluster_uuid: Uuid,
    epoch: Epoch,
}

#[derive(Debug, Deserialize)]
struct HardState {
    term: Term,
    commit: Index,
}

#[derive(Debug, Deserialize)]
struct Known {
    term: Term,
    index: Index,
    voters: BTreeSet<MemberId>,
    learners: BTreeSet<MemberId>,
}

/// The identity that the data directory must have.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpectedIdentity {
    pub(crate) cluster: Uuid,
    pub(crate) epoch: Epoch,
    pub(crate) member: MemberId,
    /// The claim in the member record, if there is one.
    pub(crate) claim: Option<Uuid>,
    pub(crate) is_stock: bool,
}

/// The evidence from one data directory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DirEvidence {
    pub(crate) log: LogState,
    pub(crate) applied: Index,
    pub(crate) configurations: Vec<Configuration>,
    pub(crate) epoch: Option<Epoch>,
}

impl DirEvidence {
    /// Evidence for a directory that could not be read.
    pub(crate) const fn unread(reason: String) -> Self {
        Self {
            log: LogState::Unread(reason),
            applied: Index::new(0),
            configurations: Vec::new(),
            epoch: None,
        }
    }
}

/// Parses the report, and checks the directory's integrity and identity.
pub(crate) fn evaluate(document: &[u8], own: ExpectedIdentity) -> DirEvidence {
    let is_outdated = stock_database::is_outdated(document);
    let document: Document = match serde_json::from_slice(document) {
        Ok(document) => document,
        Err(error) => {
            return DirEvidence::unread(format!(
                "cannot parse the output of `etcd-node inspect`: {error}"
            ));
        }
    };
    let start = document.start.map_or_else(Index::default, |start| start.index);
    let log = match log(&document, own, start) {
        LogState::Intact(_) if is_outdated => LogState::Corrupt(format!(
            "the database is empty or older than the snapshot at index {start}"
        )),
        log => log,
    };
    let is_own = matches!(log, LogState::Intact(_));
    let configurations = document.configurations.into_iter().filter(|_| is_own);
    DirEvidence {
        applied: document.applied.unwrap_or_default().max(start),
        configurations: configurations
            .map(|known| Configuration {
                index: known.index,
                term: known.term,
                voters: known.voters,
                learners: known.learners,
            })
            .collect(),
        epoch: document.managed.map(|managed| managed.epoch),
        log,
    }
}

fn log(document: &Document, own: ExpectedIdentity, start: Index) -> LogState {
    let integrity = &document.wal.integrity;
    let what = || integrity.what.clone().unwrap_or_default();
    match integrity.state {
        Condition::Intact | Condition::Torn => {}
        Condition::Absent
            if matches!(
                document.kind,
                DirectoryKind::Absent | DirectoryKind::Empty | DirectoryKind::EtcdNode
            ) =>
        {
            return LogState::Empty;
        }
        Condition::Absent => {
            return LogState::Foreign(format!(
                "the data directory has no etcd-node WAL (kind: {})",
                document.kind
            ));
        }
        Condition::Corrupt => return LogState::Corrupt(format!("the WAL is corrupt: {}", what())),
        _ => return LogState::Unread(format!("cannot read the WAL: {}", what())),
    }
    if document.member_id.is_some_and(|found| found != own.member) {
        return LogState::Foreign("the WAL belongs to another member".to_owned());
    }
    match (&document.managed, own.claim) {
        (None, Some(_)) => {
            return LogState::Foreign(
                "the data directory is not marked as this member's".to_owned(),
            ); // R17
        }
        (Some(dir), Some(claim)) if dir.claim != claim || dir.cluster_uuid != own.cluster => {
            return LogState::Foreign(
                "the data directory belongs to another member record".to_owned(),
            );
        }
        (Some(dir), _) if dir.epoch != own.epoch => {
            return LogState::Foreign(format!(
                "the data directory belongs to cluster generation {}",
                dir.epoch
            )); // R3
        }
        _ => {}
    }
    let Some(last) = document.last else { return LogState::Empty };
    if document.applied.is_some_and(|applied| applied > last.index) {
        let text =
            format!("the WAL ends at index {}, before the database's applied index", last.index);
        return LogState::Corrupt(text); // R17
    }
    // An image needs the database for the state before the log's first entry.
    if !document.backend.is_readable() && start > Index::default() {
        let text = format!("the database is lost, and the WAL only starts after index {start}");
        return LogState::Corrupt(text);
    }
    // Stock etcd does not rebuild a damaged database, so this log cannot be part of a quorum.
    if own.is_stock && document.backend.integrity.state == Condition::Corrupt {
        return LogState::Corrupt("the database is corrupt".to_owned());
    }
    let hard_state = document.hard_state.as_ref();
    LogState::Intact(LogPosition {
        term: hard_state.map_or(last.term, |state| state.term.max(last.term)),
        commit: hard_state.map_or_else(Index::default, |state| state.commit),
        last,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const OWN: ExpectedIdentity = ExpectedIdentity {
        cluster: Uuid::from_u128(7),
        epoch: Epoch::new(1),
        member: MemberId::new(0xa),
        claim: Some(Uuid::from_u128(9)),
        is_stock: false,
    };

    fn document() -> Value {
        let part = json!({ "integrity": { "state": "intact", "what": null } });
        json!({
            "kind": "etcd-node",
            "member_id": "a",
            "managed": { "claim": Uuid::from_u128(9), "cluster_uuid": Uuid::from_u128(7), "epoch": 1 },
            "last": { "term": 2, "index": 8 },
            "hard_state": { "term": 3, "vote": null, "commit": 7 },
            "applied": 6,
            "start": null,
            "configurations": [{ "term": 1, "index": 3, "state": "applied", "voters": ["a", "b"], "learners": [] }],
            "wal": part,
            "backend": part,
        })
    }

    fn evaluated(change: impl FnOnce(&mut Value)) -> DirEvidence {
        let mut document = document();
        change(&mut document);
        evaluate(document.to_string().as_bytes(), OWN)
    }

    fn state(part: &str, state: &str) -> impl FnOnce(&mut Value) {
        move |document| document[part]["integrity"]["state"] = json!(state)
    }

    #[test]
    fn a_sound_log_is_intact_also_with_a_torn_tail() {
        let last = EntryId { term: Term::new(2), index: Index::new(8) };
        let log = LogPosition { term: Term::new(3), commit: Index::new(7), last };
        for torn in ["intact", "torn"] {
            let observed = evaluated(state("wal", torn));
            assert_eq!(observed.log, LogState::Intact(log), "{torn}");
            assert_eq!((observed.applied, observed.epoch), (Index::new(6), Some(Epoch::new(1))));
            assert_eq!(observed.configurations.len(), 1);
        }
    }

    #[test]
    fn wal_and_database_are_checked_separately() {
        assert!(matches!(evaluated(state("wal", "corrupt")).log, LogState::Corrupt(_)));
        assert!(matches!(evaluated(state("wal", "unreadable")).log, LogState::Unread(_)));
        let observed = evaluated(state("backend", "corrupt"));
        assert!(matches!(observed.log, LogState::Intact(_)), "its log has all of it");
        let with_snapshot = |condition| {
            evaluated(|document| {
                state("backend", condition)(document);
                document["start"] = json!({ "term": 1, "index": 5 });
            })
        };
        assert!(matches!(with_snapshot("unchecked").log, LogState::Intact(_)));
        let observed = with_snapshot("corrupt");
        assert!(
            matches!(observed.log, LogState::Corrupt(_)),
            "its log has not: {:?}",
            observed.log
        );
    }

    #[test]
    fn foreign_short_and_missing_logs_are_not_intact() {
        let foreign =
            |change: fn(&mut Value)| matches!(evaluated(change).log, LogState::Foreign(_));
        assert!(foreign(|document| document["member_id"] = json!("b")));
        assert!(foreign(|document| document["managed"] = Value::Null));
        assert!(foreign(|document| document["managed"]["epoch"] = json!(2)));
        assert!(foreign(|document| document["managed"]["claim"] = json!(Uuid::nil())));
        let shorter = evaluated(|document| document["applied"] = json!(9));
        assert!(matches!(shorter.log, LogState::Corrupt(_)), "R17");
        let empty = evaluated(|document| {
            state("wal", "absent")(document);
            document["kind"] = json!("absent");
        });
        assert_eq!(empty.log, LogState::Empty);
        assert!(matches!(evaluate(b"no document", OWN).log, LogState::Unread(_)));
    }
}
