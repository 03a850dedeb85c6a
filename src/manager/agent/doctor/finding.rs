//! The result of one check (docs/operations/doctor.md), and the findings that `status` implies. Pure.

use std::fmt::Display;

use host::problem::{AdvisedCommand, Area, Problem, ProblemCode, Severity};
use serde::{Deserialize, Serialize};
use spec::Diagnostic;

use crate::status::{
    StatusReport, client_certificates::ClientCertificateReport, rebuild::RebuildReport,
};

/// A group of checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    Agents,
    Log,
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
    let (healthy, voters) = (report.quorum.healthy, report.quorum.voters);
    let unknown = report.unknown_voters_remark();
    let mut summary = format!("{healthy} of {voters} voters are healthy{unknown}");
    if report.is_quorum_unknown() {
        summary += ", so the quorum is unknown";
    } else if report.quorum.tolerance < 0 {
        summary += ", so the cluster has no quorum";
    }
    let is_well = healthy == voters && !report.control_quorum_lost;
    let mut findings = vec![if is_well {
        Finding::passed(Check::Cluster, summary)
    } else {
        Finding::problem(Check::Cluster, summary, next("fix the other findings of this report"))
    }];
    if let Some(fault) = report.control_fault() {
        let text = format!("{fault}, so nothing can be changed");
        findings.push(Finding::problem(Check::Agents, text, next("start the other agents")));
    }
    if let Some(hosts) = crate::status::reachability::outdated_hosts(report) {
        let text =
            format!("the last agent on {hosts} was older than 1.3, and such agents are refused");
        let remedy = "upgrade etcd-manager there, and restart the agent";
        findings.push(Finding::problem(Check::Agents, text, remedy));
    }
    let mut problems = report.shown_problems();
    let stock = report.members.iter().filter(|it| it.program.is_some() && !it.is_etcd_node());
    problems.extend(super::rules::of_versions(stock));
    findings.extend(problems.into_iter().filter_map(|it| of_problem(it, advice.as_deref())));
    findings.extend(report.client_certificates.iter().filter_map(of_valid_certificate));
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

fn of_valid_certificate(certificate: &ClientCertificateReport) -> Option<Finding> {
    let text =
        format!("{}: its certificate is valid until {}", certificate.owner(), certificate.expires);
    certificate.warning.is_none().then(|| Finding::passed(Check::Certificates, text))
}

/// `None` for the problems that `doctor` finds by its own checks. `next` is the cluster's next step.
fn of_problem(problem: Problem, next: Option<&str>) -> Option<Finding> {
    let check = match problem.code.area() {
        _ if problem.code == ProblemCode::CertificateWarning => return None,
        Area::Quorum | Area::Agents => return None,
        Area::Members | Area::Cluster => Check::Cluster,
        Area::Network => Check::Ports,
        Area::Clocks => Check::Clocks,
        Area::Disks => Check::Disks,
        Area::Certificates => Check::Certificates,
        Area::Backups => Check::Backups,
    };
    let (next, fallback) = if problem.code == ProblemCode::MemberUnhealthy {
        (
            next,
            "fix the cause; `etcd-manager logs NODE` and `etcd-manager events` have details"
                .to_owned(),
        )
    } else if problem.severity == Severity::Note {
        (next, "run `etcd-manager plan` to see the remaining steps".to_owned())
    } else {
        (None, format!("see `etcd-manager explain {}`", problem.code))
    };
    let own = problem.remedy.as_ref().filter(|it| it.command != Some(AdvisedCommand::Doctor));
    let remedy =
        next.map(str::to_owned).or_else(|| own.map(ToString::to_string)).unwrap_or(fallback);
    let has_failed = problem.is_failure() || problem.code == ProblemCode::BackupFailed;
    let finding = if has_failed { Finding::problem } else { Finding::warning };
    Some(finding(check, problem.text, remedy))
}
