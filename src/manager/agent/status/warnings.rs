//! Warnings about members, hosts and settings. Pure.

use std::collections::BTreeSet;

use base::shown_bytes;
use host::{
    MemberReport,
    problem::{Problem, ProblemCode, Subject},
};
use plan::{Action, Observation, Plan, Process, known_faults::is_unsound};

use crate::{
    hosts::HostAnswer,
    status::{
        StatusReport,
        facts::ClusterFacts,
        legacy::{OF_AGENT, of_sentences},
        space::space_warnings,
    },
};
use supervise::Cause;

/// Warn below this much free disk space. The WAL grows by 64 MiB at a time.
const FREE_MIN: u64 = 512 * 1024 * 1024;
/// A node is flapping after this many restarts, if the last one is recent.
const RESTARTS_MAX: u64 = 3;
const RECENT_S: u64 = 3600;

/// The warnings about settings and certificates that do less than an operator would expect.
pub(super) fn of_setup(cluster: &ClusterFacts) -> Vec<Problem> {
    let ClusterFacts { spec, answers, observation, .. } = cluster;
    let mut found = Vec::from_iter(spec.auto_recovery_obstacle().map(|text| {
        let remedy = "set `max-loss = \"any\"` to accept an unknown loss, or set `mode = \"ask\"`";
        Problem::of_cluster(ProblemCode::AutoRecoveryUnavailable, text).advising(remedy)
    }));
    found.extend(
        spec.plaintext_warnings().iter().map(|it| of_sentences(ProblemCode::Plaintext, it)),
    );
    found.extend(tls_transition(observation));
    found.extend(cluster.open_peer_port.clone());
    let issuers = answers.iter().flat_map(|it| &it.facts).flat_map(|it| &it.issuer_warning);
    let issuers = BTreeSet::from_iter(issuers).into_iter();
    found.extend(issuers.map(|it| of_sentences(ProblemCode::CertificatesOutdated, it)));
    found
}

/// The problems that the agents report themselves. One that several of them share is listed once.
pub(super) fn of_hosts(cluster: &ClusterFacts) -> Vec<Problem> {
    let mut found = Vec::from_iter(cluster.answers.iter().filter_map(stalled_tasks));
    for HostAnswer { host, facts, .. } in &cluster.answers {
        let Ok(facts) = facts else { continue };
        let own = if facts.problems.is_empty() {
            facts.warnings_as_problems()
        } else {
            facts.problems.clone()
        };
        for problem in own {
            if problem.subject == Subject::Host(String::new()) {
                let owner = if host.is_empty() { "" } else { &format!("{OF_AGENT}{host}: ") };
                let text = format!("{owner}{}", problem.text);
                found.push(Problem { subject: Subject::Host(host.clone()), text, ..problem });
                continue;
            }
            let is_same =
                |it: &&mut Problem| it.code == problem.code && it.subject == problem.subject;
            match found.iter_mut().find(is_same) {
                // Successive leader agents notice different losses in one object store.
                Some(it) if it.code == ProblemCode::HistoryLost && it.text != problem.text => {
                    it.text = format!("{}; {}", it.text, problem.text);
                }
                Some(_) => {}
                None => found.push(problem),
            }
        }
    }
    found.extend(
        cluster.clock_warnings.iter().map(|it| Problem::of_cluster(ProblemCode::ClockSkew, it)),
    );
    found
}

pub(super) fn of_members(report: &StatusReport) -> Vec<Problem> {
    // A cluster of one or two members never survives a failure, so a warning would be noise.
    let is_thin = report.members.len() >= 3 && report.quorum.tolerance == 0;
    let thin = is_thin.then(|| {
        let votes = |member: &&MemberReport| member.is_healthy() && !member.is_learner();
        let rest = report.members.iter().filter(|member| !votes(member));
        let rest: Vec<&str> = rest.map(|member| member.name.as_str()).collect();
        let cause = if rest.is_empty() { "" } else { "; unhealthy or not voting: " };
        Problem::of_cluster(
            ProblemCode::NoRedundancy,
            format!("one more failure will stop the cluster{cause}{}", rest.join(", ")),
        )
    });
    let members = report
        .members
        .iter()
        .flat_map(|member| [full(member), slow(member), flapping(member), other_error(member)])
        .flatten();
    thin.into_iter().chain(members).chain(unsound(&report.members)).chain(adopted(report)).collect()
}

