//! Collects the facts of all hosts and merges them into one observation for the planner. The nodes
//! of an unreachable host are unknown, never "down".

use std::{collections::BTreeSet, path::Path};

use control::ControlState;
use futures::future::join_all;
use host::{HostFacts, HostSettings, ObservationTarget, is_program_unasked, observe_host};
use plan::{
    AgentState, DataDir, Fact, Health, NodeObservation, Observation, Process, Role, RunningProcess,
    Storage,
};
use spec::{Binary, ClusterSpec, Loaded, NodeSpec};
use wire::agentpb::GreetResponse;

pub(crate) use crate::cluster::host_answer::HostAnswer;
use crate::{
    cluster::AgentContext,
    config_warnings::{self, outdated},
    group::{
        clocks::Reading,
        connection::Target,
        peers::{OBSERVATION_MAX, PeerError},
        refusal::GroupRefusal,
    },
    health::evidence::Evidence,
};

/// A member is unhealthy when it is more than this many entries behind the most advanced one.
const LAG_MAX: u64 = 1000;
const ON_RECORD: &str = "that host still has the record of an earlier member of this node; move it aside \
     (docs/changes/addresses.md)";

/// A spec that is not committed yet, for hosts to evaluate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Draft<'a> {
    pub(crate) text: &'a str,
    /// Whether a host may run the programs that the spec names, to learn their versions.
    pub(crate) asks_programs: bool,
}

/// Observes the whole cluster.
pub(crate) async fn observe(cluster: &AgentContext, spec: &ClusterSpec) -> Observation {
    let answers = ask_all_hosts(cluster, spec, None).await;
    merge_answers(&answers, &cluster.host.settings.manager, spec)
}

/// Observes the whole cluster against a spec that is not committed.
pub(crate) async fn observe_draft(
    cluster: &AgentContext,
    draft: &Loaded,
    asks_programs: bool,
) -> Observation {
    let text = Some(Draft { text: &draft.text, asks_programs });
    let answers = ask_all_hosts(cluster, &draft.spec, text).await;
    merge_answers(&answers, &cluster.host.settings.manager, &draft.spec)
}

/// Collects the facts of this host's nodes and of the agent itself.
pub(crate) async fn observe_here(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    target: ObservationTarget,
) -> HostFacts {
    let mut facts = observe_host(&cluster.host, spec, target).await;
    cluster.links.lock().exchange(&mut facts);
    let is_full = target != ObservationTarget::Routine;
    if is_full && let Some(group) = &cluster.group {
        let own = group.superseded.note().into_iter().chain(config_warnings::group_warnings(group));
        facts.warnings.splice(0..0, own);
        facts.certificate = config_warnings::certificate(group, cluster.host.settings.clock.wall());
    }
    if is_full {
        facts.issuer_warning = outdated::issuer_warning(cluster, spec);
    }
    if is_full
        && !(spec.accounts.is_empty() && cluster.control.state().accounts.declared.is_empty())
    {
        // A draft can name any file, so a read-only caller learns only about those that are applied.
        let is_reader = target == ObservationTarget::Draft { asks_programs: false };
        let applied = cluster.spec().ok().flatten();
        if let Some(spec) = if is_reader { applied.as_deref() } else { Some(spec) } {
            facts.credentials = host::credentials(spec, cluster.host.desired.rules());
        }
    }
    facts.takes_backup = cluster.backups.lane.is_backing_up();
    facts.kits.clone_from(&cluster.backups.kits.lock());
    facts.recorder_warnings = cluster.backups.deltas.lock().warnings(cluster.now_ms());
    if spec.backup.as_ref().is_some_and(|desired| desired.key_file.is_some()) {
        facts.backup_key_error.clone_from(&cluster.backups.key_error.lock());
    }
    facts.comparison.clone_from(&cluster.comparison.report.lock());
    facts.warnings.extend(cluster.panic_warning.lock().clone());
    facts.problems = facts.warnings_as_problems();
    // The time is read before the revision, so that it cannot be ahead of it.
    facts.recorded_ms = cluster.backups.deltas.lock().until_ms;
    if cluster.backups.deltas.lock().exchange(&mut facts) && spec.space.compact_percent.is_some() {
        cluster.backups.next_delta.notify_one();
    }
    if cluster.preparing.try_lock().is_err() {
        let text = "a restore is being prepared, and will stop all nodes unless its command is interrupted; `etcd-manager events` names the requester";
        facts.problems.push(host::problem::Problem::of_cluster(
            host::problem::ProblemCode::RecoveryRunning,
            text,
        ));
    }
    cluster.backups.files.exchange(&mut facts);
    for (name, task) in cluster.tasks.all() {
        facts.stalled_tasks.extend(task.is_stalled().then(|| name.to_owned()));
        facts.warnings.extend(task.warning());
        facts.problems.extend(task.problem);
    }
    facts
}

