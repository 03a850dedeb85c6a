//! Reduces the status document to a list that states each problem once. Pure.
//!
//! The document describes one fault from several angles: an unreachable host appears in `hosts`, in
//! its members' `reason`, in `notes` and in `warnings`.

use host::{MemberReport, reports_full_quota};
use spec::host_and_port;

use crate::{
    config_warnings::outdated,
    status::{
        LEGACY_NO_QUORUM_NOTE, StatusReport,
        reachability::host_problem,
        recovery::is_loss_warning,
        warnings::{ADOPTED, THIN, TLS_TRANSITION, flapping},
    },
};

/// The problems of a cluster, as sentences.
#[derive(Debug, Default)]
pub struct Problems {
    /// Unreachable agents, and the loss of their quorum.
    pub agents: Vec<String>,
    /// Unhealthy members on reachable hosts.
    pub members: Vec<String>,
    pub warnings: Vec<String>,
    /// The remaining notes.
    pub differences: Vec<String>,
}

/// The start of a note that describes a step of the plan.
const STEP: &str = "to do: ";
/// The start of a note about a problem of an agent or its tasks.
pub(super) const OF_AGENT: &str = "agent on ";

impl StatusReport {
    /// Each problem of the cluster, stated once.
    #[must_use]
    pub fn problems(&self) -> Problems {
        Problems::of(self)
    }

    /// The steps that would make the cluster match its spec, each with its reason.
    pub fn planned_steps(&self) -> impl Iterator<Item = &str> {
        self.notes.iter().filter_map(|note| note.strip_prefix(STEP))
    }
}

impl Problems {
    pub(crate) fn of(report: &StatusReport) -> Self {
        let mut agents = Vec::new();
        let mut notes: Vec<&str> = report.notes.iter().map(String::as_str).collect();
        notes.retain(|note| *note != LEGACY_NO_QUORUM_NOTE);
        let mut unhealthy: Vec<&MemberReport> =
            report.members.iter().filter(|member| member.health != "healthy").collect();
        for host in report.hosts.iter().filter(|host| !host.answers) {
            let mention = format!("the agent on {} is unreachable", host.host);
            let is_there = |member: &&MemberReport| host_of(member) == Some(&host.host);
            let names: Vec<&str> =
                report.members.iter().filter(is_there).map(|it| it.name.as_str()).collect();
            let nodes =
                if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) };
            agents.push(host_problem(report, host, &nodes));
            notes.retain(|note| !note.contains(&mention));
            unhealthy.retain(|it| !it.reason.as_ref().is_some_and(|it| it.contains(&mention)));
        }
        if let Some(fault) = report.control_fault() {
            agents.push(format!("{fault}, so nothing can be changed. Nodes keep running, and are restarted if they crash"));
        }
        // The warning about the quota covers these members.
        unhealthy.retain(|member| member.pid.is_none() || !reports_full_quota(&member.errors));
        let mut members = Vec::new();
        for member in &unhealthy {
            let prefix = format!("{}: ", member.name);
            let own = notes.iter().filter_map(|note| note.strip_prefix(&prefix));
            let own = own.map(|note| without_advice(note, report)).collect();
            members.push((member.name.clone(), describe(member, own)));
            notes.retain(|note| !note.starts_with(&prefix));
        }
        let repeated: Vec<String> = unhealthy.iter().copied().filter_map(flapping).collect();
        let is_new = |warning: &&String| !warning.starts_with(THIN) && !repeated.contains(warning);
        let mut warnings = grouped(certificate_warnings(report));
        warnings.extend(report.warnings.iter().filter(is_new).cloned());
        warnings.extend(notes.extract_if(.., |note| note.starts_with(OF_AGENT)).map(str::to_owned));
        let (steps, notes): (Vec<&str>, Vec<&str>) =
            notes.into_iter().partition(|note| note.starts_with(STEP));
        let notes = notes.iter().map(|note| without_advice(note, report));
        let differences = notes.chain(first_step(&steps)).collect();
        Self { agents, members: grouped(members), warnings, differences }
    }

    /// Whether anything has a cause left to find. A finished recovery or adoption has none.
    pub(crate) fn needs_diagnosis(&self) -> bool {
        let Self { agents, members, warnings, differences } = self;
        [agents, members, differences].iter().any(|list| !list.is_empty())
            || warnings.iter().any(|warning| {
                !is_loss_warning(warning)
                    && !warning.starts_with(ADOPTED)
                    && !warning.starts_with(TLS_TRANSITION)
                    && !outdated::is_warning(warning)
                    && !warning.ends_with(super::client_certificates::INSTALL)
            })
    }
}

