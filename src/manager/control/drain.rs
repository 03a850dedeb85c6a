//! The drain lock, which lets one host at a time be taken down (R11). It never expires (R15).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::event_terms::{EventKind, EventOutcome};

/// The holder of the lock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// Empty for an embedded agent.
    pub host: String,
    /// The host's members. A member that is removed or replaced leaves this set.
    pub nodes: BTreeSet<String>,
    /// The operator's reason; may be empty.
    pub reason: String,
    /// Wall time, in milliseconds since 1970. For display only.
    pub since_ms: u64,
    /// With `--until-reboot`, the host's boot ID at the time of the request.
    pub boot_id: Option<String>,
    /// Whether the operator has confirmed that no quorum remains without the host.
    pub interrupts: bool,
    pub phase: DrainPhase,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrainPhase {
    /// The nodes are being stopped.
    #[default]
    Draining,
    Drained,
    /// The cluster needs the nodes, so they run. The lock stays, because the operator may still
    /// take the host down.
    Suspended,
    /// The nodes run, and the lock is released once they are healthy.
    Returning,
}

/// A change of the lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum DrainEntry {
    /// Takes or renews the lock. Rejected if other work has started since the safety check.
    Lock {
        drain: Drain,
        /// The numbers of the latest goal and task before that check.
        checked_at: (u64, u64),
    },
    /// Changes the phase if it is still `from`. Without `to`, releases the lock.
    Advance { host: String, from: DrainPhase, to: Option<DrainPhase>, why: String },
}

impl Drain {
    /// Whether the nodes must not run.
    #[must_use]
    pub const fn keeps_nodes_down(&self) -> bool {
        matches!(self.phase, DrainPhase::Draining | DrainPhase::Drained)
    }

    /// Whether the host's current boot ID ends an `--until-reboot` drain.
    #[must_use]
    pub fn has_rebooted(&self, boot_id: Option<&str>) -> bool {
        self.boot_id.as_deref().zip(boot_id).is_some_and(|(then, now)| then != now)
    }

    /// The host's name in messages.
    #[must_use]
    pub fn holder(&self) -> &str {
        holder(&self.host)
    }

    /// The arguments of the command that ends the drain.
    #[must_use]
    pub fn undrain(&self) -> String {
        if self.host.is_empty() {
            return "undrain".to_owned();
        }
        format!("undrain {}", base::shell::word(&self.host))
    }

    #[must_use]
    pub fn advance(&self, to: Option<DrainPhase>, why: &str) -> DrainEntry {
        DrainEntry::Advance { host: self.host.clone(), from: self.phase, to, why: why.to_owned() }
    }
}

impl DrainEntry {
    /// The kind, text and outcome of the entry's event.
    pub(crate) fn event(&self) -> (EventKind, String, EventOutcome) {
        let (host, phase) = match self {
            Self::Lock { drain, .. } => (&drain.host, Some(drain.phase)),
            Self::Advance { host, to, .. } => (host, *to),
        };
        let (verb, outcome) = match phase {
            Some(DrainPhase::Draining) => ("drain", EventOutcome::Begun),
            Some(DrainPhase::Drained) => ("drain", EventOutcome::Done),
            Some(DrainPhase::Suspended) => ("suspend the drain of", EventOutcome::Done),
            Some(DrainPhase::Returning) => ("undrain", EventOutcome::Begun),
            None => ("undrain", EventOutcome::Done),
        };
        (EventKind::Drain, format!("{verb} {}", holder(host)), outcome)
    }

    pub(crate) fn why(&self) -> &str {
        match self {
            Self::Lock { drain, .. } => &drain.reason,
            Self::Advance { why, .. } => why,
        }
    }
}

const fn holder(host: &str) -> &str {
    if host.is_empty() { "this machine" } else { host }
}
