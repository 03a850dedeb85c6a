//! Tests of `--check` and `--wait`.

use std::{
    sync::Mutex,
    time::{Instant, SystemTime},
};

use base::{Clock, SystemClock};
use host::{MemberHealth, problem::ProblemCode};
use ops::outcome::{BAD_SPEC, FAILED, NO_AGENT, REFUSED};
use serde_json::{from_value, json};

use super::{verdict::Verdict, *};
use crate::{
    overview::tests::{NOW_MS, add_problem, report},
    ui::Ui,
};

/// The exit status of `--check` after a change to a healthy cluster, and whether `--wait` returns.
fn rating(change: impl FnOnce(&mut StatusReport)) -> (u8, bool) {
    let mut report = report();
    change(&mut report);
    (PluginOutput::of(&report, NOW_MS).code, Verdict::of(&report).is_ready)
}

#[test]
fn a_healthy_cluster_is_ok_and_has_performance_data() {
    let mut report = report();
    report.cluster = "prod".to_owned();
    report.members[1].db_bytes = Some(900_000);
    assert_eq!(
        PluginOutput::of(&report, NOW_MS).line,
        "ETCD OK - prod: 3 of 3 voters healthy, survives 1 failure | healthy_voters=3;;;0;3 \
         tolerance=1 reachable_agents=3;;;0;3 db_size=900000B;;;0;1048576 backup_age=600s;;;0"
    );
    let zone = json!([{ "kind": "zone", "name": "a", "nodes": ["n1", "n2"], "text": "weak" }]);
    assert_eq!(rating(|it| it.weak_points = from_value(zone).unwrap()), (0, true));
}

#[test]
fn warnings_do_not_prolong_a_wait() {
    assert_eq!(rating(|it| add_problem(it, ProblemCode::HostWarning, "low disk space")), (1, true));
    assert_eq!(rating(|it| it.converged = false), (1, true));
    let pause = json!({ "since_ms": 1, "reason": "", "text": "paused" });
    assert_eq!(rating(|it| it.paused = from_value(pause).unwrap()), (1, true));
    let expiring = json!({ "file": "a.pem", "warning": "expires soon" });
    assert_eq!(rating(|it| it.hosts[0].certificate = from_value(expiring).unwrap()), (1, true));
}

#[test]
fn a_degraded_changing_or_lagging_cluster_prolongs_a_wait() {
    assert_eq!(rating(|it| it.members[0].health = MemberHealth::Unknown), (1, false));
    assert_eq!(rating(|it| it.hosts[0].answers = false), (1, false));
    let drain = json!({
        "host": "h", "nodes": ["n1"], "reason": "", "since_ms": 1, "until_reboot": false,
        "phase": "draining", "text": "h is being drained",
    });
    assert_eq!(rating(|it| it.drain = from_value(drain).unwrap()), (1, false));
    assert_eq!(rating(|it| it.goal = Some(spec::GoalKind::Restart)), (0, false));
    assert_eq!(rating(|it| add_problem(it, ProblemCode::AgentBehind, "slow")), (1, false));
}

#[test]
fn a_member_that_is_being_added_is_no_warning_until_it_fails() {
    let adding = |goal, restarts| {
        rating(|it| {
            let new = host::unknown_member("n4");
            it.members.push(MemberReport { non_voting: true, restarts, ..new });
            it.goal = goal;
        })
    };
    assert_eq!(adding(Some(spec::GoalKind::Converge), 0), (0, false));
    assert_eq!(adding(Some(spec::GoalKind::Converge), 1), (1, false));
    assert_eq!(adding(None, 0), (1, false));
}

#[test]
fn a_restored_quorum_that_waits_for_a_host_is_no_outage() {
    let serving = |it: &mut StatusReport| {
        (it.rebuilding, it.rebuilt_serves) = (Some("restore".to_owned()), true);
    };
    assert_eq!(rating(serving), (1, false));
}

