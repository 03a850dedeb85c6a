//! The document of `status`, whose JSON is stable (docs/monitoring/status-json.md). Fields that end in
//! `_ms` are Unix times in milliseconds unless noted otherwise.

mod accounts;
pub(crate) mod advice;
pub(crate) mod backups;
mod binaries;
pub(crate) mod client_certificates;
pub(crate) mod client_ports;
mod comparison;
mod drain;
mod evaluate;
mod facts;
mod full_disk;
pub(crate) mod gather;
mod legacy;
mod manual_restore;
pub(crate) mod members;
mod notes;
mod obstacles;
pub(crate) mod problems;
pub(crate) mod reachability;
pub(crate) mod rebuild;
mod recovery;
mod restorable;
mod situation;
pub(crate) mod space;
mod unmanaged;
pub(crate) mod warnings;
mod zones;

#[cfg(any(test, feature = "testing"))]
pub mod fixtures;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use control::EventOutcome;
use host::{
    CertificateReport, ComparisonReport, MemberHealth, MemberReport, RaftRole,
    problem::{Problem, Remedy},
};
use serde::{Deserialize, Serialize};
use spec::GoalKind;

/// The schema version. It changes only when a field is removed or changes its meaning.
pub(crate) const STATUS_SCHEMA: u32 = 1;

/// The status document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of a JSON document")]
pub struct StatusReport {
    pub schema: u32,
    /// The cluster's name; empty before the first apply.
    pub cluster: String,
    /// etcd's cluster ID, in hexadecimal; absent until a member has answered.
    pub cluster_id: Option<String>,
    /// The cluster's permanent identity; absent before its bootstrap is prepared.
    pub uuid: Option<String>,
    /// The cluster generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The bootstrap phase: `prepared`, `started` or `formed`.
    pub bootstrap: Option<String>,
    /// Whether the cluster serves no keys until a backup is restored into it.
    #[serde(default)]
    pub awaits_restore: bool,
    /// The revision of the desired spec; 0 before the first apply.
    pub spec_revision: u64,
    /// The path of the desired spec.
    pub spec_source: Option<String>,
    /// Whether the cluster matches the spec.
    pub converged: bool,
    /// The request in progress, if any.
    pub goal: Option<GoalKind>,
    /// `recovery` or `restore` while one is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuilding: Option<String>,
    /// Whether the new epoch has a quorum, while `rebuilding` waits for the other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rebuilt_serves: bool,
    /// The backups and defragmentations in progress.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub maintenance: Vec<String>,
    /// The result of the last request.
    pub last: Option<LastRequest>,
    /// Nodes that run an unconfirmed change.
    #[serde(default)]
    #[serde(rename = "trials")]
    pub unconfirmed_restarts: Vec<UnconfirmedRestartReport>,
    /// Present while changes are paused.
    pub paused: Option<PauseReport>,
    /// Present while a host holds the drain lock.
    pub drain: Option<DrainReport>,
    /// The last cluster that was destroyed or released, unless a new one exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destroyed: Option<DestroyedReport>,
    /// Absent if the spec has no `[backup]` section.
    #[serde(default)]
    pub backup: Option<BackupReport>,
    /// The latest comparison of the members' data; absent with one voter, and while no leader agent answers.
    #[serde(default)]
    pub comparison: Option<ComparisonReport>,
    /// Nodes whose data differs from the majority's.
    #[serde(default)]
    pub divergent: Vec<String>,
    pub quorum: QuorumReport,
    /// The zones and hosts whose loss would end the quorum. They raise no warning.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub weak_points: Vec<spec::WeakPoint>,
    /// Whether the agents have no quorum.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub control_quorum_lost: bool,
    /// Whether the reporting agent was removed from the cluster, so that its view is out of date.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// Whether the reporting agent's change of address is unfinished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub readdressing: bool,
    /// The agent that produced the report.
    pub agent: AgentReport,
    /// The agents of all hosts, in the order of the spec; empty for an embedded agent.
    pub hosts: Vec<HostReport>,
    /// A sentence that lists the agents' builds; absent if all run the same build.
    #[serde(default)]
    pub builds: Option<String>,
    /// The nodes of the spec in its order, then nodes that exist only in the control state.
    pub members: Vec<MemberReport>,
    /// The newest recorded certificate of each user and application.
    #[serde(default)]
    pub client_certificates: Vec<client_certificates::ClientCertificateReport>,
    /// Absent until the document is complete, so read it through [`StatusReport::problems`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<Problem>>,
    /// The step with which `status` ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Remedy>,
    /// Differences from the spec, and obstacles to convergence.
    pub notes: Vec<String>,
    /// Problems that need attention before they cause an outage.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Members of this host whose cluster the agent has no record of, because its state was lost.
    #[serde(default)]
    pub unmanaged: Vec<String>,
    /// `next` as text, if it is a repair.
    #[serde(default)]
    pub advice: Option<Advice>,
    /// The newest journal lines, oldest first.
    pub journal: Vec<JournalReport>,
}

impl StatusReport {
    /// Whether no leader agent answers. Only it knows the content of the object stores.
    #[must_use]
    pub fn lacks_leader_agent(&self) -> bool {
        self.control_quorum_lost
            || self.hosts.iter().any(|it| it.role == RaftRole::Leader && !it.answers)
    }

    /// Sets `next` and `advice`.
    pub fn set_next(&mut self, next: Remedy) {
        self.advice = Some(Advice::from(&next));
        self.next = Some(next);
    }