/// The first step of a plan gives the cause. The others follow from it.
fn first_step(steps: &[&str]) -> Option<String> {
    Some(match steps {
        [] => return None,
        [only] => (*only).to_owned(),
        [first, ..] => format!("{first} (step 1 of {}; `status --wide` lists all)", steps.len()),
    })
}

/// The member's host. Older agents do not report it, but it is usually in the peer URL.
pub(crate) fn host_of(member: &MemberReport) -> Option<&str> {
    member.host.as_deref().or_else(|| Some(host_and_port(member.peer_urls.first()?)?.0))
}

/// Each certificate warning, with the name of its owner.
pub(crate) fn certificate_warnings(report: &StatusReport) -> Vec<(String, String)> {
    let members = report.members.iter().map(|it| (it.name.clone(), &it.certificate));
    let agents = report.hosts.iter().map(|it| (format!("agent on {}", it.host), &it.certificate));
    let all = members.chain(agents);
    let own = all.filter_map(|(owner, found)| Some((owner, found.as_ref()?.warning.clone()?)));
    let clients = report.client_certificates.iter();
    own.chain(clients.filter_map(|it| Some((it.owner(), it.warning.clone()?)))).collect()
}

/// The last exit, unless the running process was started deliberately or long ago.
pub(super) fn relevant_exit(member: &MemberReport) -> Option<&host::LastExit> {
    const RECENT_S: u64 = 60;
    let follows_crash = member.restarts > 0 && member.uptime_s.is_none_or(|it| it < RECENT_S);
    member.last_exit.as_ref().filter(|_| member.pid.is_none() || follows_crash)
}

/// Combines a member's notes, reason and last exit, leaving out the parts that repeat another.
fn describe(member: &MemberReport, mut parts: Vec<String>) -> String {
    let exit = relevant_exit(member);
    let was_stopped = exit.is_some_and(|exit| exit.cause == "stopped");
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
        if !parts.iter().any(|part| part.contains("; next step: ") || part.contains(&exit.remedy)) {
            parts.push(exit.remedy.clone());
        }
    }
    parts.join("; ")
}

/// Removes the clauses of a note that name the command with which the output ends anyway.
fn without_advice(note: &str, report: &StatusReport) -> String {
    let Some(advice) = &report.advice else { return note.to_owned() };
    let advised = advice.command.as_ref().unwrap_or(&advice.text);
    let verb = advised.split("etcd-manager ").nth(1).and_then(|rest| rest.split([' ', '`']).next());
    let Some(verb) = verb else { return note.to_owned() };
    let mention = format!("`etcd-manager {verb}");
    let clauses = note.split("; ").enumerate();
    let kept = clauses.take_while(|(at, clause)| *at == 0 || !clause.contains(&mention));
    kept.map(|(_, clause)| clause).collect::<Vec<_>>().join("; ")
}

/// Turns pairs of owner and text into one sentence per text.
fn grouped(pairs: Vec<(String, String)>) -> Vec<String> {
    let mut groups: Vec<(String, String)> = Vec::new();
    for (owner, text) in pairs {
        match groups.iter_mut().find(|(_, known)| *known == text) {
            Some((owners, _)) => *owners += &format!(", {owner}"),
            None => groups.push((owner, text)),
        }
    }
    groups.into_iter().map(|(owners, text)| format!("{owners}: {text}")).collect()
}
