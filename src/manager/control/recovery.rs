//! The record of a recovery in the control log: the request, the voters' reports, the chosen seed
//! and the progress. A new leader agent resumes from this record
//! (docs/internals/decisions/0025-recovery-is-driven-by-the-control-group.md).

mod entry;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use base::{Epoch, MemberId};
use lineage::{
    Access, Attempt, Choice, Class, Configuration, Evidence, Loss, RecordTrust, VoterReport,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use self::entry::RecoveryEntry;
use crate::salvage::Salvage;

/// The entry version that introduced [`RecoveryRequest::applies_users`].
pub const USERS_VERSION: u32 = 21;

/// The value of [`RecoveryRequest::loss_max`] that accepts an unknown amount of loss, but still
/// stops at objections.
pub const ANY_AMOUNT: u64 = u64::MAX;

/// One recovery attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The attempt's number in this control group, starting at 1. `etcd-manager report` takes this
    /// number.
    pub id: u64,
    /// The attempt that hosts are fenced for.
    pub attempt: Attempt,
    /// The request that started the recovery.
    #[serde(rename = "question")]
    pub request: RecoveryRequest,
    /// Wall time of the start, in milliseconds since 1970.
    #[serde(rename = "begun_ms")]
    pub started_ms: u64,
    pub phase: Phase,
    /// The report about each voter.
    #[serde(rename = "words")]
    pub reports: BTreeMap<MemberId, VoterReport>,
    /// The chosen seed and the possible data loss.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<SeedChoice>,
    /// Voters whose hosts have accepted the choice, durably.
    #[serde(default)]
    pub accepted: BTreeSet<MemberId>,
    /// The hosts whose delta recorders have stored their buffers, and the access control that each observed last.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub recorders: BTreeMap<String, Option<Access>>,
    /// How the log was combined with backups and deltas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salvage: Option<Salvage>,
    /// The image of the seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<Image>,
    /// The state of each node's new data directory.
    #[serde(default)]
    pub built: BTreeMap<String, Built>,
    /// The events of this recovery, oldest first.
    #[serde(default)]
    pub timeline: Vec<TimelineEvent>,
    /// Wall time of the end, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
}

/// The parameters of a recovery request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent options in a stored entry")]
pub struct RecoveryRequest {
    pub cluster: Uuid,
    /// The epoch of the cluster generation to replace.
    pub replaces: Epoch,
    /// The reason for the recovery.
    pub why: String,
    /// Whether an operator requested it. False for an automatic recovery.
    #[serde(rename = "by_hand")]
    pub manual: bool,
    /// The maximum number of log entries that may be lost. `None` accepts any loss, even an unknown
    /// one.
    pub loss_max: Option<u64>,
    /// The voters according to the manager's records, with their nodes and hosts.
    pub voters: BTreeMap<MemberId, VoterLocation>,
    /// Voters whose hosts are confirmed to be permanently off.
    #[serde(default)]
    pub confirmed: BTreeSet<MemberId>,
    /// Whether the voters had time to elect a leader and failed to.
    pub restart_failed: bool,
    /// A backup to use if no log is intact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotFile>,
    /// The version that `etcd-node` keeps, such as `3.7`, whatever the version of the data's source.
    /// Absent for 3.5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_version: Option<String>,
    /// How far the member records of rebooted hosts are trusted.
    #[serde(default, skip_serializing_if = "RecordTrust::is_strict")]
    pub trust: RecordTrust,
    #[serde(default, skip_serializing_if = "Addresses::is_unchanged")]
    pub addresses: Addresses,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prepared: Option<Prepared>,
    /// Whether clients are admitted only once the spec's users have been applied to the restored data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub applies_users: bool,
}

/// The preparation whose data directories a restore may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    pub id: u64,
    /// The revision that the prepared data exceeds, unless the usual bump leads above it anyway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision_ceiling: Option<i64>,
}

/// Whether the voters still have the peer URLs that their logs record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Addresses {
    #[default]
    Unchanged,
    /// The voters cannot find each other, so even intact logs do not form a quorum.
    Changed,
}

