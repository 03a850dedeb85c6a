//! The fence of a member: the recovery attempt that its agent has promised, which restricts what the node may run.
//!
//! ```text
//!            promise(e)            accept(e, choice)
//!   Free ───────────────> Promised ────────────────> Accepted ──┐ promise(e' > e): keeps what was accepted
//!    ^                       │                        │   ^─────┘
//!    ├────── abort(e) ───────┘                        │
//!    └────── abort(e) if chosen under e, open(choice) ┘
//! ```
//!
//! The fence is stored at a fixed path outside the data directory. It is synced before a promise is reported, and the
//! node reads it at startup (R3). `promised` only increases, so an epoch is never promised to two attempts.

use base::{Epoch, MemberId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{EntryId, Identity, LogPosition};

/// One attempt at a recovery. Two control groups could pick the same epoch, so the author is part
/// of the identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attempt {
    /// Higher than every epoch that the responding agents have promised.
    pub epoch: Epoch,
    /// The control group that runs the attempt.
    pub by: Uuid,
}

/// The durable fence of one member on its host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fence {
    pub cluster: Uuid,
    /// Epoch of the current cluster generation, as far as this host knows. The node may run no
    /// other.
    pub lineage: Epoch,
    /// The latest attempt that was promised. Its epoch never decreases.
    pub promised: Attempt,
    pub hold: Hold,
}

/// Whether, and why, the fence keeps the node stopped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Hold {
    /// The node may run the current generation.
    Free,
    /// [`Fence::promised`] is in progress, and no choice has been accepted.
    Promised,
    /// A choice has been accepted. The node stays stopped until it is opened or aborted.
    Accepted(Accepted),
}

/// A choice, and the latest attempt under which it was accepted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Accepted {
    pub attempt: Attempt,
    pub choice: Choice,
}

/// The outcome of a recovery: the new cluster generation, and the log that it starts from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Choice {
    /// Has a new epoch and token (R9). A later attempt that adopts the choice keeps both.
    pub lineage: Identity,
    /// The voter whose log becomes the recovery image, or whose host has the backup.
    pub seed: MemberId,
    /// The last entry of that log when it was chosen. The image must end there, because the disk
    /// may have been lost or rolled back since.
    pub image_end: EntryId,
}

/// The request to stop a cluster generation and promise an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FenceRequest {
    pub cluster: Uuid,
    /// Epoch of the generation to be replaced.
    pub replaces: Epoch,
    pub attempt: Attempt,
}

/// Why a fence refuses a request from a recovery, or the start of a node. `found` comes from the
/// request or the data directory; the other field comes from the fence.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Refusal {
    #[error("cluster {found} is not the cluster that this host belongs to ({own})")]
    OtherCluster { found: Uuid, own: Uuid },
    #[error("cluster generation {found} is not this host's current generation ({own})")]
    OtherLineage { found: Epoch, own: Epoch },
    /// The attempt was aborted, or an equal or higher epoch was promised.
    #[error(
        "cluster generation {found} cannot be used: this host has already been fenced for generation {promised}"
    )]
    Spent { found: Epoch, promised: Epoch },
    /// A recovery in progress keeps the node stopped.
    #[error(
        "the member is fenced by a recovery to cluster generation {promised} that has not finished"
    )]
    Fenced { promised: Epoch },
    /// A different choice was already accepted under the same attempt.
    #[error(
        "this host has already accepted a different recovery decision, for cluster generation {found}"
    )]
    OtherChoice {
        /// Epoch of the choice that was accepted.
        found: Epoch,
    },
}

impl Choice {
    /// Whether `log`, read again under the lock, still ends where it did when it was chosen.
    #[must_use]
    pub fn is_image(&self, log: &LogPosition) -> bool {
        log.last == self.image_end
    }

    /// Whether the image is a backup instead of a log, in which case `image_end` is zero.
    #[must_use]
    pub const fn is_of_snapshot(&self) -> bool {
        self.image_end.index.get() == 0
    }
}

impl Fence {
    /// Creates the fence of a host that has promised nothing.
    #[must_use]
    pub const fn new(cluster: Uuid, lineage: Epoch) -> Self {
        let promised = Attempt { epoch: lineage, by: Uuid::nil() };
        Self { cluster, lineage, promised, hold: Hold::Free }
    }

    /// Checks that the node may open a data directory with this identity. Both the agent and the
    /// node itself call this (R3).
    ///
    /// # Errors
    /// The data belongs to another cluster or generation, or a recovery is in progress.
    pub fn permits(&self, dir: &Identity) -> Result<(), Refusal> {
        self.is_own(dir.cluster)?;
        if dir.epoch != self.lineage {
            return Err(Refusal::OtherLineage { found: dir.epoch, own: self.lineage });
        }
        match self.hold {
            Hold::Free => Ok(()),
            Hold::Promised | Hold::Accepted(_) => {
                Err(Refusal::Fenced { promised: self.promised.epoch })
            }
        }
    }

