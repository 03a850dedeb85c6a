//! Builds the status document from the hosts' reports and the control state.

use std::collections::{BTreeMap, BTreeSet};

use control::ControlState;
use host::{MemberReport, describe_health, serde_name, unknown_member};
use plan::{Fact, Member, NodeObservation, NoteKind, Observation, Plan, Process, Role};
use spec::{ClusterSpec, Goal, NodeSpec};

use crate::{
    certificate_dirs,
    cluster::AgentContext,
    config_warnings::outdated,
    group::refusal::GroupRefusal,
    group_membership::catch_up,
    hosts::{self, HostAnswer},
    progress, quorum_loss,
    status::{
        Advice, AgentReport, DestroyedReport, HostReport, JournalReport, LastRequest, PauseReport,
        QuorumReport, STATUS_SCHEMA, StatusReport, UnconfirmedRestartReport, advice,
        client_certificates,
        comparison::add_comparison,
        gather_backups::add_backups,
        recovery::{loss_warning, recovery_note},
        space::{mark_full_quota, space_warnings},
        unmanaged, warnings,
    },
};

/// The number of journal lines in the document.
const JOURNAL_SHOWN: usize = 20;

/// Observes the cluster once and builds the status document.
pub(crate) async fn gather(cluster: &AgentContext) -> StatusReport {
    let state = cluster.control.state();
    let mut report = frame(cluster, &state);
    report.advice = cluster.clone_refusal().map(Advice::manual);
    if report.advice.is_some() || unmanaged::describe(cluster, &state, &mut report).await {
        return report;
    }
    let mut report = Box::pin(gather_managed(cluster)).await;
    if let Some(drain) = &cluster.control.state().drain {
        super::drain::add(&mut report, drain, cluster.now_ms());
    }
    if let Ok(Some(spec)) = cluster.spec() {
        let (state, bundle) = (cluster.control.state(), certificate_dirs::bundle(cluster, &spec));
        report.client_certificates =
            client_certificates::recorded(&state.trust, &bundle, cluster.now_ms());
    }
    if state.recovery.is_none()
        && cluster.group.as_ref().is_some_and(|it| it.readdressing.is_unfinished())
    {
        report.readdressing = true;
        report.advice = Some(Advice::manual(crate::group::readdressing::UNFINISHED.to_owned()));
    }
    report
}

async fn gather_managed(cluster: &AgentContext) -> StatusReport {
    let current = catch_up::catch_up(cluster).await;
    let state = cluster.control.state();
    let mut report = frame(cluster, &state);
    let spec = match cluster.spec() {
        Ok(Some(spec)) => spec,
        Ok(None) => return report,
        Err(error) => {
            report.notes.push(error.to_string());
            return report;
        }
    };
    let answers = hosts::ask_all_hosts(cluster, &spec, None).await;
    let was_removed = was_removed(cluster, &state, &spec, &answers);
    let current = if was_removed { Err(catch_up::StaleState::Removed) } else { current };
    let mut observation = hosts::merge_answers(&answers, &cluster.host.settings.manager, &spec);
    let unknown = unmanaged::mark_unknown(&mut observation, &state, &answers);
    let (plan, accounts) = super::accounts::plan(cluster, &state, &spec, &observation).await;
    report.cluster.clone_from(&spec.name);
    let is_whole = !spec.nodes.iter().any(|node| state.lost.get(&node.name) == Some(&node.host));
    report.converged = plan.is_converged() && is_whole && state.goal.is_none() && current.is_ok();
    report.converged &= state.recovery.is_none();
    report.notes = notes(&plan, current.is_ok());
    if state.awaits_restore {
        report.converged = false;
        report.notes.insert(0, progress::AWAITS_RESTORE.to_owned());
    }
    let is_open =
        matches!(state.goal.as_ref().or(state.deferred.as_ref()), Some(Goal::Converge(_)));
    let now = cluster.host.settings.clock.wall();
    let now_ms = base::unix_ms(now);
    if is_open && let Some(waits) = progress::waits(&plan, &observation, &spec.running.windows, now)
    {
        report.notes.insert(0, waits);
    }
    let answered = observation.nodes.iter().find_map(|node| node.status.known());
    report.cluster_id = answered.map(|status| status.cluster.to_string());
    report.members = members(&state, &spec, &observation, &answers);
    for member in report.members.iter_mut().filter(|member| unknown.contains(&member.name)) {
        "unknown".clone_into(&mut member.state);
    }
    report.hosts = hosts(cluster, &state, &answers);
    report.maintenance = maintenance(&state, &answers);
    report.builds = several_builds(&report.hosts);
    let is_current = current.is_ok();
    report.control_quorum_lost = current == Err(catch_up::StaleState::NoQuorum);
    report.removed = current == Err(catch_up::StaleState::Removed);
    report.notes.splice(0..0, current.err().map(|stale| stale_note(&stale)));
    report.notes.extend(answers.iter().flat_map(agent_notes));
    report.notes.extend(is_current.then(|| leaving(&state, &spec)).into_iter().flatten());
    report.notes.extend(cluster.clock_warnings());
    report.notes.splice(0..0, recovery_note(&state, &spec, &observation, now_ms));
    report.quorum = quorum(&spec, &state, &observation);
    report.weak_points = super::zones::weak_points(&report, &observation);
    report.warnings = loss_warning(&state, now_ms).into_iter().chain(accounts.warning).collect();
    report.warnings.extend(setup_warnings(cluster, &spec, &answers, &observation));
    if let Some(desired) = &spec.backup {
        add_backups(&mut report, cluster, desired, &answers).await;
    }
    report.warnings.extend(warnings::warnings(&report));
    report.warnings.extend(warnings::unfinished_url_change(&plan).filter(|_| state.goal.is_none()));
    report.warnings.extend(space_warnings(&report.members, spec.space.auto));
    add_comparison(&mut report, &state, &spec, &answers);
    mark_full_quota(&mut report);
    let situation = advice::Situation::of(&state, &spec, &answers, &observation, &plan, now_ms);
    advice::add(&mut report, &situation.with_missing_user(accounts.missing_user), is_current);
    let take_back = super::manual_restore::advice(&state, &spec, &observation);
    report.advice = take_back.filter(|_| is_current).or(report.advice);
    report
}

