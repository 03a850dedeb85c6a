//! Checks the status document against its reference page, and the table of an unhealthy cluster.

use host::{
    LastExit,
    problem::{AdvisedCommand, ProblemCode},
};

use super::*;

fn member(name: &str) -> MemberReport {
    MemberReport {
        name: name.to_owned(),
        id: Some("8a226de9f9616fcd".to_owned()),
        host: None,
        zone: None,
        client_urls: vec!["http://127.0.0.1:2379".to_owned()],
        peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
        state: "running".to_owned(),
        health: "healthy".to_owned(),
        reason: None,
        role: Some("leader".to_owned()),
        non_voting: false,
        term: Some(2),
        index: Some(9),
        applied: Some(9),
        lag: Some(0),
        revision: Some(1),
        db_bytes: Some(20_480),
        db_in_use_bytes: Some(16_384),
        disk_free_bytes: Some(1 << 40),
        quota_bytes: Some(2 << 30),
        quota_full_s: None,
        uncompacted: None,
        compact_revision: Some(0),
        fsync_ms: Some(2),
        version: Some("3.5.1".to_owned()),
        program: Some("etcd".to_owned()),
        errors: Vec::new(),
        pid: Some(4711),
        uptime_s: Some(61),
        restarts: 1,
        last_exit: None,
        certificate: Some(CertificateReport {
            file: "/pki/peer.pem".to_owned(),
            expires: Some("2026-11-30T00:00:00Z".to_owned()),
            days_left: Some(7),
            warning: Some("/pki/peer.pem expires in 7 days".to_owned()),
        }),
        data_dir: Some("/d/n1".to_owned()),
        log: Some("/d/log/n1.log".to_owned()),
        adopted: false,
    }
}

/// A member that was killed.
fn fallen() -> MemberReport {
    MemberReport {
        state: "backing-off".to_owned(),
        health: "unhealthy".to_owned(),
        reason: Some("it ended".to_owned()),
        role: None,
        pid: None,
        uptime_s: None,
        last_exit: Some(LastExit {
            cause: "killed".to_owned(),
            text: "killed by a signal from outside: signal 9 (SIGKILL)".to_owned(),
            remedy: "find out who sent the signal".to_owned(),
            at_ms: 5,
        }),
        ..member("n2")
    }
}

fn backup() -> BackupReport {
    BackupReport {
        uploads: Vec::new(),
        rebuild: None,
        id: Some("20261223T031500Z-e1-r9".to_owned()),
        host: Some("10.0.34.15".to_owned()),
        at_ms: Some(5),
        revision: Some(9),
        bytes: Some(700),
        verified: Some("20261223T021500Z-e1-r7".to_owned()),
        verified_ms: Some(4),
        verification_level: Some(base::VerificationLevel::Full),
        recorded_ms: Some(1_798_000_500_000),
        restorable: Some(RestorableReport {
            epoch: 1,
            first_revision: 7,
            first_ms: 1_797_992_100_000,
            last_revision: 12,
            last_ms: 1_798_000_400_000,
        }),
        failure: Some("a backup failed: disk full".to_owned()),
    }
}

fn unreachable_host() -> HostReport {
    HostReport {
        host: "10.0.34.15".to_owned(),
        address: "10.0.34.15:2378".to_owned(),
        agent: None,
        version: "0.1.0".to_owned(),
        entry_version: 3,
        role: "leader".to_owned(),
        answers: false,
        answers_client: false,
        lost: false,
        reason: Some("timed out".to_owned()),
        clock_ahead_ms: Some(-1200),
        certificate: member("n1").certificate,
    }
}