/// Merges the answers of a [`routine_poll`].
pub(crate) async fn observe_routinely(cluster: &AgentContext, spec: &ClusterSpec) -> Observation {
    merge_answers(&routine_poll(cluster, spec).await, &cluster.host.settings.manager, spec)
}

/// Polls all hosts for [`ObservationTarget::Routine`]. Periodic tasks that wake together share one
/// poll. A caller that must see the effect of its own action cannot use this.
pub(crate) async fn routine_poll(cluster: &AgentContext, spec: &ClusterSpec) -> Vec<HostAnswer> {
    let inputs = (cluster.control.state().applied, *cluster.host.changes.borrow());
    let poll = Box::pin(ask_all_for(cluster, spec, None, ObservationTarget::Routine));
    cluster.routine_poll.run(inputs, poll).await
}

/// Polls the agents on all hosts concurrently, each with a timeout.
pub(crate) async fn ask_all_hosts(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    draft: Option<Draft<'_>>,
) -> Vec<HostAnswer> {
    ask_all_for(cluster, spec, draft, ObservationTarget::Desired).await
}

/// `scope` applies if there is no draft.
async fn ask_all_for(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    draft: Option<Draft<'_>>,
    scope: ObservationTarget,
) -> Vec<HostAnswer> {
    let own = cluster.host.name().unwrap_or_default();
    let target = |host: String| async move {
        let facts = if host == own {
            let target = |Draft { asks_programs, .. }| ObservationTarget::Draft { asks_programs };
            Ok(observe_here(cluster, spec, draft.map_or(scope, target)).await)
        } else {
            cluster.ask_host_for(&host, spec, draft, scope).await.map_err(|error| error.to_string())
        };
        let recorded = cluster.control.state().nodes.keys().cloned().collect::<Vec<_>>();
        let nodes = spec.nodes.iter().map(|node| node.name.clone()).chain(recorded);
        // A removed node has no host. It is reported by the host where it still runs.
        let is_elsewhere = |node: &String| {
            let kept_by = cluster.host.host_of(node, Some(spec));
            !kept_by.is_empty() && kept_by != host
        };
        let elsewhere = nodes.filter(is_elsewhere).collect();
        let group = &cluster.control.state().group;
        let leader = group.leader.map(|leader| leader.member);
        let leads = cluster.group.is_none()
            || group.of_host(&host).is_some_and(|(member, _)| Some(member) == leader);
        HostAnswer { host, facts, elsewhere, leads }
    };
    join_all(cluster.hosts(spec).into_iter().map(target)).await
}

/// Observes a single-machine cluster whose agent is not running.
pub async fn observe_left_behind(
    settings: &HostSettings,
    spec: &ClusterSpec,
    state: &ControlState,
) -> Observation {
    let mut facts = host::observe_left_behind(settings, spec, state).await;
    facts.credentials = host::credentials(spec, None);
    let (host, elsewhere) = (String::new(), BTreeSet::new());
    let answer = HostAnswer { host, facts: Ok(facts), elsewhere, leads: true };
    let merged = merge_answers(&[answer], &settings.manager, spec);
    Observation { agent: Fact::Known(AgentState::Absent), ..merged }
}

