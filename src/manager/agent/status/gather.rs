//! Collects the facts for the status document. All of its I/O starts here.

use std::{collections::BTreeSet, sync::Arc};

use control::ControlState;
use futures::future::join_all;
use host::RaftRole;
use plan::{Fact, Member, Observation};
use spec::{ApplyOptions, ClusterSpec, Goal, host_and_port};
use tokio::time::{Duration, timeout};
use wire::agentpb::StoreListing;

use crate::{
    accounts::{self, read::Purpose},
    backups::catalog::{self, Detail},
    certificate_dirs,
    cluster::AgentContext,
    config_warnings::outdated,
    group::{connection::Target, refusal::GroupRefusal},
    group_membership::catch_up::{StaleState, catch_up},
    health::evidence::Evidence,
    hosts::{self, HostAnswer},
    status::{
        AgentReport, HostReport, StatusReport, client_ports,
        evaluate::evaluate,
        facts::{BackupFacts, ClusterFacts, Scope, StatusFacts},
        unmanaged,
    },
};

/// The longest wait for the object stores.
const STORES_MAX: Duration = Duration::from_secs(3);

/// Observes the cluster once and builds the status document.
pub(crate) async fn gather(cluster: &AgentContext) -> StatusReport {
    evaluate(&Box::pin(collect(cluster)).await)
}

async fn collect(cluster: &AgentContext) -> StatusFacts {
    let mut state = cluster.control.state();
    let scope = if let Some(refusal) = cluster.clone_refusal() {
        Scope::Clone(refusal)
    } else if let Some(scope) = find_unmanaged(cluster, &state).await {
        scope
    } else {
        let stale = catch_up(cluster).await.err();
        state = cluster.control.state();
        match cluster.spec() {
            Ok(Some(spec)) => Scope::Managed(Box::new(observe(cluster, &state, spec, stale).await)),
            Ok(None) => Scope::NoSpec,
            Err(error) => Scope::UnreadableSpec(error.to_string()),
        }
    };
    let agent = AgentReport {
        pid: std::process::id(),
        version: control::build_name().to_owned(),
        state_dir: cluster.host.settings.state_dir.display().to_string(),
        host: cluster.host.name().unwrap_or_default().to_owned(),
    };
    let is_readdressing = cluster.group.as_ref().is_some_and(|it| it.readdressing.is_unfinished());
    StatusFacts { state, now: cluster.host.settings.clock.wall(), agent, is_readdressing, scope }
}

async fn observe(
    cluster: &AgentContext,
    state: &ControlState,
    spec: Arc<ClusterSpec>,
    stale: Option<StaleState>,
) -> ClusterFacts {
    let (answers, mut observation) = poll(cluster, &spec).await;
    let was_removed = was_removed(cluster, state, &spec, &answers);
    let unobserved = unmanaged::mark_unknown(&mut observation, state, &answers);
    let (goal, history) = (Goal::Converge(ApplyOptions::default()), host::history(state));
    let ((plan, accounts), blocked_client_ports) = futures::join!(
        accounts::plan(cluster, &goal, &spec, &observation, &history, Purpose::Status),
        Box::pin(client_ports::check(cluster, &spec, &observation)),
    );
    let backups =
        if spec.backup.is_some() { Some(list_backups(cluster, &answers).await) } else { None };
    ClusterFacts {
        stale: if was_removed { Some(StaleState::Removed) } else { stale },
        hosts: hosts(cluster, state, &spec, &answers),
        clock_warnings: cluster.clock_warnings(),
        open_peer_port: outdated::peer_port_warning(cluster, &spec, &observation),
        blocked_client_ports,
        bundle: certificate_dirs::bundle(cluster, &spec),
        spec,
        answers,
        observation,
        unobserved,
        plan,
        accounts,
        backups,
    }
}

/// Polls all hosts. A member whose read fails twice is not reported as healthy, although its periodic
/// check takes longer to notice (R21). One failure may be due to an election.
async fn poll(cluster: &AgentContext, spec: &ClusterSpec) -> (Vec<HostAnswer>, Observation) {
    let mut earlier: Option<Vec<String>> = None;
    loop {
        let answers = hosts::ask_all_hosts(cluster, spec, None).await;
        let mut observation = hosts::merge_answers(&answers, &cluster.host.settings.manager, spec);
        let mut doubted = Evidence { answers: &answers, observation: &observation }.unconfirmed();
        // An unreachable host makes a poll slow, and the cluster is not reported as healthy anyway.
        if earlier.is_none() && !doubted.is_empty() && answers.iter().all(|it| it.facts.is_ok()) {
            earlier = Some(doubted);
            continue;
        }
        doubted.retain(|node| earlier.as_ref().is_none_or(|it| it.contains(node)));
        for node in observation.nodes.iter_mut().filter(|it| doubted.contains(&it.name)) {
            node.health = Fact::Unknown("its latest read has failed".to_owned());
        }
        return (answers, observation);
    }
}