/// The warnings about settings, certificates and tasks that do less than an operator would expect.
fn setup_warnings(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    answers: &[HostAnswer],
    observation: &Observation,
) -> Vec<String> {
    let mut warnings = Vec::from_iter(spec.auto_recovery_obstacle().map(str::to_owned));
    warnings.extend(answers.iter().filter_map(warnings::stalled_tasks));
    warnings.extend(spec.plaintext_warnings());
    warnings.extend(warnings::tls_transition(observation));
    warnings.extend(outdated::peer_port_warning(cluster, spec, observation));
    let of_issuers = answers.iter().filter_map(|it| it.facts.as_ref().ok()?.issuer_warning.clone());
    warnings.extend(of_issuers.collect::<BTreeSet<_>>());
    warnings
}

/// Whether the spec has no node on this host, and its agent has left the group or is rejected by
/// it. Such an agent holds no elections, so it may still remember a leader.
fn was_removed(
    cluster: &AgentContext,
    state: &ControlState,
    spec: &ClusterSpec,
    answers: &[HostAnswer],
) -> bool {
    let Some((member, _)) = cluster.control.membership() else { return false };
    if cluster.host.name().is_none_or(|own| spec.nodes.iter().any(|node| node.host == own)) {
        return false;
    }
    let has_left = !state.group.voters.is_empty() && !state.group.agents.contains_key(&member);
    let is_rejection = |reason: &String| {
        GroupRefusal::of(&tonic::Status::unknown(reason)) == Some(GroupRefusal::NotAMember)
    };
    has_left || answers.iter().any(|answer| answer.facts.as_ref().is_err_and(is_rejection))
}

/// Older command lines recognise a lost quorum only by the exact text of its note.
fn stale_note(stale: &catch_up::StaleState) -> String {
    match stale {
        catch_up::StaleState::NoQuorum => super::LEGACY_NO_QUORUM_NOTE.to_owned(),
        other => other.to_string(),
    }
}

fn agent_notes(answer: &HostAnswer) -> impl Iterator<Item = String> {
    let warnings = answer.facts.iter().flat_map(|facts| &facts.warnings);
    warnings.map(|it| match answer.host.as_str() {
        "" => it.clone(),
        host => format!("{}{host}: {it}", super::problems::OF_AGENT),
    })
}

