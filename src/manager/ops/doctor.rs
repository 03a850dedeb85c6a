//! Runs the checks on every host, and compares the hosts' results.

pub(crate) mod clients;
mod clocks;
pub(crate) mod exposure;
mod git;
mod ports;
mod print;
mod round_trip;
mod settings;
pub mod survey;

use agent::doctor::{Check, CheckStatus, ENROL, Finding, HostDiagnosis, cluster_findings, rules};
use control::DrainPhase;
use futures::future::join_all;
use host::problem::{Problem, ProblemCode, Subject};
use serde::Serialize;

pub use self::print::text;
use self::survey::{HostResponse, Survey};
use crate::invocation::Invocation;

/// The checks that need the host's agent, or this command running on the host.
pub(crate) const ON_HOST: [Check; 6] = [
    Check::Ports,
    Check::Clocks,
    Check::Disks,
    Check::Permissions,
    Check::Certificates,
    Check::Backups,
];

/// The output of `doctor`.
#[derive(Debug, Serialize)]
pub struct Diagnosis {
    /// Changes only when a field is removed or changes its meaning.
    schema: u32,
    cluster: Option<String>,
    /// The hosts to check; empty for a single machine.
    hosts: Vec<String>,
    /// The worst result of any finding.
    pub result: CheckStatus,
    findings: Vec<Finding>,
    /// Possible causes. They do not affect `result`.
    notes: Vec<Problem>,
    /// With `--endpoints`: the problems behind the findings, as in `status`.
    #[serde(skip_serializing_if = "Option::is_none")]
    problems: Option<Vec<Problem>>,
    /// On a host without an agent: the sources of the findings.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) read: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) log: Option<LogCause>,
}

/// What was recognised in a log.
#[derive(Debug, Serialize)]
pub(crate) struct LogCause {
    pub(crate) cause: supervise::Symptom,
    pub(crate) line: u64,
}

