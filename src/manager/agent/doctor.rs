//! The checks of `doctor` that run on one host, and the files that `support-bundle` collects there.
//! An agent runs them for its own host; the command line runs them if this host has no agent. They
//! need no quorum, and leave no file behind.

mod collect;
mod credentials;
mod disks;
mod finding;
mod hashes;
pub mod metrics;
mod names;
mod other_etcd;
mod permissions;
mod ports;
pub mod rules;
pub(crate) mod serve;
mod traffic;

use std::{path::PathBuf, sync::Arc, time::Duration};

use base::Clock;
use disk::Disk;
use serde::{Deserialize, Serialize};
use spec::{
    ClusterSpec, NodeSpec,
    agent_file::{self, AgentFile},
};

pub use self::{
    collect::{CollectedFile, FileKind, HostFiles, collect},
    finding::{Check, CheckStatus, Finding, cluster_findings},
    ports::{Connection, Endpoint, Probe},
};
use crate::enrol::Pending;

/// The next step for a host that has joined with a token.
pub const ENROL: &str = "run `etcd-manager apply` on the workstation. It enrols the host, or \
    reports that the host needs a new token";

/// The time limit of a group of checks. A hung mount must not hide the other results.
const CHECK_MAX: Duration = Duration::from_secs(15);

/// The host to examine.
#[derive(Debug, Clone)]
pub struct Subject {
    /// Its name in the spec; empty for a single machine, which runs every node.
    pub host: String,
    pub spec: Option<Arc<ClusterSpec>>,
    pub agent_file: Option<AgentFile>,
    pub state_dir: Option<PathBuf>,
    /// Whether this process is the host's agent. Any other process may have different permissions.
    pub is_agent: bool,
    /// The path of `etcd-manager`.
    pub manager: PathBuf,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    pub variables: bucket::Variables,
}

impl Subject {
    /// Whether this host has joined with a token, and waits for its certificates.
    #[must_use]
    pub fn awaits_enrolment(&self) -> bool {
        let has_token = |dir: &PathBuf| Pending::of(dir).exists(&*self.disk).unwrap_or(false);
        self.state_dir.as_ref().is_some_and(has_token)
    }

    /// This host's nodes.
    fn nodes(&self) -> impl Iterator<Item = &NodeSpec> {
        let all = self.spec.iter().flat_map(|spec| &spec.nodes);
        all.filter(|node| self.host.is_empty() || node.host == self.host)
    }

    /// The backup directories.
    fn backup_dirs(&self) -> impl Iterator<Item = &PathBuf> {
        let backup = self.spec.iter().flat_map(|spec| &spec.backup);
        backup.flat_map(|backup| backup.to.iter().chain(&backup.scratch))
    }

    /// Checks that `[allow]` in `agent.toml` permits every path that the checks would inspect.
    fn is_allowed(&self) -> Result<(), String> {
        let (Some(file), Some(spec)) = (&self.agent_file, &self.spec) else { return Ok(()) };
        self.nodes().try_for_each(|node| file.allow.permits(spec, node))?;
        self.backup_dirs().try_for_each(|dir| file.allow.permits_backup(dir, &self.host))?;
        let secrets = permissions::agent_secrets(spec);
        secrets.iter().try_for_each(|path| file.allow.permits_read(path, &self.host))
    }
}

/// The results for one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDiagnosis {
    pub findings: Vec<Finding>,
    /// Possible causes, from the metrics of its nodes.
    #[serde(default)]
    pub notes: Vec<host::problem::Problem>,
    /// One connection attempt for each port of the cluster.
    pub probes: Vec<Probe>,
    /// When the checks started and ended, in milliseconds since 1970 on the host's clock.
    pub received_ms: u64,
    pub answered_ms: u64,
}

/// Runs all checks of one host.
pub async fn examine(mut subject: Subject) -> HostDiagnosis {
    let received_ms = base::unix_ms(subject.clock.wall());
    let endpoints = subject.spec.as_ref().map(|spec| ports::endpoints(spec, &subject.host));
    let unchecked = Arc::new(subject.clone());
    let (mut findings, refusals) = tokio::join!(
        bounded(&unchecked, Check::Settings, agent_settings),
        bounded(&unchecked, Check::Settings, refused_paths),
    );
    if !refusals.is_empty() {
        findings.extend(refusals);
        let skipped = [Check::Disks, Check::Permissions, Check::Certificates, Check::Backups];
        findings.extend(skipped.map(|check| {
            let reason = "the spec's paths did not pass the check against agent.toml";
            Finding::not_checked(check, reason, "fix the problem that is listed under `settings`")
        }));
        subject.spec = None;
    }
    let subject = Arc::new(subject);
    let endpoints = endpoints.unwrap_or_default();
    let (probes, traffic, names, disks, permissions, certificates, backups, passwords) = tokio::join!(
        ports::probe(endpoints.clone()),
        Box::pin(traffic::check(&subject, &endpoints)),
        names::check(&endpoints),
        bounded(&subject, Check::Disks, disks::check),
        bounded(&subject, Check::Permissions, permissions::check),
        bounded(&subject, Check::Certificates, credentials::certificates),
        bounded(&subject, Check::Backups, credentials::backups),
        bounded(&subject, Check::Settings, credentials::passwords),
    );
    findings.extend(bounded(&subject, Check::Settings, other_etcd::check).await);
    findings.extend(
        [traffic, disks, permissions, certificates, backups, passwords]
            .into_iter()
            .flatten()
            .chain(names),
    );
    for finding in &mut findings {
        finding.host.clone_from(&subject.host);
    }
    let answered_ms = base::unix_ms(subject.clock.wall());
    HostDiagnosis { findings, notes: Vec::new(), probes, received_ms, answered_ms }
}

/// Resolves every path, which blocks on a hung mount.
fn refused_paths(subject: &Subject) -> Vec<Finding> {
    let remedy = "change the spec, or `[allow]` in this host's agent.toml";
    Vec::from_iter(
        subject.is_allowed().err().map(|it| Finding::problem(Check::Settings, it, remedy)),
    )
}

async fn bounded(
    subject: &Arc<Subject>,
    check: Check,
    run: fn(&Subject) -> Vec<Finding>,
) -> Vec<Finding> {
    let subject = subject.clone();
    let task = tokio::task::spawn_blocking(move || run(&subject));
    let finding = match tokio::time::timeout(CHECK_MAX, task).await {
        Ok(Ok(findings)) => return findings,
        Ok(Err(error)) => Finding::not_checked(check, error.to_string(), "report this as a bug"),
        Err(_elapsed) => Finding::problem(
            check,
            format!("the check did not finish within {CHECK_MAX:?}"),
            "look for a hung mount or a failing disk in the kernel log",
        ),
    };
    vec![finding]
}

/// Checks that `agent.toml` is valid, and is the file that the agent runs with.
fn agent_settings(subject: &Subject) -> Vec<Finding> {
    let Some(running) = &subject.agent_file else { return Vec::new() };
    let path = running.source().display();
    let (file, warnings) = match agent_file::load(running.source()) {
        Ok(loaded) => loaded,
        Err(errors) => {
            return Finding::of_diagnostics(&path, &errors.diagnostics, CheckStatus::Problem);
        }
    };
    let mut findings = Finding::of_diagnostics(&path, &warnings, CheckStatus::Warning);
    if file != *running {
        let text =
            format!("{path} has changed since the agent started, so the edits have no effect");
        findings.push(Finding::warning(
            Check::Settings,
            text,
            "restart the agent; its nodes keep running",
        ));
    }
    findings
}
