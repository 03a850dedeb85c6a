//! The report that a host sends about its nodes, for planning and for `status`.

use std::{collections::BTreeMap, path::PathBuf, time::SystemTime};

use plan::{DataFormat, Fact, Health, Member, NodeObservation, Process, Role};
use serde::{Deserialize, Serialize};
use supervise::{Cause, NodeState, Phase, discover, process::ProcessId};

use crate::{
    certificates::{CertificateReport, first_certificate_to_expire},
    observe::{
        scope::ObservationTarget,
        states::{MemberHealth, MemberState, RaftRole},
        vitals::Vitals,
    },
    probe::{Probe, measures::Measures},
    problem::{Problem, ProblemCode},
};

/// The value of [`MemberReport::program`] for `etcd-node`.
const ETCD_NODE: &str = "etcd-node";

/// One agent's observation of its host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostFacts {
    /// Path of its `etcd-manager`. The bundled `etcd-node` is in the same directory.
    pub manager: PathBuf,
    /// Lag is not filled in yet, because that needs all hosts.
    pub nodes: Vec<NodeObservation>,
    /// A linearizable member list, fetched through a node of this host.
    pub members: Fact<Vec<Member>>,
    /// Details of the same nodes, for `status`.
    pub reports: Vec<MemberReport>,
    /// Their recent history and links, by node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub vitals: BTreeMap<String, Vitals>,
    /// Whether the agent is working on a backup, which may read a member's whole database.
    #[serde(default)]
    pub takes_backup: bool,
    /// The backup that this work only copies from another host, without reading any member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_backup: Option<String>,
    /// Whether the agent's control state has no cluster, for example because the state was lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_cluster: bool,
    /// The object stores that the agent uploads to, or cannot use.
    #[serde(default)]
    pub uploads: Vec<UploadReport>,
    /// The state of the rebuild kit, by backup destination.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kits: BTreeMap<String, KitReport>,
    /// The epoch and the last revision that the agent has stored in deltas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded: Option<(u64, i64)>,
    /// That revision includes all writes before this time. Absent during a gap, and in release 1.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded_ms: Option<u64>,
    /// Warnings about the agent's delta recorder.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recorder_warnings: Vec<String>,
    /// Why the key file of `[backup]` cannot be used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_key_error: Option<String>,
    /// Nodes that have lost their key space, and wait for another member's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_key_space: Vec<String>,
    /// By node, the cluster identity that an earlier manager left in its data directory. Filled only while no cluster is on record.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub identities: BTreeMap<String, Result<lineage::Identity, String>>,
    /// Warnings about the host or the agent itself.
    #[serde(default)]
    #[serde(rename = "trouble")]
    pub warnings: Vec<String>,
    /// The same warnings with their codes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
    /// The agent's background tasks that have missed their deadlines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stalled_tasks: Vec<String>,
    /// The agent's own certificate.
    #[serde(default)]
    pub certificate: Option<CertificateReport>,
    /// A warning if the host's issuer needs to be replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer_warning: Option<String>,
    #[serde(default)]
    pub credentials: plan::HostCredentials,
    /// The comparison of the members' data; only the leader agent has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<ComparisonReport>,
}

impl HostFacts {
    #[must_use]
    pub fn warnings_as_problems(&self) -> Vec<Problem> {
        self.warnings.iter().map(|it| Problem::of_own_host(ProblemCode::HostWarning, it)).collect()
    }
}

/// The leader agent's latest comparison of the members' data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonReport {
    /// When all voters were last compared, in milliseconds since 1970.
    pub compared_ms: Option<u64>,
    /// The revision of the latest attempt.
    pub revision: Option<i64>,
    /// Each voter's answer in that attempt, as `NODE: ANSWER`.
    pub answers: Vec<String>,
    /// Whether members disagree and no divergent member is on record.
    pub disputed: bool,
    /// A problem that needs an operator.
    pub warning: Option<String>,
}