/// Merges the facts of all hosts into one observation.
pub(crate) fn merge_answers(
    answers: &[HostAnswer],
    manager: &Path,
    spec: &ClusterSpec,
) -> Observation {
    let (mut nodes, mut coming) = (Vec::new(), Vec::new());
    let mut members = Fact::Unknown("no agent is reachable".to_owned());
    for HostAnswer { host, facts, elsewhere, .. } in answers {
        let is_coming = |name: &str| {
            elsewhere.contains(name) && spec.node(name).is_some_and(|node| node.host == *host)
        };
        match facts {
            Ok(facts) => {
                let here = facts.nodes.iter().filter(|node| !elsewhere.contains(&node.name));
                nodes.extend(here.cloned().map(|node| as_here(node, facts, manager)));
                coming.extend(facts.nodes.iter().filter(|node| is_coming(&node.name)).cloned());
                if members.known().is_none() {
                    members = facts.members.clone();
                }
            }
            Err(reason) => {
                let unknown = |node: &NodeSpec| unknown(&node.name, host, reason);
                let here = spec.nodes.iter().filter(|node| !elsewhere.contains(&node.name));
                nodes.extend(here.map(unknown));
                coming.extend(spec.nodes.iter().filter(|node| is_coming(&node.name)).map(unknown));
            }
        }
    }
    for next in coming {
        if let Some(node) = nodes.iter_mut().find(|node| node.name == next.name) {
            begins_at(node, next);
        }
    }
    count_lag(&mut nodes);
    for report in answers.iter().flat_map(HostAnswer::reports) {
        let node = nodes.iter_mut().find(|node| node.name == report.name);
        if let Some(storage) = node.and_then(|node| node.storage.as_mut()) {
            storage.is_slow = report.fsync_ms > Some(base::millis(host::SLOW_FSYNC));
        }
    }
    let agent = Fact::Known(AgentState::Running);
    let missing_rights = missing_rights(answers);
    let staying = answers
        .iter()
        .filter(|it| it.host.is_empty() || spec.nodes.iter().any(|node| node.host == it.host));
    let credentials = staying
        .map(|it| (it.host.clone(), it.facts.as_ref().ok().map(|it| it.credentials.clone())))
        .filter(|(_, found)| *found != Some(plan::HostCredentials::default()))
        .collect();
    let (manager, instabilities) = (manager.to_owned(), Vec::new());
    let mut merged =
        Observation { agent, manager, nodes, members, missing_rights, credentials, instabilities };
    merged.instabilities = Evidence { answers, observation: &merged }.instabilities();
    merged
}

/// The etcd permissions that the leader agent lacks. The result comes from the healthy voters on its own
/// host, or from all healthy voters if it has none.
fn missing_rights(answers: &[HostAnswer]) -> Option<Fact<String>> {
    let votes = |node: &NodeObservation| {
        node.is_healthy() && node.status.known().is_none_or(|it| it.role != Role::Learner)
    };
    let observed = |is_asked: &dyn Fn(&&HostAnswer) -> bool| -> Vec<(&str, &NodeObservation)> {
        let requested = answers.iter().filter(is_asked);
        let nodes = requested.flat_map(|answer| {
            let nodes = answer.facts.iter().flat_map(|facts| &facts.nodes);
            nodes.map(|node| (answer.host.as_str(), node))
        });
        nodes.filter(|(_, node)| votes(node)).collect()
    };
    let alongside = observed(&|answer| answer.leads);
    let requested = if alongside.is_empty() { observed(&|_| true) } else { alongside };
    let is_missing = requested.iter().all(|(_, node)| node.missing_rights.is_some());
    let (host, node) = requested.first().filter(|_| is_missing)?;
    match node.missing_rights.clone()? {
        // Each host has its own password file, so name the host.
        Fact::Known(why) if node.bad_password.is_some() && !host.is_empty() => {
            Some(Fact::Known(format!("on {host}: {why}")))
        }
        missing => Some(missing),
    }
}

