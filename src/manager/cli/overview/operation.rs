//! Derives the operation in progress from the status, the events and the newest recovery. Pure.

use agent::StatusReport;
use control::EventKind;
use control::EventOutcome;
use control::{Event, recovery::Recovery};
use serde::Serialize;
use spec::GoalKind;

/// A request, recovery or restore that has not finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Operation {
    /// `converge`, `stop`, `start`, `restart`, `destroy`, `repair`, `recovery` or `restore`.
    pub(crate) kind: String,
    /// For example, `restart n2` or `recovery 1`.
    pub(crate) title: String,
    /// Absent if the first event has been dropped or has not arrived.
    pub(crate) since_ms: Option<u64>,
    /// The current step, or the latest progress of a recovery.
    pub(crate) step: Option<String>,
    /// Oldest first.
    pub(crate) finished: Vec<FinishedStep>,
    /// The steps that the agents would take next, with their reasons. Known only for `converge`.
    pub(crate) planned: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct FinishedStep {
    pub(crate) at_ms: u64,
    pub(crate) text: String,
    pub(crate) has_failed: bool,
}

impl Operation {
    pub(super) fn of(
        report: &StatusReport,
        events: &[Event],
        recovery: Option<&Recovery>,
    ) -> Option<Self> {
        match recovery.filter(|recovery| recovery.ended_ms.is_none()) {
            Some(recovery) => Some(Self::of_recovery(recovery)),
            None => Self::of_request(report, events),
        }
    }

    fn of_recovery(recovery: &Recovery) -> Self {
        let kind = if recovery.request.restores() { "restore" } else { "recovery" };
        let finished = recovery.timeline.iter().map(|entry| FinishedStep {
            at_ms: entry.at_ms,
            text: entry.text.clone(),
            has_failed: false,
        });
        let mut finished: Vec<FinishedStep> = finished.collect();
        Self {
            kind: kind.to_owned(),
            title: format!("{kind} {}", recovery.id),
            since_ms: Some(recovery.started_ms),
            step: finished.pop().map(|step| step.text),
            finished,
            planned: Vec::new(),
        }
    }

    fn of_request(report: &StatusReport, events: &[Event]) -> Option<Self> {
        let open =
            events.rsplit(|event| event.kind == EventKind::Settled).next().unwrap_or_default();
        // A new leader agent cancels the step of its predecessor.
        let step = open
            .iter()
            .rfind(|event| event.kind == EventKind::Step || event.kind == EventKind::Leader);
        let step = step
            .filter(|event| event.kind == EventKind::Step && event.outcome == EventOutcome::Begun);
        // The events can be newer than the status.
        let mut requests = open.iter().rev().filter(|event| event.kind == EventKind::Request);
        let announced = requests
            .find_map(|event| GoalKind::ALL.iter().find(|it| event.what.starts_with(it.as_str())));
        let Some(goal) = report.goal.as_ref().or_else(|| step.and(announced)) else {
            return step.map(|step| Self {
                kind: "repair".to_owned(),
                title: "automatic repair".to_owned(),
                since_ms: Some(step.at_ms),
                step: Some(step.what.clone()),
                finished: Vec::new(),
                planned: Vec::new(),
            });
        };
        let is_request = |event: &&Event| {
            event.kind == EventKind::Request && event.what.starts_with(goal.as_str())
        };
        let request = open.iter().rfind(is_request);
        let own = open.iter().filter(|event| request.is_none_or(|it| event.number > it.number));
        let finished = own
            .filter(|event| event.kind == EventKind::Step && event.outcome != EventOutcome::Begun);
        let is_converging = *goal == GoalKind::Converge;
        let is_pending = |it: &String| {
            is_converging && step.is_none_or(|step| !it.starts_with(&format!("{}:", step.what)))
        };
        let title = if is_converging {
            format!("apply spec revision {}", report.spec_revision)
        } else {
            request.map_or(goal.as_str(), |event| event.what.as_str()).trim_end().to_owned()
        };
        Some(Self {
            kind: goal.to_string(),
            title,
            since_ms: request.map(|event| event.at_ms),
            step: step.map(|event| event.what.clone()),
            finished: finished.map(FinishedStep::of).collect(),
            planned: report.planned_steps().filter(is_pending).collect(),
        })
    }
}

impl FinishedStep {
    fn of(event: &Event) -> Self {
        let has_failed = event.outcome == EventOutcome::Failed;
        let text = if has_failed {
            format!("{}: {}", event.what, event.result)
        } else {
            event.what.clone()
        };
        Self { at_ms: event.at_ms, text, has_failed }
    }
}