fn frame(cluster: &AgentContext, state: &ControlState) -> StatusReport {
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
        goal: state.goal.as_ref().map(|goal| goal.as_str().to_owned()),
        rebuilding: state
            .recovery
            .as_ref()
            .map(|it| if it.request.restores() { "restore" } else { "recovery" }.to_owned()),
        last: state.settled.as_ref().map(|settled| LastRequest {
            goal: settled.goal.as_str().to_owned(),
            outcome: serde_name(&settled.outcome),
            reason: settled.reason.clone(),
            rolled_back: settled.rolled_back.clone(),
        }),
        unconfirmed_restarts: unconfirmed_restarts(state),
        maintenance: Vec::new(),
        drain: state.drain.as_ref().map(|it| super::drain::report(it, cluster.now_ms())),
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
        readdressing: false,
        quorum: QuorumReport { voters: 0, healthy: 0, tolerance: -1 },
        agent: AgentReport {
            pid: std::process::id(),
            version: control::BUILD.to_owned(),
            state_dir: cluster.host.settings.state_dir.display().to_string(),
            host: cluster.host.name().unwrap_or_default().to_owned(),
        },
        hosts: Vec::new(),
        builds: None,
        members: Vec::new(),
        notes: Vec::new(),
        weak_points: Vec::new(),
        warnings: Vec::new(),
        unmanaged: Vec::new(),
        client_certificates: Vec::new(),
        advice: None,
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

/// Omits drift notes if the control state is stale: a recently added member would look foreign, and
/// the operator might remove it.
fn notes(plan: &Plan, is_current: bool) -> Vec<String> {
    let steps = plan.steps.iter().map(|step| format!("to do: {}: {}", step.action, step.reason));
    let notes = plan.notes.iter().filter(|note| is_current || note.kind != NoteKind::Drift);
    notes.filter(|note| !note.is_about_mixing()).map(ToString::to_string).chain(steps).collect()
}

/// Notes each removed host whose agent is still a voter, because one more failure could then cost
/// the agents their quorum. Renamed hosts are not affected.
fn leaving(state: &ControlState, spec: &ClusterSpec) -> Vec<String> {
    let is_kept = |node: &NodeSpec, host: &str| {
        let before = state.node(&node.name).and_then(|record| record.host.as_deref());
        node.host == host || before == Some(host) && !host::is_renewed(state, node)
    };
    let voters = state.group.voters.iter().filter_map(|member| state.group.agents.get(member));
    let hosts = voters.map(|agent| agent.host.as_str()).filter(|host| !host.is_empty());
    hosts
        .filter(|host| !spec.nodes.iter().any(|node| is_kept(node, host)))
        .map(|host| format!("the agent on {host} {}", super::HOST_IS_LEAVING))
        .collect()
}

fn quorum(spec: &ClusterSpec, state: &ControlState, observation: &Observation) -> QuorumReport {
    let members = observation.members.known();
    // The member list decides which nodes vote, as in `placed`.
    let votes = |node: &&NodeObservation| match members {
        Some(members) => listed(members, &node.name, node).is_some_and(|member| !member.learner),
        None => node.status.known().is_none_or(|status| status.role != Role::Learner),
    };
    let serving: Vec<_> =
        observation.nodes.iter().filter(|node| node.is_healthy()).filter(votes).collect();
    let healthy = serving.iter().filter(|node| !node.runs_without_data()).count();
    let voters = match members {
        Some(members) => members.iter().filter(|member| !member.learner).count(),
        None if state.formed_lineage().is_none() => spec.nodes.len(),
        // Nodes that a recovery left out, or that have yet to join, are in the spec but do not vote.
        None => quorum_loss::voters(state).len().max(healthy),
    };
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let (voters, healthy) = (count(voters), count(healthy));
    let tolerance = i64::from(healthy) - i64::from(voters / 2 + 1);
    // A member list proves that there is a quorum, even if agents cannot observe their nodes.
    let has_quorum = members.is_some() || count(serving.len()) > voters / 2;
    let tolerance = if has_quorum { tolerance.max(0) } else { tolerance };
    QuorumReport { voters, healthy, tolerance }
}

/// Reports the nodes of the spec in its order, then those that exist only in the control state.
fn members(
    state: &ControlState,
    spec: &ClusterSpec,
    observation: &Observation,
    answers: &[HostAnswer],
) -> Vec<MemberReport> {
    let reported: BTreeMap<&str, &MemberReport> = answers
        .iter()
        .flat_map(HostAnswer::reports)
        .map(|report| (report.name.as_str(), report))
        .collect();
    let indexes =
        observation.nodes.iter().filter_map(|node| Some(node.status.known()?.index.get()));
    let (furthest, voters) = (indexes.max(), quorum_loss::voters(state));
    let mut names: Vec<&str> = spec.nodes.iter().map(|node| node.name.as_str()).collect();
    let is_left = |node: &NodeObservation| {
        let alive = matches!(
            node.process,
            Fact::Known(Process::Running(_) | Process::Starting(_)) | Fact::Unknown(_)
        );
        !alive && state.lineage().is_some_and(|lineage| lineage.member(&node.name).is_none())
    };
    let others = observation.nodes.iter().filter(|node| spec.node(&node.name).is_none());
    names.extend(others.filter(|node| !is_left(node)).map(|node| node.name.as_str()));
    names
        .into_iter()
        .filter_map(|name| {
            let observed = observation.node(name)?;
            let mut member = match reported.get(name) {
                Some(report) => (*report).clone(),
                None => unknown_member(name),
            };
            (member.health, member.reason) = describe_health(observed);
            if member.pid.is_some() && answers.iter().any(|answer| answer.lacks_key_space(name)) {
                member.reason = Some(
                    "its key space is lost; waiting for a snapshot from another member".to_owned(),
                );
            }
            let listed =
                observation.members.known().and_then(|members| listed(members, name, observed));
            member.non_voting = !voters.is_empty() && !voters.iter().any(|it| it == name);
            placed(&mut member, spec, listed);
            if observed.runs_without_data() {
                let dir = member.data_dir.as_deref().unwrap_or("its data directory");
                member.reason =
                    Some(format!("it cannot restart: {dir} has been removed or emptied"));
                "unhealthy".clone_into(&mut member.health);
            }
            let reporter = answers.iter().find(|it| it.reports().any(|it| it.name == name));
            let hosts = [
                reporter.map(|answer| answer.host.clone()),
                state.node(name).and_then(|record| record.host.clone()),
                spec.node(name).map(|node| node.host.clone()),
            ];
            member.host = hosts.into_iter().flatten().find(|host| !host.is_empty());
            if let (Some(furthest), Some(applied)) = (furthest, member.applied) {
                member.lag = Some(furthest.saturating_sub(applied));
            }
            member.id = member.id.or_else(|| Some(state.node(name)?.member()?.1.to_string()));
            Some(member)
        })
        .collect()
}

/// The agents of all hosts.
fn hosts(cluster: &AgentContext, state: &ControlState, answers: &[HostAnswer]) -> Vec<HostReport> {
    if cluster.group.is_none() {
        return Vec::new();
    }
    let leader = state.group.leader.map(|leader| leader.member);
    let report = |answer: &HostAnswer| {
        let agent = state.group.of_host(&answer.host);
        let is_voter = agent.is_some_and(|(member, _)| state.group.voters.contains(&member));
        HostReport {
            host: answer.host.clone(),
            address: agent.map(|(_, agent)| agent.address.clone()).unwrap_or_default(),
            agent: agent.map(|(member, _)| format!("{member:x}")),
            version: agent.map(|(_, agent)| agent.build.clone()).unwrap_or_default(),
            entry_version: agent.map_or(0, |(_, agent)| agent.entry_version),
            role: match agent {
                None => "none",
                Some((member, _)) if Some(member) == leader => "leader",
                Some(_) if is_voter => "follower",
                Some(_) => "learner",
            }
            .to_owned(),
            answers: answer.facts.is_ok(),
            answers_client: false,
            reason: answer.facts.as_ref().err().cloned(),
            clock_ahead_ms: cluster
                .clocks
                .ahead_ms(&answer.host, cluster.host.settings.clock.now()),
            certificate: answer.facts.as_ref().ok().and_then(|facts| facts.certificate.clone()),
        }
    };
    answers.iter().map(report).collect()
}

fn listed<'a>(members: &'a [Member], name: &str, observed: &NodeObservation) -> Option<&'a Member> {
    let id = observed.status.known().map(|status| status.member);
    members.iter().find(|member| Some(member.id) == id || member.name == name)
}

