//! Derives the status document from the collected facts. Pure.

use control::ControlState;
use host::{
    MemberState,
    problem::{Problem, ProblemCode, Remedy},
    serde_name,
};

use crate::{
    group_membership::catch_up::StaleState,
    health::Verdict,
    hosts::HostAnswer,
    status::{
        DestroyedReport, JournalReport, LastRequest, PauseReport, QuorumReport, STATUS_SCHEMA,
        StatusReport, UnconfirmedRestartReport, accounts, advice,
        backups::add_backups,
        client_certificates,
        comparison::add_comparison,
        drain,
        facts::{ClusterFacts, Scope, StatusFacts},
        legacy,
        members::{clear_stale_leaders, members, quorum, several_builds},
        notes::notes,
        problems,
        recovery::{abort_warning, loss_warning},
        situation::Situation,
        space::{mark_full_quota, space_warnings},
        unmanaged, warnings, zones,
    },
};

/// The number of journal lines in the document.
const JOURNAL_SHOWN: usize = 20;

pub(super) fn evaluate(facts: &StatusFacts) -> StatusReport {
    let (mut report, mut situation) = (frame(facts), Situation::default());
    let mut findings = Vec::new();
    match &facts.scope {
        Scope::Clone(refusal) => situation.unmanaged = Some(Remedy::manual(refusal)),
        Scope::Unmanaged { orphans, host_with_state } => {
            findings = unmanaged::warnings(orphans);
            situation.unmanaged =
                Some(unmanaged::describe(orphans, host_with_state.as_deref(), &mut report));
        }
        Scope::NoSpec => {}
        Scope::UnreadableSpec(error) => {
            findings.push(Problem::of_cluster(ProblemCode::SpecUnreadable, error));
        }
        Scope::Managed(cluster) => {
            situation = Situation::of(&facts.state, cluster, base::unix_ms(facts.now));
            describe_cluster(&mut report, facts, cluster);
            findings = find_warnings(&mut report, facts, cluster);
            findings.extend(notes(facts, cluster));
            situation.correct_remedies(&mut report, &mut findings);
        }
    }
    legacy::write_findings(&mut report, &findings);
    report.problems = Some(problems::complete(&report, findings));
    let repair = advice::next_step(&report, &situation);
    let is_repair = repair.is_some();
    match advice::conclude(&report, repair) {
        Some(next) if is_repair => report.set_next(next),
        next => report.next = next,
    }
    report
}

fn describe_cluster(report: &mut StatusReport, facts: &StatusFacts, cluster: &ClusterFacts) {
    let (state, ClusterFacts { spec, answers, observation, stale, .. }) = (&facts.state, cluster);
    report.cluster.clone_from(&spec.name);
    let is_whole = !spec.nodes.iter().any(|node| state.lost.get(&node.name) == Some(&node.host));
    let is_idle = state.goal.is_none() && state.recovery.is_none() && !state.awaits_restore;
    report.converged = cluster.plan.is_converged() && is_whole && is_idle && stale.is_none();
    let answered = observation.nodes.iter().find_map(|node| node.status.known());
    report.cluster_id = answered.map(|status| status.cluster.to_string());
    report.members = members(state, spec, observation, answers);
    clear_stale_leaders(&mut report.members);
    for member in report.members.iter_mut().filter(|it| cluster.unobserved.contains(&it.name)) {
        member.state = MemberState::Unknown;
    }
    report.hosts.clone_from(&cluster.hosts);
    report.maintenance = maintenance(state, answers);
    report.builds = several_builds(&report.hosts);
    report.control_quorum_lost = *stale == Some(StaleState::NoQuorum);
    report.removed = *stale == Some(StaleState::Removed);
    report.quorum = quorum(spec, state, observation);
    report.weak_points = zones::weak_points(report, observation);
    report.client_certificates = client_certificates::recorded(
        &state.trust,
        spec,
        &cluster.bundle,
        base::unix_ms(facts.now),
    );
}

