//! High-water marks and reservations, which detect a log that lacks entries its member has
//! acknowledged (R17).

use base::{Index, Revision, Term};
use serde::{Deserialize, Serialize};

/// Term and index of a log entry, ordered as Raft compares logs.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(deny_unknown_fields)]
pub struct EntryId {
    pub term: Term,
    pub index: Index,
}

/// The position of a log, read after its node has exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogPosition {
    /// Term of the hard state.
    pub term: Term,
    /// Commit index of the hard state. Later entries may be committed too.
    pub commit: Index,
    /// The last entry (of the snapshot, if no entry follows it).
    pub last: EntryId,
}

/// A lower bound on what a voter has acknowledged. It is written about once a second, off the
/// commit path and outside the data directory. It may lag, so a log that satisfies it is not proven
/// complete.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(deny_unknown_fields)]
pub struct HighWater {
    /// Term of its hard state when the mark was taken.
    pub term: Term,
    /// Highest index it acknowledged within that term.
    pub acknowledged: Index,
    /// Commit index it knew.
    pub commit: Index,
    /// Revision of its key space.
    pub revision: Revision,
}

/// An upper bound on what a voter has acknowledged. It is synced outside the data disk *before* the
/// first append or vote that needs it, thousands of entries ahead, and again in each term.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(deny_unknown_fields)]
pub struct Reservation {
    /// Highest term in which it may have acknowledged anything.
    pub term: Term,
    /// Highest index it may have acknowledged, in any term.
    pub index: Index,
}

/// How a log falls short of its high-water mark. `found` comes from the log, `mark` from the
/// high-water mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Stale {
    /// The term of the hard state has decreased.
    #[error(
        "the log was rolled back: it is at term {found}, but the member had reached term {mark}"
    )]
    Term { found: Term, mark: Term },
    /// Committed entries are missing.
    #[error(
        "the log was rolled back: it ends at index {found}, but the member had committed index {mark}"
    )]
    Commit { found: Index, mark: Index },
    /// Entries are missing that the member acknowledged in its current term.
    #[error(
        "the log was rolled back: it ends at index {found}, but the member had acknowledged index {mark} in the same term"
    )]
    Acknowledged { found: Index, mark: Index },
}

/// Checks whether a log is older than its high-water mark (R17).
///
/// The hard state's commit index may decrease in a crash, because etcd does not sync it separately,
/// so the mark's commit index is compared with the end of the log. A new leader may truncate
/// uncommitted entries, so an acknowledged index proves something only within one term.
#[must_use]
pub fn staleness(log: &LogPosition, mark: Option<&HighWater>) -> Option<Stale> {
    let (mark, last) = (mark?, log.last.index);
    if log.term < mark.term {
        Some(Stale::Term { found: log.term, mark: mark.term })
    } else if last < mark.commit {
        Some(Stale::Commit { found: last, mark: mark.commit })
    } else if log.term == mark.term && last < mark.acknowledged {
        Some(Stale::Acknowledged { found: last, mark: mark.acknowledged })
    } else {
        None
    }
}
