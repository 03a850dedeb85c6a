//! One Raft configuration: its voters and learners. etcd 3.4 and 3.5 change one member at a time,
//! so there are no joint configurations.

use std::collections::BTreeSet;

use base::{Index, MemberId, Term};
use serde::{Deserialize, Serialize};

/// A configuration and the log entry that creates it. A node syncs it to its member record *before*
/// acknowledging that entry, so it is still known after the data disk is lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Configuration {
    /// Index of the ConfChange entry; of the last one for a bootstrap or a snapshot.
    pub index: Index,
    /// Term of that entry.
    pub term: Term,
    /// The voters once the entry is applied.
    pub voters: BTreeSet<MemberId>,
    #[serde(default)]
    pub learners: BTreeSet<MemberId>,
}

impl Configuration {
    /// The number of votes that elect a leader or commit an entry.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// How many of its voters are in `members`.
    #[must_use]
    pub fn count(&self, members: &BTreeSet<MemberId>) -> usize {
        self.voters.intersection(members).count()
    }

    /// Whether `members` include a quorum.
    #[must_use]
    pub fn has_quorum(&self, members: &BTreeSet<MemberId>) -> bool {
        self.count(members) >= self.quorum()
    }

    /// Whether every quorum contains one of `members`, so that the remaining voters cannot form
    /// one.
    #[must_use]
    pub fn is_blocked_by(&self, members: &BTreeSet<MemberId>) -> bool {
        self.voters.len() - self.count(members) < self.quorum()
    }
}