/// Adds the values from the spec and the member list.
fn placed(member: &mut MemberReport, spec: &ClusterSpec, listed: Option<&Member>) {
    let node: Option<&NodeSpec> = spec.node(&member.name);
    if let Some(node) = node {
        member.zone.clone_from(&node.zone);
        member.client_urls.clone_from(&node.advertise_client_urls);
        member.peer_urls.clone_from(&node.advertise_peer_urls);
        let log = || spec.log_path(&node.name).display().to_string();
        member.log = member.log.take().or_else(|| Some(log()).filter(|_| !member.adopted));
        let data_dir = || node.data_dir.display().to_string();
        member.data_dir = member.data_dir.take().or_else(|| Some(data_dir()));
    }
    if let Some(listed) = listed {
        member.id = Some(listed.id.to_string());
        member.non_voting = listed.learner;
        member.peer_urls.clone_from(&listed.peer_urls);
        // A promoted member reports itself as a learner until it has applied the promotion.
        let is_promoted = !listed.learner && member.role.as_deref() == Some("learner");
        if is_promoted {
            member.role = Some("follower".to_owned());
        }
        if !listed.client_urls.is_empty() {
            member.client_urls.clone_from(&listed.client_urls);
        }
    }
}

/// Lists the agents' builds if they differ. Agents with an unknown build are ignored.
fn several_builds(hosts: &[HostReport]) -> Option<String> {
    let mut builds: BTreeMap<(u32, &str), Vec<&str>> = BTreeMap::new();
    for host in hosts.iter().filter(|host| host.entry_version > 0) {
        let theirs = builds.entry((host.entry_version, &host.version)).or_default();
        theirs.push(&host.host);
    }
    if builds.len() < 2 {
        return None;
    }
    let least = builds.keys().next()?.0;
    let differ = builds.keys().any(|(version, _)| *version != least);
    let list = builds.iter().map(|((version, build), hosts)| {
        // Two builds may have the same version number.
        let entries =
            if differ { format!(" (control log version {version})") } else { String::new() };
        format!("{build}{entries} on {}", hosts.join(", "))
    });
    let list = list.collect::<Vec<_>>().join("; ");
    let limit =
        if differ { ": newer features are unavailable until all agents are upgraded" } else { "" };
    Some(format!("agents run different builds: {list}{limit}"))
}