/// The warnings that need only etcd's API and metrics. Their remedies assume a managed cluster.
#[must_use]
pub fn warnings_from_api(members: &[MemberReport]) -> Vec<Problem> {
    let each = members.iter().flat_map(|member| [slow(member), other_error(member)]).flatten();
    space_warnings(members, false, None).into_iter().chain(each).chain(unsound(members)).collect()
}

pub(super) fn offboarding(run: &control::Offboarding) -> Problem {
    let whose = run.name.as_ref().map_or_default(|name| format!(" of {name}"));
    let text = format!("the offboarding{whose} is unfinished, so old secrets may still work");
    let remedy = format!(
        "ask {} to finish it in the same directory. If that is lost, run `etcd-manager offboard` from the start",
        run.by
    );
    Problem::of_cluster(ProblemCode::OffboardingUnfinished, text).advising(remedy)
}

/// Warns about members that can become inconsistent after a crash.
fn unsound(members: &[MemberReport]) -> Option<Problem> {
    let unsound: Vec<String> = members
        .iter()
        .filter_map(|member| {
            let version = member.version.as_deref().filter(|version| is_unsound(version))?;
            Some(format!("{} ({version})", member.name))
        })
        .collect();
    (!unsound.is_empty()).then(|| {
        let text = format!(
            "{}: this etcd version can become inconsistent after a crash",
            unsound.join(", ")
        );
        Problem::of_cluster(ProblemCode::UnsoundVersion, text)
            .advising("upgrade to the latest patch release of 3.5 (docs/guarantees/etcd-faults.md)")
    })
}

/// Warns about adopted processes, whose exit status the manager cannot observe.
fn adopted(report: &StatusReport) -> Option<Problem> {
    let adopted = report.members.iter().filter(|member| member.adopted);
    let each: Vec<String> = adopted
        .map(|member| match &member.log {
            Some(log) => format!("{} (logs to {log})", member.name),
            None => member.name.clone(),
        })
        .collect();
    (!each.is_empty()).then(|| {
        let text = format!(
            "adopted without a restart, so the manager cannot see their exit status: {}",
            each.join(", ")
        );
        Problem::of_cluster(ProblemCode::MemberAdopted, text)
            .advising("run `etcd-manager adopt --restart` to restart them one at a time")
    })
}

/// Names the members that serve both plaintext and TLS.
fn tls_transition(observation: &Observation) -> Option<Problem> {
    let both = observation.nodes.iter().filter(|node| {
        matches!(node.process.known(), Some(Process::Running(run) | Process::Starting(run))
            if run.launch.is_in_tls_transition())
    });
    let names: Vec<&str> = both.map(|node| node.name.as_str()).collect();
    let text = format!(
        "TLS transition: plaintext clients without a certificate are accepted by {}",
        names.join(", ")
    );
    let remedy = "once all clients have switched, remove `transition` to require TLS, or remove [tls] to turn it off (docs/access/tls.md)";
    (!names.is_empty())
        .then(|| Problem::of_cluster(ProblemCode::TlsTransition, text).advising(remedy))
}

/// Names a member that does not listen on the peer URLs in the member list.
pub(super) fn unfinished_url_change(plan: &Plan) -> Option<Problem> {
    let actions = plan.steps.iter().map(|step| &step.action);
    let mut due = actions.take_while(|it| !matches!(it, Action::UpdateMember { .. }));
    let (_, node) = due.find(|it| it.completes_url_change())?.subject()?;
    let text = format!(
        "{node} does not listen on its new peer URLs yet, so snapshots and lease renewals may not reach it"
    );
    let problem =
        Problem::new(ProblemCode::UrlChangeUnfinished, Subject::Node(node.to_owned()), text);
    Some(problem.advising("run `etcd-manager apply --now`"))
}

fn full(member: &MemberReport) -> Option<Problem> {
    let free =
        member.disk_free_bytes.filter(|it| *it < FREE_MIN.max(member.db_bytes.unwrap_or(0)))?;
    let size = member.db_bytes.map_or_default(|bytes| shown_bytes(bytes) + " ");
    let text = format!("low disk space ({} free)", shown_bytes(free));
    let remedy = format!(
        "free some space. Snapshots and defragmentation need space for a copy of its {size}database, and a recovery for up to three (docs/changes/disks.md)"
    );
    Some(Problem::of_node(ProblemCode::LowDiskSpace, &member.name, text).advising(remedy))
}

