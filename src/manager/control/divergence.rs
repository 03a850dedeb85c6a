//! The record of members whose data differs from the majority's.

use std::fmt;

use base::{ClusterId, MemberId};
use serde::{Deserialize, Serialize};

use crate::event_terms::{EventKind, EventOutcome};

/// A change of a node's record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum DivergenceEntry {
    /// The member was outvoted in two consecutive comparisons.
    Found(Divergence),
    /// The member's own host examined its data.
    Examined { member: MemberId, finding: Finding },
    /// The member was replaced, or agrees with the majority again.
    Resolved,
}

/// The evidence against a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The member's cluster.
    pub cluster: ClusterId,
    /// The member. The record does not apply to a later member of the same node.
    pub member: MemberId,
    /// The revision compared.
    pub revision: i64,
    /// The majority's compaction revision; 0 if it never compacted.
    pub compacted: i64,
    /// The majority's hash.
    pub hash: u32,
    /// The nodes that have this hash.
    pub majority: Vec<String>,
    /// A description of the member's own response.
    pub answer: String,
    /// The evidence from its own host (R8); none until its data has been examined.
    pub finding: Option<Finding>,
}

/// Evidence from the host of an outvoted member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Finding {
    /// The store file fails its checksums or is malformed.
    Damaged,
    /// The hash computed from the store file differs from the majority's.
    Differs,
    /// The member's initial corruption check fails repeatedly against peers that all agree.
    FailsInitialCheck,
    /// The store file has the majority's hash, so the fault was in the process.
    Matches,
    /// The store file was compacted since the comparison.
    Incomparable,
}

impl Finding {
    /// Whether it justifies an automatic replacement (R8).
    #[must_use]
    pub const fn confirms(self) -> bool {
        matches!(self, Self::Damaged | Self::Differs | Self::FailsInitialCheck)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Damaged => "its store file is damaged",
            Self::Differs => "its store file's hash also differs from the majority's",
            Self::FailsInitialCheck => "its initial corruption check fails repeatedly",
            Self::Matches => "its store file has the majority's hash",
            Self::Incomparable => "its store file has since been compacted and cannot be compared",
        })
    }
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { revision, hash, answer, .. } = self;
        let majority = self.majority.join(", ");
        write!(
            f,
            "its data differs from the majority's (revision {revision}: hash {hash} on {majority}; this member: {answer})"
        )
    }
}

impl DivergenceEntry {
    /// Returns the kind, text and outcome of the corresponding event.
    pub(crate) fn event(&self) -> (EventKind, String, EventOutcome) {
        match self {
            Self::Found(divergence) => {
                (EventKind::Corruption, divergence.to_string(), EventOutcome::Failed)
            }
            Self::Examined { finding, .. } => (
                EventKind::Corruption,
                format!("examined on its host: {finding}"),
                EventOutcome::Done,
            ),
            Self::Resolved => {
                (EventKind::Corruption, "is no longer divergent".to_owned(), EventOutcome::Done)
            }
        }
    }
}