/// A snapshot file on a voter's host, in the format of `etcdctl snapshot save`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFile {
    /// Empty for an embedded agent.
    pub host: String,
    /// The absolute path on that host.
    pub path: String,
    /// Whether to use the file even if logs are intact, because an operator wants an earlier state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restores: bool,
    /// How a host can make the same file from its own backups; empty if it cannot.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub recipe: String,
}

/// The node and host of a voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterLocation {
    pub node: String,
    /// Empty for an embedded agent.
    pub host: String,
    pub peer_urls: Vec<String>,
}

/// The phase of a recovery. It only moves forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Hosts stop and fence their nodes, and report on their data.
    Gathering,
    /// A seed is chosen. Hosts accept it, and the image is built and distributed.
    Chosen,
    /// The new cluster generation is committed. Its data directories are installed and its nodes
    /// started.
    Opened,
    /// The recovery is complete and the new generation serves clients.
    Closed,
    /// The recovery was aborted, and the old generation may run again.
    Aborted,
    /// The new generation is in force, but did not serve.
    Failed,
}

/// The result of choosing a seed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedChoice {
    /// The new cluster generation and its seed.
    pub choice: Choice,
    /// The possible data loss.
    pub loss: Loss,
    /// Whether an earlier attempt had made the choice.
    pub is_adopted: bool,
}

/// The snapshot file from which every member of the new generation is built.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The host that stores the file.
    pub host: String,
    /// The file's digest, in hexadecimal.
    pub sha256: String,
    pub bytes: u64,
    /// The revision of the key space in the file.
    pub revision: i64,
    /// Set until a test member has served the image. The new generation cannot open before that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unverified: bool,
    /// Whether the members are built without the file's alarms. All hosts must do the same, or the
    /// members would apply different writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub clears_alarms: bool,
}

/// The state of a node's data directory for the new generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Built {
    /// The directory is built next to the old one, for a cluster with these members.
    Staged(BTreeSet<String>),
    /// The directory is installed. The text describes where the old one was archived.
    Installed(String),
}

/// An event in a recovery's timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEvent {
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
    pub text: String,
}

impl Phase {
    /// Whether the phase is final.
    #[must_use]
    pub(crate) const fn is_over(self) -> bool {
        matches!(self, Self::Closed | Self::Aborted | Self::Failed)
    }

    /// Whether the new generation has replaced the old one.
    #[must_use]
    pub const fn has_opened(self) -> bool {
        matches!(self, Self::Opened | Self::Closed | Self::Failed)
    }

    /// Returns the phase's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Gathering => "gathering",
            Self::Chosen => "chosen",
            Self::Opened => "opened",
            Self::Closed => "closed",
            Self::Aborted => "aborted",
            Self::Failed => "failed",
        }
    }
}

impl Recovery {
    /// An attempt at its start, without a number or a time.
    #[must_use]
    pub fn new(
        attempt: Attempt,
        request: RecoveryRequest,
        reports: BTreeMap<MemberId, VoterReport>,
    ) -> Self {
        Self {
            id: 0,
            attempt,
            request,
            started_ms: 0,
            phase: Phase::Gathering,
            reports,
            chosen: None,
            accepted: [].into(),
            recorders: [].into(),
            salvage: None,
            image: None,
            built: [].into(),
            timeline: Vec::new(),
            ended_ms: None,
        }
    }

    /// Whether this recovery has yet to open and relies on `host` being permanently off.
    #[must_use]
    pub fn counts_on_loss_of(&self, host: &str) -> bool {
        let RecoveryRequest { confirmed, voters, .. } = &self.request;
        let is_there = |member| {
            voters.get(member).is_some_and(|location: &VoterLocation| location.host == host)
        };
        matches!(self.phase, Phase::Gathering | Phase::Chosen) && confirmed.iter().any(is_there)
    }

    /// Returns the evidence gathered so far.
    #[must_use]
    pub fn evidence(&self) -> Evidence {
        evidence(&self.request, self.attempt, self.reports.clone())
    }

