//! The purpose of an observation, which determines the facts that it includes.

/// The spec that an observation is made for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObservationTarget {
    /// The committed spec.
    Desired,
    /// The committed spec, for the leader agent's periodic search for failures. It omits most
    /// warnings, the credentials, the certificate reports, and the preconditions for
    /// restarting or moving a node that serves. Neither a plan nor `status` may be made from it.
    Routine,
    /// An uncommitted spec. Nothing is created or started for it.
    Draft {
        /// Whether its binaries may be run with `--version`. Requires the right to apply it.
        asks_programs: bool,
    },
}

impl ObservationTarget {
    pub(super) fn is_draft(self) -> bool {
        matches!(self, Self::Draft { .. })
    }

    /// Whether this is a draft from a caller who may apply it.
    pub(super) fn is_full_draft(self) -> bool {
        matches!(self, Self::Draft { asks_programs: true })
    }

    pub(super) fn asks_programs(self) -> bool {
        matches!(self, Self::Desired | Self::Routine | Self::Draft { asks_programs: true })
    }
}
