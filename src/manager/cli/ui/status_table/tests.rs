//! Checks the text of `status` for healthy and unhealthy clusters.

use agent::fixtures::{healthy, report, two_hosts_down, with_findings};
use host::problem::AdvisedCommand;

use super::*;

fn shown(report: &StatusReport) -> String {
    status_table(report, &StatusView::default())
}

#[test]
fn a_healthy_cluster_needs_no_next_step() {
    let expected = "\
cluster local: 3 of 3 voters healthy, survives 1 failure
spec revision 1, converged; 3 of 3 agents reachable

MEMBER  HOST        STATE    ROLE      HEALTH   DB SIZE   VERSION  RESTARTS
n1      10.0.34.15  running  leader    healthy  20.0 KiB  3.5.1    1
n2      10.0.34.16  running  follower  healthy  20.0 KiB  3.5.1    1
n3      10.0.34.17  running  follower  healthy  20.0 KiB  3.5.1    1
";
    assert_eq!(shown(&healthy()), expected);
}

#[test]
fn members_of_etcd_node_are_marked_without_losing_a_column() {
    let mut report = healthy();
    report.members[1].version = Some("3.6.14".to_owned());
    report.members[1].program = Some("etcd-node".to_owned());
    let expected = "
n1      10.0.34.15  running  leader    healthy  20.0 KiB  3.5.1    1
n2      10.0.34.16  running  follower  healthy  20.0 KiB  3.6.14*  1
n3      10.0.34.17  running  follower  healthy  20.0 KiB  3.5.1    1
* etcd-node
";
    assert!(shown(&report).ends_with(expected), "{}", shown(&report));
}

#[test]
fn doctor_is_advised_only_for_a_warning_without_a_remedy() {
    let warning = Problem::of_cluster(ProblemCode::BackupOverdue, "it is late");
    let text = shown(&with_findings(vec![warning.clone()]));
    assert!(text.ends_with("\n  etcd-manager doctor\n"), "{text}");
    let warning = warning.with_remedy(Remedy::run("run", AdvisedCommand::CreateBackup));
    let text = shown(&with_findings(vec![warning]));
    let end = "warning: it is late [backup-overdue]\n  Run:\n  etcd-manager backup create\n";
    assert!(text.ends_with(end), "{text}");
}

#[test]
fn a_failing_task_is_a_warning_in_every_view_whatever_its_words() {
    let text = "cannot write /backup/audit.log";
    let report = with_findings(vec![Problem::of_own_host(ProblemCode::TaskFailing, text)]);
    assert_eq!(report.warnings, [text]);
    for is_wide in [false, true] {
        let view = StatusView { is_wide, ..StatusView::default() };
        let page = status_table(&report, &view);
        assert!(
            page.contains(&format!("warning: {text}")) && !page.contains("Differences"),
            "{page}"
        );
    }
    let findings = agent::doctor::cluster_findings(&report);
    let finding = findings.iter().find(|it| it.text == text).unwrap();
    assert_eq!(finding.check, agent::doctor::Check::Cluster);
}

#[test]
fn a_cluster_that_awaits_its_data_advises_finishing_the_migration() {
    let mut report = healthy();
    report.awaits_restore = true;
    let text = shown(&report);
    let (_, next) = text.split_once("Next:").unwrap();
    assert!(next.contains("`migrate`") && !next.contains("doctor"), "{text}");
}

#[test]
fn each_failed_host_is_stated_once_and_the_command_comes_last() {
    let expected = "\
cluster local: 1 of 3 voters healthy (2 unknown), QUORUM UNKNOWN
spec revision 1, not converged; 1 of 3 agents reachable

MEMBER  HOST        STATE    ROLE    HEALTH   DB SIZE   VERSION  RESTARTS
n1      10.0.34.15  running  leader  healthy  20.0 KiB  3.5.1    1
n2      10.0.34.16  unknown  -       unknown  -         -        -
n3      10.0.34.17  unknown  -       unknown  -         -        -

problem: the agent on 10.0.34.15 cannot reach a majority, so nothing can be
  changed. Nodes keep running, and are restarted if they crash
  [agents-lack-quorum]
problem: agent on 10.0.34.16 (n2) is unreachable: timed out [agent-unreachable]
problem: agent on 10.0.34.17 (n3) is unreachable: timed out [agent-unreachable]

Next: bring back or reconnect the unreachable hosts and start their agents.
  Reinstalled hosts need `control recover`; follow
  docs/operations/recovery.md#if-most-hosts-were-reinstalled. Only if they are
  permanently lost, run:
  etcd-manager recover --lost n2,n3
";
    let report = two_hosts_down();
    assert_eq!(shown(&report), expected);
    assert_eq!(report.advice.unwrap().command, None, "a script must not declare hosts lost");
}

