//! Applies new settings to a learner that cannot catch up without them.

use crate::{
    action::Action,
    assessment::Assessment,
    downgrade,
    forecast::Forecast,
    membership,
    table::{NodeDecision, WaitReason},
};

/// Restarts a learner that is not healthy and has outdated settings, which may be the reason. A
/// rolling restart would follow only after its promotion.
pub(crate) fn relaunch(assessment: &Assessment<'_>, forecast: &mut Forecast) {
    for node in &assessment.spec.nodes {
        let (name, changes) = (&node.name, assessment.changes(&node.name));
        let runs = [NodeDecision::Restart, NodeDecision::Wait(WaitReason::Starting)];
        let is_stuck = membership::listed(assessment, name).is_some_and(|it| it.learner)
            && assessment.decision(name).is_some_and(|it| runs.contains(&it))
            && assessment.observed(name).is_some_and(|it| {
                !it.is_healthy() && !it.changes_format() && it.cannot_start().is_none()
            });
        let may_restart = assessment.relocation(node).is_none()
            && !assessment.is_newly_adopted(node)
            && downgrade::current_launch(assessment.observation, name).is_none();
        if is_stuck && may_restart && !changes.is_empty() {
            let listed: Vec<String> = changes.iter().map(ToString::to_string).collect();
            let reason = format!("the learner is not healthy; {}", listed.join(", "));
            forecast.step(Action::Relaunch { node: name.clone(), changes }, reason);
        }
    }
}
