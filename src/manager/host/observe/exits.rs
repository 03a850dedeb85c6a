//! Estimates from the event log how many voters are down. The estimate only shortens a wait, and is never evidence of a loss (R8).

use control::ControlState;
use control::EventKind;

/// Whether the agents have reported so many voters as down that the others are no quorum.
pub(super) fn lacks_quorum(state: &ControlState) -> bool {
    let Some(lineage) = state.lineage() else { return false };
    let votes = |node: &&str| lineage.joined.get(*node).is_none_or(|joined| joined.votes);
    let is_down = |node: &&str| {
        let last =
            state.events.iter().rfind(|event| event.kind == EventKind::Node && event.node == *node);
        last.is_some_and(|event| supervise::is_down_event(&event.what))
    };
    lineage.members().filter(votes).filter(is_down).count() * 2 >= lineage.voters()
}
