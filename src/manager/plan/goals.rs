//! The planning functions of the goals that keep the cluster: `converge` (for `apply`), `start`,
//! `stop` and `restart`.

use std::collections::BTreeSet;

use spec::NodeSpec;

use crate::{
    action::{Action, Note, NoteKind, Rule},
    assessment::{self, Assessment},
    change,
    condition::{DirState, HealthState, LineageState, ProcessState},
    conversion, downgrade,
    forecast::Forecast,
    learner, membership,
    observation::{Fact, Process},
    outage, peer_urls, preconditions, relocate, restart, switch,
    table::{BlockReason, NodeDecision, WaitReason},
    tls,
};

const AWAITED: &str = "each node must answer a linearizable read and catch up";

/// Makes the cluster match the spec: bootstraps it, or else starts stopped nodes, changes
/// membership and restarts outdated nodes.
pub(crate) fn converge(assessment: &Assessment<'_>) -> Forecast {
    let mut forecast = assessment.forecast();
    if must_bootstrap_again(assessment) {
        bootstrap(
            assessment,
            &mut forecast,
            "the initial members have changed, and no node has data yet",
        );
        return forecast;
    }
    forecast.notes.extend(membership::refuse_mass_replacement(assessment));
    forecast.notes.extend(membership::outgrown(assessment));
    forecast.notes.extend(membership::renewals(assessment));
    forecast.notes.extend(membership::drift(assessment));
    forecast.notes.extend(relocate::refused(assessment));
    forecast.notes.extend(restart::refused(assessment));
    forecast.notes.extend(switch::refused(assessment));
    forecast.notes.extend(tls::refused(assessment));
    let fresh = assessment.with(|decision| decision == NodeDecision::Fresh);
    if !fresh.is_empty() && fresh.len() == assessment.spec.nodes.len() {
        bootstrap(
            assessment,
            &mut forecast,
            "no cluster exists yet, and every data directory is empty",
        );
        return forecast;
    }
    forecast.notes.extend(fresh.iter().map(|node| not_alone(node)));
    seal(assessment, &mut forecast);
    if conversion::first(assessment, &mut forecast).is_none() {
        return forecast;
    }
    let relaunched = outage::relaunch(assessment, &mut forecast);
    learner::relaunch(assessment, &mut forecast);
    let nodes: Vec<&NodeSpec> = assessment.spec.nodes.iter().collect();
    let starting = start_stopped(assessment, &mut forecast, &nodes);
    let awaited = relaunched.map(|nodes| await_healthy(&mut forecast, [nodes, starting].concat()));
    notes(assessment, &mut forecast);
    let is_ready = awaited
        .and_then(|()| downgrade::prepare(assessment, &mut forecast))
        .and_then(|()| preconditions::v2_is_known(assessment, &mut forecast));
    if is_ready.is_some() {
        change::changes(assessment, &mut forecast);
        restart::rolling(assessment, &mut forecast);
    }
    preconditions::note_missing(assessment, &mut forecast);
    forecast
}

/// Whether a prepared bootstrap produced no data and no longer matches the spec. It is then
/// replaced (R2).
fn must_bootstrap_again(assessment: &Assessment<'_>) -> bool {
    let Some(lineage) = assessment.history.lineage.known().and_then(Option::as_ref) else {
        return false;
    };
    let unborn = |node: &NodeSpec| {
        assessment.condition(&node.name).is_some_and(|condition| {
            condition.record == LineageState::Prepared
                && [ProcessState::Stopped, ProcessState::Pausing, ProcessState::Looping]
                    .contains(&condition.run)
                && condition.dir == DirState::Empty
        })
    };
    let dropped_too =
        lineage.initial_cluster.iter().all(|(name, _)| assessment.spec.node(name).is_some());
    lineage.initial_cluster != assessment.spec.initial_cluster()
        && dropped_too
        && assessment.observation.members.known().is_none()
        && assessment.spec.nodes.iter().all(unborn)
}

