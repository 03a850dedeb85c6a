//! Chooses the seed: the voter whose log the new cluster generation starts from.

use std::cmp::Reverse;

use base::MemberId;

use crate::{Candidates, Class, Evidence, LogPosition};

/// Picks the intact voter log with the greatest (last term, last index), as Raft does in an
/// election. By leader completeness it holds every committed entry that any of these logs holds;
/// revision, commit index and size give no such guarantee.
///
/// Learners, corrupt logs and logs older than their high-water mark are never chosen (R7, R17).
/// Ties go to the lowest member id.
#[must_use]
pub fn choose(candidates: &Candidates, evidence: &Evidence) -> Option<(MemberId, LogPosition)> {
    let live = candidates.voters().into_iter().filter_map(|member| match evidence.class(member) {
        Class::Live(log) => Some((member, log)),
        Class::Lost(_) | Class::Fenced | Class::Amnesiac | Class::Unknown(_) => None,
    });
    live.max_by_key(|(member, log)| (log.last, Reverse(*member)))
}
