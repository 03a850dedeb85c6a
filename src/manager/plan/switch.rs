//! Checks a switch between stock etcd and `etcd-node` before its first step. `route` chooses for each
//! member whether `conversion` converts its data or `change` replaces it. `etcd_version` decides
//! which versions can be switched.

use spec::NodeSpec;

use crate::{
    action::{Note, NoteKind, Rule},
    assessment::{Assessment, other_format},
    conversion,
    observation::{NodeObservation, Process},
    preconditions, quota,
    release::note,
};

const ADD_A_NODE: &str = "remove that cause, or add a second [[node]] in the same edit, which holds the data while this member is replaced; remove it afterwards with `etcd-manager member remove`";

/// The reasons why the switch could not be completed.
pub(crate) fn refused(assessment: &Assessment<'_>) -> Vec<Note> {
    let mut notes = replacements(assessment);
    // Halfway, a member without space fails its own step and is rolled back.
    if !assessment.history.is_started {
        let converted = conversion::converted(assessment);
        notes.extend(converted.filter_map(|it| {
            preconditions::no_space_to_convert(assessment, &it.name)
                .or_else(|| quota::too_small(assessment, &it.name))
        }));
    }
    notes.into_iter().map(|note| Note { kind: NoteKind::Refused, ..note }).collect()
}

/// The obstacles to replacing the members that cannot be converted.
fn replacements(assessment: &Assessment<'_>) -> Vec<Note> {
    let nodes = assessment.spec.nodes.iter().filter(|node| assessment.is_switched(&node.name));
    let nodes: Vec<&NodeSpec> = nodes.collect();
    let observed = || nodes.iter().filter_map(|node| assessment.observed(&node.name));
    let Some(first) = observed().next() else { return Vec::new() };
    let cause = assessment.why_not_converted(&first.name).unwrap_or_default();
    let why = format!("{}, and {cause}", other_format(Some(first)));
    let refused = |text, remedy| note(NoteKind::Refused, Some(&first.name), text, remedy);
    if assessment.observation.nodes.iter().any(NodeObservation::has_3_3_data) {
        let text = format!("cannot replace a member of etcd 3.3, which has no learners: {why}");
        return vec![refused(text, "remove that cause, or upgrade to stock etcd 3.4 first")];
    }
    let mut scratch = assessment.forecast();
    if scratch.voters() == 1 && assessment.spec.nodes.len() == 1 {
        let note = refused(format!("cannot replace the only voter: {why}"), ADD_A_NODE);
        return vec![Note { rule: Some(Rule(6)), ..note }];
    }
    if assessment.history.is_started {
        return Vec::new();
    }
    let runs = |node: &NodeObservation| node.process.known().is_none_or(Process::is_alive);
    if nodes.len() == assessment.spec.nodes.len() && !observed().any(runs) {
        let text = format!("cannot replace the members of a stopped cluster: {why}");
        let remedy = "set `binary` back and apply, which starts the cluster; then switch";
        return vec![refused(text, remedy)];
    }
    for node in &nodes {
        preconditions::can_return(assessment, &mut scratch, &node.name);
    }
    scratch.notes
}
