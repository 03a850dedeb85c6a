//! Tests of the answers, the operation in progress and staleness, and the fixtures of the views.

use host::{
    MemberHealth,
    problem::{Problem, ProblemCode},
};
use serde_json::json;

use super::{failover::is_same_cluster, *};

pub(crate) const NOW_MS: u64 = 1_798_000_000_000;

/// A healthy cluster of three hosts at revision 50, whose backups reach revision 40 and are 4 s old.
pub(crate) fn report() -> StatusReport {
    let mut report: serde_json::Value = serde_json::from_str(include_str!(
        "../../../../tests/compat/testdata/23db566/said/status.json"
    ))
    .unwrap();
    report["backup"] = json!({
        "id": "b", "at_ms": NOW_MS - 600_000, "verified": "b", "recorded_ms": NOW_MS - 4000,
        "restorable": {
            "epoch": 1, "first_revision": 2, "first_ms": NOW_MS - 600_000,
            "last_revision": 40, "last_ms": NOW_MS - 4000,
        },
    });
    let mut report: StatusReport = serde_json::from_value(report).unwrap();
    for (member, host) in report.members.iter_mut().zip(&report.hosts) {
        (member.revision, member.quota_bytes) = (Some(50), Some(1 << 20));
        member.host = Some(host.host.clone());
    }
    report
}

pub(crate) fn add_problem(report: &mut StatusReport, code: ProblemCode, text: &str) {
    agent::fixtures::set_findings(report, vec![Problem::of_cluster(code, text)]);
}

/// Numbered events from their kind, description and outcome.
pub(crate) fn events(rows: &[(&str, &str, &str)]) -> Vec<Event> {
    let event = |(number, (kind, what, outcome)): (u64, &(&str, &str, &str))| Event {
        number,
        at_ms: NOW_MS - 9000,
        kind: (*kind).into(),
        what: (*what).to_owned(),
        outcome: (*outcome).into(),
        ..Event::default()
    };
    (1..).zip(rows).map(event).collect()
}

fn moment() -> Moment {
    Moment { wall_ms: NOW_MS, ..Moment::now(&base::SystemClock) }
}

fn collected(report: StatusReport, events: Vec<Event>) -> Collected {
    let (at, fresh_for) = (moment(), Duration::from_secs(60));
    Collected {
        status: Some(Fetched { value: report, at, fresh_for }),
        events: Some(Fetched { value: events, at, fresh_for }),
        epoch: Some(1),
        ..Collected::default()
    }
}

/// The overview of responses that are `age_ms` old. They become stale after a minute.
pub(crate) fn overview(report: StatusReport, events: Vec<Event>, age_ms: u64) -> Overview {
    collected(report, events).overview(Moment { wall_ms: NOW_MS + age_ms, ..moment() })
}

fn answers_after(change: impl FnOnce(&mut StatusReport)) -> Answers {
    let mut report = report();
    change(&mut report);
    overview(report, Vec::new(), 0).answers
}

#[test]
fn health_names_the_most_serious_condition() {
    let label = |change: fn(&mut StatusReport)| answers_after(change).health.label;
    assert_eq!(label(|_| {}), "HEALTHY");
    assert_eq!(label(|it| it.members[0].health = MemberHealth::Unknown), "DEGRADED");
    assert_eq!(label(|it| it.hosts[1].answers = false), "DEGRADED");
    assert_eq!(label(|it| it.control_quorum_lost = true), "DEGRADED");
    assert_eq!(label(|it| it.quorum.voters = 4), "DEGRADED");
    assert_eq!(label(|it| it.quorum.tolerance = -1), "NO QUORUM");
    assert_eq!(label(|it| it.members[2].errors = vec!["alarm:NOSPACE".into()]), "NO WRITES");
    assert_eq!(label(|it| it.divergent = vec!["n15".into()]), "DIVERGED");
    assert_eq!(label(|it| it.awaits_restore = true), "NOT SERVING");
    assert_eq!(label(|it| it.removed = true), "UNKNOWN");
    assert_eq!(label(|it| it.members.clear()), "NO CLUSTER");
}

