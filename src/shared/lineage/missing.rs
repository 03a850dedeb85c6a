//! The unmet conditions that block a recovery, with messages for the operator.

use base::{Epoch, MemberId};
use serde::{Deserialize, Serialize};

use crate::{Candidates, Class, Evidence};
use crate::{Configuration, barrier};

/// One unmet condition of a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Missing {
    /// A host already has a newer cluster generation.
    #[error("a newer cluster generation ({epoch}) already exists, so this one cannot be recovered")]
    NewerLineage { epoch: Epoch },
    /// No witness reported a configuration.
    #[error("no agent could report the cluster's membership")]
    NoConfiguration,
    /// The old generation could still form a quorum.
    #[error("these voters may still be running and could form a quorum: {}", list(free))]
    NotBlocked {
        configuration: Configuration,
        /// The voters that may be running.
        free: Vec<MemberId>,
    },
    /// A newer configuration could have been committed unseen.
    #[error(
        "the membership may have changed unnoticed, because too few of the responding hosts have a trusted member record"
    )]
    NotWitnessed { configuration: Configuration },
    /// Too few agents take part for the decision to be unique.
    #[error(
        "only {have} of the {voters} voters' hosts answer with a trusted member record, and {need} are needed"
    )]
    NoAuthority {
        configuration: Configuration,
        /// Agents with a trusted member record.
        have: usize,
        /// The configuration's quorum.
        need: usize,
        /// The configuration's number of voters.
        voters: usize,
    },
    /// No log can serve as the seed.
    #[error("no voter has reported an intact log; without one, only a backup can be restored")]
    NoLog,
}

fn list(members: &[MemberId]) -> String {
    let names: Vec<String> = members.iter().map(ToString::to_string).collect();
    names.join(", ")
}

/// Lists every unmet condition. A choice may be made if the list is empty.
pub(crate) fn missing(candidates: &Candidates, evidence: &Evidence) -> Vec<Missing> {
    let mut all: Vec<Missing> = newer_lineage(evidence).into_iter().collect();
    if candidates.is_empty() {
        all.push(Missing::NoConfiguration);
    }
    all.extend(candidates.iter().filter_map(|candidate| forbids(candidate, evidence)));
    if !candidates.is_empty() && crate::choose(candidates, evidence).is_none() {
        all.push(Missing::NoLog);
    }
    all
}

fn forbids(candidate: &Configuration, evidence: &Evidence) -> Option<Missing> {
    let configuration = candidate.clone();
    if !barrier::is_blocked(candidate, evidence) {
        let voters = candidate.voters.iter().copied();
        let free = voters.filter(|voter| !evidence.class(*voter).is_barred()).collect();
        return Some(Missing::NotBlocked { configuration, free });
    }
    if !barrier::is_witnessed(candidate, evidence) && evidence.listed.is_none() {
        return Some(Missing::NotWitnessed { configuration });
    }
    let agents = barrier::trusted(evidence);
    if barrier::authority(candidate, evidence, &agents).is_some() {
        return None;
    }
    let (have, need, voters) =
        (candidate.count(&agents), candidate.quorum(), candidate.voters.len());
    Some(Missing::NoAuthority { configuration, have, need, voters })
}

/// Finds a data directory or fence of a generation newer than the one to be replaced.
fn newer_lineage(evidence: &Evidence) -> Option<Missing> {
    let reports = evidence.reports.values().filter_map(|report| match report {
        crate::VoterReport::Attested(report) => Some(report),
        crate::VoterReport::Confirmed { .. } | crate::VoterReport::Unreachable { .. } => None,
    });
    let observed =
        reports.flat_map(|report| [Some(report.fence.lineage), report.dir_lineage]).flatten();
    let newest = observed.max().filter(|newest| *newest > evidence.replaces)?;
    Some(Missing::NewerLineage { epoch: newest })
}

impl Evidence {
    /// Members that may be running.
    #[must_use]
    pub fn unknown(&self) -> Vec<MemberId> {
        let classes = self.classes().into_iter();
        classes.filter(|(_, class)| matches!(class, Class::Unknown(_))).map(|(m, _)| m).collect()
    }
}
