//! Safety tests for one candidate configuration: the old cluster cannot form a quorum, no newer
//! configuration can have gone unseen, and enough agents take part in the decision.

use std::collections::BTreeSet;

use base::MemberId;
use serde::{Deserialize, Serialize};

use crate::{Candidates, Class, Configuration, Evidence, RecordState, RecordTrust};

/// Whether the voters that might still be running are too few for a quorum (R1).
///
/// This is necessary but not sufficient: with an even number of voters, each half blocks the other.
/// [`authority`] determines which side may act.
#[must_use]
pub fn is_blocked(configuration: &Configuration, evidence: &Evidence) -> bool {
    let barred = |member: &MemberId| evidence.class(*member).is_barred();
    configuration.is_blocked_by(&configuration.voters.iter().copied().filter(barred).collect())
}

/// Whether every quorum contains a trusted witness, so that no newer configuration can have been
/// committed unseen. Otherwise the newest voter set must come from [`Evidence::listed`].
#[must_use]
pub fn is_witnessed(configuration: &Configuration, evidence: &Evidence) -> bool {
    configuration.is_blocked_by(&trusted(evidence))
}

/// The grounds on which a set of agents may decide a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Authority {
    /// The agents of a majority of the voters take part. Any two majorities share an agent, and an
    /// agent accepts only one choice.
    Majority,
    /// Every other voter is confirmed powered off or has lost its record, so no competing decision
    /// is possible.
    NobodyElse,
}

/// Returns the grounds on which `agents` may decide for this configuration, if any. Called with the
/// agents that promised before a choice is made, and with those that accepted before it is opened.
#[must_use]
pub fn authority(
    configuration: &Configuration,
    evidence: &Evidence,
    agents: &BTreeSet<MemberId>,
) -> Option<Authority> {
    let deciders = trusted_among(evidence, agents);
    if configuration.has_quorum(&deciders) {
        return Some(Authority::Majority);
    }
    let settled = |member: &MemberId| {
        deciders.contains(member)
            || matches!(evidence.class(*member), Class::Fenced | Class::Amnesiac)
    };
    let all = configuration.voters.iter().all(settled);
    // If some quorum has no witness, the newest voter set must come from outside.
    let fresh = is_witnessed(configuration, evidence) || evidence.listed.is_some();
    (all && fresh && configuration.count(&deciders) > 0).then_some(Authority::NobodyElse)
}

/// Whether the new generation may be opened: the agents that accepted the choice have authority in
/// every candidate configuration.
#[must_use]
pub fn may_open(
    candidates: &Candidates,
    evidence: &Evidence,
    accepted: &BTreeSet<MemberId>,
) -> bool {
    let mut each = candidates.iter();
    !candidates.is_empty() && each.all(|one| authority(one, evidence, accepted).is_some())
}

/// Whether the records may be relied on as a whole. Whatever a majority has accepted or
/// acknowledged is then in at least one of them, although it is unknown in which.
pub(crate) fn trusts_all_voters(candidates: &Candidates, evidence: &Evidence) -> bool {
    let is_witness = |voter: &MemberId| evidence.witnesses().any(|(member, _)| member == *voter);
    !evidence.trust.is_strict() && candidates.voters().iter().all(is_witness)
}

/// The witnesses whose records a decision may rely on.
///
/// A host that may have been rolled back to an older state is trusted only if every majority that
/// contains it also contains a witness with an intact record (R17). That witness reports any
/// promise that the host has forgotten. [`RecordTrust`] has the exceptions.
pub(crate) fn trusted(evidence: &Evidence) -> BTreeSet<MemberId> {
    trusted_among(evidence, &evidence.witnesses().map(|(member, _)| member).collect())
}

/// Like [`trusted`] if only `agents` count. An agent that has reported but not accepted vouches for no
/// other, because it may have promised a rival attempt since.
fn trusted_among(evidence: &Evidence, agents: &BTreeSet<MemberId>) -> BTreeSet<MemberId> {
    let candidates = Candidates::of(evidence);
    let witnesses = || evidence.witnesses().filter(|(member, _)| agents.contains(member));
    let has_all = trusts_all_voters(&candidates, evidence) && candidates.voters().is_subset(agents);
    if has_all || evidence.trust == RecordTrust::Confirmed {
        return witnesses().map(|(member, _)| member).collect();
    }
    let intact: BTreeSet<MemberId> = witnesses()
        .filter(|(_, report)| report.record == RecordState::Intact)
        .map(|(member, _)| member)
        .collect();
    let is_trusted = |member: &MemberId, record: RecordState| match record {
        RecordState::Intact => true,
        RecordState::Unproven => candidates.iter().all(|one| vouched_for(one, *member, &intact)),
        RecordState::Absent | RecordState::Unreadable => false,
    };
    witnesses()
        .filter(|(member, report)| is_trusted(member, report.record))
        .map(|(m, _)| m)
        .collect()
}

/// Whether every majority that contains `member` also contains one of `others`.
fn vouched_for(one: &Configuration, member: MemberId, others: &BTreeSet<MemberId>) -> bool {
    if !one.voters.contains(&member) {
        return true;
    }
    let unreachable = one.voters.len() - 1 - one.count(others);
    unreachable + 1 < one.quorum()
}
