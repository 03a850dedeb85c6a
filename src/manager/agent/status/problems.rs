//! Builds the list that states each problem once, and from which every view derives. Pure.

use std::cmp::Reverse;

use host::{
    MemberHealth, MemberReport, MemberState,
    problem::{Area, Problem, ProblemCode, Remedy, Severity, Subject},
    reports_full_quota,
};
use spec::{GoalKind, host_and_port};

use crate::status::{
    HostReport, StatusReport, client_certificates::ClientCertificateReport, full_disk, legacy,
};
use supervise::Cause;

/// With less free space, a member cannot start its next log file.
const DISK_FULL_BYTES: u64 = 64 << 20;

impl StatusReport {
    /// Each problem of the cluster, the most serious first.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        self.problems.clone().unwrap_or_else(|| complete(self, Vec::new()))
    }

    #[must_use]
    pub fn has(&self, code: &ProblemCode) -> bool {
        self.problems().iter().any(|problem| problem.code == *code)
    }

    /// The steps that would make the cluster match its spec, each with its reason.
    pub fn planned_steps(&self) -> impl Iterator<Item = String> {
        let all = self.problems().into_iter();
        all.filter(|it| it.code == ProblemCode::ChangePending).map(|it| it.text)
    }

    /// The problems as people read them below a headline. Nodes share the line of a common problem, and
    /// the first step of a plan stands for the others, which follow from it.
    #[must_use]
    pub fn shown_problems(&self) -> Vec<Problem> {
        Self::shortened(self.problems())
    }

    /// The same, but with one problem for a host that lacks disk space.
    #[must_use]
    pub fn main_problems(&self) -> Vec<Problem> {
        let mut all = self.problems();
        full_disk::merge(&mut all, |node| host_of(self.members.iter().find(|it| it.name == node)?));
        Self::shortened(all)
    }

    /// Whether a running `apply` is adding this member. It has no vote yet, and has not failed.
    #[must_use]
    pub fn is_adding(&self, member: &MemberReport) -> bool {
        self.goal == Some(GoalKind::Converge)
            && member.non_voting
            && member.restarts == 0
            && matches!(
                member.state,
                MemberState::Unknown
                    | MemberState::Stopped
                    | MemberState::Starting
                    | MemberState::Running
            )
    }

    fn shortened(all: Vec<Problem>) -> Vec<Problem> {
        let mut shown: Vec<Problem> = Vec::new();
        let (steps, rest): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| it.code == ProblemCode::ChangePending);
        for problem in rest.into_iter().filter(|it| it.code.area() != Area::Quorum) {
            match shown.iter_mut().find_map(|known| Some((joined(known, &problem)?, known))) {
                Some((text, known)) => known.text = text,
                None => shown.push(problem),
            }
        }
        let more = match steps.len() {
            0 | 1 => String::new(),
            count => format!(" (step 1 of {count}; `status --wide` lists all)"),
        };
        let first = steps.into_iter().next();
        shown.extend(
            first.map(|it| Problem { text: format!("{}{}{more}", legacy::STEP, it.text), ..it }),
        );
        shown
    }

    /// Replaces the client certificates with those that the workstation knows.
    pub fn set_client_certificates(&mut self, all: Vec<ClientCertificateReport>) {
        let expiring = all.iter().filter_map(of_client).collect();
        self.replace_problems(|code| *code == ProblemCode::ClientCertificateExpiring, expiring);
        self.client_certificates = all;
    }

    /// Adds a problem that the workstation knows better than the agents.
    pub fn add_problem(&mut self, problem: Problem) {
        let code = problem.code.clone();
        self.replace_problems(|it| *it == code, vec![problem]);
    }

    pub(super) fn replace_problems(
        &mut self,
        is_replaced: impl Fn(&ProblemCode) -> bool,
        new: Vec<Problem>,
    ) {
        if let Some(problems) = &mut self.problems {
            problems.retain(|it| !is_replaced(&it.code));
            problems.splice(0..0, new);
            sort(problems);
        }
    }
}

/// One text for two problems that differ only in the owner before their first colon.
fn joined(first: &Problem, second: &Problem) -> Option<String> {
    let ((owners, text), (owner, other)) =
        (first.text.split_once(": ")?, second.text.split_once(": ")?);
    let owner =
        if second.code.is_of_agent() { owner.trim_start_matches(legacy::OF_AGENT) } else { owner };
    let has_owner = matches!(second.subject, Subject::Node(_))
        || second.code == ProblemCode::CertificateWarning
        || second.code.is_of_agent();
    // Before its colon, a restart's text has more than its owner.
    (has_owner
        && second.code != ProblemCode::MemberRestarted
        && (&first.code, text, &first.remedy) == (&second.code, other, &second.remedy))
        .then(|| format!("{owners}, {owner}: {text}"))
}

