//! Tests of the verdict, and of the decision to restart a hung process.

use std::{collections::BTreeSet, time::Duration};

use control::{BootstrapPhase, ControlState, LineageRecord};
use host::{HostFacts, LastExit, Link, LinkState, MemberReport, Vitals, problem::ProblemCode};
use plan::{Fact, Instability, fixture::PlanFixture};
use serde_json::json;

use super::{Verdict, evidence::Evidence, hung};
use crate::cluster::host_answer::HostAnswer;

const MINUTE: Duration = Duration::from_secs(60);

struct Scene {
    fixture: PlanFixture,
    state: ControlState,
    answers: [HostAnswer; 1],
}

impl Scene {
    fn new(count: usize) -> Self {
        let fixture = PlanFixture::healthy(count);
        let lineage = LineageRecord { lineage: fixture.lineage(), phase: BootstrapPhase::Formed };
        let state = ControlState { lineage: Some(lineage), ..ControlState::default() };
        let oldest = json!({"manager": "", "nodes": [], "members": {"known": []}, "reports": []});
        let mut facts: HostFacts = serde_json::from_value(oldest).unwrap();
        for name in fixture.names() {
            facts.reports.push(MemberReport { uptime_s: Some(60), ..host::unknown_member(&name) });
            facts.vitals.insert(name, Vitals { ready_for: Some(MINUTE), ..Vitals::default() });
        }
        let answer = HostAnswer {
            host: String::new(),
            facts: Ok(facts),
            elsewhere: BTreeSet::new(),
            leads: true,
        };
        Self { fixture, state, answers: [answer] }
    }

    fn with_hung_n3() -> Self {
        let mut scene = Self::new(3);
        scene.fixture.make_unhealthy("n3", "timed out");
        scene.fixture.observed_mut("n3").status = Fact::Unknown("timed out".into());
        scene.vitals("n3").silent_for = MINUTE;
        scene.link("n1", "n3", LinkState::Silent);
        scene.link("n2", "n3", LinkState::Silent);
        scene
    }

    fn facts(&mut self) -> &mut HostFacts {
        self.answers[0].facts.as_mut().unwrap()
    }

    fn vitals(&mut self, node: &str) -> &mut Vitals {
        self.facts().vitals.entry(node.to_owned()).or_default()
    }

    fn link(&mut self, from: &str, to: &str, state: LinkState) -> &mut Link {
        let url = self.fixture.spec.node(to).unwrap().advertise_peer_urls[0].clone();
        let link = self.vitals(from).links.entry(to.to_owned()).or_default();
        *link = Link { url, state, lasted: MINUTE, ..Link::default() };
        link
    }

    fn sever(&mut self, one: &str, other: &str) {
        self.link(one, other, LinkState::Unreachable);
        self.link(other, one, LinkState::Unreachable);
    }

    fn evidence(&self) -> Evidence<'_> {
        Evidence { answers: &self.answers, observation: &self.fixture.observation }
    }

    fn verdict(&self) -> (Vec<ProblemCode>, Option<i64>) {
        let PlanFixture { spec, observation, .. } = &self.fixture;
        let verdict = Verdict::of(&self.state, spec, &self.answers, observation);
        (verdict.problems.into_iter().map(|it| it.code).collect(), verdict.tolerance)
    }
}

type Edit = fn(&mut Scene);

#[test]
fn a_link_that_fails_in_either_direction_lowers_the_tolerance() {
    let mut scene = Scene::new(3);
    scene.link("n3", "n2", LinkState::Closed);
    assert_eq!(scene.verdict(), (vec![ProblemCode::LinkDown], Some(0)));
    scene.sever("n2", "n3");
    assert_eq!(scene.verdict(), (vec![ProblemCode::LinkDown], Some(0)));
    assert_eq!(scene.evidence().instabilities(), [Instability::Severed("n2".into(), "n3".into())]);
    scene.sever("n1", "n3");
    scene.fixture.make_unhealthy("n3", "no leader");
    assert_eq!(scene.verdict(), (vec![ProblemCode::MemberCutOff], Some(0)));

    let mut five = Scene::new(5);
    five.sever("n2", "n3");
    assert_eq!(five.verdict().1, Some(2));
    five.sever("n2", "n4");
    assert_eq!(five.verdict().1, Some(1));
}