    /// The headline's remark on voters whose health is unknown, or nothing if there are none.
    #[must_use]
    pub fn unknown_voters_remark(&self) -> String {
        match self.unknown_voters() {
            0 => String::new(),
            count => format!(" ({count} unknown)"),
        }
    }

    /// The number of voters whose health is unknown.
    #[must_use]
    pub fn unknown_voters(&self) -> u32 {
        // A node on a lost host has no member ID.
        let voters = self.members.iter().filter(|it| it.id.is_some() && !it.non_voting);
        let unknown = voters.filter(|it| it.health == MemberHealth::Unknown);
        let not_healthy = self.quorum.voters.saturating_sub(self.quorum.healthy);
        u32::try_from(unknown.count()).unwrap_or(u32::MAX).min(not_healthy)
    }
}

/// The operator's next step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advice {
    /// The situation and its remedy.
    pub text: String,
    /// The command to run; absent if the remedy is not a command.
    pub command: Option<String>,
}

/// The result of the last request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRequest {
    /// `converge`, `stop`, `start` or `restart`.
    pub goal: GoalKind,
    pub outcome: EventOutcome,
    pub reason: String,
    /// The node whose change failed and was rolled back.
    #[serde(default)]
    pub rolled_back: Option<String>,
}

/// A node that runs an unconfirmed change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnconfirmedRestartReport {
    pub node: String,
    pub since_ms: u64,
    /// Why the change is being rolled back, if it has failed.
    pub failure: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseReport {
    pub since_ms: u64,
    /// The operator's reason; may be empty.
    pub reason: String,
    /// The time and the reason as a sentence.
    pub text: String,
}

/// The holder of the drain lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainReport {
    /// Empty for an embedded agent.
    pub host: String,
    pub nodes: Vec<String>,
    /// The operator's reason; may be empty.
    pub reason: String,
    pub since_ms: u64,
    pub until_reboot: bool,
    pub phase: control::DrainPhase,
    /// The holder, the reason and the age as a sentence.
    pub text: String,
}

/// The state of the cluster's backups. The optional fields are absent before the first backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReport {
    /// The last backup.
    pub id: Option<String>,
    /// The host that took it; empty for an embedded agent.
    pub host: Option<String>,
    pub at_ms: Option<u64>,
    pub revision: Option<i64>,
    /// The stored size.
    pub bytes: Option<u64>,
    /// The last verified backup.
    pub verified: Option<String>,
    pub verified_ms: Option<u64>,
    /// The level of that verification.
    #[serde(default)]
    pub verification_level: Option<base::VerificationLevel>,
    /// All writes before this time are stored on the reporting host; absent if deltas are disabled
    /// or have a gap.
    #[serde(default)]
    pub recorded_ms: Option<u64>,
    /// The same for each host, if there are several. Release 1.3 reports none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub recorded_by_host: BTreeMap<String, Option<u64>>,
    /// The latest range of revisions that can be restored from the reachable hosts and stores.
    #[serde(default)]
    pub restorable: Option<RestorableReport>,
    /// The state of each object store, as reported by the leader agent.
    #[serde(default)]
    pub uploads: Vec<host::UploadReport>,
    /// Without `include-ca`, present only for a multi-host cluster with managed certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuild: Option<rebuild::RebuildReport>,
    /// The latest failure, until the same operation succeeds.
    pub failure: Option<String>,
}

/// Consecutive revisions that can be restored. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorableReport {
    pub epoch: u64,
    pub first_revision: i64,
    /// When the backup of the first revision was taken.
    pub first_ms: u64,
    pub last_revision: i64,
    /// The time by which the last revision was written.
    pub last_ms: u64,
}

/// The health of etcd's quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumReport {
    pub voters: u32,
    /// The number of healthy voters.
    pub healthy: u32,
    /// Further failures that the cluster survives; negative without a quorum.
    pub tolerance: i64,
}

/// The agent that produced the report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentReport {
    pub pid: u32,
    pub version: String,
    pub state_dir: String,
    /// The agent's host in the spec; empty for an embedded agent.
    pub host: String,
}

/// The agent of one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of a JSON document")]
pub struct HostReport {
    /// The host's name in the spec.
    pub host: String,
    /// The agent's address.
    pub address: String,
    /// The agent's ID in the control group, in hexadecimal; absent until it has joined.
    pub agent: Option<String>,
    /// The agent's build.
    pub version: String,
    /// The highest control entry version that the agent supports; 0 if unknown.
    #[serde(default)]
    pub entry_version: u32,
    /// The role in the control group.
    pub role: RaftRole,
    /// Whether the reporting agent can reach it.
    pub answers: bool,
    /// Whether it answers the command although `answers` is false. Set by the command.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub answers_client: bool,
    /// Whether an operator has confirmed that the host is permanently lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
    /// Why it is unreachable.
    pub reason: Option<String>,
    /// A lower bound on the offset of its clock from the reporting agent's, in milliseconds;
    /// negative if it is behind. Absent if unknown, and for the reporting agent.
    #[serde(default)]
    pub clock_ahead_ms: Option<i64>,
    /// The agent's certificate; absent without TLS and while the agent is unreachable.
    #[serde(default)]
    pub certificate: Option<CertificateReport>,
}

/// A cluster that was destroyed or released.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DestroyedReport {
    pub cluster: String,
    /// The cluster's permanent identity.
    pub uuid: String,
    pub at_ms: u64,
    /// Whether the cluster was released, and keeps running unmanaged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub released: bool,
}

/// A line of the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalReport {
    pub at_ms: u64,
    /// The node concerned; empty for the agent.
    pub node: String,
    pub text: String,
}
