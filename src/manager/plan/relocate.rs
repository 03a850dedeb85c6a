//! Moves a node's data to the directories in the spec, as part of a restart. An interrupted move is
//! completed before anything else happens to the node.

use spec::{NodeSpec, Relocation};

use crate::{
    action::{Action, Note, NoteKind},
    assessment::Assessment,
    forecast::Forecast,
    observation::{Fact, MoveTarget},
    table::is_move_started,
};

/// Moves a stopped node's data and starts it.
pub(crate) fn resting(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &NodeSpec,
    relocation: Relocation,
) {
    let started = assessment.history.nodes.get(&node.name).is_some_and(|it| it.moving.is_some());
    let reason = if started {
        "an interrupted move of its data must be completed".to_owned()
    } else {
        format!("the spec moves its data; {}", assessment.start_reason(node))
    };
    let name = node.name.clone();
    let action = Action::MoveData { node: name, relocation, changes: Vec::new(), soak_ms: None };
    forecast.step(action, reason);
}

/// The reason why a pending data move cannot start, if any.
fn blocker(assessment: &Assessment<'_>, node: &NodeSpec) -> Option<Note> {
    let relocation = assessment.relocation(node)?;
    let observed = assessment.observed(&node.name);
    let condition = assessment.condition(&node.name)?;
    if is_move_started(&node.name, condition.run, assessment.history) {
        return None;
    }
    let Relocation { from, to } = relocation;
    let (kind, why, remedy) = match observed.and_then(|observed| observed.target.as_ref()) {
        Some(Fact::Known(MoveTarget::Free)) => return None,
        Some(Fact::Known(MoveTarget::Taken(why))) => {
            let remedy = "choose a new directory with enough free space, or restore the old path in the spec";
            (NoteKind::Blocked, why.as_str(), remedy)
        }
        Some(Fact::Unknown(why)) => (NoteKind::Wait, why.as_str(), ""),
        None => (NoteKind::Wait, "its host has not checked the destination yet", ""),
    };
    Some(Note {
        kind,
        rule: None,
        node: Some(node.name.clone()),
        text: format!("cannot move its data from {from} to {to}: {why}"),
        remedy: remedy.to_owned(),
    })
}

/// Whether a pending data move cannot start. If so, adds a note.
pub(crate) fn is_hindered(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &NodeSpec,
) -> bool {
    let Some(note) = blocker(assessment, node) else { return false };
    let same = |it: &Note| it.node == note.node && it.text == note.text;
    if !forecast.notes.iter().any(same) {
        forecast.notes.push(note);
    }
    true
}

/// Refuses the whole spec if any of its data moves is impossible.
pub(crate) fn refused(assessment: &Assessment<'_>) -> Vec<Note> {
    let notes = assessment.spec.nodes.iter().filter_map(|node| blocker(assessment, node));
    let refused = notes.filter(|note| note.kind == NoteKind::Blocked);
    refused.map(|note| Note { kind: NoteKind::Refused, ..note }).collect()
}
