//! Warnings about member problems that could become an outage. Pure.

use base::shown_bytes;
use host::MemberReport;
use plan::{Action, Observation, Plan, Process};

use crate::{hosts::HostAnswer, status::StatusReport};

/// Warn below this much free disk space. The WAL grows by 64 MiB at a time.
const FREE_MIN: u64 = 512 * 1024 * 1024;
/// etcd versions whose members can become inconsistent after a crash.
const UNSOUND: [&str; 3] = ["3.5.0", "3.5.1", "3.5.2"];
/// A node is flapping after this many restarts, if the last one is recent.
const RESTARTS_MAX: u64 = 3;
const RECENT_S: u64 = 3600;
/// The start of the warning about a cluster that tolerates no further failure.
pub(super) const THIN: &str = "one more failure will stop the cluster";

pub(crate) fn warnings(report: &StatusReport) -> Vec<String> {
    // A cluster of one or two members never survives a failure, so a warning would be noise.
    let is_thin = report.members.len() >= 3 && report.quorum.tolerance == 0;
    let thin = is_thin.then(|| {
        let votes = |member: &&MemberReport| {
            member.health == "healthy" && member.role.as_deref() != Some("learner")
        };
        let rest = report.members.iter().filter(|member| !votes(member));
        let rest: Vec<&str> = rest.map(|member| member.name.as_str()).collect();
        format!("{THIN}; unhealthy or not voting: {}", rest.join(", "))
    });
    let members = report
        .members
        .iter()
        .flat_map(|member| [full(member), slow(member), flapping(member), other_error(member)])
        .flatten();
    thin.into_iter().chain(members).chain(unsound(report)).chain(adopted(report)).collect()
}

/// Warns about members that run an `UNSOUND` version.
fn unsound(report: &StatusReport) -> Option<String> {
    let members = report.members.iter();
    let unsound: Vec<String> = members
        .filter_map(|member| {
            let version = member.version.as_deref().filter(|version| UNSOUND.contains(version))?;
            Some(format!("{} ({version})", member.name))
        })
        .collect();
    (!unsound.is_empty()).then(|| {
        format!(
            "{}: this etcd version can become inconsistent after a crash. Upgrade to 3.5.3 or later (https://github.com/etcd-io/etcd/pull/13908)",
            unsound.join(", ")
        )
    })
}

/// The start of the warning about adopted processes.
pub(crate) const ADOPTED: &str = "adopted without a restart";

/// Warns about adopted processes, whose exit status the manager cannot observe.
fn adopted(report: &StatusReport) -> Option<String> {
    let adopted = report.members.iter().filter(|member| member.adopted);
    let each: Vec<String> = adopted
        .map(|member| match &member.log {
            Some(log) => format!("{} (logs to {log})", member.name),
            None => member.name.clone(),
        })
        .collect();
    (!each.is_empty()).then(|| {
        format!(
            "{ADOPTED}, so the manager cannot see their exit status: {}. Run `etcd-manager adopt --restart` to restart them one at a time",
            each.join(", ")
        )
    })
}

/// The start of the warning about `[tls] transition`.
pub(super) const TLS_TRANSITION: &str = "TLS transition";

/// Names the members that serve both plaintext and TLS.
pub(super) fn tls_transition(observation: &Observation) -> Option<String> {
    let both = observation.nodes.iter().filter(|node| {
        matches!(node.process.known(), Some(Process::Running(run) | Process::Starting(run))
            if run.launch.is_in_tls_transition())
    });
    let names: Vec<&str> = both.map(|node| node.name.as_str()).collect();
    (!names.is_empty()).then(|| format!(
        "{TLS_TRANSITION}: plaintext clients without a certificate are accepted by {}. Once all clients have switched, remove `transition` to require TLS, or remove [tls] to turn it off (docs/guides/change/tls.md)",
        names.join(", ")
    ))
}

