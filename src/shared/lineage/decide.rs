//! The recovery decision: restart the members, adopt an earlier choice, choose a seed, or wait.
//! Also computes what would end the wait. Used by the leader agent, by `recover --dry-run` and by
//! the model checker.

use std::collections::BTreeSet;

use base::{Index, MemberId};
use serde::{Deserialize, Serialize};

use crate::{
    Accepted, Attestation, Candidates, Choice, Class, Configuration, EntryId, Evidence, Fence,
    Hold, LogPosition, LogState, Loss, Missing, RecordState, VoterReport, bound, choose,
    missing::missing,
};

/// The result of [`decide`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecoveryVerdict {
    /// Abort the attempt and start the members, because their intact logs may form a quorum (R1).
    Restart,
    /// Continue with a choice that an agent accepted in an earlier attempt, because it may already
    /// have been opened.
    Adopt {
        choice: Choice,
        /// The possible loss if the choice is opened only now. The old generation may have taken
        /// writes after it was accepted.
        loss: Loss,
    },
    /// A new cluster generation may start from the log of `seed`.
    Choose { seed: MemberId, log: LogPosition, loss: Loss },
    /// No decision is safe yet.
    Wait { missing: Vec<Missing> },
}

/// An event that would add evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// The member's agent responds, and its log is intact.
    Answer(MemberId),
    /// The member's agent responds, but its data is lost.
    AnswerLost(MemberId),
    /// The member's host is confirmed permanently off.
    Confirm(MemberId),
}

/// Decides how to recover, given the evidence of one attempt.
#[must_use]
pub fn decide(evidence: &Evidence) -> RecoveryVerdict {
    let candidates = Candidates::of(evidence);
    let missing = missing(&candidates, evidence);
    if let Some(newer) = missing.iter().find(|one| matches!(one, Missing::NewerLineage { .. })) {
        return RecoveryVerdict::Wait { missing: vec![newer.clone()] };
    }
    if let Some(accepted) = accepted_last(evidence) {
        // The choice has been made, so it does not matter which logs remain.
        let missing: Vec<Missing> =
            missing.into_iter().filter(|one| *one != Missing::NoLog).collect();
        return if missing.is_empty() {
            let choice = accepted.choice.clone();
            let loss = match evidence.class(choice.seed) {
                Class::Live(log) if choice.is_image(&log) => bound(&candidates, evidence, &log),
                Class::Live(_)
                | Class::Lost(_)
                | Class::Fenced
                | Class::Amnesiac
                | Class::Unknown(_) => Loss::Unknown,
            };
            RecoveryVerdict::Adopt { choice, loss }
        } else {
            RecoveryVerdict::Wait { missing }
        };
    }
    if can_restart(&candidates, evidence) {
        return RecoveryVerdict::Restart;
    }
    match choose(&candidates, evidence) {
        Some((seed, log)) if missing.is_empty() => {
            let loss = bound(&candidates, evidence, &log);
            RecoveryVerdict::Choose { seed, log, loss }
        }
        Some(_) | None => RecoveryVerdict::Wait { missing },
    }
}

/// [`decide`] after all addresses have changed, which replaces intact logs too. The old generation
/// must then be fenced as for a restore, and every voter accounted for (R1).
#[must_use]
pub fn decide_after_move(evidence: &Evidence) -> RecoveryVerdict {
    let (verdict, candidates) = (decide(evidence), Candidates::of(evidence));
    let is_known = |voter: &MemberId| !matches!(evidence.class(*voter), Class::Unknown(_));
    let replaces = verdict == RecoveryVerdict::Restart
        && candidates.voters().iter().all(is_known)
        && may_restore(evidence);
    match choose(&candidates, evidence) {
        Some((seed, log)) if replaces => {
            RecoveryVerdict::Choose { seed, log, loss: bound(&candidates, evidence, &log) }
        }
        _ => verdict,
    }
}