#[test]
fn a_restore_overrides_a_status_that_is_still_healthy() {
    for (kind, label) in
        [("restore", "NOT SERVING"), ("recovery", "NOT SERVING"), ("converge", "HEALTHY")]
    {
        let operation = Operation {
            kind: kind.to_owned(),
            title: String::new(),
            since_ms: None,
            step: None,
            finished: Vec::new(),
            planned: Vec::new(),
        };
        assert_eq!(answers::health(&report(), Some(&operation)).label, label);
    }
    assert_eq!(
        answers_after(|it| it.rebuilding = Some("restore".into())).health.label,
        "NOT SERVING"
    );
}

#[test]
fn the_loss_is_measured_against_the_restorable_range() {
    let loss = |change: fn(&mut StatusReport)| {
        let loss = answers_after(change).loss;
        format!("{:?} {}: {}", loss.level, loss.label, loss.text)
    };
    assert_eq!(loss(|_| {}), "Good LAST 4s: 10 revisions not saved; no object store");
    let incomplete = loss(|it| {
        let summary = "not ready".to_owned();
        it.backup.as_mut().unwrap().rebuild =
            Some(agent::RebuildReport { configured: true, summary, ..Default::default() });
    });
    assert!(incomplete.starts_with("Warning") && incomplete.ends_with("; not ready"));
    let saved = loss(|it| it.members.iter_mut().for_each(|it| it.revision = Some(40)));
    assert!(saved.starts_with("Good 0 REVISIONS"), "{saved}");
    let without_quorum = loss(|it| {
        it.members.iter_mut().for_each(|it| it.revision = Some(40));
        it.quorum.tolerance = -1;
    });
    assert!(without_quorum.starts_with("Warning LAST 4s"), "{without_quorum}");
    assert!(loss(|it| it.backup = None).starts_with("Warning ALL DATA"));
    assert!(loss(|it| it.backup.as_mut().unwrap().restorable = None).starts_with("Bad ALL DATA"));
    assert_eq!(answers::loss(&report(), Some(2), NOW_MS).label, "NEW WRITES");
    assert_eq!(answers::loss(&report(), Some(1), NOW_MS + 600_000).level, Level::Warning);
}

#[test]
fn writes_that_no_delta_will_save_are_a_warning() {
    let gap = answers_after(|it| it.backup.as_mut().unwrap().recorded_ms = None);
    assert_eq!(gap.loss.level, Level::Warning);
    let mut report = StatusReport { warnings: Vec::new(), ..report() };
    assert_eq!(answers::loss(&report, Some(1), NOW_MS + 60_000).level, Level::Good);
    add_problem(&mut report, ProblemCode::BackupTaskFailing, "writes are not recorded");
    assert_eq!(answers::loss(&report, Some(1), NOW_MS + 60_000).level, Level::Warning);
}

#[test]
fn backups_that_overtake_the_observation_are_not_up_to_date() {
    let loss = answers_after(|it| it.members.iter_mut().for_each(|it| it.revision = Some(39))).loss;
    assert_eq!((loss.level, &*loss.label), (Level::Good, "LAST 4s"));
}

#[test]
fn an_unknown_member_makes_the_tolerance_uncertain() {
    let text = |health: &str| {
        let change = |it: &mut StatusReport| {
            (it.quorum.healthy, it.quorum.tolerance) = (2, 0);
            it.members[0].health = health.into();
        };
        answers_after(change).health.text
    };
    assert_eq!(text("unhealthy"), "2 of 3 voters healthy, survives no failure");
    assert_eq!(text("unknown"), "2 of 3 voters healthy (1 unknown), may survive no failure");
}

