//! What one host tells of its nodes, for the plan and for the status page.

use std::{collections::BTreeMap, path::PathBuf, time::SystemTime};

use plan::{Fact, Health, Member, NodeObservation, Process, Role};
use serde::{Deserialize, Serialize};
use supervise::{NodeState, Phase, found};

use crate::{
    certificates::{CertificateReport, first_certificate_to_expire},
    probe::{Probe, measures::Measures},
};

/// What one agent sees of the nodes of its host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostFacts {
    /// Path of its `etcd-manager`: the in-tree node lies beside it.
    pub manager: PathBuf,
    /// Lag is not counted yet: it takes all hosts.
    pub nodes: Vec<NodeObservation>,
    /// By a linearizable list through a node of this host.
    pub members: Fact<Vec<Member>>,
    /// Its nodes for the status page, with more.
    pub reports: Vec<MemberReport>,
    /// Whether the agent works with a backup, for which it may read all that a member has.
    #[serde(default)]
    pub takes_backup: bool,
    /// The object stores that the agent uploads to, or cannot use.
    #[serde(default)]
    pub uploads: Vec<UploadReport>,
    /// Warnings about the agent's delta recorder.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recorder_warnings: Vec<String>,
    /// Nodes that have lost their key space, and wait for another member's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_key_space: Vec<String>,
    /// By node, the cluster identity that an earlier manager left in its data directory. Filled only while no cluster is on record.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub identities: BTreeMap<String, Result<lineage::Identity, String>>,
    /// What is wrong with the agent itself.
    #[serde(default)]
    pub trouble: Vec<String>,
    /// The agent's own.
    #[serde(default)]
    pub certificate: Option<CertificateReport>,
    /// The comparison of the members' data; only the leader agent has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<ComparisonReport>,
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
    /// What needs an operator.
    pub warning: Option<String>,
}

/// What an object store has of the cluster's backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadReport {
    /// As the spec names it.
    pub url: String,
    /// The last backup there.
    pub backup: Option<String>,
    /// The last one there that is verified.
    pub verified: Option<String>,
    /// All that was written before this time is there, in milliseconds since 1970.
    pub uploaded_ms: Option<u64>,
    /// How far the backup is that is on its way.
    pub progress: Option<String>,
    /// What is in the way of uploads.
    pub failure: Option<String>,
    /// What somebody should see to, though uploads go on.
    pub warning: Option<String>,
    /// Whether the store denies deletion, so that pruning is left to its lifecycle rules.
    #[serde(default)]
    pub deletion_denied: bool,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberReport {
    /// Its name.
    pub name: String,
    /// Its member id, hexadecimal; absent until it was seen.
    pub id: Option<String>,
    /// Failure domain, if the spec names one.
    pub zone: Option<String>,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
    /// Where peers reach it.
    pub peer_urls: Vec<String>,
    /// `running`, `starting`, `stopping`, `stopped`, `backing-off`, `crash-loop`, `removed`,
    /// `held`, `foreign` or `unknown`.
    pub state: String,
    /// `healthy`, `unhealthy` or `unknown`, by a linearizable read through it.
    pub health: String,
    /// Why it is not healthy.
    pub reason: Option<String>,
    /// `leader`, `follower` or `learner`; absent while it does not answer.
    pub role: Option<String>,
    /// Its raft term.
    pub term: Option<u64>,
    /// Its commit index.
    pub index: Option<u64>,
    /// Its applied index.
    pub applied: Option<u64>,
    /// Entries that it is behind the furthest member.
    pub lag: Option<u64>,
    /// Revision of its store.
    pub revision: Option<i64>,
    /// Size of its backend, in bytes.
    pub db_bytes: Option<u64>,
    /// Of these in use.
    pub db_in_use_bytes: Option<u64>,
    /// The most that its database may take, in bytes, 0 without a limit; absent while that is not known.
    #[serde(default)]
    pub quota_bytes: Option<u64>,
    /// How long until its keys take that, in seconds, if they go on growing as in the last day.
    #[serde(default)]
    pub quota_full_s: Option<u64>,
    /// Revisions that it keeps, if nothing was compacted for a day.
    #[serde(default)]
    pub uncompacted: Option<u64>,
    /// Bytes free on the disk of its data.
    #[serde(default)]
    pub disk_free_bytes: Option<u64>,
    /// How long its log's disk takes to sync a write, in milliseconds: the mean of the newest.
    #[serde(default)]
    pub fsync_ms: Option<u64>,
    /// Its server version.
    pub version: Option<String>,
    /// Its alarms and complaints.
    pub errors: Vec<String>,
    /// Its process id.
    pub pid: Option<i32>,
    /// How long it has been running, in seconds.
    pub uptime_s: Option<u64>,
    /// Restarts after ends that nobody asked for, since it was last started on purpose.
    pub restarts: u64,
    /// How its last run ended.
    pub last_exit: Option<LastExit>,
    /// Of the certificates that it was started with, the one that expires first; absent without TLS.
    pub certificate: Option<CertificateReport>,
    /// Its data dir.
    pub data_dir: Option<String>,
    /// Its log file.
    pub log: Option<String>,
    /// Whether somebody else has started its process: how that ends will not be known, and the log is where it was told to write.
    #[serde(default)]
    pub adopted: bool,
}

