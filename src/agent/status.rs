//! What `status` says: a stable JSON document (docs/status-json.md), and a table of it for people.

mod advice;
pub(crate) mod backups;
mod comparison;
pub(crate) mod gather;
mod restorable;
mod space;
pub(crate) mod table;
mod unmanaged;
mod warnings;

#[cfg(test)]
mod tests;

use host::{CertificateReport, ComparisonReport, MemberReport};
use serde::{Deserialize, Serialize};

/// Version of the document. It changes only when a field goes or changes its meaning.
pub(crate) const STATUS_SCHEMA: u32 = 1;

/// The document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StatusReport {
    /// [`STATUS_SCHEMA`].
    pub schema: u32,
    /// Name of the cluster; empty before the first apply.
    pub cluster: String,
    /// etcd's cluster id, hexadecimal; absent until a member answered.
    pub cluster_id: Option<String>,
    /// The cluster's identity for life; absent before its bootstrap was prepared.
    pub uuid: Option<String>,
    /// How far the bootstrap came: `prepared`, `started`, `formed`.
    pub bootstrap: Option<String>,
    /// Whether it serves no keys until a backup is restored into it.
    #[serde(default)]
    pub awaits_restore: bool,
    /// Number of the wanted spec; 0 before the first apply.
    pub spec_revision: u64,
    /// File of the wanted spec.
    pub spec_source: Option<String>,
    /// Whether what runs is what the spec says.
    pub converged: bool,
    /// What is being done now, if anything.
    pub goal: Option<String>,
    /// How the last request ended.
    pub last: Option<LastRequest>,
    /// Nodes that are tried with something new.
    #[serde(default)]
    pub trials: Vec<TrialReport>,
    /// Whether nothing is to be changed; absent if it is not paused.
    pub paused: Option<PauseReport>,
    /// The last cluster that was destroyed, if there is no other since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destroyed: Option<DestroyedReport>,
    /// The last backup; absent if the spec wants none.
    #[serde(default)]
    pub backup: Option<BackupReport>,
    /// The latest comparison of the members' data; absent with one voter, and while no leader agent answers.
    #[serde(default)]
    pub comparison: Option<ComparisonReport>,
    /// Nodes whose data differs from the majority's.
    #[serde(default)]
    pub divergent: Vec<String>,
    /// Votes.
    pub quorum: QuorumReport,
    /// Whether the agents have no quorum. Read it through [`StatusReport::agents_lack_quorum`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub control_quorum_lost: bool,
    /// The agent that answers.
    pub agent: AgentReport,
    /// The agents of all hosts, in the order of the spec; empty for an embedded agent.
    pub hosts: Vec<HostReport>,
    /// Which agents are of which build, in a sentence; absent if all are of one.
    #[serde(default)]
    pub builds: Option<String>,
    /// One per node of the spec, in its order, then nodes that are only on record.
    pub members: Vec<MemberReport>,
    /// What keeps it from being converged, and what differs from the spec.
    pub notes: Vec<String>,
    /// What somebody should see to before it becomes an outage.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Members of this host whose cluster the agent has no record of, because its state was lost.
    #[serde(default)]
    pub unmanaged: Vec<String>,
    /// The operator's next step; absent if none is needed or known.
    #[serde(default)]
    pub advice: Option<Advice>,
    /// The newest journal lines, oldest first.
    pub journal: Vec<JournalReport>,
}

/// The note by which builds e3bad29 and 23db566 report and recognise that the agents have no quorum.
/// Do not reword it.
const LEGACY_NO_QUORUM_NOTE: &str = "the agents have no quorum: nodes run on and are restarted when \
    they crash, but nothing can be changed until a majority of the agents answers";