    /// Returns the fence after promising the attempt. It must be made durable after the node has
    /// exited and before the promise is reported.
    ///
    /// Repeating a request changes nothing. A choice accepted under an earlier attempt is kept, and
    /// must be reported.
    ///
    /// # Errors
    /// The request is for another cluster or generation, or its epoch is not higher than the last
    /// one promised.
    pub fn promise(&self, request: &FenceRequest) -> Result<Self, Refusal> {
        self.is_own(request.cluster)?;
        if request.replaces != self.lineage {
            return Err(Refusal::OtherLineage { found: request.replaces, own: self.lineage });
        }
        if request.attempt == self.promised && self.hold != Hold::Free {
            return Ok(self.clone());
        }
        if request.attempt.epoch <= self.promised.epoch {
            return Err(self.spent(request.attempt));
        }
        let hold = match &self.hold {
            Hold::Free | Hold::Promised => Hold::Promised,
            Hold::Accepted(accepted) => Hold::Accepted(accepted.clone()),
        };
        Ok(Self { promised: request.attempt, hold, ..self.clone() })
    }

    /// Returns the fence after accepting `choice` under the promised attempt. It must be made
    /// durable before it is reported.
    ///
    /// # Errors
    /// Another attempt has been promised since, or this one was aborted, so its evidence may be out
    /// of date.
    pub fn accept(&self, attempt: Attempt, choice: &Choice) -> Result<Self, Refusal> {
        self.is_own(choice.lineage.cluster)?;
        if attempt != self.promised || self.hold == Hold::Free {
            return Err(self.spent(attempt));
        }
        if let Hold::Accepted(before) = &self.hold
            && before.attempt == attempt
            && before.choice != *choice
        {
            return Err(Refusal::OtherChoice { found: before.choice.lineage.epoch });
        }
        let accepted = Accepted { attempt, choice: choice.clone() };
        Ok(Self { hold: Hold::Accepted(accepted), ..self.clone() })
    }

    /// Returns the fence after the abort of `attempt` is committed. The old generation may run
    /// again, but the epoch cannot be reused.
    ///
    /// An accepted choice is released only if this attempt made it. A choice that the attempt
    /// adopted may have been opened by its author (docs/internals/decisions/0008-holes-the-model-found.md).
    #[must_use]
    pub fn abort(&self, attempt: Attempt) -> Self {
        let ends = match &self.hold {
            Hold::Free => false,
            Hold::Promised => self.promised == attempt,
            Hold::Accepted(accepted) => {
                let chosen_here = accepted.choice.lineage.epoch == attempt.epoch;
                self.promised == attempt && accepted.attempt == attempt && chosen_here
            }
        };
        let hold = if ends { Hold::Free } else { self.hold.clone() };
        Self { hold, ..self.clone() }
    }

    /// Returns the fence after the opening of `choice` is committed. Data of the old generation
    /// never runs on this host again (R3).
    #[must_use]
    pub fn open(&self, choice: &Choice) -> Self {
        if choice.lineage.cluster != self.cluster || choice.lineage.epoch <= self.lineage {
            return self.clone();
        }
        let lineage = choice.lineage.epoch;
        let mut promised = self.promised;
        promised.epoch = promised.epoch.max(lineage);
        Self { cluster: self.cluster, lineage, promised, hold: Hold::Free }
    }

    /// Returns the fence after a bootstrap that formed no cluster is replaced by one with a higher
    /// epoch. The earlier one can never run here (R2, R3, R9). Repeating the call changes nothing.
    ///
    /// # Errors
    /// The epoch has been used, or a recovery is in progress.
    pub fn succeed(&self, cluster: Uuid, lineage: Epoch) -> Result<Self, Refusal> {
        self.is_own(cluster)?;
        if self.hold != Hold::Free {
            return Err(Refusal::Fenced { promised: self.promised.epoch });
        }
        if lineage == self.lineage {
            return Ok(self.clone());
        }
        if lineage <= self.promised.epoch {
            return Err(Refusal::Spent { found: lineage, promised: self.promised.epoch });
        }
        let promised = Attempt { epoch: lineage, by: Uuid::nil() };
        Ok(Self { lineage, promised, ..self.clone() })
    }

    /// The accepted choice, if any. It must be reported with every promise.
    #[must_use]
    pub const fn accepted(&self) -> Option<&Accepted> {
        match &self.hold {
            Hold::Accepted(accepted) => Some(accepted),
            Hold::Free | Hold::Promised => None,
        }
    }

    fn spent(&self, attempt: Attempt) -> Refusal {
        Refusal::Spent { found: attempt.epoch, promised: self.promised.epoch }
    }

    fn is_own(&self, cluster: Uuid) -> Result<(), Refusal> {
        if cluster == self.cluster {
            Ok(())
        } else {
            Err(Refusal::OtherCluster { found: cluster, own: self.cluster })
        }
    }
}