#[test]
fn a_start_a_stop_or_missing_data_is_no_fault_of_a_link_r21() {
    let edits: [Edit; 6] = [
        |it| it.fixture.down("n2", "stopped"),
        |it| it.facts().reports[1].uptime_s = Some(1),
        |it| it.vitals("n2").ready_for = None,
        |it| it.facts().vitals.clear(),
        |it| it.link("n1", "n2", LinkState::Closed).lasted = Duration::ZERO,
        |it| it.link("n1", "n2", LinkState::Closed).url.push('0'),
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        let mut scene = Scene::new(3);
        scene.link("n1", "n2", LinkState::Closed);
        edit(&mut scene);
        assert_eq!(scene.verdict(), (Vec::new(), None), "{number}");
    }
}

#[test]
fn a_node_gets_only_its_most_specific_problem() {
    let mut scene = Scene::new(3);
    scene.link("n1", "n2", LinkState::Open).outages = 3;
    assert_eq!(scene.verdict(), (vec![ProblemCode::LinkUnstable], Some(0)));
    assert_eq!(scene.evidence().instabilities().len(), 1);
    scene.link("n2", "n1", LinkState::Rejected);
    scene.link("n2", "n3", LinkState::Rejected);
    assert_eq!(scene.verdict().0, [ProblemCode::CertificateRejected]);
    scene.vitals("n2").crashes = 2;
    let report = &mut scene.facts().reports[1];
    report.restarts = 3;
    report.last_exit = Some(LastExit {
        cause: "killed".into(),
        text: "killed".into(),
        remedy: String::new(),
        at_ms: 0,
    });
    assert_eq!(scene.verdict(), (vec![ProblemCode::MemberCrashing], Some(0)));
    scene.vitals("n2").read_only = Some("/srv/n2".into());
    assert_eq!(scene.verdict().0, [ProblemCode::ReadOnlyDisk]);
}

#[test]
fn a_hung_process_is_restarted_only_on_complete_evidence_r8() {
    let restarts = |it: &Scene| hung::needs_restart(&it.evidence(), &it.state, "n3", MINUTE);
    assert_eq!(Scene::with_hung_n3().verdict(), (vec![ProblemCode::MemberHung], None));
    assert!(restarts(&Scene::with_hung_n3()));
    let mut copying = Scene::with_hung_n3();
    copying.facts().takes_backup = true;
    copying.facts().copied_backup = Some("a backup".into());
    assert!(restarts(&copying), "a copy between hosts cannot occupy the member");
    let edits: [Edit; 9] = [
        |it| it.vitals("n3").silent_for = MINUTE / 2,
        |it| it.vitals("n3").ready_for = None,
        |it| it.vitals("n3").is_copying = true,
        |it| it.vitals("n2").links.clear(),
        |it| it.link("n2", "n3", LinkState::Silent).lasted = MINUTE / 2,
        |it| it.link("n2", "n3", LinkState::Silent).state = LinkState::Rejected,
        |it| it.fixture.make_unhealthy("n2", "no leader"),
        |it| it.fixture.observed_mut("n3").bad_certificates = Some("expired".into()),
        |it| it.facts().takes_backup = true,
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        let mut scene = Scene::with_hung_n3();
        edit(&mut scene);
        assert!(!restarts(&scene), "{number}");
    }
}

#[test]
fn a_hung_process_with_a_full_accept_queue_is_still_hung() {
    let restarts = |it: &Scene| hung::needs_restart(&it.evidence(), &it.state, "n3", MINUTE);
    let mut scene = Scene::with_hung_n3();
    scene.sever("n1", "n3");
    scene.sever("n2", "n3");
    assert!(!restarts(&scene), "the network may be at fault");
    scene.link("n3", "n1", LinkState::Open);
    scene.link("n3", "n2", LinkState::Open);
    assert_eq!(scene.verdict().0, [ProblemCode::MemberHung]);
    assert!(restarts(&scene));
}

#[test]
fn a_defragmentation_is_named() {
    let mut scene = Scene::with_hung_n3();
    scene.vitals("n3").is_copying = true;
    assert_eq!(scene.verdict().0, [ProblemCode::MemberBusy]);
}

#[test]
fn restarts_of_hung_processes_are_limited_r16() {
    let mut state = ControlState::default();
    for now_ms in (0..=24 * 60).map(|minute| minute * 60_000) {
        if hung::is_within_limits(&state, now_ms) {
            state.hung_restarts_ms.push(now_ms);
        }
    }
    assert_eq!(state.hung_restarts_ms, [0, 600_000, 1_200_000, 86_400_000]);
}

#[test]
fn an_earlier_health_check_does_not_outweigh_a_failed_read_r21() {
    let mut scene = Scene::new(3);
    scene.vitals("n2").read_age = MINUTE;
    assert!(scene.evidence().unconfirmed().is_empty());
    scene.facts().members = Fact::Unknown("timed out".into());
    assert_eq!(scene.evidence().unconfirmed(), ["n2"]);
}