fn sort(problems: &mut [Problem]) {
    // These warnings outlast their cause, and must not hide a new one in a single line.
    let is_past = |it: &Problem| {
        matches!(
            it.code,
            ProblemCode::PossibleDataLoss
                | ProblemCode::RestoreAborted
                | ProblemCode::MemberRestarted
        )
    };
    problems.sort_by_key(|it| {
        // A diagnosed failure comes before the members that may only suffer from it.
        let is_diagnosed = it.code != ProblemCode::MemberUnhealthy;
        Reverse((it.severity, it.is_failure(), is_diagnosed, !is_past(it)))
    });
}

/// Adds the problems that follow from the document's fields, and removes the findings that they explain.
pub(super) fn complete(report: &StatusReport, mut findings: Vec<Problem>) -> Vec<Problem> {
    let mut all = of_data(report);
    all.extend(of_quorum(report));
    all.extend(of_agents(report));
    for member in &report.members {
        all.extend(of_member(report, member, &mut findings));
    }
    all.extend(of_certificates(report));
    let is_specific = findings.iter().any(|it| it.code == ProblemCode::DataDisputed);
    all.retain(|it| it.code != ProblemCode::DataDisputed || !is_specific);
    all.extend(findings);
    sort(&mut all);
    all
}

fn of_data(report: &StatusReport) -> Vec<Problem> {
    let has_alarm =
        report.members.iter().flat_map(|it| &it.errors).any(|it| it.contains("alarm:CORRUPT"));
    let is_disputed = report.comparison.as_ref().is_some_and(|it| it.disputed);
    let alarm = has_alarm
        .then(|| Problem::of_cluster(ProblemCode::CorruptAlarm, "the CORRUPT alarm is raised"));
    let dispute = is_disputed
        .then(|| Problem::of_cluster(ProblemCode::DataDisputed, "the members' data differs"));
    alarm.into_iter().chain(dispute).collect()
}

fn of_quorum(report: &StatusReport) -> Option<Problem> {
    let (code, verdict) = if report.is_quorum_unknown() {
        (ProblemCode::QuorumUnknown, "the quorum is unknown")
    } else {
        (ProblemCode::NoQuorum, "the cluster has no quorum")
    };
    let (healthy, voters) = (report.quorum.healthy, report.quorum.voters);
    let unknown = report.unknown_voters_remark();
    let text = format!("{healthy} of {voters} voters are healthy{unknown}, so {verdict}");
    (report.quorum.tolerance < 0 && !report.members.is_empty())
        .then(|| Problem::of_cluster(code, text))
}

pub(super) fn of_agents(report: &StatusReport) -> Vec<Problem> {
    let quorum = report.control_fault().map(|fault| {
        let text = format!("{fault}, so nothing can be changed. Nodes keep running, and are restarted if they crash");
        Problem::of_cluster(ProblemCode::AgentsLackQuorum, text)
    });
    // The other agents refuse a removed one, which says nothing about their health.
    let unreachable = report.hosts.iter().filter(|host| !host.answers && !report.removed);
    quorum.into_iter().chain(unreachable.map(|host| of_host(report, host))).collect()
}

fn of_host(report: &StatusReport, host: &HostReport) -> Problem {
    let (own, name) = (&report.agent.host, &host.host);
    let there = report.members.iter().filter(|member| host_of(member) == Some(name));
    let nodes = Vec::from_iter(there.map(|it| it.name.as_str())).join(", ");
    let nodes = if nodes.is_empty() { nodes } else { format!(" ({nodes})") };
    if host.lost {
        let text = format!("{name}{nodes} was declared lost, and must stay off until it is wiped");
        return Problem::new(ProblemCode::HostLost, Subject::Host(name.clone()), text);
    }
    let reason = host.reason.as_deref().unwrap_or("reason unknown");
    let text = if !host.answers_client {
        format!("agent on {name}{nodes} is unreachable: {reason}")
    } else if report.control_quorum_lost {
        format!("{name}{nodes} answers this machine, but {own} is cut off from it: {reason}")
    } else {
        format!("{name}{nodes} answers this machine, but is cut off from {own}: {reason}")
    };
    let code =
        if host.answers_client { ProblemCode::HostCutOff } else { ProblemCode::AgentUnreachable };
    Problem::new(code, Subject::Host(name.clone()), text)
}

