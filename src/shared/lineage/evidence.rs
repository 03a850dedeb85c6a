//! The evidence about each voter, and its classification. An unreachable voter is unknown, never
//! assumed dead (R1, R8).

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use base::{Epoch, Index, MemberId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    Attempt, Configuration, Fence, HighWater, Hold, LogPosition, Reservation, Stale, staleness,
};

/// All evidence collected by one recovery attempt.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Evidence {
    pub cluster: Uuid,
    /// The epoch of the cluster generation to be replaced.
    pub replaces: Epoch,
    /// The attempt under which the promises were made.
    pub attempt: Attempt,
    /// The report from or about each member. A member without one is unreachable.
    #[serde(rename = "words")]
    pub reports: BTreeMap<MemberId, VoterReport>,
    /// The newest voter set according to an outside source: the operator, or the manager's own
    /// record of changes. It must be no older than the last confirmation. Needed only if the
    /// witnesses do not suffice.
    pub listed: Option<Configuration>,
    /// Whether these members were already restarted without electing a leader.
    pub restart_failed: bool,
    pub trust: RecordTrust,
}

/// When a recovery may rely on a member record that is [`RecordState::Unproven`] (R17).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecordTrust {
    /// Only if intact records vouch for it.
    #[default]
    Strict,
    /// Also if every voter reports a readable record. This assumes that every majority contains a
    /// record that was never rolled back.
    AllVoters,
    /// Always, because an operator has confirmed that no reachable host was rolled back.
    Confirmed,
}

impl RecordTrust {
    #[must_use]
    pub const fn is_strict(&self) -> bool {
        matches!(self, Self::Strict)
    }
}

/// The report from or about one member.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VoterReport {
    /// Its agent ran the fence task and reported the member's state.
    Attested(Box<Attestation>),
    /// Its host is off and will be wiped before it boots again, according to a fence hook or the
    /// operator.
    Confirmed {
        /// The source of the confirmation.
        by: String,
        /// A confirmation is valid for this attempt only.
        attempt: Attempt,
    },
    /// Its agent did not respond.
    #[serde(rename = "silent")]
    Unreachable { reason: String },
}

/// An agent's report about its member, taken after the node has exited and while the member is
/// locked against a restart.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attestation {
    pub record: RecordState,
    /// The member's stored fence. The report counts only if the member is fenced for this recovery
    /// attempt.
    pub fence: Fence,
    /// Epoch of the data in the data directory, if there is any.
    pub dir_lineage: Option<Epoch>,
    pub log: LogState,
    pub applied: Index,
    /// Every configuration in the member's log or record, including uncommitted ones.
    pub configurations: Vec<Configuration>,
    pub mark: Option<HighWater>,
    /// Upper bound on the acknowledged term and index. Only the member's own reservation is valid:
    /// a peer's copy could lag.
    pub reservation: Option<Reservation>,
    /// Whether the node exited and its log was read within the same boot of the host. The log then
    /// holds everything that was acknowledged.
    pub saw_the_end: bool,
    /// Set if the member runs stock etcd: the voters according to the control log. Stock etcd keeps
    /// no configurations outside its data directory, so these stand in for them. Since control
    /// entry version 14.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stock_voters: Option<BTreeSet<MemberId>>,
}

impl Attestation {
    /// Whether the member runs stock etcd, which reserves nothing and checks nothing at its start.
    #[must_use]
    pub const fn is_stock(&self) -> bool {
        self.stock_voters.is_some()
    }
}

/// The state of the member record, which holds the fence, the configurations and the high-water
/// mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecordState {
    /// Readable, and certainly the latest one written.
    Intact,
    /// Readable, but the host has rebooted since the node ran, so it may have been rolled back
    /// (R17).
    Unproven,
    Absent,
    /// Present but unreadable (R13).
    Unreadable,
}

/// The state of a member's Raft log, checked separately from its database.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogState {
    /// Every WAL record passed its checksum.
    Intact(LogPosition),
    Empty,
    Corrupt(String),
    /// The log belongs to another cluster, generation or member.
    Foreign(String),
    /// The log could not be read, so nothing is known about it.
    Unread(String),
}

/// A voter's status in a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Class {
    /// Stopped and fenced, with an intact log.
    Live(LogPosition),
    /// Stopped and fenced, with its member record but no usable log.
    Lost(LostBecause),
    /// Its host is confirmed off, and will be wiped before it boots again.
    Fenced,
    /// Stopped and fenced, but its member record is gone. It helps to block the old generation, but
    /// is neither a witness nor a seed.
    Amnesiac,
    /// Any other state. The voter might be running.
    Unknown(String),
}

