//! Reduces an observation and the control state to the inputs of a decision. Pure.

use std::collections::{BTreeMap, BTreeSet};

use control::ControlState;
use host::{MemberReport, serde_name};
use plan::{Fact, NodeObservation, Observation, Process};
use supervise::Cause;

use super::{
    decide::{ComparisonInput, Record, VoterProcess},
    poll::{Voters, answering},
};
use crate::maintenance::has_corrupt_alarm;
use crate::quorum_loss::lost_alongside_a_quorum;

pub(super) fn input(
    voters: &Voters<'_>,
    observation: &Observation,
    reports: &[&MemberReport],
    state: &ControlState,
) -> ComparisonInput {
    let lost = lost_alongside_a_quorum(observation);
    let of = |node: &&NodeObservation| {
        let report = reports.iter().find(|it| it.name == node.name).copied();
        let process = match process(node, report, &lost) {
            // Further failures add nothing, and must not each trigger a comparison.
            VoterProcess::Barred { .. } if state.divergence(&node.name).is_some() => {
                VoterProcess::Barred { ended_ms: 0 }
            }
            process => process,
        };
        (node.name.clone(), process)
    };
    ComparisonInput {
        voters: voters.count,
        nodes: voters.nodes.iter().map(of).collect(),
        reports_alarm: reports.iter().any(|it| has_corrupt_alarm(&it.errors)),
        has_learner: observation.members.known().into_iter().flatten().any(|it| it.learner),
    }
}

fn process(
    node: &NodeObservation,
    report: Option<&MemberReport>,
    lost: &BTreeSet<String>,
) -> VoterProcess {
    let exit = report.and_then(|it| it.last_exit.as_ref());
    let barred = exit.filter(|it| it.cause == serde_name(&Cause::DataDiffers));
    let barred = barred.map(|it| VoterProcess::Barred { ended_ms: it.at_ms });
    let Fact::Known(process) = &node.process else { return VoterProcess::Unknown };
    match process {
        _ if lost.contains(&node.name) => VoterProcess::Lost,
        Process::Running(run) | Process::Starting(run) if answering(node).is_some() => {
            VoterProcess::Answering { pid: run.pid }
        }
        Process::Running(_) => VoterProcess::Starting,
        Process::Starting(_) => barred.unwrap_or(VoterProcess::Starting),
        Process::BackingOff { .. } | Process::CrashLoop { .. } => {
            barred.unwrap_or(VoterProcess::Stopped)
        }
        Process::Stopped { .. } | Process::Removed => VoterProcess::Stopped,
        Process::Foreign { .. } => VoterProcess::Unknown,
    }
}

pub(super) fn records(voters: &Voters<'_>, state: &ControlState) -> BTreeMap<String, Record> {
    let record = |node: &String| {
        let Some(divergence) = state.divergence(node) else { return Record::Replaced };
        let serving = voters
            .nodes
            .iter()
            .filter(|it| it.is_healthy() && divergence.majority.contains(&it.name));
        Record::Current {
            finding: divergence.finding,
            majority_serves: serving.count() > voters.count / 2,
        }
    };
    state.divergent.keys().map(|node| (node.clone(), record(node))).collect()
}