fn slow(member: &MemberReport) -> Option<Problem> {
    let took = member.fsync_ms.filter(|took| *took > base::millis(host::SLOW_FSYNC))?;
    let (effect, remedy) = if member.is_leader() {
        (
            " on the leader delays every write",
            "if this persists, leadership moves to a healthy member with a faster disk, if there is one (see `etcd-manager events`)",
        )
    } else {
        (", which can cause leader elections", "use a faster or dedicated disk")
    };
    let text = format!("slow disk (WAL fsync takes {took} ms){effect}");
    Some(Problem::of_node(ProblemCode::SlowDisk, &member.name, text).advising(remedy))
}

/// An error in the member's own status, such as a failing scrub. Alarms and a missing leader are reported elsewhere.
fn other_error(member: &MemberReport) -> Option<Problem> {
    let is_etcds_own = |error: &str| error.contains("alarm:") || error.starts_with("etcdserver:");
    let error = member.errors.iter().find(|error| !is_etcds_own(error))?;
    Some(
        Problem::of_node(ProblemCode::MemberError, &member.name, error)
            .advising("check its log and its disk"),
    )
}

fn flapping(member: &MemberReport) -> Option<Problem> {
    let MemberReport { name, restarts, uptime_s, last_exit, .. } = member;
    let is_recent = uptime_s.is_none_or(|uptime| uptime < RECENT_S);
    let last = last_exit.as_ref().filter(|_| *restarts >= RESTARTS_MAX && is_recent)?;
    let exit = if last.is(Cause::Unknown) { "not observed, as after a reboot" } else { &last.text };
    let text = format!("{name} was restarted {restarts} times; last exit: {exit}");
    Some(
        Problem::new(ProblemCode::MemberRestarted, Subject::Node(name.clone()), text)
            .advising(&last.remedy),
    )
}

fn stalled_tasks(answer: &HostAnswer) -> Option<Problem> {
    let tasks = answer.facts.as_ref().ok()?.stalled_tasks.join(", ");
    let host = if answer.host.is_empty() { "this host" } else { &answer.host };
    let text = format!("background tasks of the agent on {host} have stalled: {tasks}");
    let remedy = "look for a hung mount or a failing disk. If there is none, restart the agent, which leaves its nodes running";
    let subject = Subject::Host(answer.host.clone());
    (!tasks.is_empty())
        .then(|| Problem::new(ProblemCode::TaskStalled, subject, text).advising(remedy))
}

#[cfg(test)]
mod tests {
    use host::MemberHealth;

    use host::LastExit;

    use super::*;
    use crate::status::{QuorumReport, fixtures::report};

    #[test]
    fn a_healthy_cluster_has_no_warnings_and_each_problem_has_one() {
        let mut report = report();
        let healthy =
            MemberReport { version: Some("3.5.3".to_owned()), ..report.members[0].clone() };
        report.members = vec![healthy.clone(), healthy.clone(), healthy];
        report.quorum = QuorumReport { voters: 3, healthy: 3, tolerance: 1 };
        assert_eq!(of_members(&report), []);
        report.quorum.tolerance = 0;
        let member = &mut report.members[0];
        member.health = MemberHealth::Unhealthy;
        member.disk_free_bytes = Some(1 << 20);
        member.fsync_ms = Some(250);
        member.version = Some("3.5.2".to_owned());
        member.restarts = 5;
        let errors = ["memberID:5 alarm:NOSPACE", "etcdserver: no leader", "the scrub failed"];
        member.errors = errors.map(str::to_owned).into();
        member.last_exit = Some(LastExit {
            cause: "killed".to_owned(),
            text: "killed by signal 9".to_owned(),
            remedy: "find out by whom".to_owned(),
            at_ms: 5,
        });
        let found = of_members(&report);
        for (found, word) in found.iter().zip([
            "unhealthy or not voting: n1",
            "low disk space (1.0 MiB free)",
            "takes 250 ms",
            "restarted 5 times; last exit: killed by signal 9",
            "n1: the scrub failed",
            "n1 (3.5.2): this etcd version",
        ]) {
            assert!(found.text.contains(word), "{word}: {found}");
        }
        assert_eq!(found.len(), 6);
    }
}
