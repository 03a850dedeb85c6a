//! The safety rules for converting data between stock etcd and `etcd-node`.

use std::collections::BTreeSet;

use crate::{
    action::{Action, Note, NoteKind},
    check::CheckInput,
    observation::{DataFormat, NodeObservation},
    release::note,
};

/// The nodes whose data the plan converts.
pub(crate) fn converted<'a>(case: &CheckInput<'a>) -> BTreeSet<&'a str> {
    case.actions().flat_map(Action::converted).map(String::as_str).collect()
}

/// R11, R12: serving members are stopped together only to leave etcd 3.3, and only if the spec
/// provides for a backup.
pub(crate) fn r11_only_a_cluster_of_3_3_is_stopped_as_a_whole(case: &CheckInput<'_>) -> Vec<Note> {
    let healthy = case.healthy();
    let is_3_3 = case.observation.nodes.iter().any(NodeObservation::has_3_3_data);
    let evaluate = |action: &Action| {
        let Action::ConvertStopped { nodes, .. } = action else { return None };
        let node = nodes.iter().find(|node| healthy.contains(node.as_str()))?;
        if !is_3_3 {
            return Some(CheckInput::refuse(
                11,
                Some(node),
                "it would be stopped outside of its turn",
            ));
        }
        let text = "the whole cluster would be stopped without a backup";
        case.spec.backup.is_none().then(|| CheckInput::refuse(12, None, text))
    };
    case.actions().filter_map(evaluate).collect()
}

/// `etcd-node` does not start while a member still has the data of 3.3, and so may run that release.
pub(crate) fn etcd_node_never_runs_alongside_3_3(case: &CheckInput<'_>) -> Vec<Note> {
    let converted = converted(case);
    let nodes = || case.observation.nodes.iter();
    let stays = |it: &&NodeObservation| it.has_3_3_data() && !converted.contains(it.name.as_str());
    let Some(old) = nodes().find(stays) else { return Vec::new() };
    let started = case.started();
    let starts = |it: &&NodeObservation| {
        let name = it.name.as_str();
        let is_ours = it.format() == Some(DataFormat::EtcdNode) || converted.contains(name);
        it.is_program_ours && is_ours && started.contains(name)
    };
    let refuse = |node: &NodeObservation| {
        let text = format!("cannot start `etcd-node` while {} has the data of etcd 3.3", old.name);
        let remedy = "run `etcd-manager apply`, which converts all members";
        note(NoteKind::Refused, Some(&node.name), text, remedy)
    };
    nodes().filter(starts).map(refuse).collect()
}