fn add_new<T: PartialEq>(list: &mut Vec<T>, items: impl IntoIterator<Item = T>) {
    for item in items {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

impl Diagnosis {
    pub(crate) fn of_unmanaged(
        mut findings: Vec<Finding>,
        problems: Vec<Problem>,
        notes: Vec<Problem>,
    ) -> Self {
        findings.sort_by_key(|finding| (finding.check, std::cmp::Reverse(finding.result)));
        let result = findings.iter().map(|it| it.result).max().unwrap_or(CheckStatus::NotChecked);
        Self {
            schema: 1,
            cluster: None,
            hosts: Vec::new(),
            result,
            findings,
            notes,
            problems: Some(problems),
            read: Vec::new(),
            log: None,
        }
    }

    /// Several members on one host can lead to the same finding.
    pub(crate) fn add(&mut self, finding: Finding) {
        add_new(&mut self.findings, [finding]);
        self.findings.sort_by_key(|finding| (finding.check, std::cmp::Reverse(finding.result)));
        self.result = self.findings.iter().map(|it| it.result).max().unwrap_or(self.result);
    }

    pub(crate) fn note(&mut self, note: Problem) {
        self.notes.push(note);
    }

    pub(crate) fn merge(&mut self, other: Self) {
        other.findings.into_iter().for_each(|it| self.add(it));
        add_new(&mut self.notes, other.notes);
        add_new(self.problems.get_or_insert_default(), other.problems.into_iter().flatten());
        self.log = self.log.take().or(other.log);
    }

    /// Replaces the text and the remedy of each finding.
    pub fn rewrite(&mut self, change: impl Fn(&str) -> String) {
        for finding in &mut self.findings {
            finding.text = change(&finding.text);
            finding.remedy = finding.remedy.as_deref().map(&change);
        }
    }
}

pub async fn diagnose(survey: &Survey<'_>) -> Diagnosis {
    let mut answers = join_all(survey.hosts.iter().map(|host| survey.examine(host))).await;
    ignore_hung_ports(survey, &mut answers);
    let mut findings = settings::check(survey);
    if let Some(Ok(file)) = &survey.file {
        findings.extend(Box::pin(git::check(&file.spec)).await);
    }
    let mut examined: Vec<(&str, &HostDiagnosis)> = Vec::new();
    let mut readings = Vec::new();
    for (host, answer) in survey.hosts.iter().zip(&answers) {
        if is_lost(survey, host) {
            let remedy =
                "keep it off until it is wiped. `etcd-manager status` shows how to move its node";
            findings.push(
                Finding::problem(Check::Agents, "the host was declared lost", remedy).on(host),
            );
            continue;
        }
        findings.push(agent_finding(survey, host, answer).on(host));
        let Some(found) = &answer.content else {
            let remedy = match &answer.fault {
                Some(fault) if fault.remedy == ENROL => ENROL,
                _ => "fix the agent, or run `etcd-manager doctor --local` on that host",
            };
            let skipped = ON_HOST.map(|check| {
                Finding::not_checked(check, "its agent ran no checks", remedy).on(host)
            });
            findings.extend(skipped);
            continue;
        };
        findings.extend(found.findings.iter().cloned());
        examined.push((host, found));
        readings.push(clocks::Reading::of(host, answer.started_ms, answer.ended_ms, found));
    }
    let drain = survey.status.as_ref().ok().and_then(|status| status.drain.as_ref());
    let drain = drain.filter(|it| matches!(it.phase, DrainPhase::Draining | DrainPhase::Drained));
    let drained = drain.map_or_default(|it| it.nodes.as_slice());
    let of_ports = ports::evaluate(&examined, survey.is_applied, drained).into_iter();
    findings.extend(of_ports.filter(|it| !is_lost(survey, &it.host)));
    findings.extend(clocks::evaluate(&readings, survey.host_count()));
    findings.extend(survey.spec().and_then(|spec| round_trip::evaluate(spec, &examined)));
    // The hosts' checks of the backups are more recent than the evidence behind the status.
    let mut of_hosts = examined.iter().flat_map(|(_, found)| &found.findings);
    let has_doubts =
        of_hosts.any(|it| it.check == Check::Backups && it.result >= CheckStatus::Warning);
    let rebuild = survey.status.as_ref().ok().and_then(|it| it.backup.as_ref()?.rebuild.as_ref());
    let outdated = rebuild.filter(|it| it.ready && has_doubts).map(|it| &it.summary);
    findings.extend(of_cluster(survey).into_iter().filter(|it| Some(&it.text) != outdated));
    findings.sort_by_key(|finding| (finding.check, std::cmp::Reverse(finding.result)));
    findings.dedup();
    let mut diagnosis = Diagnosis {
        schema: 1,
        cluster: survey.spec().map(|spec| spec.name.clone()),
        hosts: survey.hosts.iter().filter(|host| !host.is_empty()).cloned().collect(),
        result: findings.iter().map(|it| it.result).max().unwrap_or(CheckStatus::NotChecked),
        findings,
        notes: notes(survey, &examined),
        problems: None,
        read: Vec::new(),
        log: None,
    };
    let invocation = Invocation::over_ssh(diagnosis.cluster.as_deref().unwrap_or_default());
    diagnosis.rewrite(|text| invocation.complete_quoted(text));
    diagnosis
}

/// The full accept queue of a hung process looks like a firewall.
fn ignore_hung_ports(survey: &Survey<'_>, answers: &mut [HostResponse<HostDiagnosis>]) {
    for problem in survey.status.iter().flat_map(agent::StatusReport::problems) {
        if let (ProblemCode::MemberHung, Subject::Node(node)) = (problem.code, problem.subject) {
            for found in answers.iter_mut().flat_map(|it| &mut it.content) {
                found.probes.retain(|it| it.endpoint.node.as_ref() != Some(&node));
            }
        }
    }
}

fn notes(survey: &Survey<'_>, examined: &[(&str, &HostDiagnosis)]) -> Vec<Problem> {
    let of_hosts = examined.iter().flat_map(|(_, found)| found.notes.clone());
    let of_members = survey.status.iter().flat_map(|it| rules::of_members(&it.members));
    // The agents promote their learners, and `status` reports what prevents that.
    let of_members = of_members.filter(|it| it.code != ProblemCode::LearnerWaiting);
    of_hosts.chain(of_members).chain(survey.spec().into_iter().flat_map(clients::of_spec)).collect()
}

fn is_lost(survey: &Survey<'_>, host: &str) -> bool {
    survey.status.iter().flat_map(|it| &it.hosts).any(|it| it.lost && it.host == host)
}

fn agent_finding(survey: &Survey<'_>, host: &str, answer: &HostResponse<HostDiagnosis>) -> Finding {
    let Some(fault) = &answer.fault else {
        return Finding::passed(Check::Agents, "the agent answers");
    };
    if host.is_empty() && !survey.is_applied && survey.spec().is_some() {
        let text = "no agent is running yet";
        return Finding::not_checked(Check::Agents, text, "`etcd-manager apply` starts one");
    }
    Finding::problem(Check::Agents, &fault.text, fault.remedy)
}

/// The findings that need the agents' view of the cluster.
fn of_cluster(survey: &Survey<'_>) -> Vec<Finding> {
    let mut findings = survey.status.as_ref().map_or_default(cluster_findings);
    if survey.status.is_err() {
        let (text, remedy) =
            ("no agent reported the members' health", "run `doctor` again when an agent answers");
        findings.push(Finding::not_checked(Check::Cluster, text, remedy));
    }
    let Some(spec) = survey.spec() else {
        let remedy = "pass the spec with --file, or ask an agent that has it with --agent";
        let skipped =
            ON_HOST.map(|check| Finding::not_checked(check, "the spec is not known", remedy));
        findings.extend(skipped);
        return findings;
    };
    findings.extend(exposure::of_spec(spec));
    let reported = survey.status.as_ref().is_ok_and(|it| it.backup.is_some() && !it.removed);
    if spec.backup.is_none() {
        let remedy =
            "remove `enabled = false` from `[backup]` in the spec, and run `etcd-manager apply`";
        findings.push(Finding::warning(Check::Backups, "the cluster has no backups", remedy));
    } else if !reported {
        let text = "no agent reported the state of the backups and their destinations";
        let remedy = "run `doctor` again when the cluster runs, or `etcd-manager backup list`";
        findings.push(Finding::not_checked(Check::Backups, text, remedy));
    }
    findings
}