    /// Returns the chosen seed and generation, if any.
    #[must_use]
    pub fn choice(&self) -> Option<&Choice> {
        self.chosen.as_ref().map(|chosen| &chosen.choice)
    }

    /// Whether the voter's host has reported or is confirmed lost.
    #[must_use]
    pub fn has_heard(&self, member: MemberId) -> bool {
        self.reports
            .get(&member)
            .is_some_and(|report| !matches!(report, VoterReport::Unreachable { .. }))
    }

    /// The highest revision that is known to have been committed, by the voters' high-water marks and by backups and deltas.
    #[must_use]
    pub fn highest_revision(&self) -> i64 {
        let marks = self.reports.values().filter_map(|report| match report {
            VoterReport::Attested(report) => report.mark.map(|mark| mark.revision.get()),
            VoterReport::Confirmed { .. } | VoterReport::Unreachable { .. } => None,
        });
        marks.chain(self.salvage.as_ref().map(Salvage::highest)).max().unwrap_or_default()
    }

    /// Returns the member ID that `node` had in the old generation.
    #[must_use]
    pub fn member_of(&self, node: &str) -> Option<MemberId> {
        let mut voters = self.request.voters.iter();
        voters.find(|(_, location)| location.node == node).map(|(member, _)| *member)
    }
}

impl RecoveryRequest {
    /// Whether this is a restore to an earlier state, regardless of intact logs.
    #[must_use]
    pub fn restores(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|file| file.restores)
    }

    /// See [`Prepared::revision_ceiling`].
    #[must_use]
    pub fn revision_ceiling(&self) -> Option<i64> {
        self.prepared?.revision_ceiling
    }

    /// Describes the possible data loss.
    #[must_use]
    pub fn describe_loss(&self, loss: Loss) -> String {
        if self.restores() {
            "all writes after the restored state".to_owned()
        } else {
            loss.to_string()
        }
    }

    /// Returns the backup and the voter whose host stores it, if the backup is to be used instead
    /// of the logs.
    #[must_use]
    pub fn begins_with_snapshot(&self, evidence: &Evidence) -> Option<(&SnapshotFile, MemberId)> {
        let file = self.snapshot.as_ref()?;
        // The file can be fetched only from an agent that has responded.
        let is_there =
            |member| !matches!(evidence.class(member), Class::Unknown(_) | Class::Fenced);
        let mut voters = self.voters.iter();
        let (member, _) =
            voters.find(|(member, location)| location.host == file.host && is_there(**member))?;
        let may = if file.restores { lineage::may_restore } else { lineage::lacks_only_a_log };
        may(evidence).then_some((file, *member))
    }
}

impl fmt::Display for SnapshotFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, path, .. } = self;
        if host.is_empty() { write!(f, "{path}") } else { write!(f, "{path} on {host}") }
    }
}

/// Builds the evidence for `attempt` from the voters' reports. With an operator's confirmation, the
/// evidence also lists the voters from the manager's records.
#[must_use]
pub fn evidence(
    request: &RecoveryRequest,
    attempt: Attempt,
    reports: BTreeMap<MemberId, VoterReport>,
) -> Evidence {
    let is_confirmed = !request.confirmed.is_empty() || request.trust == RecordTrust::Confirmed;
    let listed = is_confirmed.then(|| Configuration {
        index: base::Index::default(),
        term: base::Term::default(),
        voters: request.voters.keys().copied().collect(),
        learners: BTreeSet::new(),
    });
    let newest = reports.values().filter_map(|report| match report {
        VoterReport::Attested(report) => report.configurations.iter().max(),
        VoterReport::Confirmed { .. } | VoterReport::Unreachable { .. } => None,
    });
    // The manager's list is at least as recent as any configuration that a voter reported.
    let listed = listed.map(|listed| match newest.max() {
        Some(newest) => Configuration { index: newest.index, term: newest.term, ..listed },
        None => listed,
    });
    Evidence {
        cluster: request.cluster,
        replaces: request.replaces,
        attempt,
        reports,
        listed,
        restart_failed: request.restart_failed,
        trust: request.trust,
    }
}