fn bootstrap(assessment: &Assessment<'_>, forecast: &mut Forecast, reason: &str) {
    let unfit = assessment
        .spec
        .nodes
        .iter()
        .filter_map(|node| preconditions::unfit(assessment, &node.name));
    let unfit: Vec<Note> = unfit.map(|note| Note { kind: NoteKind::Refused, ..note }).collect();
    if !unfit.is_empty() {
        forecast.notes.extend(unfit);
        return;
    }
    let nodes: Vec<String> = assessment.spec.nodes.iter().map(|node| node.name.clone()).collect();
    let reason = format!("{reason}{}", crate::etcd_version::default_remark(assessment.spec));
    forecast.step(Action::Bootstrap { nodes: nodes.clone() }, reason);
    forecast.step(Action::AwaitHealthy { nodes }, "each node must answer a linearizable read");
    forecast.step(
        Action::SealBootstrap,
        "this prevents the cluster from being bootstrapped a second time",
    );
}

/// R2: no node starts as `new` unless all are known to be empty.
fn not_alone(node: &NodeSpec) -> Note {
    Note {
        kind: NoteKind::Wait,
        rule: Some(Rule(2)),
        node: Some(node.name.clone()),
        text: "it is ready for the initial bootstrap, but other nodes are not".to_owned(),
        remedy: "resolve the problems listed for the other nodes".to_owned(),
    }
}

/// The cluster is formed as soon as one member answers (R2).
fn seal(assessment: &Assessment<'_>, forecast: &mut Forecast) {
    let answers = |node: &NodeSpec| {
        assessment.condition(&node.name).is_some_and(|condition| {
            condition.record == LineageState::Prepared
                && condition.dir == DirState::Own
                && condition.health_state == HealthState::Healthy
        })
    };
    if assessment.spec.nodes.iter().any(answers) {
        forecast.step(
            Action::SealBootstrap,
            "the cluster answers, and must not be bootstrapped a second time",
        );
    }
}

/// Starts those of `nodes` that are stopped and can start. Returns them and any that are already
/// starting.
fn start_stopped(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    nodes: &[&NodeSpec],
) -> Vec<String> {
    let mut awaited = Vec::new();
    for node in nodes {
        match assessment.decision(&node.name) {
            Some(NodeDecision::StartOwn | NodeDecision::StartNew | NodeDecision::StartJoin) => {
                if assessment.history.stopped.contains(&node.name) {
                    forecast.notes.push(stopped(node));
                    continue;
                }
                if relocate::is_hindered(assessment, forecast, node)
                    || restart::cannot_start(assessment, forecast, node)
                {
                    continue;
                }
                if let Some(relocation) = assessment.relocation(node) {
                    relocate::resting(assessment, forecast, node, relocation);
                    continue;
                }
                conversion::before_start(assessment, forecast, &node.name);
                peer_urls::before_start(assessment, forecast, node);
                let action = Action::StartNode { node: node.name.clone() };
                forecast.step(action, assessment.start_reason(node));
                awaited.push(node.name.clone());
            }
            Some(NodeDecision::Keep)
                if assessment.has_new_host_name(node)
                    && assessment
                        .condition(&node.name)
                        .is_some_and(|it| it.dir == DirState::Own)
                    && !restart::cannot_start(assessment, forecast, node) =>
            {
                let action = Action::StartNode { node: node.name.clone() };
                forecast.step(action, "it is running, but is recorded under its host's old name");
            }
            // The process still has a shim from when it was last managed.
            Some(NodeDecision::Keep | NodeDecision::Restart)
                if assessment.is_newly_adopted(node) =>
            {
                let action = Action::StartNode { node: node.name.clone() };
                forecast.step(action, assessment.start_reason(node));
            }
            // Do not wait for a node whose certificates make it unreachable.
            Some(NodeDecision::Wait(WaitReason::Starting))
                if !restart::cannot_start(assessment, forecast, node) =>
            {
                awaited.push(node.name.clone());
            }
            _ => {}
        }
    }
    awaited
}

fn await_healthy(forecast: &mut Forecast, nodes: Vec<String>) {
    if !nodes.is_empty() {
        forecast.step(Action::AwaitHealthy { nodes }, AWAITED);
    }
}

