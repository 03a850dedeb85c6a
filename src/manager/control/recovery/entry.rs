//! The entries that advance a recovery, and the entry version that each needs.

use std::collections::BTreeSet;

use base::MemberId;
use lineage::{Access, Attempt, Attestation, Choice, Loss};
use serde::{Deserialize, Serialize};
use spec::Lineage;

use super::{Image, RecoveryRequest};
use crate::salvage::Salvage;

/// A step of a recovery. Each step names its attempt, and is rejected if that attempt has finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum RecoveryEntry {
    /// Starts a recovery. Rejected if another is in progress, or unless the epoch is higher than
    /// every epoch used before.
    Begin {
        attempt: Attempt,
        #[serde(rename = "question")]
        request: RecoveryRequest,
    },
    /// A host has stopped and fenced its node, and reports on its data. Proposed by that host's
    /// agent.
    Attested { attempt: Attempt, member: MemberId, attestation: Box<Attestation> },
    /// A voter's host is unreachable.
    #[serde(rename = "silent")]
    Unreachable {
        attempt: Attempt,
        member: MemberId,
        /// The error from contacting it.
        reason: String,
    },
    /// Chooses the seed whose log starts the new generation.
    Chosen {
        attempt: Attempt,
        choice: Choice,
        /// The possible data loss.
        loss: Loss,
        /// Whether an earlier attempt had made the choice.
        is_adopted: bool,
    },
    /// A host has durably accepted the choice. Proposed by that host's agent.
    Accepted { attempt: Attempt, member: MemberId },
    /// A host's delta recorder has stopped and stored its buffer. Proposed by that host's agent.
    Flushed {
        attempt: Attempt,
        host: String,
        /// The access control that it observed last.
        access: Option<Access>,
    },
    /// The content of the image is decided. Proposed by the seed's agent.
    Salvaged { attempt: Attempt, salvage: Box<Salvage> },
    /// A test member built from the image has served a write and a read. Proposed by the seed's
    /// agent.
    Verified { attempt: Attempt },
    /// The image has been built.
    Imaged { attempt: Attempt, image: Image },
    /// A node's new data directory has been built from the image.
    Staged {
        attempt: Attempt,
        node: String,
        /// The members of the new generation that the directory was built for.
        with: BTreeSet<String>,
    },
    /// Commits the new generation. Whichever of `Open` and `Abort` is committed first wins.
    Open { attempt: Attempt, lineage: Lineage },
    /// A node's new data directory is installed.
    Installed {
        attempt: Attempt,
        node: String,
        /// Describes where the old directories were archived.
        text: String,
    },
    /// The new generation serves clients.
    Closed {
        attempt: Attempt,
        /// A summary of the result.
        text: String,
    },
    /// Aborts the recovery, so the old generation may run again. Whichever of `Open` and `Abort` is
    /// committed first wins.
    Abort { attempt: Attempt, reason: String },
    /// Ends a recovery whose new generation does not serve.
    Failed { attempt: Attempt, reason: String },
    /// Adds a note to the timeline.
    #[serde(rename = "told")]
    TimelineEvent { attempt: Attempt, text: String },
}

impl RecoveryEntry {
    #[must_use]
    pub(crate) const fn attempt(&self) -> Attempt {
        match self {
            Self::Begin { attempt, .. }
            | Self::Attested { attempt, .. }
            | Self::Unreachable { attempt, .. }
            | Self::Chosen { attempt, .. }
            | Self::Accepted { attempt, .. }
            | Self::Flushed { attempt, .. }
            | Self::Salvaged { attempt, .. }
            | Self::Verified { attempt }
            | Self::Imaged { attempt, .. }
            | Self::Staged { attempt, .. }
            | Self::Open { attempt, .. }
            | Self::Installed { attempt, .. }
            | Self::Closed { attempt, .. }
            | Self::Failed { attempt, .. }
            | Self::Abort { attempt, .. }
            | Self::TimelineEvent { attempt, .. } => *attempt,
        }
    }
}