/// Adds the preconditions on a node's future host (`next`) to the observation from its current
/// host.
fn begins_at(node: &mut NodeObservation, next: NodeObservation) {
    let unreachable = match next.process {
        Fact::Unknown(reason) => Some(reason),
        Fact::Known(_) => None,
    };
    let there = next.storage.unwrap_or_default();
    let here = node.storage.take().unwrap_or_default();
    let program = match next.program {
        Fact::Unknown(reason) if !is_program_unasked(&reason) => Some(reason),
        _ => None,
    };
    let used = match next.data_dir {
        Fact::Known(DataDir::Empty) => None,
        Fact::Known(DataDir::Emptied) => Some(ON_RECORD.to_owned()),
        Fact::Known(_) => Some("the data directory on the new host is not empty".to_owned()),
        Fact::Unknown(reason) => Some(reason),
    };
    let unfit = unreachable.or(there.unfit).or(program).or(used);
    node.storage = Some(Storage { unfit, free_bytes: there.free_bytes, ..here });
    (node.cannot_listen, node.bad_certificates) = (next.cannot_listen, next.bad_certificates);
    node.bad_password = next.bad_password;
}

fn unknown(name: &str, host: &str, reason: &str) -> NodeObservation {
    let text = format!("the agent on {host} is unreachable: {reason}");
    NodeObservation {
        name: name.to_owned(),
        process: Fact::Unknown(text.clone()),
        data_dir: Fact::Unknown(text.clone()),
        target: None,
        storage: None,
        cannot_listen: None,
        bad_certificates: None,
        missing_rights: None,
        bad_password: None,
        has_auth: false,
        health: Fact::Unknown(text.clone()),
        status: Fact::Unknown(text.clone()),
        last_version: None,
        program: Fact::Unknown(text),
        is_program_ours: false,
        reads_later_flags: None,
        has_version_setting: false,
        compatibility: None,
    }
}

/// Rewrites the path of the bundled `etcd-node`, which is next to each host's own manager, to the
/// local one. Otherwise a different install path would look like a change.
fn as_here(mut node: NodeObservation, facts: &HostFacts, manager: &Path) -> NodeObservation {
    let Fact::Known(
        Process::Starting(RunningProcess { launch, .. })
        | Process::Running(RunningProcess { launch, .. })
        | Process::BackingOff { launch, .. }
        | Process::CrashLoop { launch, .. },
    ) = &mut node.process
    else {
        return node;
    };
    if launch.binary == Binary::InTree.resolve(&facts.manager) {
        launch.binary = Binary::InTree.resolve(manager);
    }
    node
}

/// Marks members that are far behind as unhealthy.
fn count_lag(nodes: &mut [NodeObservation]) {
    let indexes = nodes.iter().filter_map(|node| Some(node.status.known()?.index.get()));
    let furthest = indexes.max().unwrap_or(0);
    for node in nodes {
        let Some(status) = node.status.known() else { continue };
        let lag = furthest.saturating_sub(status.applied.get());
        if node.is_healthy() && lag > LAG_MAX {
            node.health = Fact::Known(Health::Unhealthy(format!("{lag} entries behind")));
        }
    }
}

impl AgentContext {
    /// Refuses an agent older than 1.3. Makes no call if the agent has announced a later version.
    pub(crate) async fn check_build(&self, target: Target<'_>) -> Result<(), PeerError> {
        let agents = &self.control.state().group;
        match self.group.as_ref().zip(agents.of_host(target.host)) {
            Some((group, (member, _))) if agents.may_be_too_old(member) => {
                Box::pin(group.peers.check_build(target)).await
            }
            _ => Ok(()),
        }
    }

    /// The greeting of another host's agent, or `None` if it is unreachable.
    pub(crate) async fn handshake_host(
        &self,
        host: &str,
        spec: &ClusterSpec,
    ) -> Option<GreetResponse> {
        let address = self.host.address_of(host, Some(spec))?;
        let peers = &self.group.as_ref()?.peers;
        peers.handshake(Target { host, address: &address }).await.ok()
    }