fn stopped(node: &NodeSpec) -> Note {
    Note {
        kind: NoteKind::Blocked,
        rule: None,
        node: Some(node.name.clone()),
        text: "it was stopped by an operator".to_owned(),
        remedy: format!("run `etcd-manager start {}`", node.name),
    }
}

/// Adds notes for waiting and blocked nodes. Starting nodes are awaited by a step instead.
fn notes(assessment: &Assessment<'_>, forecast: &mut Forecast) {
    let starting = NodeDecision::Wait(WaitReason::Starting);
    let said = assessment.with(|decision| decision != starting).into_iter();
    let refused: Vec<Option<String>> = forecast
        .notes
        .iter()
        .filter(|note| note.kind == NoteKind::Refused)
        .map(|note| note.node.clone())
        .collect();
    let rest = said.filter(|node| !refused.contains(&Some(node.name.clone())));
    forecast.notes.extend(rest.filter_map(|node| waiting_note(assessment, node)));
}

/// Stops nodes, the leader last. Transfers leadership first if other voters keep running.
/// Membership and data are unchanged (R10).
pub(crate) fn stop(assessment: &Assessment<'_>, nodes: &BTreeSet<String>) -> Forecast {
    let mut forecast = assessment.forecast();
    let leader = assessment.leader();
    let mut order: Vec<&str> = assessment
        .observation
        .nodes
        .iter()
        .map(|node| node.name.as_str())
        .filter(|name| nodes.contains(*name))
        .collect();
    let position = |name: &str| assessment.spec.nodes.iter().position(|node| node.name == name);
    order.sort_by_key(|name| (Some(*name) == leader, position(name), *name));
    for name in order {
        match assessment.observed(name).map(|observed| &observed.process) {
            Some(Fact::Known(Process::Stopped { .. } | Process::Removed))
                if assessment.history.stopped.contains(name)
                    || !assessment.history.nodes.contains_key(name) => {}
            Some(Fact::Known(Process::Foreign { owner })) => {
                let text = format!("cannot stop an unmanaged process: {owner}");
                forecast.notes.push(about(name, NoteKind::Blocked, text, "stop it manually"));
            }
            Some(Fact::Unknown(reason)) => {
                let text = format!("cannot determine whether it is running: {reason}");
                let lost =
                    assessment.spec.node(name).filter(|node| is_on_lost_host(assessment, node));
                let unknown = || about(name, NoteKind::Wait, text, "");
                forecast.notes.push(lost.map_or_else(unknown, assessment::lost_host_note));
            }
            Some(Fact::Known(_)) => {
                restart::hand_over(assessment, &mut forecast, name, &|other| {
                    !nodes.contains(other)
                });
                let action = Action::StopNode { node: name.to_owned() };
                forecast.step(action, "requested by an operator");
            }
            None => {}
        }
    }
    forecast
}

/// Starts stopped nodes with the spec's current settings. Running nodes are unchanged.
pub(crate) fn start(assessment: &Assessment<'_>, names: &BTreeSet<String>) -> Forecast {
    let mut forecast = assessment.forecast();
    let nodes = assessment.spec.nodes.iter().filter(|node| names.contains(&node.name));
    let (unconverted, nodes): (Vec<&NodeSpec>, Vec<&NodeSpec>) =
        nodes.partition(|node| assessment.is_converted(&node.name));
    forecast.notes.extend(unconverted.into_iter().map(|node| needs_apply(assessment, node)));
    for node in &nodes {
        match assessment.decision(&node.name) {
            Some(NodeDecision::Fresh) => forecast.notes.push(unborn(node)),
            Some(NodeDecision::Restart) => {
                let text = "its running settings differ from the spec".to_owned();
                let remedy = "run `etcd-manager plan` to see the differences";
                forecast.notes.push(about(&node.name, NoteKind::Drift, text, remedy));
                forecast.notes.extend(unhealthy_note(assessment, node));
            }
            Some(NodeDecision::Wait(WaitReason::Starting)) => {}
            Some(NodeDecision::Join | NodeDecision::Rejoin | NodeDecision::Replace) => {
                forecast.notes.push(needs_apply(assessment, node));
            }
            _ => forecast.notes.extend(waiting_note(assessment, node)),
        }
    }
    let starting = start_stopped(assessment, &mut forecast, &nodes);
    await_healthy(&mut forecast, starting);
    forecast
}