/// Whether a backup may replace the log: every other condition for a choice holds, and every
/// voter's log is known to be lost. The operator then accepts an unknown loss.
#[must_use]
pub fn lacks_only_a_log(evidence: &Evidence) -> bool {
    let is_only_that = decide(evidence) == RecoveryVerdict::Wait { missing: vec![Missing::NoLog] };
    let is_lost = |voter: &MemberId| match (evidence.class(*voter), evidence.reports.get(voter)) {
        (Class::Lost(_) | Class::Fenced, _) => true,
        // The member record is gone, but the log may still be the best one.
        (Class::Amnesiac, Some(VoterReport::Attested(word))) => {
            !matches!(word.log, LogState::Intact(_) | LogState::Unread(_))
        }
        _ => false,
    };
    is_only_that && Candidates::of(evidence).voters().iter().all(is_lost)
}

/// Whether a backup may replace the logs, even intact ones, because the operator wants an earlier
/// state. The old generation must be blocked, and the agents must have authority (R1). A choice
/// that was accepted earlier takes precedence, because it may have been opened.
#[must_use]
pub fn may_restore(evidence: &Evidence) -> bool {
    let missing = missing(&Candidates::of(evidence), evidence);
    accepted_last(evidence).is_none() && missing.iter().all(|one| *one == Missing::NoLog)
}

/// Whether the log or snapshot that an earlier attempt chose is known to be unavailable.
#[must_use]
pub fn has_lost_source(evidence: &Evidence, choice: &Choice) -> bool {
    match evidence.reports.get(&choice.seed) {
        Some(VoterReport::Attested(word)) => match &word.log {
            LogState::Intact(log) => !choice.is_image(log),
            LogState::Unread(_) => false,
            LogState::Empty | LogState::Corrupt(_) | LogState::Foreign(_) => true,
        },
        _ => evidence.class(choice.seed) == Class::Fenced,
    }
}

/// Whether an adopted choice may be opened without data, so that a restore can supersede it (R19).
/// Its author may have opened it with any of the voters, so each must have accepted it again, and
/// therefore not have installed it, or be off (R1).
#[must_use]
pub fn may_open_empty(evidence: &Evidence, choice: &Choice, accepted: &BTreeSet<MemberId>) -> bool {
    let is_held = |it: &MemberId| accepted.contains(it) || evidence.class(*it) == Class::Fenced;
    has_lost_source(evidence, choice) && Candidates::of(evidence).voters().iter().all(is_held)
}

/// The choice accepted under the highest attempt. It may have been opened.
fn accepted_last(evidence: &Evidence) -> Option<&Accepted> {
    let accepted = evidence.witnesses().filter_map(|(_, word)| word.fence.accepted());
    accepted.max_by_key(|accepted| accepted.attempt)
}

/// Whether the intact logs form a quorum of every candidate or, before a restart has been tried, of
/// any candidate.
fn can_restart(candidates: &Candidates, evidence: &Evidence) -> bool {
    let live = |member: &MemberId| matches!(evidence.class(*member), Class::Live(_));
    let live: BTreeSet<MemberId> = candidates.voters().into_iter().filter(live).collect();
    let mut each = candidates.iter();
    if evidence.restart_failed {
        !candidates.is_empty() && each.all(|candidate| candidate.has_quorum(&live))
    } else {
        each.any(|candidate| candidate.has_quorum(&live))
    }
}

/// Returns the smallest sets of events that would each end the wait, assuming that they reveal no
/// other obstacle. Sets have at most three events; the result is empty if there is none.
#[must_use]
pub fn unblocked_by(evidence: &Evidence) -> Vec<Vec<Step>> {
    let members = Candidates::of(evidence).voters();
    let unknown: Vec<MemberId> = members
        .into_iter()
        .filter(|member| matches!(evidence.class(*member), Class::Unknown(_)))
        .collect();
    let steps: Vec<Step> = unknown
        .iter()
        .flat_map(|member| {
            [Step::AnswerLost(*member), Step::Answer(*member), Step::Confirm(*member)]
        })
        .collect();
    let mut open: Vec<Vec<Step>> = vec![Vec::new()];
    for _ in 0..3 {
        open = open.iter().flat_map(|before| extended(before, &steps)).collect();
        let found: Vec<Vec<Step>> =
            open.iter().filter(|steps| ends_the_waiting(evidence, steps)).cloned().collect();
        if !found.is_empty() {
            return without_weaker(&found);
        }
    }
    Vec::new()
}

