//! Checks a return to an earlier build of `etcd-node`, which treats a store of format 2 as damaged.

use std::collections::BTreeMap;

use base::versions::Program;
use spec::NodeSpec;

use crate::{
    action::{Note, NoteKind},
    assessment::Assessment,
    observation::{DataFormat, NodeObservation, Process},
    release::note,
};

/// The notes for running members whose next program cannot read format 2. Members do not report
/// their format, so it is only certain if the variable selects it.
pub(crate) fn unreadable(assessment: &Assessment<'_>) -> Vec<Note> {
    let evaluate = |node: &NodeSpec| {
        let observed = assessment.observed(&node.name)?;
        let Process::Running(run) = observed.process.known()? else { return None };
        let returns = observed.format() == Some(DataFormat::EtcdNode)
            && observed.next_program()?.is_earlier_build()
            && !runs_format_1(observed);
        if !returns {
            return None;
        }
        let (kind, has) = match selected(&run.launch.environment) {
            Some("2") => (NoteKind::Refused, "has"),
            _ => (NoteKind::Drift, "may have"),
        };
        let text = format!(
            "its store {has} format 2, which the spec's earlier build of `etcd-node` would treat as damaged"
        );
        let remedy = "with the current `etcd-node`, set `EM_STORE_FORMAT = \"1\"` under \
            [defaults.environment] and apply; then change the program";
        Some(note(kind, Some(&node.name), text, remedy))
    };
    assessment.spec.nodes.iter().filter_map(evaluate).collect()
}

/// Whether an `etcd-node` member is known to use format 1.
pub(crate) fn runs_format_1(node: &NodeObservation) -> bool {
    let program = node.status.known().and_then(|it| Program::parse(&it.version, true));
    program.is_some_and(Program::is_earlier_build)
        || matches!(node.process.known(), Some(Process::Running(run)) if selects_format_1(&run.launch.environment))
}

pub(crate) fn selects_format_1(environment: &BTreeMap<String, String>) -> bool {
    selected(environment) == Some("1")
}

fn selected(environment: &BTreeMap<String, String>) -> Option<&str> {
    environment.get("EM_STORE_FORMAT").map(String::as_str)
}