/// The state of the cluster's backups in one object store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadReport {
    /// The URL as written in the spec.
    pub url: String,
    /// The latest backup in the store.
    pub backup: Option<String>,
    /// The latest verified backup in the store.
    pub verified: Option<String>,
    /// All writes before this time are in the store. Milliseconds since 1970.
    pub uploaded_ms: Option<u64>,
    /// Progress of the current upload.
    pub progress: Option<String>,
    /// The error that blocks uploads.
    pub failure: Option<String>,
    /// Why the uploader's host lacks the latest backup or delta, so that it cannot upload it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_failure: Option<String>,
    /// A problem that needs attention but does not block uploads.
    pub warning: Option<String>,
    /// Whether the store denies deletion, so that pruning is left to its lifecycle rules.
    #[serde(default)]
    pub deletion_denied: bool,
}

/// The result of an agent's last check of the rebuild kit in one destination.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KitReport {
    /// The path or URL of the cluster's directory.
    pub location: String,
    /// Identifies the control state that the kit was found to match.
    pub stamp: Option<String>,
    /// When the kit was read, in milliseconds since 1970.
    pub checked_ms: u64,
    /// Whether it is a directory on the host's root or data file system.
    pub is_on_host: bool,
    pub failure: Option<String>,
    /// The stock etcd of the host's nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub binaries: Vec<BinaryReport>,
}

/// Whether a destination has a copy of a host's stock etcd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinaryReport {
    /// From the host's own file. Its `sha256` is empty if that cannot be read.
    pub digest: BinaryDigest,
    pub is_stored: bool,
    pub failure: Option<String>,
}

/// Identifies the file that hosts of one architecture have for a `binary` of the spec.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BinaryDigest {
    pub path: PathBuf,
    /// As `uname -m` names it.
    pub architecture: String,
    /// In hexadecimal.
    pub sha256: String,
}

/// The status of one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberReport {
    pub name: String,
    /// Member id in hexadecimal; absent until the member has been seen.
    pub id: Option<String>,
    /// The host that runs the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Failure domain, if the spec names one.
    pub zone: Option<String>,
    pub client_urls: Vec<String>,
    pub peer_urls: Vec<String>,
    pub state: MemberState,
    pub health: MemberHealth,
    /// Why the node is not healthy.
    pub reason: Option<String>,
    /// Absent while it does not answer.
    pub role: Option<RaftRole>,
    /// Whether it is a learner or no member at all. Unlike `role`, this needs no answer from it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub non_voting: bool,
    /// Raft term.
    pub term: Option<u64>,
    /// Commit index.
    pub index: Option<u64>,
    /// Applied index.
    pub applied: Option<u64>,
    /// Number of entries by which it trails the most advanced member.
    pub lag: Option<u64>,
    /// Revision of the key space.
    pub revision: Option<i64>,
    /// Size of the database file.
    pub db_bytes: Option<u64>,
    /// Database bytes in use, excluding free pages.
    pub db_in_use_bytes: Option<u64>,
    /// The database quota; 0 if unlimited, absent if unknown.
    #[serde(default)]
    pub quota_bytes: Option<u64>,
    /// Seconds until the quota is reached at the last day's rate of growth.
    #[serde(default)]
    pub quota_full_s: Option<u64>,
    /// Number of retained revisions, if there has been no compaction for a day.
    #[serde(default)]
    pub uncompacted: Option<u64>,
    /// Revision of the last compaction, from the node's metrics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compact_revision: Option<u64>,
    /// Free space on the data directory's disk.
    #[serde(default)]
    pub disk_free_bytes: Option<u64>,
    /// Mean duration of the recent WAL syncs.
    #[serde(default)]
    pub fsync_ms: Option<u64>,
    /// etcd server version.
    pub version: Option<String>,
    /// `etcd-node`, or `etcd` for stock etcd; absent while it does not answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// Alarms and errors from the member's status response.
    pub errors: Vec<String>,
    pub pid: Option<i32>,
    pub uptime_s: Option<u64>,
    /// Automatic restarts since the last requested start.
    pub restarts: u64,
    pub last_exit: Option<LastExit>,
    /// The node's certificate that expires first; absent without TLS.
    pub certificate: Option<CertificateReport>,
    pub data_dir: Option<String>,
    /// The file that the process writes to directly, if any. Absent under a shim.
    pub log: Option<String>,
    /// Whether the process was started outside the manager. Its exit status is then unavailable,
    /// and it keeps its original log file.
    #[serde(default)]
    pub adopted: bool,
}

