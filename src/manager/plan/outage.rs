//! Plans a change of binary or settings for a cluster whose members keep exiting. No single member can become
//! healthy without a quorum, so all of them get the change before any is awaited.

use spec::{LaunchChange, NodeSpec};

use crate::{
    action::{Action, NoteKind},
    assessment::Assessment,
    condition::{DirState, HealthState},
    conversion,
    forecast::Forecast,
    observation::{NodeObservation, Process},
    release::note,
    table::{NodeDecision, WaitReason},
};

/// Restarts the nodes that the spec changes, and returns them. Returns `None` if such a node
/// cannot be started yet: waiting for the others to become healthy would then be futile.
pub(crate) fn relaunch(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
) -> Option<Vec<String>> {
    let (mut nodes, mut is_complete) = (Vec::new(), true);
    if !is_outage(assessment, forecast) {
        return Some(nodes);
    }
    for node in assessment.spec.nodes.iter().filter(|node| may_relaunch(assessment, node)) {
        let name = &node.name;
        let health = assessment.condition(name).map(|it| it.health_state);
        match assessment.decision(name) {
            // Each failed start is followed by an inspection of the data directory.
            Some(NodeDecision::Wait(WaitReason::DirUnknown)) => is_complete = false,
            Some(NodeDecision::Restart) if !can_start_in_place(assessment, node) => {}
            Some(NodeDecision::Restart) if health == Some(HealthState::Unhealthy) => {
                let changes = assessment.changes(name);
                let listed: Vec<String> = changes.iter().map(ToString::to_string).collect();
                let reason = format!("too few members run to form a quorum; {}", listed.join(", "));
                if assessment.is_converted(name) {
                    conversion::before_start(assessment, forecast, name);
                    forecast.step(Action::StartNode { node: name.clone() }, reason);
                } else {
                    forecast.step(Action::Relaunch { node: name.clone(), changes }, reason);
                }
                nodes.push(name.clone());
            }
            // It may be serving, for example if its agent has only just started.
            Some(NodeDecision::Restart) => {
                let text = "its restart waits until its health is known".to_owned();
                forecast.notes.push(note(NoteKind::Wait, Some(name), text, ""));
                is_complete = false;
            }
            _ => {}
        }
    }
    is_complete.then_some(nodes)
}

/// Failed health checks alone prove nothing, because the agents may be unable to reach a cluster
/// that serves. Too few processes must be up as well.
fn is_outage(assessment: &Assessment<'_>, forecast: &Forecast) -> bool {
    let observation = assessment.observation;
    let may_be_up = |node: &&NodeObservation| {
        matches!(node.process.known(), None | Some(Process::Running(_) | Process::Foreign { .. }))
    };
    let up = i64::try_from(observation.nodes.iter().filter(may_be_up).count()).unwrap_or(i64::MAX);
    observation.members.known().is_none()
        && !observation.nodes.iter().any(NodeObservation::is_healthy)
        && up <= forecast.voters() / 2
}

/// New settings alone do not justify stopping a process that may be about to serve.
fn may_relaunch(assessment: &Assessment<'_>, node: &NodeSpec) -> bool {
    let observed =
        assessment.observed(&node.name).filter(|observed| observed.program.known().is_some());
    match observed.and_then(|observed| observed.process.known()) {
        Some(Process::BackingOff { .. } | Process::CrashLoop { .. }) => true,
        Some(_) => assessment.changes(&node.name).iter().any(LaunchChange::is_of_program),
        None => false,
    }
}

fn can_start_in_place(assessment: &Assessment<'_>, node: &NodeSpec) -> bool {
    assessment.condition(&node.name).is_some_and(|it| it.dir == DirState::Own)
        && assessment.relocation(node).is_none()
        && !assessment.is_newly_adopted(node)
        && assessment.observed(&node.name).is_some_and(|observed| observed.cannot_start().is_none())
}