#[test]
fn stale_data_answers_nothing() {
    let is_unknown = |it: &Overview| {
        it.status.is_stale && it.answers.headed().iter().all(|it| it.1.level == Level::Unknown)
    };
    assert!(!is_unknown(&overview(report(), Vec::new(), 59_000)));
    // Only the wall clock advances while the machine sleeps.
    assert!(is_unknown(&overview(report(), Vec::new(), 61_000)));
    let mut collected = collected(report(), Vec::new());
    let clock_set_back =
        Moment { monotonic: moment().monotonic + Duration::from_secs(61), wall_ms: 0 };
    assert!(is_unknown(&collected.overview(clock_set_back)));
    collected.events.as_mut().unwrap().fresh_for = Duration::from_secs(4);
    assert!(is_unknown(&collected.overview(Moment { wall_ms: NOW_MS + 5000, ..moment() })));
    collected.connection_error = Some("connection refused".to_owned());
    assert!(is_unknown(&collected.overview(moment())));
}

#[test]
fn an_operation_has_only_the_steps_of_its_own_request() {
    let mut rows = vec![
        ("step", "start n1", "done"),
        ("settled", "converge", "reached"),
        ("request", "converge", "begun"),
        ("step", "restart n1", "begun"),
        ("step", "restart n1", "done"),
        ("step", "restart n2", "begun"),
    ];
    let mut busy = report();
    busy.goal = Some(spec::GoalKind::Converge);
    let steps = ["restart n2: flags", "restart n3: flags"];
    busy.problems =
        Some(steps.map(|it| Problem::of_cluster(ProblemCode::ChangePending, it)).into());
    let shown = overview(busy.clone(), events(&rows), 0);
    assert_eq!(shown.answers.activity.text, "apply spec revision 12 (9s): restart n2");
    let operation = shown.operation.unwrap();
    assert_eq!(operation.finished.iter().map(|it| &*it.text).collect::<Vec<_>>(), ["restart n1"]);
    assert_eq!(operation.planned, ["restart n3: flags"]);
    rows.push(("leader", "became the leader agent", "done"));
    assert_eq!(overview(busy, events(&rows), 0).operation.unwrap().step, None);
    assert_eq!(overview(report(), events(&rows), 0).operation, None);
}

#[test]
fn an_agent_of_another_cluster_is_no_replacement() {
    let named = |cluster: &str| StatusReport { cluster: cluster.to_owned(), ..report() };
    assert!(is_same_cluster(&named("prod"), &named("prod")));
    assert!(is_same_cluster(&named(""), &named("prod")));
    assert!(!is_same_cluster(&named("prod"), &named("test")));
    assert!(!is_same_cluster(&named("prod"), &named("")));
}

#[test]
fn a_node_whose_samples_have_stopped_has_no_rates() {
    let sample = |at_ms: u64| json!([{ "at_ms": at_ms, "requests_per_s": 5.0 }]);
    let nodes = json!({ "up": sample(100_000), "late": sample(85_000), "down": sample(60_000) });
    let history = serde_json::from_value(json!({ "interval_ms": 10_000, "nodes": nodes })).unwrap();
    assert_eq!(rates(&history).into_keys().collect::<Vec<_>>(), ["late", "up"]);
}

#[test]
fn missing_samples_leave_a_gap_in_the_series() {
    let sample = |at_ms| Sample { at_ms, requests_per_s: Some(1.0), ..Sample::default() };
    let series = request_series(&[0, 11_000, 40_500].map(sample), 10_000);
    assert_eq!(series, [Some(1.0), Some(1.0), None, None, Some(1.0)]);
}

#[test]
fn a_step_belongs_to_a_request_that_the_status_does_not_show_yet() {
    let title = |rows| overview(report(), events(rows), 0).operation.unwrap().title;
    let rows = [("request", "restart n2", "begun"), ("step", "stop n2", "begun")];
    assert_eq!([title(&rows[..]), title(&rows[1..])], ["restart n2", "automatic repair"]);
}

#[test]
fn numbers_stay_short() {
    let rates = [0.0, 9.96, 999.4, 999.6, 35_400.0].map(text::rate);
    assert_eq!(rates, ["0.0", "10", "999", "1.0k", "35k"]);
    assert_eq!([0.42, 1500.0].map(text::latency), ["0.4ms", "1.5s"]);
}