impl MemberReport {
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.health == MemberHealth::Healthy
    }

    /// Whether it answers as the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.role == Some(RaftRole::Leader)
    }

    /// Whether it answers as a learner.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.role == Some(RaftRole::Learner)
    }

    #[must_use]
    pub fn is_etcd_node(&self) -> bool {
        self.program.as_deref() == Some(ETCD_NODE)
    }
}

/// Whether a member's errors include etcd's NOSPACE alarm, which blocks writes on all members.
#[must_use]
pub fn reports_full_quota(warnings: &[String]) -> bool {
    warnings.iter().any(|warning| warning.contains("NOSPACE"))
}

/// A node's most recent exit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastExit {
    /// Machine-readable cause: `stopped`, `killed`, `port-in-use`, …
    pub cause: String,
    pub text: String,
    /// Advice for the operator.
    pub remedy: String,
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
}

impl LastExit {
    #[must_use]
    pub fn is(&self, cause: Cause) -> bool {
        self.cause == serde_name(&cause)
    }
}

/// The serialized name of a unit enum variant; empty for other values.
pub fn serde_name<T: Serialize>(value: &T) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => word,
        _ => String::new(),
    }
}

/// Builds the status reports from the same snapshots of state that the observations came from.
pub(crate) fn reports_of(
    kept: &BTreeMap<String, (NodeState, Probe)>,
    observed: &[NodeObservation],
    is_leaving: impl Fn(&str) -> bool,
    target: ObservationTarget,
    now: SystemTime,
) -> Vec<MemberReport> {
    let report = |observed: &NodeObservation| {
        let (state, probe) = kept.get(&observed.name)?;
        let mut member = processed(&observed.name, state, observed);
        answered(&mut member, probe, observed);
        let run = state.phase.running().filter(|_| target != ObservationTarget::Routine);
        member.certificate = run.and_then(|run| first_certificate_to_expire(&run.launch, now));
        // For a node that is moving, the spec names files that exist only on its new host.
        let bad = observed.bad_certificates.as_ref().filter(|_| !is_leaving(&observed.name));
        if let (Some(shown), Some(bad)) = (&mut member.certificate, bad) {
            shown.warning = Some(bad.clone());
        }
        Some(member)
    };
    observed.iter().filter_map(report).collect()
}

/// R21: a spec may have been applied over members that were never adopted. They are not probed, and
/// may be serving.
pub(crate) fn note_unmanaged(facts: &mut HostFacts, spec: &spec::ClusterSpec) {
    for report in facts.reports.iter_mut().filter(|it| it.pid.is_none()) {
        let dir = spec.node(&report.name).map(|node| node.data_dir.as_path());
        let owner = dir.and_then(supervise::process::data_dir_owner);
        let observed = facts.nodes.iter_mut().find(|it| it.name == report.name);
        if let Some((owner, observed)) = owner.zip(observed) {
            observed.health = Fact::Unknown(format!("{owner} runs it without the manager"));
            (report.health, report.reason) = describe_health(observed);
            report.state = MemberState::Foreign;
        }
    }
}

/// A node's `health` value for the status, and the reason if it is not healthy.
#[must_use]
pub fn describe_health(observed: &NodeObservation) -> (MemberHealth, Option<String>) {
    match &observed.health {
        Fact::Known(Health::Healthy) => (MemberHealth::Healthy, None),
        Fact::Known(Health::Unhealthy(reason)) => (MemberHealth::Unhealthy, Some(reason.clone())),
        Fact::Unknown(reason) => (MemberHealth::Unknown, Some(reason.clone())),
    }
}

/// An exited process has no output and so no shim, but that does not make it an adopted one.
fn runs_without_shim(process: &ProcessId) -> bool {
    !discover::has_shim(process.pid) && process.is_alive().unwrap_or(true)
}