/// The note for a running node that is not known to be healthy.
fn unhealthy_note(assessment: &Assessment<'_>, node: &NodeSpec) -> Option<Note> {
    let why = match assessment.condition(&node.name)?.health_state {
        HealthState::Healthy => return None,
        HealthState::Unhealthy => WaitReason::NotHealthy,
        HealthState::Unknown => WaitReason::HealthUnknown,
    };
    Some(assessment::wait_note(why, node, assessment.observed(&node.name)))
}

/// Restarts the node if it still has the PID from the time of the request. Starts it if it is
/// stopped.
pub(crate) fn restart(assessment: &Assessment<'_>, name: &str, pid: Option<u32>) -> Forecast {
    let only: BTreeSet<String> = [name.to_owned()].into();
    let running = assessment.pid(name);
    let Some(node) = assessment.spec.node(name) else {
        let mut forecast = assessment.forecast();
        let text = "this node is not in the spec".to_owned();
        forecast.notes.push(about(name, NoteKind::Refused, text, "check the node name"));
        return forecast;
    };
    let looping =
        assessment.condition(name).is_some_and(|condition| condition.run == ProcessState::Looping);
    if looping
        && assessment
            .decision(name)
            .is_some_and(|decision| may_try_again(assessment, node, decision))
    {
        let mut forecast = assessment.forecast();
        let action = Action::StartNode { node: name.to_owned() };
        forecast.step(action, "an operator requested another attempt");
        forecast.step(Action::AwaitHealthy { nodes: vec![name.to_owned()] }, AWAITED);
        return forecast;
    }
    // A supervisor's restart after a crash changes the PID too, but keeps the old settings.
    let is_pending = assessment.decision(name) == Some(NodeDecision::Restart)
        && assessment.observed(name).is_some_and(|observed| !observed.is_healthy());
    if running.is_none() || running != pid && !is_pending {
        return start(assessment, &only);
    }
    let mut forecast = assessment.forecast();
    if let Some(note) = might_not_return(assessment, node) {
        forecast.notes.push(note);
    } else if preconditions::v2_is_known(assessment, &mut forecast).is_some() {
        let changes = assessment.changes(name);
        let reason = "requested by an operator".to_owned();
        restart::one(
            assessment,
            &mut forecast,
            node,
            restart::RestartStep { changes, reason, soak_ms: None },
        );
    }
    forecast
}

/// An operator's restart overrides a crash loop, unless a data move is pending.
fn may_try_again(assessment: &Assessment<'_>, node: &NodeSpec, decision: NodeDecision) -> bool {
    decision == NodeDecision::Block(BlockReason::CrashLoop) && assessment.relocation(node).is_none()
}

/// A process is stopped for a restart only if it can be started again (R14).
fn might_not_return(assessment: &Assessment<'_>, node: &NodeSpec) -> Option<Note> {
    let observed = assessment.observed(&node.name);
    let condition = assessment.condition(&node.name)?;
    let waits = |why| Some(assessment::wait_note(why, node, observed));
    let blocked = |why| Some(assessment::block_note(why, node, observed, assessment.history));
    match (assessment.decision(&node.name)?, condition.record, condition.dir) {
        (NodeDecision::Block(why), _, _) => blocked(why),
        (_, LineageState::Unknown, _) => waits(WaitReason::RecordUnknown),
        (_, LineageState::Absent, _) => blocked(BlockReason::NoRecord),
        (_, _, DirState::Unknown) => waits(WaitReason::DirUnknown),
        (_, _, DirState::Damaged) => blocked(BlockReason::Damaged),
        (_, _, DirState::Stale) => blocked(BlockReason::Stale),
        (_, _, DirState::Fenced) => waits(WaitReason::Fenced),
        (_, _, DirState::Other) => blocked(BlockReason::OtherDir),
        (_, _, DirState::Foreign) => blocked(BlockReason::ForeignDir),
        (_, LineageState::Formed, DirState::Empty) | (_, _, DirState::Lost) => {
            blocked(BlockReason::DirGone)
        }
        (_, LineageState::Prepared, DirState::Empty) | (_, _, DirState::Own) => None,
    }
}