#[test]
fn outages_and_wrong_data_are_critical() {
    assert_eq!(rating(|it| it.quorum.tolerance = -1), (2, false));
    assert_eq!(rating(|it| it.control_quorum_lost = true), (2, false));
    assert_eq!(rating(|it| it.awaits_restore = true), (2, false));
    assert_eq!(rating(|it| it.rebuilding = Some("restore".to_owned())), (2, false));
    assert_eq!(rating(|it| it.divergent.push("n1".to_owned())), (2, false));
    assert_eq!(rating(|it| it.comparison.get_or_insert_default().disputed = true), (2, false));
    for alarm in ["memberID:5 alarm:NOSPACE", "memberID:5 alarm:CORRUPT"] {
        assert_eq!(rating(|it| it.members[0].errors.push(alarm.to_owned())), (2, false));
    }
}

#[test]
fn an_agent_without_the_cluster_is_unknown() {
    assert_eq!(rating(|it| it.removed = true), (3, false));
    assert_eq!(rating(|it| it.members.clear()), (3, false));
}

#[test]
fn any_message_fits_one_short_line() {
    for padding in ["", "x"] {
        let mut report = report();
        add_problem(
            &mut report,
            ProblemCode::HostWarning,
            &format!("a|b\nc{padding}{}", "é".repeat(2000)),
        );
        let line = PluginOutput::of(&report, NOW_MS).line;
        assert!(line.len() < 1024 && line.contains("a b c"), "{line}");
        assert!(line.split_once('|').unwrap().1.starts_with(" healthy_voters="), "{line}");
    }
}

/// A clock that only sleeping advances.
#[derive(Debug)]
struct TestClock(Mutex<Instant>);

impl Clock for TestClock {
    fn now(&self) -> Instant {
        *self.0.lock().unwrap()
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn sleep(&self, duration: Duration) {
        *self.0.lock().unwrap() += duration;
    }
}

/// Waits up to a minute for these results. `Ok(None)` and all further polls hang. Returns the
/// exit status and the seconds that have passed.
fn wait_for(polls: Vec<Result<Option<StatusReport>, Failure>>) -> (u8, u64) {
    let started = SystemClock.now();
    let (clock, mut polls) = (TestClock(Mutex::new(started)), polls.into_iter());
    let poll = |limit| {
        let result = polls.next().unwrap_or(Ok(None));
        if matches!(result, Ok(None)) {
            clock.sleep(limit);
        }
        result
    };
    let (timeout, file) = (Duration::from_secs(60), Path::new("a.toml"));
    let result = wait::until_healthy(timeout, file, &clock, &mut Ui::new(), poll);
    (result.err().map_or(0, |it| it.code), (clock.now() - started).as_secs())
}

#[test]
fn a_wait_outlasts_absent_and_hung_agents_until_its_timeout() {
    let absent = || Err(Failure::new(NO_AGENT, "no agent answers"));
    assert_eq!(wait_for(vec![absent(), Ok(None), Ok(Some(report()))]), (0, 22));
    assert_eq!(wait_for(vec![absent()]), (FAILED, 60));
    for code in [USAGE, BAD_SPEC, REFUSED] {
        assert_eq!(wait_for(vec![Err(Failure::new(code, "permanent"))]), (code, 0));
    }
}

#[test]
fn a_check_outlasts_an_election_but_reports_a_lasting_loss_of_quorum() {
    let check = |limit, elected_after, answers| {
        let started = SystemClock.now();
        let clock = TestClock(Mutex::new(started));
        let seconds = || (clock.now() - started).as_secs();
        let poll = |_| {
            let mut report = report();
            report.control_quorum_lost = seconds() < elected_after;
            for host in &mut report.hosts[1..] {
                host.answers = answers;
            }
            Ok(Some(report))
        };
        let last = wait::past_election(Duration::from_secs(limit), &clock, poll).unwrap().unwrap();
        let output = PluginOutput::of(&last, NOW_MS);
        assert!(output.line.matches("agents have no quorum").count() < 2, "{}", output.line);
        (output.code, seconds())
    };
    assert_eq!(check(20, 0, true), (0, 0));
    assert_eq!(check(20, 2, true), (0, 2));
    assert_eq!(check(20, 99, true), (2, 5));
    assert_eq!(check(3, 99, true), (2, 2));
    assert_eq!(check(20, 99, false), (2, 0));
}
