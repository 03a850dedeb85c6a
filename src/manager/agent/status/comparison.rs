//! The part of `status` about divergent data.

use control::{ControlState, Divergence, Finding};
use host::problem::{Problem, ProblemCode};
use spec::{ClusterSpec, RecoveryMode};

use crate::{
    hosts::HostAnswer,
    status::{StatusReport, legacy},
};

/// Adds the latest comparison and the outvoted members, and returns their problems.
pub(super) fn add_comparison(
    report: &mut StatusReport,
    state: &ControlState,
    spec: &ClusterSpec,
    answers: &[HostAnswer],
) -> Vec<Problem> {
    let facts = answers.iter().filter_map(|answer| answer.facts.as_ref().ok());
    report.comparison = facts.into_iter().find_map(|facts| facts.comparison.clone());
    report.divergent = state.divergences().map(|(node, _)| node.clone()).collect();
    let is_auto = spec.recovery.mode == RecoveryMode::Auto && state.paused.is_none();
    let now = if spec.running.windows.is_empty() { "" } else { " --now" };
    let has_quorum = report.quorum.tolerance >= 0;
    let warning = |(node, divergence): (&String, &Divergence)| {
        let finding = divergence.finding.map_or_default(|it| format!("; {it}"));
        let command = format!("`etcd-manager member replace {node}{now}`");
        let next = if !has_quorum {
            "It cannot be replaced without a quorum, and a recovery does not use its data"
                .to_owned()
        } else if is_auto && divergence.finding.is_none_or(Finding::confirms) {
            let when = if divergence.finding.is_none() {
                "once its host confirms this".to_owned()
            } else {
                let after = humantime::format_duration(spec.recovery.after);
                format!("after a delay of {after} (`[recovery] after`)")
            };
            format!("It will be replaced automatically {when}. To replace it now, run {command}")
        } else {
            format!("Run {command} to archive its data and rebuild the member")
        };
        Problem::of_node(ProblemCode::MemberDivergent, node, format!("{divergence}{finding}"))
            .advising(next)
    };
    let is_disputed = report.comparison.as_ref().is_some_and(|it| it.disputed);
    report.converged &= !is_disputed && report.divergent.is_empty();
    let code = if is_disputed { ProblemCode::DataDisputed } else { ProblemCode::ComparisonFailing };
    let general = report.comparison.as_ref().and_then(|it| it.warning.as_ref());
    state
        .divergences()
        .map(warning)
        .chain(general.map(|it| legacy::of_sentences(code, it)))
        .collect()
}
