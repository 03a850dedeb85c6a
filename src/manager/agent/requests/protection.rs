//! Compares a new spec with the applied one.

use control::ControlState;
use plan::{Observation, Plan, review::Review, view::PlanView};
use spec::Loaded;

use crate::cluster::AgentContext;

/// Keeps the recorded path for an unchanged spec from another clone. A new revision would invalidate
/// reviewed plans, and evict the earlier revisions by which an outdated spec is recognised.
pub(crate) fn keep_source(cluster: &AgentContext, loaded: &mut Loaded) {
    if cluster.group.is_some()
        && loaded.spec.running.protect
        && let Some(applied) = applied(&cluster.control.state())
        && applied.digest == loaded.digest
        && applied.spec.means_the_same(&loaded.spec)
    {
        *loaded = applied;
    }
}

fn applied(state: &ControlState) -> Option<Loaded> {
    state.spec.as_ref().and_then(|it| spec::parse(it.source.as_ref(), &it.text).ok())
}

/// Compares a spec and its plan with the spec in `state`.
#[must_use]
pub fn review(
    state: &ControlState,
    next: &Loaded,
    plan: &Plan,
    observation: &Observation,
) -> Review {
    let mut review = Review::new(
        state.spec_revision(),
        applied(state).as_ref(),
        next,
        &PlanView::of(plan),
        Some(observation),
    );
    review.rolled_back_to = rolled_back_to(state);
    review
}

/// The last fully applied revision, if the last request was rolled back.
fn rolled_back_to(state: &ControlState) -> Option<u64> {
    state.settled.as_ref()?.rolled_back.as_ref()?;
    (state.goal.is_none() && state.has_pending_spec()).then_some(state.reached_revision)
}