/// The problem of an unhealthy member, unless another one explains it. Takes the findings that repeat it.
fn of_member(
    report: &StatusReport,
    member: &MemberReport,
    findings: &mut Vec<Problem>,
) -> Option<Problem> {
    let subject = Subject::Node(member.name.clone());
    if report.is_adding(member) {
        findings.retain(|it| it.subject != subject || it.code != ProblemCode::MemberBusy);
    }
    let is_diagnosed =
        findings.iter().any(|it| it.subject == subject && it.code.area() == Area::Members);
    // The problem about the quota covers the members that only reject writes.
    let is_well = member.is_healthy() || member.pid.is_some() && reports_full_quota(&member.errors);
    if (is_well || report.is_adding(member)) && !is_diagnosed {
        return None;
    }
    findings.retain(|it| it.subject != subject || it.code != ProblemCode::MemberRestarted);
    let is_unobserved = member.health == MemberHealth::Unknown
        && report.hosts.iter().any(|it| !it.answers && host_of(member) == Some(&it.host));
    if is_diagnosed || is_unobserved {
        let is_lost = report.hosts.iter().any(|it| it.lost && host_of(member) == Some(&it.host));
        let is_explained = |code: &ProblemCode| {
            *code == ProblemCode::ChangeWaiting
                || is_lost && *code == ProblemCode::Drift
                || member.state == MemberState::CrashLoop && *code == ProblemCode::ChangeBlocked
        };
        findings.retain(|it| it.subject != subject || !is_explained(&it.code));
        return None;
    }
    let notes =
        findings.extract_if(.., |it| it.subject == subject && it.severity == Severity::Note);
    let notes = Vec::from_iter(notes);
    let only_waits = notes.iter().all(|it| it.code == ProblemCode::ChangeWaiting)
        && member.state == MemberState::Running;
    if only_waits && member.errors == ["etcdserver: no leader"] {
        return Some(Problem::of_node(
            ProblemCode::MemberUnhealthy,
            &member.name,
            "it runs, but has no leader",
        ));
    }
    Some(describe(member, &notes))
}

/// Combines a member's notes, reason and last exit, leaving out the parts that repeat another.
fn describe(member: &MemberReport, notes: &[Problem]) -> Problem {
    let prefix = format!("{}: ", member.name);
    let mut parts = Vec::from_iter(notes.iter().map(|it| it.text.replacen(&prefix, "", 1)));
    let mut remedies =
        Vec::from_iter(notes.iter().flat_map(|it| &it.remedy).map(Remedy::to_string));
    let exit = relevant_exit(member);
    let was_stopped = exit.is_some_and(|exit| exit.is(Cause::Stopped));
    let reason = member.reason.as_deref().unwrap_or("reason unknown");
    let cause = reason.split_once(": ").map_or(reason, |(_, cause)| cause);
    let is_explained = member.pid.is_none() && was_stopped && !parts.is_empty();
    if !is_explained && !parts.iter().any(|part| part.contains(cause)) {
        parts.insert(0, reason.to_owned());
    }
    if let Some(exit) = exit.filter(|_| !was_stopped) {
        if !parts.iter().any(|part| part.contains(&exit.text)) {
            parts.push(format!("last exit: {}", exit.text));
        }
        if remedies.is_empty() && !parts.iter().any(|part| part.contains(&exit.remedy)) {
            remedies.push(exit.remedy.clone());
        }
    }
    let free =
        member.disk_free_bytes.filter(|free| *free < DISK_FULL_BYTES && member.pid.is_some());
    parts.extend(free.map(|free| format!("its disk is full ({} free)", base::shown_bytes(free))));
    let problem = Problem::of_node(ProblemCode::MemberUnhealthy, &member.name, parts.join("; "));
    if remedies.is_empty() { problem } else { problem.advising(remedies.join("; ")) }
}

/// The last exit, unless the running process was started deliberately or long ago.
fn relevant_exit(member: &MemberReport) -> Option<&host::LastExit> {
    const RECENT_S: u64 = 60;
    let follows_crash = member.restarts > 0 && member.uptime_s.is_none_or(|it| it < RECENT_S);
    member.last_exit.as_ref().filter(|_| member.pid.is_none() || follows_crash)
}

/// The member's host. Without one in the report, that of its peer URL.
#[must_use]
pub fn host_of(member: &MemberReport) -> Option<&str> {
    member.host.as_deref().or_else(|| Some(host_and_port(member.peer_urls.first()?)?.0))
}

pub(crate) fn of_certificates(report: &StatusReport) -> Vec<Problem> {
    let members = report.members.iter().filter_map(|member| {
        let warning = member.certificate.as_ref()?.warning.as_ref()?;
        Some(Problem::of_node(ProblemCode::CertificateWarning, &member.name, warning))
    });
    let agents = report.hosts.iter().filter_map(|HostReport { host, certificate, .. }| {
        let text = format!("agent on {host}: {}", certificate.as_ref()?.warning.as_ref()?);
        Some(Problem::new(ProblemCode::CertificateWarning, Subject::Host(host.clone()), text))
    });
    members.chain(agents).chain(report.client_certificates.iter().filter_map(of_client)).collect()
}

fn of_client(certificate: &ClientCertificateReport) -> Option<Problem> {
    let problem =
        legacy::of_sentences(ProblemCode::ClientCertificateExpiring, certificate.warning.as_ref()?);
    let text = format!("{}: {}", certificate.owner(), problem.text);
    Some(Problem { subject: Subject::Client(certificate.holder.clone()), text, ..problem })
}