/// Why a log is unusable.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LostBecause {
    Empty,
    Corrupt(String),
    /// The log lacks entries that the member acknowledged (R17).
    Stale(Stale),
    /// The log belongs to another cluster, generation or member.
    Foreign(String),
}

impl Evidence {
    /// Classifies every member that has a report.
    pub fn classes(&self) -> BTreeMap<MemberId, Class> {
        self.reports.keys().map(|member| (*member, self.class(*member))).collect()
    }

    #[must_use]
    pub fn class(&self, member: MemberId) -> Class {
        match self.reports.get(&member) {
            None => Class::Unknown("its agent has not reported".to_owned()),
            Some(VoterReport::Unreachable { reason }) => Class::Unknown(reason.clone()),
            Some(VoterReport::Confirmed { attempt, .. }) if *attempt == self.attempt => {
                Class::Fenced
            }
            Some(VoterReport::Confirmed { attempt, .. }) => Class::Unknown(format!(
                "it was confirmed off for a different recovery attempt (generation {})",
                attempt.epoch
            )),
            Some(VoterReport::Attested(attestation)) => self.class_attested(attestation),
        }
    }

    fn class_attested(&self, report: &Attestation) -> Class {
        if report.record == RecordState::Unreadable {
            return Class::Unknown("its agent cannot read the member record".to_owned()); // R13
        }
        let fence = &report.fence;
        let promised = fence.cluster == self.cluster
            && fence.lineage == self.replaces
            && fence.promised == self.attempt
            && fence.hold != Hold::Free;
        if !promised {
            return Class::Unknown(
                "its agent has not fenced it for this recovery attempt".to_owned(),
            );
        }
        if report.record == RecordState::Absent {
            return Class::Amnesiac;
        }
        match &report.log {
            LogState::Unread(reason) => Class::Unknown(reason.clone()),
            LogState::Empty => Class::Lost(LostBecause::Empty),
            LogState::Corrupt(reason) => Class::Lost(LostBecause::Corrupt(reason.clone())), // R7
            LogState::Foreign(reason) => Class::Lost(LostBecause::Foreign(reason.clone())),
            LogState::Intact(log) => match staleness(log, report.mark.as_ref()) {
                Some(stale) => Class::Lost(LostBecause::Stale(stale)), // R17
                None => Class::Live(*log),
            },
        }
    }

    /// The witnesses: members whose agent promised this attempt and still has the member record.
    pub fn witnesses(&self) -> impl Iterator<Item = (MemberId, &Attestation)> {
        self.reports.iter().filter_map(|(member, report)| {
            let VoterReport::Attested(attestation) = report else { return None };
            match self.class(*member) {
                Class::Live(_) | Class::Lost(_) => Some((*member, attestation.as_ref())),
                Class::Fenced | Class::Amnesiac | Class::Unknown(_) => None,
            }
        })
    }

    /// A member's reservation, provided that its record is certainly the latest one written.
    #[must_use]
    pub fn reservation_of(&self, member: MemberId) -> Option<Reservation> {
        match self.reports.get(&member) {
            Some(VoterReport::Attested(report)) if report.record == RecordState::Intact => {
                report.reservation
            }
            Some(
                VoterReport::Attested(_)
                | VoterReport::Confirmed { .. }
                | VoterReport::Unreachable { .. },
            )
            | None => None,
        }
    }
}

impl Class {
    /// Whether this voter certainly cannot take part in the old generation.
    #[must_use]
    pub const fn is_barred(&self) -> bool {
        !matches!(self, Self::Unknown(_))
    }
}

/// Formats as `CLASS: explanation`. The class name is an enumerated value of the recovery report's JSON.
impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Live(log) => {
                write!(f, "LIVE: log ends at term {}, index {}", log.last.term, log.last.index)
            }
            Self::Lost(LostBecause::Empty) => f.write_str("LOST: the data directory is empty"),
            Self::Lost(LostBecause::Corrupt(reason) | LostBecause::Foreign(reason)) => {
                write!(f, "LOST: {reason}")
            }
            Self::Lost(LostBecause::Stale(stale)) => write!(f, "LOST: {stale}"),
            Self::Fenced => f.write_str(
                "FENCED: its host is confirmed off, and must be wiped before it boots again",
            ),
            Self::Amnesiac => f.write_str(
                "AMNESIAC: its host has lost the member record, so its log cannot be trusted",
            ),
            Self::Unknown(reason) => write!(f, "UNKNOWN: {reason}"),
        }
    }
}