    /// Fetches the facts of another host. If this agent leads, that host first applies everything
    /// that is applied here.
    pub(crate) async fn ask_host(
        &self,
        host: &str,
        spec: &ClusterSpec,
        draft: Option<Draft<'_>>,
    ) -> Result<HostFacts, PeerError> {
        self.ask_host_for(host, spec, draft, ObservationTarget::Desired).await
    }

    async fn ask_host_for(
        &self,
        host: &str,
        spec: &ClusterSpec,
        draft: Option<Draft<'_>>,
        scope: ObservationTarget,
    ) -> Result<HostFacts, PeerError> {
        let state = self.control.state();
        let group = self.control.membership().map_or(0, |(_, group)| group);
        // A removed agent receives no log until the draft that adds it again is committed.
        let is_outside = draft.is_some() && state.group.of_host(host).is_none();
        let min_index = self.leader_term().filter(|_| !is_outside).map_or(0, |_| state.applied);
        let answer = self.ask(host, spec, draft, scope, group, min_index).await;
        if !answer.as_ref().is_err_and(|error| error.is(GroupRefusal::NoGroup)) {
            return answer;
        }
        // An agent outside the group has no committed spec, so send it as a draft.
        let committed =
            state.spec.as_ref().map(|spec| Draft { text: &spec.text, asks_programs: true });
        let draft = draft.or(committed);
        let answer = self.ask(host, spec, draft, scope, 0, 0).await;
        // The agent may have joined since the first call.
        if answer.as_ref().is_err_and(|error| error.is(GroupRefusal::OtherGroup)) {
            return self.ask(host, spec, draft, scope, group, 0).await;
        }
        answer.map(|mut facts| {
            // This agent does not know about processes that its predecessor on the host started.
            let is_recorded =
                |name: &str| state.node(name).is_some_and(|it| it.host.as_deref() == Some(host));
            for node in facts.nodes.iter_mut().filter(|node| is_recorded(&node.name)) {
                if node.process == Fact::Known(Process::Stopped { ended: None }) {
                    let why = "its agent has lost its control state and has not rejoined the control \
                         group yet";
                    node.process = Fact::Unknown(why.to_owned());
                }
            }
            facts
        })
    }