pub(crate) fn report() -> StatusReport {
    StatusReport {
        schema: STATUS_SCHEMA,
        cluster: "local".to_owned(),
        cluster_id: Some("f39784fca07c9c3c".to_owned()),
        uuid: None,
        bootstrap: Some("formed".to_owned()),
        awaits_restore: false,
        comparison: Some(ComparisonReport::default()),
        divergent: Vec::new(),
        control_quorum_lost: false,
        epoch: None,
        removed: false,
        readdressing: false,
        unmanaged: Vec::new(),
        client_certificates: Vec::new(),
        advice: None,
        problems: None,
        next: None,
        spec_revision: 1,
        spec_source: None,
        converged: false,
        goal: None,
        rebuilding: None,
        maintenance: Vec::new(),
        last: Some(LastRequest {
            goal: "converge".to_owned(),
            outcome: "reached".to_owned(),
            reason: "converged".to_owned(),
            rolled_back: None,
        }),
        unconfirmed_restarts: vec![UnconfirmedRestartReport {
            node: "n2".to_owned(),
            since_ms: 1_000,
            failure: Some("ended".to_owned()),
        }],
        destroyed: Some(DestroyedReport {
            cluster: "c".to_owned(),
            uuid: "00000000-0000-0000-0000-000000000007".to_owned(),
            at_ms: 1000,
            released: false,
        }),
        drain: None,
        paused: Some(PauseReport {
            since_ms: 1_000,
            reason: "moving racks".to_owned(),
            text: "paused since 1970-01-01T00:00:01Z (moving racks)".to_owned(),
        }),
        backup: Some(backup()),
        quorum: QuorumReport { voters: 2, healthy: 1, tolerance: -1 },
        agent: AgentReport {
            pid: 1,
            version: "0.1.0".to_owned(),
            state_dir: "/s".to_owned(),
            host: String::new(),
        },
        hosts: vec![unreachable_host()],
        builds: Some("agents run different builds: 0.1.0 on 10.0.34.15; 0.2.0 on h".to_owned()),
        members: vec![member("n1"), fallen()],
        weak_points: Vec::new(),
        notes: vec!["n2: starts again".to_owned()],
        warnings: vec!["n2 was restarted 3 times".to_owned()],
        journal: vec![JournalReport { at_ms: 1, node: String::new(), text: "x".to_owned() }],
    }
}

fn fields(value: &serde_json::Value, into: &mut Vec<String>) {
    match value {
        serde_json::Value::Object(object) => {
            for (name, value) in object {
                into.push(name.clone());
                fields(value, into);
            }
        }
        serde_json::Value::Array(items) => items.iter().for_each(|item| fields(item, into)),
        _ => {}
    }
}

#[test]
fn every_field_is_documented() {
    let page = &std::fs::read_to_string("../../docs/monitoring/status-json.md").unwrap();
    let mut names = Vec::new();
    fields(&serde_json::to_value(report()).unwrap(), &mut names);
    for name in names {
        assert!(
            page.contains(&format!("`{name}`")),
            "docs/monitoring/status-json.md lacks `{name}`"
        );
    }
}

#[test]
fn no_field_is_documented_that_is_not_there() {
    let page = &std::fs::read_to_string("../../docs/monitoring/status-json.md").unwrap();
    let mut names = Vec::new();
    let report = StatusReport {
        rebuilding: Some("restore".to_owned()),
        maintenance: vec![String::new()],
        problems: Some(report().problems()),
        next: advice::fallback(&report()),
        members: vec![member("n1"), MemberReport { non_voting: true, ..fallen() }],
        weak_points: spec::weak_points(
            &[spec::Placement { node: "n1", host: "h1", zone: Some("a") }],
            1,
        ),
        ..report()
    };
    fields(&serde_json::to_value(report).unwrap(), &mut names);
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    let documented: Vec<&str> = rows.map(|(name, _)| name).collect();
    assert!(documented.len() > 30, "the tables are read: {documented:?}");
    for name in documented {
        assert!(names.iter().any(|known| known == name), "there is no field `{name}`");
    }
}

#[test]
fn every_exit_cause_is_documented() {
    let page = &std::fs::read_to_string("../../docs/monitoring/status-json.md").unwrap();
    for row in &supervise::EXIT_TABLE {
        let serde_json::Value::String(word) = serde_json::to_value(row.cause).unwrap() else {
            panic!("a cause must serialize as a string");
        };
        assert!(
            page.contains(&format!("`{word}`")),
            "docs/monitoring/status-json.md lacks `{word}`"
        );
    }
}

#[test]
fn a_lost_control_quorum_is_recognised_by_its_field_or_the_note_of_older_agents() {
    let note = "the agents have no quorum: nodes run on and are restarted when they crash, but nothing can be changed until a majority of the agents answers";
    assert!(!report().agents_lack_quorum());
    assert!(StatusReport { control_quorum_lost: true, ..report() }.agents_lack_quorum());
    assert!(StatusReport { notes: vec![note.to_owned()], ..report() }.agents_lack_quorum());
}

