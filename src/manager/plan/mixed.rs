//! Warns if `etcd-node` and stock etcd will share a cluster and can apply an entry differently. See
//! docs/etcd-node/compatibility.md, "Mixed clusters".

use base::versions::{ApplyFix, Program};

use crate::{
    action::{Note, NoteKind},
    observation::{DataFormat, NodeObservation, Observation},
    release::note,
};

/// Considers the programs that run now, and those that the spec asks for.
#[must_use]
pub fn warning(observation: &Observation) -> Option<Note> {
    // The members of 3.3 are all stopped for their conversion.
    if observation.nodes.len() < 2 || observation.nodes.iter().any(NodeObservation::has_3_3_data) {
        return None;
    }
    let programs = observation.nodes.iter().flat_map(|node| [running(node), node.next_program()]);
    let desired = || {
        observation.nodes.iter().filter_map(|node| node.next_program().or_else(|| running(node)))
    };
    let is_lasting = desired().any(|it| it.is_ours) && desired().any(|it| !it.is_ours);
    let (cause, remedy) = hazard(&programs.flatten().collect::<Vec<_>>(), is_lasting)?;
    let text = format!("members can diverge while etcd-node runs beside stock etcd: {cause}");
    Some(note(
        NoteKind::Drift,
        None,
        text,
        &format!("{remedy} (docs/etcd-node/compatibility.md#mixed-clusters)"),
    ))
}

fn running(node: &NodeObservation) -> Option<Program> {
    Program::parse(&node.status.known()?.version, node.format()? == DataFormat::EtcdNode)
}

/// The cause and the remedy. `is_lasting` means that the spec keeps both kinds of server.
fn hazard(programs: &[Program], is_lasting: bool) -> Option<(String, &'static str)> {
    let (ours, stock): (Vec<Program>, Vec<Program>) = programs.iter().partition(|it| it.is_ours);
    ours.first().zip(stock.first())?;
    let with = |fix: ApplyFix| stock.iter().find(|it| fix.is_in(it.version));
    let without = |fix: ApplyFix| stock.iter().find(|it| !fix.is_in(it.version));
    let fixes = [ApplyFix::LearnerUpdate, ApplyFix::NestedQuota];
    let entries = "a learner's new peer URLs, or a nested put under NOSPACE";
    if let Some(old) = without(ApplyFix::Permissions) {
        let cause = format!(
            "with authentication, {old} applies some requests that exceed the user's permissions"
        );
        Some((
            cause,
            "if authentication is enabled, use a current patch release of stock etcd 3.5 or later",
        ))
    } else if let Some((old, new)) = fixes.iter().find_map(|fix| without(*fix).zip(with(*fix))) {
        Some((
            format!("{old} and {new} disagree on {entries}"),
            "run one release on all stock members",
        ))
    } else {
        let cause = "a few rare requests are not applied alike";
        let remedy = if is_lasting {
            "set the same `binary` for all nodes"
        } else {
            "change no roles until the switch ends, and first replace users and roles whose names are not UTF-8"
        };
        Some((cause.to_owned(), remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mix_is_reported_with_its_worst_cause() {
        // An asterisk marks etcd-node.
        for (versions, is_lasting, expected) in [
            ("3.5.37* 3.5.37", false, Some("rare requests")),
            ("3.5.37* 3.5.36", false, Some("rare requests")),
            ("3.7.5* 3.7.1*", false, None),
            ("3.4.23 3.5.37", false, None),
            ("3.5.37* 3.4.23", false, Some("permissions")),
            ("3.6.18* 3.6.13 3.6.14", false, Some("etcd 3.6.13 and etcd 3.6.14")),
            ("3.7.5* 3.7.5", true, Some("rare requests")),
        ] {
            let parse =
                |it: &str| Program::parse(it.trim_end_matches('*'), it.ends_with('*')).unwrap();
            let found = hazard(&versions.split(' ').map(parse).collect::<Vec<_>>(), is_lasting);
            assert_eq!(found.is_some(), expected.is_some(), "{versions}: {found:?}");
            assert!(
                found.unwrap_or_default().0.contains(expected.unwrap_or_default()),
                "{versions}"
            );
        }
    }
}