/// Fills in the fields that the supervisor knows.
fn processed(name: &str, state: &NodeState, observed: &NodeObservation) -> MemberReport {
    let run = state.phase.running();
    let process_state = match (&state.phase, &observed.process) {
        (_, Fact::Known(Process::Starting(_))) => MemberState::Starting,
        (_, Fact::Known(Process::Removed)) => MemberState::Removed,
        (Phase::Running(_), _) => MemberState::Running,
        (Phase::Stopping(_), _) => MemberState::Stopping,
        (Phase::Stopped, _) => MemberState::Stopped,
        (Phase::BackingOff { crash_loop: true, .. }, _) => MemberState::CrashLoop,
        (Phase::BackingOff { .. }, _) => MemberState::BackingOff,
        (Phase::Held, _) => MemberState::Held,
        (Phase::Foreign { .. }, _) => MemberState::Foreign,
        (Phase::Unknown { .. }, _) => MemberState::Unknown,
    };
    let (health, reason) = describe_health(observed);
    MemberReport {
        state: process_state,
        health,
        reason,
        pid: run.map(|run| run.process.pid),
        uptime_s: run.and_then(|run| run.process.uptime()).map(|uptime| uptime.as_secs()),
        restarts: state.restarts,
        disk_free_bytes: observed.storage.as_ref().and_then(|storage| storage.free_bytes),
        last_exit: state.last_end.as_ref().map(|end| LastExit {
            cause: serde_name(&end.cause),
            text: end.text.clone(),
            remedy: end.remedy.to_owned(),
            at_ms: end.at_ms,
        }),
        data_dir: run.map(|run| run.data_dir.display().to_string()),
        adopted: run.is_some_and(|run| runs_without_shim(&run.process)),
        log: run
            .and_then(|run| discover::log_file(run.process.pid))
            .map(|file| file.display().to_string()),
        ..unknown_member(name)
    }
}

/// The report for a node whose agent is unreachable.
pub fn unknown_member(name: &str) -> MemberReport {
    MemberReport {
        name: name.to_owned(),
        id: None,
        host: None,
        zone: None,
        client_urls: Vec::new(),
        peer_urls: Vec::new(),
        state: MemberState::Unknown,
        health: MemberHealth::Unknown,
        reason: None,
        role: None,
        non_voting: false,
        term: None,
        index: None,
        applied: None,
        lag: None,
        revision: None,
        db_bytes: None,
        db_in_use_bytes: None,
        quota_bytes: None,
        quota_full_s: None,
        uncompacted: None,
        compact_revision: None,
        disk_free_bytes: None,
        fsync_ms: None,
        version: None,
        program: None,
        errors: Vec::new(),
        pid: None,
        uptime_s: None,
        restarts: 0,
        last_exit: None,
        certificate: None,
        data_dir: None,
        log: None,
        adopted: false,
    }
}

/// Fills in the fields that the member itself reports.
fn answered(member: &mut MemberReport, probe: &Probe, observed: &NodeObservation) {
    let Some(status) = observed.status.known() else { return };
    member.id = Some(status.member.to_string());
    member.role = Some(match status.role {
        Role::Leader => RaftRole::Leader,
        Role::Follower => RaftRole::Follower,
        Role::Learner => RaftRole::Learner,
    });
    member.term = Some(status.term.get());
    member.index = Some(status.index.get());
    member.applied = Some(status.applied.get());
    member.revision = Some(status.revision.get());
    member.db_bytes = Some(status.db_bytes);
    member.version = Some(status.version.clone());
    member.program = observed.compatibility.as_ref().and_then(|it| it.format).map(|format| {
        match format {
            DataFormat::EtcdNode => ETCD_NODE,
            DataFormat::Stock => "etcd",
        }
        .to_owned()
    });
    let Measures { fsync, quota, full_in, uncompacted, compacted } = probe.measures;
    member.compact_revision = compacted;
    member.fsync_ms = fsync.map(base::millis);
    (member.quota_bytes, member.uncompacted) = (quota, uncompacted);
    member.quota_full_s = full_in.map(|left| left.as_secs());
    if let Some(own) = probe.status.known() {
        member.db_in_use_bytes = Some(own.db_in_use_bytes);
        member.errors.clone_from(&own.errors);
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs a process that has no shim")]
    fn an_exited_process_is_not_reported_as_adopted() {
        let mut child =
            Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let process = ProcessId::of(child.id().try_into().unwrap()).unwrap();
        assert!(runs_without_shim(&process));
        // `wait` closes the input of `cat`.
        child.wait().unwrap();
        assert!(!runs_without_shim(&process));
    }
}