/// Names a member that does not listen on the peer URLs in the member list.
pub(super) fn unfinished_url_change(plan: &Plan) -> Option<String> {
    let actions = plan.steps.iter().map(|step| &step.action);
    let mut due = actions.take_while(|it| !matches!(it, Action::UpdateMember { .. }));
    let (_, node) = due.find(|it| it.completes_url_change())?.subject()?;
    Some(format!(
        "{node} does not listen on its new peer URLs yet, so snapshots and lease renewals may not reach it. Run `etcd-manager apply --now`"
    ))
}

fn full(member: &MemberReport) -> Option<String> {
    let (name, free) = (&member.name, member.disk_free_bytes?);
    let copy = member.db_bytes.unwrap_or(0);
    (free < FREE_MIN.max(copy)).then(|| {
        let size = member.db_bytes.map(|bytes| shown_bytes(bytes) + " ").unwrap_or_default();
        format!(
            "{name}: low disk space ({} free). Snapshots, defragmentation and recovery need space for a copy of its {size}database (docs/guides/change/disks.md)",
            shown_bytes(free)
        )
    })
}

fn slow(member: &MemberReport) -> Option<String> {
    let (name, took) =
        (&member.name, member.fsync_ms.filter(|took| *took > base::millis(host::SLOW_FSYNC))?);
    if member.role.as_deref() == Some("leader") {
        return Some(format!(
            "{name}: slow disk (WAL fsync takes {took} ms) on the leader delays every write. If this persists, leadership moves to a healthy member with a faster disk, if there is one (see `etcd-manager events`)"
        ));
    }
    Some(format!(
        "{name}: slow disk (WAL fsync takes {took} ms), which can cause leader elections. Use a faster or dedicated disk"
    ))
}

/// An error in the member's own status, such as a failing scrub. Alarms and a missing leader are reported elsewhere.
fn other_error(member: &MemberReport) -> Option<String> {
    let is_etcds_own = |error: &str| error.contains("alarm:") || error.starts_with("etcdserver:");
    let error = member.errors.iter().find(|error| !is_etcds_own(error))?;
    Some(format!("{}: {error}. Check its log and its disk", member.name))
}

pub(super) fn flapping(member: &MemberReport) -> Option<String> {
    let MemberReport { name, restarts, uptime_s, last_exit, .. } = member;
    let is_recent = uptime_s.is_none_or(|uptime| uptime < RECENT_S);
    let last = last_exit.as_ref().filter(|_| *restarts >= RESTARTS_MAX && is_recent)?;
    Some(format!(
        "{name} was restarted {restarts} times; last exit: {} ({})",
        last.text, last.remedy
    ))
}

pub(super) fn stalled_tasks(answer: &HostAnswer) -> Option<String> {
    let tasks = answer.facts.as_ref().ok()?.stalled_tasks.join(", ");
    let host = if answer.host.is_empty() { "this host" } else { &answer.host };
    (!tasks.is_empty()).then(|| format!("background tasks of the agent on {host} have stalled: {tasks}. Look for a hung mount or a failing disk. If there is none, restart the agent, which leaves its nodes running"))
}

#[cfg(test)]
mod tests {
    use host::LastExit;

    use super::*;
    use crate::status::{QuorumReport, tests::report};

    #[test]
    fn a_healthy_cluster_has_no_warnings_and_each_problem_has_one() {
        let mut report = report();
        let healthy =
            MemberReport { version: Some("3.5.3".to_owned()), ..report.members[0].clone() };
        report.members = vec![healthy.clone(), healthy.clone(), healthy];
        report.quorum = QuorumReport { voters: 3, healthy: 3, tolerance: 1 };
        assert_eq!(warnings(&report), [""; 0]);
        report.quorum.tolerance = 0;
        let member = &mut report.members[0];
        member.health = "unhealthy".to_owned();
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
        let found = warnings(&report);
        for (found, word) in found.iter().zip([
            "unhealthy or not voting: n1",
            "low disk space (1.0 MiB free)",
            "takes 250 ms",
            "restarted 5 times; last exit: killed by signal 9",
            "n1: the scrub failed",
            "n1 (3.5.2): this etcd version",
        ]) {
            assert!(found.contains(word), "{word}: {found}");
        }
        assert_eq!(found.len(), 6);
    }
}