#[test]
fn a_drain_names_its_end_and_warns_after_an_hour() {
    let held = control::Drain { host: "10.0.34.15".to_owned(), ..control::Drain::default() };
    assert!(
        drain::overdue(&held, 3_599_000).is_none() && drain::overdue(&held, 3_600_000).is_some()
    );
    let report = StatusReport { next: drain::end_later(&healthy(), &held), ..healthy() };
    assert!(shown(&report).contains("etcd-manager undrain 10.0.34.15"));
}

#[test]
fn the_document_reads_back() {
    let text = serde_json::to_string(&report()).unwrap();
    assert_eq!(serde_json::from_str::<StatusReport>(&text).unwrap(), report());
}

fn shown(report: &StatusReport) -> String {
    table::status_table(report, &table::StatusView::default())
}

/// Three healthy members on three hosts.
pub(super) fn healthy() -> StatusReport {
    let base = report();
    let host = |number: u8| format!("10.0.34.{}", 14 + number);
    let members = [1, 2, 3].map(|number| MemberReport {
        host: Some(host(number)),
        role: Some(if number == 1 { "leader" } else { "follower" }.to_owned()),
        certificate: None,
        ..member(&format!("n{number}"))
    });
    let hosts = [1, 2, 3].map(|number| HostReport {
        host: host(number),
        answers: true,
        certificate: None,
        ..base.hosts[0].clone()
    });
    StatusReport {
        converged: true,
        unconfirmed_restarts: Vec::new(),
        paused: None,
        backup: None,
        builds: None,
        quorum: QuorumReport { voters: 3, healthy: 3, tolerance: 1 },
        members: members.into(),
        hosts: hosts.into(),
        notes: Vec::new(),
        warnings: Vec::new(),
        ..base
    }
}

/// The document of [`healthy`] after the hosts of n2 and n3 have failed.
fn two_hosts_down() -> StatusReport {
    let mut report = healthy();
    report.agent.host.clone_from(&report.hosts[0].host);
    report.notes.push(LEGACY_NO_QUORUM_NOTE.to_owned());
    for (member, host) in report.members.iter_mut().zip(&mut report.hosts).skip(1) {
        let reason = format!("the agent on {} is unreachable: timed out", host.host);
        report.notes.push(format!("{}: cannot tell whether it runs: {reason}", member.name));
        let unknown = host::unknown_member(&member.name);
        let (id, host_name) = (member.id.clone(), member.host.clone());
        *member = MemberReport { id, host: host_name, reason: Some(reason), ..unknown };
        host.answers = false;
    }
    report.converged = false;
    report.quorum = QuorumReport { voters: 3, healthy: 1, tolerance: -1 };
    report.advice = Some(Advice::from(&reachability::without_control_group(&report)));
    report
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

fn with_findings(findings: Vec<Problem>) -> StatusReport {
    let mut report = healthy();
    legacy::write_findings(&mut report, &findings);
    StatusReport { problems: Some(problems::complete(&report, findings)), ..report }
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
        let view = table::StatusView { is_wide, ..table::StatusView::default() };
        let page = table::status_table(&report, &view);
        assert!(
            page.contains(&format!("warning: {text}")) && !page.contains("Differences"),
            "{page}"
        );
    }
    let findings = crate::doctor::cluster_findings(&report);
    let finding = findings.iter().find(|it| it.text == text).unwrap();
    assert_eq!(finding.check, crate::doctor::Check::Cluster);
}

#[test]
fn the_codes_that_commands_need_are_recovered_from_an_older_agents_text() {
    let leaving = format!("the agent on h {}", legacy::HOST_IS_LEAVING);
    let report = with_findings(vec![
        Problem::new(ProblemCode::HostLeaving, host::problem::Subject::Host("h".into()), leaving),
        Problem::of_cluster(ProblemCode::AgentBehind, crate::STATE_IS_BEHIND),
        Problem::of_cluster(ProblemCode::ChangePending, "start n1: it is down"),
        Problem::of_node(ProblemCode::ChangeWaiting, "n1", "it starts").advising("wait"),
    ]);
    assert_eq!(StatusReport { problems: None, ..report.clone() }.problems(), report.problems());
}