/// Whether a member complains that the space quota of one is full: then none takes writes.
#[must_use]
pub fn tells_full_quota(complaints: &[String]) -> bool {
    complaints.iter().any(|complaint| complaint.contains("NOSPACE"))
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastExit {
    /// Cause, for programs: `stopped`, `killed`, `port-in-use`, …
    pub cause: String,
    /// In words.
    pub text: String,
    /// What a person may do.
    pub remedy: String,
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
}

/// A value's name as serde writes it.
pub fn serde_word<T: Serialize>(value: &T) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => word,
        _ => String::new(),
    }
}

/// What this agent knows of its nodes: by the same process and probe that the facts were made from.
pub(crate) fn reports_of(
    kept: &BTreeMap<String, (NodeState, Probe)>,
    seen: &[NodeObservation],
    now: SystemTime,
) -> Vec<MemberReport> {
    let report = |seen: &NodeObservation| {
        let (state, probe) = kept.get(&seen.name)?;
        let mut member = processed(&seen.name, state, seen);
        answered(&mut member, probe, seen);
        let run = state.phase.running();
        member.certificate = run.and_then(|run| first_certificate_to_expire(&run.launch, now));
        if let (Some(shown), Some(bad)) = (&mut member.certificate, &seen.bad_certificates) {
            shown.warning = Some(bad.clone());
        }
        Some(member)
    };
    seen.iter().filter_map(report).collect()
}

/// A node's health as the status has it, and why it is not healthy.
#[must_use]
pub fn health_words(seen: &NodeObservation) -> (String, Option<String>) {
    match &seen.health {
        Fact::Known(Health::Healthy) => ("healthy".to_owned(), None),
        Fact::Known(Health::Unhealthy(reason)) => ("unhealthy".to_owned(), Some(reason.clone())),
        Fact::Unknown(reason) => ("unknown".to_owned(), Some(reason.clone())),
    }
}

/// What the supervisor knows.
fn processed(name: &str, state: &NodeState, seen: &NodeObservation) -> MemberReport {
    let run = state.phase.running();
    let word = match (&state.phase, &seen.process) {
        (_, Fact::Known(Process::Starting(_))) => "starting",
        (_, Fact::Known(Process::Removed)) => "removed",
        (Phase::Running(_), _) => "running",
        (Phase::Stopping(_), _) => "stopping",
        (Phase::Stopped, _) => "stopped",
        (Phase::BackingOff { crash_loop: true, .. }, _) => "crash-loop",
        (Phase::BackingOff { .. }, _) => "backing-off",
        (Phase::Held, _) => "held",
        (Phase::Foreign { .. }, _) => "foreign",
        (Phase::Unknown { .. }, _) => "unknown",
    };
    let (health, reason) = health_words(seen);
    MemberReport {
        state: word.to_owned(),
        health,
        reason,
        pid: run.map(|run| run.process.pid),
        uptime_s: run.and_then(|run| run.process.uptime()).map(|uptime| uptime.as_secs()),
        restarts: state.restarts,
        disk_free_bytes: seen.storage.as_ref().and_then(|storage| storage.free_bytes),
        last_exit: state.last_end.as_ref().map(|end| LastExit {
            cause: serde_word(&end.cause),
            text: end.text.clone(),
            remedy: end.remedy.to_owned(),
            at_ms: end.at_ms,
        }),
        data_dir: run.map(|run| run.data_dir.display().to_string()),
        adopted: run.is_some_and(|run| !found::has_shim(run.process.pid)),
        log: run
            .and_then(|run| found::log_file(run.process.pid))
            .map(|file| file.display().to_string()),
        ..unknown_member(name)
    }
}

/// A node whose agent does not answer.
pub fn unknown_member(name: &str) -> MemberReport {
    MemberReport {
        name: name.to_owned(),
        id: None,
        zone: None,
        client_urls: Vec::new(),
        peer_urls: Vec::new(),
        state: "unknown".to_owned(),
        health: "unknown".to_owned(),
        reason: None,
        role: None,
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
        disk_free_bytes: None,
        fsync_ms: None,
        version: None,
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

/// What the member says about itself.
fn answered(member: &mut MemberReport, probe: &Probe, seen: &NodeObservation) {
    let Some(status) = seen.status.known() else { return };
    member.id = Some(status.member.to_string());
    member.role = Some(
        match status.role {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Learner => "learner",
        }
        .to_owned(),
    );
    member.term = Some(status.term.get());
    member.index = Some(status.index.get());
    member.applied = Some(status.applied.get());
    member.revision = Some(status.revision.get());
    member.db_bytes = Some(status.db_bytes);
    member.version = Some(status.version.clone());
    let Measures { fsync, quota, full_in, uncompacted } = probe.measures;
    member.fsync_ms = fsync.map(base::millis);
    (member.quota_bytes, member.uncompacted) = (quota, uncompacted);
    member.quota_full_s = full_in.map(|left| left.as_secs());
    if let Some(own) = probe.status.known() {
        member.db_in_use_bytes = Some(own.db_in_use_bytes);
        member.errors.clone_from(&own.errors);
    }
}