#[cfg(test)]
mod tests {
    use base::MemberId;

    use super::*;

    #[test]
    fn a_promoted_member_is_shown_as_follower_before_it_has_applied_the_promotion() {
        let text = "[cluster]\nname = \"c\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n";
        let spec = spec::parse("cluster.toml".as_ref(), text).expect("a spec").spec;
        for (learner, shown) in [(false, "follower"), (true, "learner")] {
            let listed = Member {
                id: MemberId::new(7),
                name: "n1".to_owned(),
                peer_urls: Vec::new(),
                client_urls: Vec::new(),
                learner,
            };
            let mut member =
                MemberReport { role: Some("learner".to_owned()), ..unknown_member("n1") };
            placed(&mut member, &spec, Some(&listed));
            assert_eq!((member.role.as_deref(), member.non_voting), (Some(shown), learner));
        }
    }

    fn host(number: u8, version: &str, entry_version: u32) -> HostReport {
        HostReport {
            host: format!("10.0.34.{number}"),
            address: String::new(),
            agent: None,
            version: version.to_owned(),
            entry_version,
            role: "follower".to_owned(),
            answers: true,
            answers_client: false,
            reason: None,
            clock_ahead_ms: None,
            certificate: None,
        }
    }

    #[test]
    fn several_builds_are_listed_with_their_hosts() {
        let same = [host(15, "0.1.0", 3), host(16, "0.1.0", 3), host(17, "", 0)];
        assert_eq!(several_builds(&same), None);
        let stamped = [host(15, "0.1.0", 3), host(16, "0.1.1", 3)];
        assert_eq!(
            several_builds(&stamped).unwrap(),
            "agents run different builds: 0.1.0 on 10.0.34.15; 0.1.1 on 10.0.34.16"
        );
        let mixed = [host(15, "0.1.0", 4), host(16, "0.1.0", 3), host(17, "0.1.0", 3)];
        assert_eq!(
            several_builds(&mixed).unwrap(),
            "agents run different builds: 0.1.0 (control log version 3) on 10.0.34.16, 10.0.34.17; \
             0.1.0 (control log version 4) on 10.0.34.15: newer features are unavailable until all agents are upgraded"
        );
    }
}