#[test]
fn a_cluster_that_awaits_its_data_advises_finishing_the_migration() {
    let mut report = healthy();
    report.awaits_restore = true;
    report.notes = vec![crate::progress::AWAITS_RESTORE.to_owned()];
    let text = shown(&report);
    let (_, next) = text.split_once("Next:").unwrap();
    assert!(next.contains("`migrate`") && !next.contains("doctor"), "{text}");
}

#[test]
fn a_failed_lookup_is_not_taken_for_a_host_that_is_down() {
    let mut report = two_hosts_down();
    let reason = "failed to lookup address information: Temporary failure in name resolution";
    report.hosts[1].reason = Some(reason.to_owned());
    assert!(reachability::without_control_group(&report).text.starts_with("fix name resolution"));
}

#[test]
fn nodes_that_do_not_vote_are_not_counted_as_unknown_voters() {
    let mut report = two_hosts_down();
    report.quorum = QuorumReport { voters: 1, healthy: 1, tolerance: 0 };
    assert_eq!(report.unknown_voters_remark(), "");
    report.quorum = QuorumReport { voters: 2, healthy: 0, tolerance: -2 };
    report.members[2].id = None;
    assert_eq!(report.unknown_voters_remark(), " (1 unknown)");
    report.members[1].non_voting = true;
    assert_eq!(report.unknown_voters_remark(), "");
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
problem: n2: it ended; starts again; last exit: killed by a signal from outside:
  signal 9 (SIGKILL) [member-unhealthy]
  Find out who sent the signal.
warning: n1, n2, agent on 10.0.34.15: /pki/peer.pem expires in 7 days
  [certificate-warning]

Next: to allow changes again:
  etcd-manager resume
";
    assert_eq!(shown(&report()), expected);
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
fn the_next_command_finds_the_same_cluster() {
    let view = table::StatusView {
        file_option: Some("--file prod.toml".to_owned()),
        options: vec!["--agent h:1".to_owned()],
        ssh_user: Some("admin".to_owned()),
        ..table::StatusView::default()
    };
    for (advised, printed) in [
        ("start", "start --file prod.toml --agent h:1"),
        ("member move --ssh root", "member move --ssh admin --file prod.toml --agent h:1"),
        ("apply /a.toml", "apply /a.toml --agent h:1"),
        ("status --agent i:1", "status --agent i:1 --file prod.toml"),
    ] {
        let command = AdvisedCommand::Received(advised.split(' ').map(str::to_owned).collect());
        let report = StatusReport { next: Some(Remedy::run("do it", command)), ..healthy() };
        let text = table::status_table(&report, &view);
        assert!(text.ends_with(&format!("\n  etcd-manager {printed}\n")), "{text}");
    }
    let next = Remedy::manual("run `etcd-manager start n1` or `etcd-manager explain x`");
    assert_eq!(
        view.next_step(&StatusReport { next: Some(next), ..healthy() }).unwrap().text,
        "run `etcd-manager start n1 --file prod.toml --agent h:1` or `etcd-manager explain x`."
    );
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
    report.quorum = QuorumReport { voters: 3, healthy: 0, tolerance: -2 };
    assert!(report.is_quorum_unknown());
    for is_wide in [false, true] {
        let view = table::StatusView { is_wide, ..table::StatusView::default() };
        let text = table::status_table(&report, &view);
        assert!(!text.to_lowercase().contains("no quorum"), "{text}");
    }
    (report.members[1].health, report.hosts[1].answers) = ("unhealthy".to_owned(), true);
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
    report.notes.clear();
    assert!(shown(&report).contains("10.0.34.16 (n2) answers this machine, but is cut off"));

    let mut report = two_hosts_down();
    report.quorum.tolerance = 0;
    assert!(shown(&report).contains("may survive"));
    assert!(!reachability::without_control_group(&report).text.contains("--lost"));
}

#[test]
fn a_host_that_was_declared_lost_is_not_reconnected_r21() {
    let mut report = two_hosts_down();
    report.hosts[1].lost = true;
    report.record_answering(&["10.0.34.16".to_owned()]);
    assert!(report.has(&ProblemCode::HostLost) && report.connection_remedy().is_none());
}

#[test]
fn a_past_recovery_does_not_hide_a_new_warning() {
    let codes = [ProblemCode::PossibleDataLoss, ProblemCode::BackupFailed];
    let report = with_findings(codes.map(|code| Problem::of_cluster(code, "")).into());
    assert_eq!(report.problems()[0].code, ProblemCode::BackupFailed);
}
