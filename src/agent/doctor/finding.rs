//! The result of one check (docs/guides/repair/doctor.md), and the findings that `status` implies. Pure.

use std::fmt::Display;

use serde::{Deserialize, Serialize};
use spec::Diagnostic;

use crate::status::{
    StatusReport, client_certificates::ClientCertificateReport, problems::Problems,
    rebuild::RebuildReport,
};

/// A group of checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    Agents,
    Cluster,
    Ports,
    Clocks,
    Disks,
    Permissions,
    Certificates,
    Backups,
    Settings,
    /// A check that only a newer agent knows.
    #[serde(other)]
    Other,
}

/// The outcome of a check, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckStatus {
    Passed,
    NotChecked,
    Warning,
    Problem,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub check: Check,
    pub result: CheckStatus,
    /// The host concerned; empty for the whole cluster and for a single machine.
    pub host: String,
    pub text: String,
    /// The operator's next step; absent only if the check passed.
    pub remedy: Option<String>,
}

impl Finding {
    #[must_use]
    pub fn passed(check: Check, text: impl Into<String>) -> Self {
        Self {
            check,
            result: CheckStatus::Passed,
            host: String::new(),
            text: text.into(),
            remedy: None,
        }
    }

    #[must_use]
    pub fn not_checked(check: Check, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { result: CheckStatus::NotChecked, ..Self::problem(check, text, remedy) }
    }

    #[must_use]
    pub fn warning(check: Check, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { result: CheckStatus::Warning, ..Self::problem(check, text, remedy) }
    }

    #[must_use]
    pub fn problem(check: Check, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            result: CheckStatus::Problem,
            remedy: Some(remedy.into()),
            ..Self::passed(check, text)
        }
    }

    /// The same finding, about one host.
    #[must_use]
    pub fn on(self, host: &str) -> Self {
        Self { host: host.to_owned(), ..self }
    }

    /// One finding for each error or warning in a configuration file.
    #[must_use]
    pub fn of_diagnostics(
        file: &dyn Display,
        all: &[Diagnostic],
        result: CheckStatus,
    ) -> Vec<Self> {
        let finding = |it: &Diagnostic| {
            let line = if it.line > 0 { format!(":{}", it.line) } else { String::new() };
            let text = format!("{file}{line}: {} ({})", it.reason, it.code);
            Self { result, ..Self::problem(Check::Settings, text, &it.remedy) }
        };
        all.iter().map(finding).collect()
    }
}

/// The findings about the members and the backups. Unreachable agents are reported separately.
#[must_use]
pub fn cluster_findings(report: &StatusReport) -> Vec<Finding> {
    let advice = report.advice.as_ref().map(|advice| match &advice.command {
        Some(command) => format!("{}: `{command}`", advice.text),
        None => advice.text.clone(),
    });
    let advice = report.connection_remedy().or(advice);
    let next = |fallback: &str| advice.clone().unwrap_or_else(|| fallback.to_owned());
    if report.members.is_empty() || report.removed {
        let text = "the agent that answered manages no cluster";
        let finding = if advice.is_some() { Finding::problem } else { Finding::not_checked };
        return vec![finding(Check::Cluster, text, next("create it with `etcd-manager apply`"))];
    }
    let Problems { members, warnings, differences, .. } = Problems::of(report);
    let (healthy, voters) = (report.quorum.healthy, report.quorum.voters);
    let unknown = report.unknown_voters_remark();
    let mut summary = format!("{healthy} of {voters} voters are healthy{unknown}");
    if report.is_quorum_unknown() {
        summary += ", so the quorum is unknown";
    } else if report.quorum.tolerance < 0 {
        summary += ", so the cluster has no quorum";
    }
    if let Some(fault) = report.control_fault() {
        summary += &format!("; {fault}");
    }
    let is_well = healthy == voters && !report.agents_lack_quorum();
    let logs = "fix the cause; `etcd-manager logs NODE` and `etcd-manager events` have details";
    let mut findings = vec![if is_well {
        Finding::passed(Check::Cluster, summary)
    } else {
        Finding::problem(Check::Cluster, summary, next("fix the other findings of this report"))
    }];
    if let Some(fault) = report.control_fault() {
        let text = format!("{fault}, so nothing can be changed");
        findings.push(Finding::problem(Check::Agents, text, next("start the other agents")));
    }
    findings
        .extend(members.into_iter().map(|text| Finding::problem(Check::Cluster, text, next(logs))));
    let plan = next("run `etcd-manager plan` to see the remaining steps");
    findings.extend(differences.into_iter().map(|it| Finding::warning(Check::Cluster, it, &plan)));
    // Each host checks its own certificates.
    let warnings =
        warnings.into_iter().filter(|it| report.warnings.contains(it) || report.notes.contains(it));
    findings.extend(warnings.map(|warning| of_warning(report, &warning)));
    findings.extend(report.client_certificates.iter().map(of_client_certificate));
    if let Some(backup) = &report.backup {
        let create = "run `etcd-manager backup create`";
        findings.push(match &backup.id {
            Some(id) if backup.verified == backup.id => {
                let level = backup.verification_level.unwrap_or_default();
                let text = format!("the last backup is {id}, verified (level: {level})");
                Finding::passed(Check::Backups, text)
            }
            Some(id) => Finding::passed(Check::Backups, format!("the last backup is {id}")),
            None => Finding::warning(Check::Backups, "no backup has been taken yet", create),
        });
        if let Some(rebuild) = &backup.rebuild {
            // The summary may repeat a warning about the stored CA.
            findings
                .retain(|it| it.remedy != rebuild.remedy || !rebuild.summary.ends_with(&it.text));
            findings.push(of_rebuild(rebuild));
        }
    }
    findings
}

fn of_rebuild(rebuild: &RebuildReport) -> Finding {
    match &rebuild.remedy {
        Some(remedy) => Finding::warning(Check::Backups, &rebuild.summary, remedy),
        None => Finding::passed(Check::Backups, &rebuild.summary),
    }
}

fn of_client_certificate(certificate: &ClientCertificateReport) -> Finding {
    let owner = certificate.owner();
    let Some(warning) = &certificate.warning else {
        let text = format!("{owner}: its certificate is valid until {}", certificate.expires);
        return Finding::passed(Check::Certificates, text);
    };
    let (text, remedy) = warning.split_once(". ").unwrap_or((warning, "renew it"));
    Finding::warning(Check::Certificates, format!("{owner}: {text}"), remedy)
}

/// Most warnings of `status` state their remedy in their last sentences.
fn of_warning(report: &StatusReport, warning: &str) -> Finding {
    let failure = report.backup.as_ref().and_then(|backup| backup.failure.as_deref());
    let (text, remedy) = warning.split_once(". ").map_or((warning, None), |(a, b)| (a, Some(b)));
    if ["backup", "upload", "object store", "delta"].iter().any(|word| text.contains(word)) {
        let remedy = remedy.unwrap_or("fix the cause, then run `etcd-manager backup create`");
        let finding = if failure == Some(warning) { Finding::problem } else { Finding::warning };
        return finding(Check::Backups, text, remedy);
    }
    let remedy = remedy.unwrap_or("see docs/guides/repair/troubleshooting.md");
    Finding::warning(Check::Cluster, text, remedy)
}