async fn list_backups(cluster: &AgentContext, answers: &[HostAnswer]) -> BackupFacts {
    let record = cluster.control.state().backup.clone().unwrap_or_default();
    let (recorded_ms, recorded_revision) = {
        let recorder = cluster.backups.deltas.lock();
        (recorder.until_ms, recorder.revision)
    };
    let own = cluster.host.name().unwrap_or_default();
    let others = answers.iter().filter(|answer| answer.host != own && answer.facts.is_ok());
    let others: Vec<String> = others.map(|answer| answer.host.clone()).collect();
    let list = |stores| Box::pin(catalog::gather_from(cluster, &others, stores, Detail::Summary));
    let mut found = list(StoreListing::Cached).await;
    // An agent caches the listing of an object store only while it has a directory to upload from.
    if record.taken.is_some() && found.catalog.ranges().is_empty() {
        found = timeout(STORES_MAX, list(StoreListing::Fresh)).await.unwrap_or(found);
    }
    BackupFacts {
        record,
        recorded_ms,
        recorded_revision,
        catalog: found.catalog,
        unlisted: found.problems,
    }
}

/// Finds this host's members of a cluster that is missing from the control state.
async fn find_unmanaged(cluster: &AgentContext, state: &ControlState) -> Option<Scope> {
    if state.lineage().is_some() || state.destroyed.is_some() {
        return None;
    }
    let orphans =
        Some(host::find_orphans(&cluster.host).await).filter(|it| !it.names.is_empty())?;
    let members = orphans.running.iter().find_map(|found| found.members.as_deref().ok());
    let host_with_state = host_with_state(cluster, members.unwrap_or_default()).await;
    Some(Scope::Unmanaged { orphans, host_with_state })
}

/// Another member's host whose agent still manages a cluster.
async fn host_with_state(cluster: &AgentContext, members: &[Member]) -> Option<String> {
    let group = cluster.group.as_ref()?;
    let urls = members.iter().flat_map(|member| &member.peer_urls);
    let hosts: BTreeSet<&str> = urls.filter_map(|url| Some(host_and_port(url)?.0)).collect();
    let others = hosts.into_iter().filter(|host| *host != group.file.host);
    let handshakes = others.map(|host| async move {
        let address = format!("{host}:{}", group.file.listen.port());
        let handshake = group.peers.handshake(Target { host, address: &address }).await.ok()?;
        (!handshake.cluster.is_empty()).then_some(handshake.host)
    });
    join_all(handshakes).await.into_iter().flatten().next()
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

/// The agents of all hosts.
fn hosts(
    cluster: &AgentContext,
    state: &ControlState,
    spec: &ClusterSpec,
    answers: &[HostAnswer],
) -> Vec<HostReport> {
    if cluster.group.is_none() {
        return Vec::new();
    }
    let leader = state.group.leader.map(|leader| leader.member);
    let report = |answer: &HostAnswer| {
        let agent = state.group.of_host(&answer.host);
        let is_voter = agent.is_some_and(|(member, _)| state.group.voters.contains(&member));
        let mut nodes = spec.nodes.iter().filter(|it| it.host == answer.host);
        HostReport {
            host: answer.host.clone(),
            address: agent.map_or_default(|(_, agent)| agent.address.clone()),
            agent: agent.map(|(member, _)| format!("{member:x}")),
            version: agent.map_or_default(|(_, agent)| agent.build.clone()),
            entry_version: agent.map_or(0, |(_, agent)| agent.entry_version),
            role: match agent {
                None => RaftRole::Outside,
                Some((member, _)) if Some(member) == leader => RaftRole::Leader,
                Some(_) if is_voter => RaftRole::Follower,
                Some(_) => RaftRole::Learner,
            },
            answers: answer.facts.is_ok(),
            answers_client: false,
            lost: answer.facts.is_err()
                && nodes.any(|it| state.lost.get(&it.name) == Some(&it.host)),
            reason: answer.facts.as_ref().err().cloned(),
            clock_ahead_ms: cluster
                .clocks
                .ahead_ms(&answer.host, cluster.host.settings.clock.now()),
            certificate: answer.facts.as_ref().ok().and_then(|facts| facts.certificate.clone()),
        }
    };
    answers.iter().map(report).collect()
}