/// Extends `before` by each step that concerns a member with a higher id.
fn extended<'a>(before: &'a [Step], steps: &'a [Step]) -> impl Iterator<Item = Vec<Step>> + 'a {
    let last = before.last().map(Step::member);
    let later = steps.iter().filter(move |step| last.is_none_or(|last| step.member() > last));
    later.map(|step| before.iter().copied().chain([*step]).collect())
}

/// Drops sets that ask for an intact log where a response without one is enough.
fn without_weaker(found: &[Vec<Step>]) -> Vec<Vec<Step>> {
    let enough = |set: &Vec<Step>| {
        let with_less: Vec<Vec<Step>> = (0..set.len())
            .filter_map(|at| {
                let mut less = set.clone();
                let step = less.get_mut(at)?;
                let Step::Answer(member) = *step else { return None };
                *step = Step::AnswerLost(member);
                Some(less)
            })
            .collect();
        !with_less.iter().any(|less| found.contains(less))
    };
    found.iter().filter(|set| enough(set)).cloned().collect()
}

fn ends_the_waiting(evidence: &Evidence, steps: &[Step]) -> bool {
    let mut after = evidence.clone();
    for step in steps {
        after.reports.insert(step.member(), step.word(evidence));
        if matches!(step, Step::Confirm(_)) && after.listed.is_none() {
            // A confirmation includes the list of voters.
            after.listed = newest(evidence);
        }
    }
    !matches!(decide(&after), RecoveryVerdict::Wait { .. })
}

fn newest(evidence: &Evidence) -> Option<Configuration> {
    Candidates::of(evidence).iter().last().cloned()
}

impl Step {
    #[must_use]
    pub const fn member(&self) -> MemberId {
        match self {
            Self::Answer(member) | Self::AnswerLost(member) | Self::Confirm(member) => *member,
        }
    }

    /// The weakest report that this event would produce.
    fn word(self, evidence: &Evidence) -> VoterReport {
        let log = match self {
            Self::Confirm(_) => {
                let by = "an operator".to_owned();
                return VoterReport::Confirmed { by, attempt: evidence.attempt };
            }
            Self::AnswerLost(_) => LogState::Empty,
            Self::Answer(_) => LogState::Intact(assumed_log(evidence)),
        };
        let fence = Fence {
            cluster: evidence.cluster,
            lineage: evidence.replaces,
            promised: evidence.attempt,
            hold: Hold::Promised,
        };
        let known = newest(evidence);
        VoterReport::Attested(Box::new(Attestation {
            record: RecordState::Intact,
            fence,
            dir_lineage: None,
            log,
            applied: known.as_ref().map_or(Index::new(0), |known| known.index),
            configurations: known.into_iter().collect(),
            mark: None,
            reservation: None,
            saw_the_end: true,
            stock_voters: None,
        }))
    }
}

/// A log position that satisfies every reported high-water mark.
fn assumed_log(evidence: &Evidence) -> LogPosition {
    let marks = evidence.reports.values().filter_map(|word| match word {
        VoterReport::Attested(word) => word.mark.as_ref(),
        VoterReport::Confirmed { .. } | VoterReport::Unreachable { .. } => None,
    });
    marks.fold(LogPosition::default(), |log, mark| {
        let index = mark.commit.max(mark.acknowledged).max(log.last.index);
        let term = mark.term.max(log.term);
        LogPosition { term, commit: log.commit, last: EntryId { term, index } }
    })
}
