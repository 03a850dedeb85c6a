//! Checks a switch between stock etcd and `etcd-node` before its first step. Neither opens the
//! other's data directory, so `change` replaces the members one at a time.

use base::versions::{Program, Release};
use spec::NodeSpec;

use crate::{
    action::{Note, NoteKind, Rule},
    assessment::{Assessment, other_format},
    observation::{NodeObservation, Process},
    preconditions,
    release::note,
};

const ADD_A_NODE: &str = "add a second [[node]] in the same edit, which holds the data while this member is replaced; remove it afterwards with `etcd-manager member remove`";

/// The reasons why the switch could not be completed.
pub(crate) fn refused(assessment: &Assessment<'_>) -> Vec<Note> {
    let nodes = assessment.spec.nodes.iter().filter(|node| assessment.is_switched(&node.name));
    let nodes: Vec<&NodeSpec> = nodes.collect();
    let seen = || nodes.iter().filter_map(|node| assessment.seen(&node.name));
    let Some(first) = seen().next() else { return Vec::new() };
    if let Some(note) = seen().find_map(|node| incompatible(assessment, node)) {
        return vec![note];
    }
    let mut scratch = assessment.forecast();
    if scratch.voters() == 1 && assessment.spec.nodes.len() == 1 {
        let text = format!("cannot replace the only voter: {}", other_format(Some(first)));
        let note = note(NoteKind::Refused, Some(&first.name), text, ADD_A_NODE);
        return vec![Note { rule: Some(Rule(6)), ..note }];
    }
    if assessment.history.is_begun {
        return Vec::new();
    }
    let runs = |node: &NodeObservation| node.process.known().is_none_or(Process::is_alive);
    if nodes.len() == assessment.spec.nodes.len() && !seen().any(runs) {
        let text = format!("cannot switch a stopped cluster: {}", other_format(Some(first)));
        let remedy = "set `binary` back and apply, which starts the cluster; then switch";
        return vec![note(NoteKind::Refused, None, text, remedy)];
    }
    for node in &nodes {
        preconditions::can_return(assessment, &mut scratch, &node.name);
    }
    scratch.notes.into_iter().map(|note| Note { kind: NoteKind::Refused, ..note }).collect()
}

/// `etcd-node` is a 3.5. It can join a cluster of 3.4 or 3.5, and only those can replace it.
fn incompatible(assessment: &Assessment<'_>, node: &NodeObservation) -> Option<Note> {
    let (next, ours) = (node.next_program()?, Program::OURS.release());
    let refused = |why: String, remedy: String| {
        let text = format!("cannot switch to {next}: `etcd-node` is compatible with {ours}, {why}");
        Some(note(NoteKind::Refused, Some(&node.name), text, &remedy))
    };
    if !next.is_ours {
        let remedy = format!(
            "switch to stock etcd {ours}.32 or a later {ours} first, then upgrade one minor version at a time"
        );
        let why = "and cannot be upgraded in place".to_owned();
        return refused(why, remedy).filter(|_| next.release() > ours);
    }
    let answering = assessment.observation.nodes.iter().filter(|it| it.status.known().is_some());
    let releases = answering.chain([node]).filter_map(NodeObservation::version);
    let runs = releases.map(|it| it.release).find(|it| !(Release::V3_4..=ours).contains(it))?;
    let route = if runs > ours {
        format!("downgrade to stock etcd {ours} first, one minor version at a time")
    } else {
        format!("upgrade to stock etcd {} first", Release::V3_4)
    };
    refused(format!("and cannot join a cluster that runs {runs}"), format!("{route}; then switch"))
}