/// Returns the warnings, and adds the sections of the report that they are based on.
fn find_warnings(
    report: &mut StatusReport,
    facts: &StatusFacts,
    cluster: &ClusterFacts,
) -> Vec<Problem> {
    let (state, ClusterFacts { spec, answers, observation, plan, .. }) = (&facts.state, cluster);
    let (verdict, now_ms) =
        (Verdict::of(state, spec, answers, observation), base::unix_ms(facts.now));
    report.quorum.tolerance = report.quorum.tolerance.min(verdict.tolerance.unwrap_or(i64::MAX));
    let mut found = add_comparison(report, state, spec, answers);
    found.extend(verdict.problems);
    found.extend(cluster.blocked_client_ports.clone());
    found.extend(loss_warning(state, now_ms));
    found.extend(abort_warning(state, now_ms));
    found.extend(
        accounts::warning(cluster).into_iter().chain(accounts::open_watches(state, cluster)),
    );
    found.extend(warnings::of_setup(cluster));
    found.extend(add_backups(report, facts, cluster));
    found.extend(warnings::of_members(report));
    found.extend(warnings::unfinished_url_change(plan).filter(|_| state.goal.is_none()));
    found.extend(space_warnings(&report.members, spec.space.auto, state.drain.as_ref()));
    found.extend(state.drain.as_ref().and_then(|it| drain::overdue(it, now_ms)));
    found.extend(state.trust.offboarding.as_ref().map(warnings::offboarding));
    mark_full_quota(report);
    report.rebuilt_serves = report.quorum.tolerance >= 0
        && state.recovery.as_ref().is_some_and(|it| it.phase == control::recovery::Phase::Opened);
    // The other agents may refuse a removed one, which says nothing about the cluster.
    if report.removed && report.quorum.tolerance < 0 {
        report.quorum = QuorumReport { voters: 0, healthy: 0, tolerance: 0 };
        found.clear();
    }
    found.extend(warnings::of_hosts(cluster));
    found
}

fn frame(facts: &StatusFacts) -> StatusReport {
    let state = &facts.state;
    let journal = state.journal.iter().skip(state.journal.len().saturating_sub(JOURNAL_SHOWN));
    StatusReport {
        schema: STATUS_SCHEMA,
        cluster: String::new(),
        cluster_id: None,
        uuid: state.lineage().map(|lineage| lineage.uuid.to_string()),
        epoch: state.lineage().map(|lineage| lineage.epoch.get()),
        bootstrap: state.lineage.as_ref().map(|record| serde_name(&record.phase)),
        awaits_restore: state.awaits_restore,
        spec_revision: state.spec_revision(),
        spec_source: state.spec.as_ref().map(|spec| spec.source.clone()),
        converged: false,
        goal: state.goal.as_ref().map(spec::Goal::kind),
        rebuilding: state
            .recovery
            .as_ref()
            .map(|it| if it.request.restores() { "restore" } else { "recovery" }.to_owned()),
        rebuilt_serves: false,
        last: state.settled.as_ref().map(|settled| LastRequest {
            goal: settled.goal.kind(),
            outcome: settled.outcome.into(),
            reason: settled.reason.clone(),
            rolled_back: settled.rolled_back.clone(),
        }),
        unconfirmed_restarts: unconfirmed_restarts(state),
        maintenance: Vec::new(),
        drain: state.drain.as_ref().map(|it| drain::report(it, base::unix_ms(facts.now))),
        paused: state.paused.as_ref().map(|pause| PauseReport {
            since_ms: pause.since_ms,
            reason: pause.reason.clone(),
            text: pause.to_string(),
        }),
        destroyed: state.destroyed.as_ref().filter(|_| state.spec.is_none()).map(|destroyed| {
            DestroyedReport {
                cluster: destroyed.cluster.clone(),
                uuid: destroyed.lineage.to_string(),
                at_ms: destroyed.at_ms,
                released: destroyed.is_released,
            }
        }),
        backup: None,
        comparison: None,
        divergent: Vec::new(),
        control_quorum_lost: false,
        removed: false,
        readdressing: facts.is_readdressing && state.recovery.is_none(),
        quorum: QuorumReport { voters: 0, healthy: 0, tolerance: -1 },
        agent: facts.agent.clone(),
        hosts: Vec::new(),
        builds: None,
        members: Vec::new(),
        notes: Vec::new(),
        weak_points: Vec::new(),
        warnings: Vec::new(),
        unmanaged: Vec::new(),
        client_certificates: Vec::new(),
        advice: None,
        problems: None,
        next: None,
        journal: journal
            .map(|line| JournalReport {
                at_ms: line.at_ms,
                node: line.node.clone(),
                text: line.text.clone(),
            })
            .collect(),
    }
}

fn maintenance(state: &ControlState, answers: &[HostAnswer]) -> Vec<String> {
    let defragmenting = state.defragmentation.iter().map(|it| format!("defragmenting {}", it.node));
    let backs_up = answers.iter().flat_map(|it| &it.facts).any(|facts| facts.takes_backup);
    defragmenting.chain(backs_up.then(|| "working on a backup".to_owned())).collect()
}

fn unconfirmed_restarts(state: &ControlState) -> Vec<UnconfirmedRestartReport> {
    let unconfirmed_restarts =
        state.unconfirmed_restarts().map(|(node, unconfirmed)| UnconfirmedRestartReport {
            node: node.to_owned(),
            since_ms: unconfirmed.since_ms,
            failure: unconfirmed.failure.clone(),
        });
    unconfirmed_restarts.collect()
}