impl StatusReport {
    /// Like `control_quorum_lost`, but also understands the reports of older agents.
    fn agents_lack_quorum(&self) -> bool {
        self.control_quorum_lost || self.notes.iter().any(|note| note == LEGACY_NO_QUORUM_NOTE)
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

impl Advice {
    fn run(text: impl Into<String>, arguments: &str) -> Self {
        Self { text: text.into(), command: Some(format!("etcd-manager {arguments}")) }
    }

    fn manual(text: impl Into<String>) -> Self {
        Self { text: text.into(), command: None }
    }
}

/// How the last request ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRequest {
    /// `converge`, `stop`, `start` or `restart`.
    pub goal: String,
    /// `reached`, `failed`, `refused`, `held`, `deferred` or `postponed`.
    pub outcome: String,
    /// Why.
    pub reason: String,
    /// The node that failed with what was new, and runs with what it had before.
    #[serde(default)]
    pub rolled_back: Option<String>,
}

/// A node that is tried with something new.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialReport {
    /// The node.
    pub node: String,
    /// Since when, in milliseconds since 1970.
    pub since_ms: u64,
    /// Why it goes back to what it had before, once it has failed.
    pub failure: Option<String>,
}

/// A pause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseReport {
    /// Since when, in milliseconds since 1970.
    pub since_ms: u64,
    /// Why, in the operator's words; may be empty.
    pub reason: String,
    /// Both in a sentence.
    pub text: String,
}

/// What is known of the cluster's backups; all is absent before the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReport {
    /// The last one.
    pub id: Option<String>,
    /// The host that took it; empty where one agent has all nodes.
    pub host: Option<String>,
    /// When, in milliseconds since 1970.
    pub at_ms: Option<u64>,
    /// Revision of the key space in it.
    pub revision: Option<i64>,
    /// What it takes in a folder.
    pub bytes: Option<u64>,
    /// The last one that was verified.
    pub verified: Option<String>,
    /// When, in milliseconds since 1970.
    pub verified_ms: Option<u64>,
    /// All that was written before this time is in the folders of the host that answers, in milliseconds since 1970; absent if deltas
    /// are not wanted, or have a gap.
    #[serde(default)]
    pub recorded_ms: Option<u64>,
    /// The latest run of revisions that can be restored from the files on all hosts and stores that answer.
    #[serde(default)]
    pub restorable: Option<RestorableReport>,
    /// Each object store, as the agent that leads knows it.
    #[serde(default)]
    pub uploads: Vec<host::UploadReport>,
    /// What went wrong last, unless it went well since.
    pub failure: Option<String>,
}

/// Consecutive revisions that can be restored. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorableReport {
    /// Their epoch.
    pub epoch: u64,
    /// The first revision.
    pub first_revision: i64,
    /// When the backup with it was taken.
    pub first_ms: u64,
    /// The last revision.
    pub last_revision: i64,
    /// By when it was written.
    pub last_ms: u64,
}

/// Votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumReport {
    /// Voters.
    pub voters: u32,
    /// Of these healthy.
    pub healthy: u32,
    /// Further failures that the cluster survives; negative without a quorum.
    pub tolerance: i64,
}

/// The agent that answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentReport {
    /// Its pid.
    pub pid: u32,
    /// Its version.
    pub version: String,
    /// Its state dir.
    pub state_dir: String,
    /// Its host in the spec; empty for an embedded agent.
    pub host: String,
}

/// The agent of one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    /// The host as the spec names it.
    pub host: String,
    /// Where its agent is reached.
    pub address: String,
    /// Its control member id, hexadecimal; absent until it was admitted.
    pub agent: Option<String>,
    /// Its build.
    pub version: String,
    /// Highest version of control entries that it understands; 0 if it has not said.
    #[serde(default)]
    pub entry_version: u32,
    /// Among the agents: `leader`, `follower`, `learner`, or `none` before it was admitted.
    pub role: String,
    /// Whether it answers the agent that was asked.
    pub answers: bool,
    /// Why not.
    pub reason: Option<String>,
    /// How far its clock is ahead of that of the agent that was asked, in milliseconds, negative if behind; what is certain
    /// of it. Absent for that agent itself, and where it is not known.
    #[serde(default)]
    pub clock_ahead_ms: Option<i64>,
    /// What its agent shows to others; absent without TLS, and while it does not answer.
    #[serde(default)]
    pub certificate: Option<CertificateReport>,
}

/// A cluster that is no more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DestroyedReport {
    /// Its name.
    pub cluster: String,
    /// UUID of its lineage.
    pub uuid: String,
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// Whether it was not destroyed but released, and runs on without this manager.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub released: bool,
}

/// A line of the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalReport {
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
    /// The node; empty for the agent.
    pub node: String,
    /// What happened.
    pub text: String,
}
