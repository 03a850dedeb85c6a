//! Checks the status document against its reference page, and what follows from it.

use host::problem::ProblemCode;

use super::{
    fixtures::{fallen, healthy, member, report, two_hosts_down, with_findings},
    *,
};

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
    let page = &std::fs::read_to_string("../../../docs/monitoring/status-json.md").unwrap();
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
    let page = &std::fs::read_to_string("../../../docs/monitoring/status-json.md").unwrap();
    let mut names = Vec::new();
    let report = StatusReport {
        rebuilding: Some("restore".to_owned()),
        rebuilt_serves: true,
        maintenance: vec![String::new()],
        problems: Some(report().problems()),
        next: advice::conclude(&report(), None),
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
    let page = &std::fs::read_to_string("../../../docs/monitoring/status-json.md").unwrap();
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
fn a_drain_names_its_end_and_warns_after_an_hour() {
    let held = control::Drain { host: "10.0.34.15".to_owned(), ..control::Drain::default() };
    assert!(
        drain::overdue(&held, 3_599_000).is_none() && drain::overdue(&held, 3_600_000).is_some()
    );
    let report = StatusReport { next: drain::end_later(&healthy(), &held), ..healthy() };
    assert!(report.next_step().unwrap().to_string().contains("etcd-manager undrain 10.0.34.15"));
}

#[test]
fn the_document_reads_back() {
    let text = serde_json::to_string(&report()).unwrap();
    assert_eq!(serde_json::from_str::<StatusReport>(&text).unwrap(), report());
}

#[test]
fn a_refused_agent_is_upgraded_before_its_host_is_declared_lost() {
    let advice = |report: &StatusReport| {
        let remedy = reachability::without_control_group(report);
        let findings = crate::doctor::cluster_findings(report);
        let is_found = findings.iter().any(|it| it.text.contains("older than 1.3"));
        (reachability::upgrade_first(report, remedy).text, is_found)
    };
    let mut report = two_hosts_down();
    assert!(matches!(advice(&report), (text, false) if text.starts_with("bring back")));
    report.hosts[1].entry_version = 19;
    let (text, is_found) = advice(&report);
    assert!(is_found && text.starts_with("upgrade etcd-manager on 10.0.34.16 and"), "{text}");
    assert!(text.contains("permanently lost"), "{text}");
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

#[test]
fn hosts_are_not_declared_lost_while_the_members_have_a_quorum_r21() {
    let mut report = two_hosts_down();
    report.quorum.tolerance = 0;
    assert!(!reachability::without_control_group(&report).text.contains("--lost"));
}
