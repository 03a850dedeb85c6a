//! The Raft configurations that may be in effect according to the evidence. Every safety test must
//! hold for each of them.
//!
//! Each configuration change is one entry, committed by a quorum of the previous configuration. If
//! every such quorum contains a witness, that witness recorded the new configuration before
//! acknowledging the entry, and reports it. So a configuration that no witness knows cannot be in
//! effect, unless some quorum contains no witness (see [`crate::is_witnessed`]).
//!
//! A stock etcd forgets its configurations when it loses its disk. Its agent reports the voters in
//! the control log instead, which are at most one change behind if only the manager changes them.
//! A majority of them intersects every quorum of the next configuration.

use std::collections::BTreeSet;

use base::MemberId;
use serde::{Deserialize, Serialize};

use crate::{Class, Configuration, Evidence};

/// The candidate configurations, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Candidates(BTreeSet<Configuration>);

impl Candidates {
    /// Collects the configurations from the oldest one that an intact log has applied last to the
    /// newest one that any witness knows, committed or not.
    #[must_use]
    pub fn of(evidence: &Evidence) -> Self {
        let mut known: BTreeSet<&Configuration> = evidence.listed.iter().collect();
        let mut oldest = None;
        for (member, report) in evidence.witnesses() {
            known.extend(&report.configurations);
            if !matches!(evidence.class(member), Class::Live(_)) {
                continue;
            }
            let applied = report.configurations.iter().map(|known| known.index);
            let applied = applied.filter(|index| *index <= report.applied).max();
            // A log with no known configuration rules none out.
            let applied = applied.unwrap_or_default();
            oldest = Some(oldest.map_or(applied, |oldest: base::Index| oldest.min(applied)));
        }
        let oldest = oldest.unwrap_or_default();
        let mut all: BTreeSet<Configuration> =
            known.into_iter().filter(|known| known.index >= oldest).cloned().collect();
        for voters in evidence.witnesses().filter_map(|(_, report)| report.stock_voters.as_ref()) {
            if all.iter().all(|known| known.voters != *voters) {
                let (index, term) = all.last().map_or_default(|it| (it.index, it.term));
                let (voters, learners) = (voters.clone(), BTreeSet::new());
                all.insert(Configuration { index, term, voters, learners });
            }
        }
        Self(all)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Configuration> {
        self.0.iter()
    }

    /// Whether no configuration is known, in which case nothing can be decided.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The members that vote in at least one candidate.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.0.iter().flat_map(|candidate| candidate.voters.iter().copied()).collect()
    }
}

impl FromIterator<Configuration> for Candidates {
    fn from_iter<T: IntoIterator<Item = Configuration>>(all: T) -> Self {
        Self(all.into_iter().collect())
    }
}
