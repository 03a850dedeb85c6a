//! An upper bound on the acknowledged data that a choice may lose (R18). The bound is never too
//! low: without proof it is "unknown".

use std::fmt;

use base::{Index, MemberId, Term};
use serde::{Deserialize, Serialize};

use crate::{
    Candidates, Class, Configuration, Evidence, LogPosition, RecordState, Reservation,
    barrier::trusts_all_voters,
};

/// The possible loss of acknowledged data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Loss {
    None,
    /// At most this many log entries, the last ones before the failure.
    AtMost {
        /// Each write is one entry, but not every entry is a write.
        entries: u64,
        /// All entries up to this index are kept.
        kept: Index,
    },
    /// No bound is known, so an operator must decide.
    Unknown,
}

impl Loss {
    /// The bound after `revisions` committed revisions beyond the end of the seed's log are accounted for. Each took one log entry.
    #[must_use]
    pub fn less(self, revisions: i64) -> Self {
        let Self::AtMost { entries, kept } = self else { return self };
        match entries.saturating_sub(u64::try_from(revisions).unwrap_or(0)) {
            0 => Self::None,
            entries => Self::AtMost { entries, kept },
        }
    }
}

/// Bounds the loss if `seed` is chosen, for whatever reason.
///
/// An acknowledged entry is stored on a quorum. If every quorum contains a provably complete log
/// that is not ahead of the seed's, the seed has the entry. Otherwise some quorum consists of
/// voters without such a log. The entry's index is then at most each such voter's reservation, or
/// the end of its log if that is complete.
///
/// Stock etcd has no reservation, and may have run on a rolled-back log. One such voter makes the
/// loss unknown (R18).
#[must_use]
pub fn bound(candidates: &Candidates, evidence: &Evidence, seed: &LogPosition) -> Loss {
    if evidence.witnesses().any(|(_, report)| report.is_stock()) {
        return Loss::Unknown;
    }
    let bounds = candidates.iter().map(|candidate| match bound_in(candidate, evidence, seed) {
        Loss::Unknown if trusts_all_voters(candidates, evidence) => {
            highest_reservation(candidate, evidence, seed)
                .map_or(Loss::Unknown, |highest| loss_up_to(highest, seed))
        }
        loss => loss,
    });
    bounds.max().unwrap_or(Loss::Unknown)
}

fn bound_in(candidate: &Configuration, evidence: &Evidence, seed: &LogPosition) -> Loss {
    let reaches = candidate.voters.iter().map(|voter| extent(evidence, *voter, seed));
    let mut reserved: Vec<Reservation> = reaches.flatten().collect();
    if reserved.len() < candidate.quorum() {
        return Loss::None;
    }
    let term = reserved.iter().map(|reserved| reserved.term).max().unwrap_or(FAR_TERM);
    // An acknowledged entry is on at least `quorum` of these voters, so its index is at most the
    // quorum-th highest reservation.
    reserved.sort_by_key(|reserved| std::cmp::Reverse(reserved.index));
    let Some(highest) = reserved.get(candidate.quorum() - 1).map(|reserved| reserved.index) else {
        return Loss::Unknown;
    };
    if highest == FAR_INDEX {
        return Loss::Unknown;
    }
    loss_up_to(Reservation { term, index: highest }, seed)
}

/// The highest term and index reserved by any voter that may be ahead of the seed. Some of these
/// records may have been rolled back, but not all of the quorum that acknowledged an entry.
fn highest_reservation(
    candidate: &Configuration,
    evidence: &Evidence,
    seed: &LogPosition,
) -> Option<Reservation> {
    let mut ahead = evidence.witnesses().filter(|(voter, _)| {
        candidate.voters.contains(voter) && extent(evidence, *voter, seed).is_some()
    });
    ahead.try_fold(Reservation::default(), |highest, (_, report)| {
        let Reservation { term, index } = report.reservation?;
        Some(Reservation { term: term.max(highest.term), index: index.max(highest.index) })
    })
}

/// The loss if nothing was acknowledged beyond this term and index.
fn loss_up_to(Reservation { term, index: highest }: Reservation, seed: &LogPosition) -> Loss {
    // If a voter acknowledged entries in a later term, they may have overwritten the
    // seed's uncommitted tail. Then only the entries that the seed knows to be committed are
    // certainly kept.
    let kept = if term <= seed.last.term { seed.last.index } else { seed.commit };
    match highest.get().saturating_sub(kept.get()) {
        0 => Loss::None,
        entries => Loss::AtMost { entries, kept },
    }
}

const FAR_TERM: Term = Term::new(u64::MAX);
const FAR_INDEX: Index = Index::new(u64::MAX);

/// Upper bound on what a voter acknowledged beyond the seed's log. `None` if its log is complete
/// and not ahead of the seed's.
fn extent(evidence: &Evidence, voter: MemberId, seed: &LogPosition) -> Option<Reservation> {
    match complete_log(evidence, voter) {
        Some(log) if log.last <= seed.last => None,
        Some(log) => Some(Reservation { term: log.term, index: log.last.index }),
        // An unknown reservation is treated as infinite.
        None => {
            let far = Reservation { term: FAR_TERM, index: FAR_INDEX };
            Some(evidence.reservation_of(voter).unwrap_or(far))
        }
    }
}

/// Returns the voter's log if it certainly holds everything that the voter acknowledged: either the
/// agent saw the node exit, or the log reaches the reservation.
///
/// Satisfying the high-water mark is not enough. Marks lag, so a disk rolled back to just after the
/// last mark would pass (docs/internals/decisions/0008-holes-the-model-found.md).
fn complete_log(evidence: &Evidence, voter: MemberId) -> Option<LogPosition> {
    let Class::Live(log) = evidence.class(voter) else { return None };
    let (_, report) = evidence.witnesses().find(|(member, _)| *member == voter)?;
    let reaches = evidence
        .reservation_of(voter)
        .is_some_and(|reserved| log.last.index >= reserved.index && log.last.term == reserved.term);
    let is_whole = report.record == RecordState::Intact && (report.saw_the_end || reaches);
    is_whole.then_some(log)
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::AtMost { entries, kept } => {
                write!(f, "at most {entries} log entries; all entries up to index {kept} are kept")
            }
            Self::Unknown => f.write_str("unknown"),
        }
    }
}