    async fn ask(
        &self,
        host: &str,
        spec: &ClusterSpec,
        draft: Option<Draft<'_>>,
        scope: ObservationTarget,
        group: u64,
        min_index: u64,
    ) -> Result<HostFacts, PeerError> {
        let peers = &self.group.as_ref().ok_or(PeerError::Embedded)?.peers;
        let address = self.host.address_of(host, Some(spec)).ok_or(PeerError::NoAddress)?;
        self.check_build(Target { host, address: &address }).await?;
        let request = wire::agentpb::LookRequest {
            group,
            min_index,
            text: draft.map_or_default(|draft| draft.text.to_owned()),
            source: spec.source.to_string_lossy().into_owned(),
            dry_run: draft.is_some_and(|draft| !draft.asks_programs),
            routine: scope == ObservationTarget::Routine,
        };
        let clock = &*self.host.settings.clock;
        let (requested, requested_at) = (clock.now(), clock.wall());
        let target = peers.observe(Target { host, address: &address }, request);
        let answer = tokio::time::timeout(OBSERVATION_MAX, target).await;
        let (facts, (received_ms, answered_ms)) =
            answer.map_err(|_elapsed| PeerError::Timeout(OBSERVATION_MAX))??;
        let took = clock.now().saturating_duration_since(requested);
        let reading =
            Reading { requested_ms: base::unix_ms(requested_at), took, received_ms, answered_ms };
        self.clocks.note(host, clock.now(), reading.ahead_ms());
        Ok(facts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plan::fixture::{MANAGER, PlanFixture, spec};

    fn facts(fixture: &PlanFixture) -> HostFacts {
        HostFacts {
            uploads: Vec::new(),
            kits: [].into(),
            vitals: [].into(),
            manager: MANAGER.into(),
            identities: [].into(),
            without_key_space: Vec::new(),
            nodes: fixture.observation.nodes.clone(),
            members: fixture.observation.members.clone(),
            reports: Vec::new(),
            takes_backup: false,
            copied_backup: None,
            lacks_cluster: false,
            recorded: None,
            recorded_ms: None,
            recorder_warnings: Vec::new(),
            backup_key_error: None,
            issuer_warning: None,
            credentials: plan::HostCredentials::default(),
            warnings: Vec::new(),
            problems: Vec::new(),
            stalled_tasks: Vec::new(),
            certificate: None,
            comparison: None,
        }
    }

    fn answer(facts: Result<HostFacts, String>) -> HostAnswer {
        HostAnswer { host: String::new(), facts, elsewhere: BTreeSet::new(), leads: true }
    }

    #[test]
    fn facts_survive_a_json_round_trip() {
        let fixture = PlanFixture::healthy(3);
        let text = serde_json::to_string(&facts(&fixture)).unwrap();
        let there: HostFacts = serde_json::from_str(&text).unwrap();
        let merged = merge_answers(&[answer(Ok(there))], Path::new(MANAGER), &fixture.spec);
        assert_eq!(merged, fixture.observation);
    }

    /// The new host must be reachable and have disk space. The old host reports the current state.
    #[test]
    fn a_node_that_goes_to_another_host_is_seen_on_both() {
        let mut fixture = PlanFixture::healthy(3);
        fixture.spec.nodes[2].host = "127.0.0.9".to_owned();
        let here = answer(Ok(facts(&fixture)));
        let elsewhere = fixture.names().into_iter().collect();
        let next = HostAnswer { host: "127.0.0.9".to_owned(), elsewhere, ..here.clone() };
        let next = |facts| HostAnswer { facts, ..next.clone() };
        let unfit = |merged: &Observation| merged.nodes[2].storage.clone().unwrap().unfit;
        let unreachable = merge_answers(
            &[here.clone(), next(Err("timed out".to_owned()))],
            Path::new(MANAGER),
            &fixture.spec,
        );
        assert!(unreachable.nodes[2].is_healthy() && unreachable.nodes.len() == 3);
        assert!(unfit(&unreachable).unwrap().contains("127.0.0.9 is unreachable: timed out"));
        let answering = merge_answers(
            &[here, next(Ok(facts(&PlanFixture::unformed(3))))],
            Path::new(MANAGER),
            &fixture.spec,
        );
        assert_eq!((answering.nodes.len(), unfit(&answering)), (3, None));
    }

    #[test]
    fn a_host_that_does_not_answer_is_unknown_not_down() {
        let spec = spec(1, "");
        let host = "127.0.0.1".to_owned();
        let unreachable = HostAnswer { host, ..answer(Err("timed out".to_owned())) };
        let merged = merge_answers(&[unreachable], Path::new(MANAGER), &spec);
        let node = merged.node("n1").unwrap();
        assert!(matches!(&node.process, Fact::Unknown(why) if why.contains("127.0.0.1")));
        assert!(matches!(&node.data_dir, Fact::Unknown(_)));
        assert!(matches!(merged.members, Fact::Unknown(_)));
    }

    #[test]
    fn in_tree_binary_at_another_path_on_another_host_is_not_a_change() {
        let fixture = PlanFixture::healthy(1);
        let mut there = facts(&fixture);
        there.manager = "/elsewhere/etcd-manager".into();
        if let Fact::Known(Process::Running(running)) = &mut there.nodes[0].process {
            running.launch.binary = "/elsewhere/etcd-node".into();
        }
        let merged = merge_answers(&[answer(Ok(there))], Path::new(MANAGER), &fixture.spec);
        assert_eq!(merged, fixture.observation);
    }
}