/// The note for a node that needs a membership change or a conversion, which `start` never makes.
fn needs_apply(assessment: &Assessment<'_>, node: &NodeSpec) -> Note {
    if assessment.is_switched(&node.name) || assessment.is_converted(&node.name) {
        let runs = assessment.pid(&node.name).is_some();
        let kind = if runs { NoteKind::Drift } else { NoteKind::Blocked };
        let text = assessment::other_format(assessment.observed(&node.name));
        let remedy =
            "run `etcd-manager apply` to switch the member, or set `binary` back and apply";
        return about(&node.name, kind, text, remedy);
    }
    if assessment.is_renewed(&node.name) {
        let text = "the spec increments its incarnation, so the member must be replaced".to_owned();
        let remedy = "run `etcd-manager apply` to replace it";
        return about(&node.name, NoteKind::Blocked, text, remedy);
    }
    let dir = assessment.condition(&node.name).map(|condition| condition.dir);
    let obstacle = match (assessment.decision(&node.name), dir) {
        _ if assessment.history.divergent.contains(&node.name) => BlockReason::Damaged,
        (Some(NodeDecision::Replace), Some(DirState::Damaged)) => BlockReason::Damaged,
        (Some(NodeDecision::Replace), Some(DirState::Stale)) => BlockReason::Stale,
        (Some(NodeDecision::Replace), _) => BlockReason::LostDisk,
        _ => BlockReason::NotAMember,
    };
    let is_lost = obstacle == BlockReason::LostDisk;
    let mount = if is_lost { "mount its disk if it is unmounted; otherwise " } else { "" };
    let remedy = format!("{mount}run `etcd-manager apply` to add it as a new member");
    Note {
        remedy,
        ..assessment::block_note(
            obstacle,
            node,
            assessment.observed(&node.name),
            assessment.history,
        )
    }
}

fn unborn(node: &NodeSpec) -> Note {
    let text = "the cluster has not been created yet".to_owned();
    Note {
        rule: Some(Rule(2)),
        ..about(&node.name, NoteKind::Blocked, text, "run `etcd-manager apply` to create it")
    }
}

fn about(node: &str, kind: NoteKind, text: String, remedy: &str) -> Note {
    Note { kind, rule: None, node: Some(node.to_owned()), text, remedy: remedy.to_owned() }
}

fn is_on_lost_host(assessment: &Assessment<'_>, node: &NodeSpec) -> bool {
    assessment.history.lost.get(&node.name) == Some(&node.host)
}

/// The note for a waiting or blocked node.
fn waiting_note(assessment: &Assessment<'_>, node: &NodeSpec) -> Option<Note> {
    let observed = assessment.observed(&node.name);
    match assessment.decision(&node.name)? {
        NodeDecision::Wait(WaitReason::ProcessUnknown) if is_on_lost_host(assessment, node) => {
            Some(assessment::lost_host_note(node))
        }
        NodeDecision::Wait(why @ WaitReason::MembersUnknown) => Some(
            preconditions::unseen(assessment, &node.name, "its membership is unknown")
                .unwrap_or_else(|| assessment::wait_note(why, node, observed)),
        ),
        NodeDecision::Wait(why) => Some(assessment::wait_note(why, node, observed)),
        NodeDecision::Block(why) => {
            Some(assessment::block_note(why, node, observed, assessment.history))
        }
        NodeDecision::Keep
        | NodeDecision::Restart
        | NodeDecision::StartOwn
        | NodeDecision::StartNew
        | NodeDecision::StartJoin
        | NodeDecision::Join
        | NodeDecision::Rejoin
        | NodeDecision::Replace
        | NodeDecision::Fresh => None,
    }
}
