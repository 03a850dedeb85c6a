//! Plans the `destroy` goal.

use std::collections::BTreeSet;

use crate::{
    action::{Action, Note, NoteKind, Rule},
    assessment::Assessment,
    condition::DirState,
    forecast::Forecast,
    goals::stop,
    observation::Fact,
    preconditions,
};

/// Stops all nodes, archives their data and ends the cluster generation.
pub(crate) fn destroy(assessment: &Assessment<'_>) -> Forecast {
    let mut forecast = assessment.forecast();
    match &assessment.history.lineage {
        Fact::Known(Some(_)) => {}
        Fact::Known(None) => return forecast,
        Fact::Unknown(reason) => {
            let text = format!("cannot determine whether a cluster exists: {reason}");
            forecast.notes.push(not_ended(None, NoteKind::Wait, text, ""));
            return forecast;
        }
    }
    forecast.notes.extend(
        assessment
            .observation
            .nodes
            .iter()
            .filter_map(|node| destroy_obstacle(assessment, &node.name)),
    );
    if !forecast.notes.is_empty() {
        return forecast;
    }
    let all: BTreeSet<String> =
        assessment.observation.nodes.iter().map(|node| node.name.clone()).collect();
    for node in &all {
        // Continue after a failure, so that every blocked node gets a note.
        let _: Option<()> = preconditions::can_leave(assessment, &mut forecast, node);
    }
    if !forecast.notes.is_empty() {
        return forecast;
    }
    let forecast = stop(assessment, &all);
    if forecast.steps.is_empty() && forecast.notes.is_empty() {
        archive_all(assessment, forecast)
    } else {
        forecast
    }
}

fn archive_all(assessment: &Assessment<'_>, mut forecast: Forecast) -> Forecast {
    if assessment.observation.members.known().is_some() {
        let text = "the cluster still answers, although all managed nodes are stopped".to_owned();
        let remedy =
            "stop the unmanaged member, or remove it with `etcd-manager ctl member remove`";
        forecast.notes.push(not_ended(None, NoteKind::Blocked, text, remedy));
        return forecast;
    }
    for name in assessment.history.nodes.keys() {
        let action = Action::Archived { node: name.clone() };
        forecast.step(action, "the cluster is being destroyed; its data is kept in the archive");
    }
    forecast.step(Action::EndLineage, "no data directory of the cluster remains in use");
    forecast
}

/// Refuses to archive a directory that is not known to be the node's own.
fn destroy_obstacle(assessment: &Assessment<'_>, name: &str) -> Option<Note> {
    let (kind, text, remedy) = match assessment.condition(name)?.dir {
        DirState::Foreign => (
            NoteKind::Blocked,
            "its data directory contains files that are not etcd's",
            "move them away",
        ),
        DirState::Other => (
            NoteKind::Blocked,
            "its data directory contains a member of another cluster",
            "restore the correct directory, or move this one away",
        ),
        DirState::Fenced => (
            NoteKind::Blocked,
            "it is fenced by an unfinished recovery",
            "run `etcd-manager status` to see the state of the recovery",
        ),
        DirState::Unknown => (NoteKind::Wait, "cannot inspect its data directory", ""),
        DirState::Empty | DirState::Own | DirState::Lost | DirState::Stale | DirState::Damaged => {
            return None;
        }
    };
    Some(not_ended(Some(name), kind, text.to_owned(), remedy))
}

/// A note that explains why `destroy` cannot finish.
fn not_ended(node: Option<&str>, kind: NoteKind, text: String, remedy: &str) -> Note {
    Note {
        kind,
        rule: Some(Rule(2)),
        node: node.map(ToOwned::to_owned),
        text,
        remedy: remedy.to_owned(),
    }
}