#[test]
fn the_table_shows_problems_and_their_remedies() {
    let expected = "\
cluster local: 1 of 2 voters healthy, NO QUORUM
spec revision 1, not converged; 0 of 1 agents reachable
paused since 1970-01-01T00:00:01Z (moving racks)
n2 has an unfinished rollback: ended
last backup 20261223T031500Z-e1-r9; last verified 20261223T021500Z-e1-r7 (full)
writes recorded until 2026-12-23T04:35:00Z
restorable: revisions 7 (2026-12-23T02:15:00Z) to 12
agents run different builds: 0.1.0 on 10.0.34.15; 0.2.0 on h

MEMBER  HOST       STATE        ROLE    HEALTH     DB SIZE   VERSION  RESTARTS
n1      127.0.0.1  running      leader  healthy    20.0 KiB  3.5.1    1
n2      127.0.0.1  backing-off  -       unhealthy  20.0 KiB  3.5.1    1

problem: agent on 10.0.34.15 is unreachable: timed out [agent-unreachable]
problem: n2: it ended; last exit: killed by a signal from outside: signal 9
  (SIGKILL) [member-unhealthy]
  Find out who sent the signal.
warning: n1, n2, agent on 10.0.34.15: /pki/peer.pem expires in 7 days
  [certificate-warning]

Next: to allow changes again:
  etcd-manager resume
";
    assert_eq!(shown(&report()), expected);
}

#[test]
fn recorded_writes_name_the_hosts_that_confirm_them() {
    let lines = |times: &[Option<u64>]| {
        let by_host = times.iter().zip('a'..).map(|(at_ms, host)| (host.to_string(), *at_ms));
        let backup =
            BackupReport { recorded_by_host: by_host.collect(), ..report().backup.unwrap() };
        recorded_lines(&backup, "a").replace("\nwrites recorded until ", "|")
    };
    assert_eq!(lines(&[]), "|2026-12-23T04:35:00Z on a");
    assert_eq!(
        lines(&[Some(9000), Some(2000), None]),
        "|1970-01-01T00:00:02Z, confirmed by 2 of 3 hosts"
    );
    assert_eq!(
        lines(&[Some(0), Some(600_000)]),
        "|1970-01-01T00:10:00Z, confirmed by 1 of 2 hosts|1970-01-01T00:00:00Z, confirmed by 2 of 2 hosts"
    );
}

#[test]
fn long_names_fit_and_stay_complete() {
    for length in [12, 30, 63] {
        let mut report = two_hosts_down();
        report.cluster = "c".repeat(length);
        let host = format!("{}.example.org", "h".repeat(length));
        (report.members[0].name, report.members[0].host) = ("n".repeat(length), Some(host.clone()));
        let text = shown(&report);
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
        assert!(text.contains(&host) && text.contains(&report.members[0].name), "{text}");
    }
}

#[test]
fn a_destroyed_cluster_is_shown_with_its_uuid() {
    let text = shown(&StatusReport { cluster: String::new(), ..report() });
    let desired = "cluster c (UUID 00000000-0000-0000-0000-000000000007) was destroyed at";
    assert!(text.starts_with(desired), "{text}");
}

#[test]
fn a_restore_is_shown_before_its_nodes_have_stopped() {
    let text = shown(&StatusReport { rebuilding: Some("restore".to_owned()), ..healthy() });
    assert!(text.contains("NOT SERVING") && text.contains("restore in progress"), "{text}");
    assert!(text.contains("etcd-manager events"), "{text}");
}

#[test]
fn no_quorum_is_stated_only_with_evidence_r21() {
    let mut report = two_hosts_down();
    (report.quorum.healthy, report.quorum.tolerance) = (0, -2);
    assert!(report.is_quorum_unknown());
    for is_wide in [false, true] {
        let view = StatusView { is_wide, ..StatusView::default() };
        let text = status_table(&report, &view);
        assert!(!text.to_lowercase().contains("no quorum"), "{text}");
    }
    (report.members[1].health, report.hosts[1].answers) = ("unhealthy".into(), true);
    assert_eq!(report.no_quorum_label(), "NO QUORUM");
    assert_eq!(report.control_fault().as_deref(), Some("the agents have no quorum"));
}

#[test]
fn hosts_that_answer_or_serve_are_not_treated_as_lost_r21() {
    let mut report = two_hosts_down();
    report.record_answering(&[]);
    assert_eq!(report, two_hosts_down());
    report.record_answering(&["10.0.34.16".to_owned()]);
    let text = shown(&report);
    assert!(text.contains("10.0.34.15 is cut off") && !text.contains("--lost"), "{text}");
    report.control_quorum_lost = false;
    assert!(shown(&report).contains("10.0.34.16 (n2) answers this machine, but is cut off"));

    let mut report = two_hosts_down();
    report.quorum.tolerance = 0;
    assert!(shown(&report).contains("may survive"));
}

#[test]
fn the_next_step_finds_the_same_cluster() {
    let invocation = Invocation { agent: Some("h:1".to_owned()), ..Invocation::default() };
    let view = StatusView { invocation, ..StatusView::default() };
    let next = Some(Remedy::run("after `etcd-manager start n1`", AdvisedCommand::Doctor));
    let text = status_table(&StatusReport { next, ..healthy() }, &view);
    let end = "`etcd-manager start n1 --agent h:1`:\n  etcd-manager doctor --agent h:1\n";
    assert!(text.ends_with(end), "{text}");
}
