//! Formats a plan as text or JSON.

use std::{fmt, time::Duration};

use crate::action::{Action, Note, NoteKind, Plan};

/// Released commands search an agent's plan for this line, as `compat` does. Do not reword it.
pub(crate) const CONVERGED: &str = "Nothing to do: the cluster matches the spec.\n";
const LEGEND: &str =
    "tolerance = member failures survived before -> during -> after, of the maximum";

/// The numbered steps with their reasons and failure tolerance, followed by the notes.
#[must_use]
pub fn text(plan: &Plan) -> String {
    text_with(plan, CONVERGED)
}

/// Like [`text`], with another first line for a plan without steps.
pub(crate) fn text_with(plan: &Plan, converged: &str) -> String {
    let mut page = String::new();
    if plan.is_converged() {
        page += converged;
    }
    let verdict = if plan.is_refused() { " (refused: none will run)" } else { "" };
    match plan.steps.len() {
        0 => {}
        1 => page += &format!("1 step{verdict}; {LEGEND}\n\n"),
        count => page += &format!("{count} steps{verdict}; {LEGEND}\n\n"),
    }
    let width = plan.steps.iter().map(|step| step.action.to_string().len()).max().unwrap_or(0);
    for (at, step) in plan.steps.iter().enumerate() {
        let sign = sign(&step.action);
        let action = step.action.to_string();
        page += &format!("{:>3}. {sign} {action:width$}  tolerance {}\n", at + 1, step.tolerance);
        page += &format!("       {}\n", step.reason);
    }
    for (kind, title) in [
        (NoteKind::Refused, "Refused"),
        (NoteKind::Blocked, "Blocked"),
        (NoteKind::Wait, "Waiting"),
        (NoteKind::Drift, "Differences that will not be changed"),
    ] {
        let notes: Vec<&Note> = plan.notes.iter().filter(|note| note.kind == kind).collect();
        if !notes.is_empty() {
            let gap = if page.is_empty() { "" } else { "\n" };
            page += &format!("{gap}{title}:\n");
            page.extend(notes.iter().map(|note| format!("  - {note}\n")));
        }
    }
    page
}

/// The notes of one kind, except those whose cause another note about the same node includes.
fn distinct(plan: &Plan, kind: NoteKind) -> Vec<&Note> {
    let notes = || plan.notes.iter().filter(move |note| note.kind == kind);
    let is_repeated = |note: &Note| {
        notes()
            .any(|it| it.node == note.node && it.text != note.text && it.text.contains(&note.text))
    };
    notes().filter(|note| !is_repeated(note)).collect()
}

/// One line with the causes of a wait.
#[must_use]
pub fn waits(plan: &Plan) -> String {
    Vec::from_iter(distinct(plan, NoteKind::Wait).into_iter().map(Note::cause)).join("; ")
}

/// The notes of one kind, with each cause and each next step on its own line.
#[must_use]
pub fn obstacles(plan: &Plan, kind: NoteKind) -> String {
    Vec::from_iter(distinct(plan, kind).into_iter().map(Note::on_lines)).join("\n")
}

/// The [`Plan`] as JSON: `steps` with `action`, `reason` and `tolerance`, and `notes`.
#[must_use]
pub fn json(plan: &Plan) -> String {
    let text = serde_json::to_string_pretty(plan);
    text.expect("a plan of texts and numbers is always JSON") + "\n"
}

/// Marks a step as an addition, removal or change, as in a diff.
const fn sign(action: &Action) -> char {
    match action {
        Action::StartAgent
        | Action::Bootstrap { .. }
        | Action::StartNode { .. }
        | Action::AddLearner { .. } => '+',
        Action::StopNode { .. }
        | Action::RemoveMember { .. }
        | Action::Archive { .. }
        | Action::Archived { .. }
        | Action::EndLineage => '-',
        Action::RestartNode { .. }
        | Action::MoveData { .. }
        | Action::MoveLeader { .. }
        | Action::SealBootstrap
        | Action::Relaunch { .. }
        | Action::TakeSnapshot { .. }
        | Action::Convert { .. }
        | Action::ConvertStopped { .. }
        | Action::EnableDowngrade { .. }
        | Action::CancelDowngrade
        | Action::Promote { .. }
        | Action::UpdateMember { .. } => '~',
        Action::AwaitHealthy { .. } => ' ',
        Action::Auth(change) => change.sign(),
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StartAgent => write!(f, "start the agent"),
            Self::Bootstrap { nodes } => write!(f, "form a new cluster of {}", nodes.join(", ")),
            Self::SealBootstrap => write!(f, "record that the cluster is formed"),
            Self::StartNode { node } => write!(f, "start {node}"),
            Self::AwaitHealthy { nodes } => write!(f, "wait until healthy: {}", nodes.join(", ")),
            Self::MoveLeader { from, to } => write!(f, "move leadership from {from} to {to}"),
            Self::RestartNode { node, soak_ms: None, .. } => write!(f, "restart {node}"),
            Self::RestartNode { node, soak_ms: Some(soak_ms), .. } => {
                write!(f, "restart {node}, and watch it for {:?}", Duration::from_millis(*soak_ms))
            }
            Self::MoveData { node, relocation, .. } => {
                let (from, to) = (&relocation.from, &relocation.to);
                if from.data_dir == to.data_dir {
                    let (from, to) = (from.log(), to.log());
                    write!(f, "move the WAL of {node} from {} to {}", from.display(), to.display())
                } else {
                    write!(f, "move the data of {node} from {from} to {to}")
                }
            }
            Self::Relaunch { node, .. } => write!(f, "restart {node} without waiting for it"),
            Self::TakeSnapshot { node, .. } => write!(f, "restart {node} to take a raft snapshot"),
            Self::Convert { node, to, .. } => write!(f, "convert {node} to {to}"),
            Self::ConvertStopped { nodes, to } => {
                write!(f, "stop {} and convert the data to {to}", nodes.join(", "))
            }
            Self::EnableDowngrade { to } => write!(f, "enable the downgrade to {to}"),
            Self::CancelDowngrade => f.write_str("cancel the downgrade"),
            Self::Auth(change) => change.fmt(f),
            Self::StopNode { node } => write!(f, "stop {node}"),
            Self::AddLearner { node, .. } => write!(f, "add {node} as a learner"),
            Self::Promote { node } => write!(f, "promote {node} to a voter"),
            Self::RemoveMember { node, .. } => write!(f, "remove member {node}"),
            Self::UpdateMember { node, peer_urls, .. } => {
                write!(f, "move the peer URLs of {node} to {}", peer_urls.join(","))
            }
            Self::Archived { node } => write!(f, "archive the data of {node} permanently"),
            Self::EndLineage => f.write_str("record that the cluster is destroyed"),
            Self::Archive { node } => write!(f, "archive the data of {node}"),
        }
    }
}

impl Note {
    fn cause(&self) -> String {
        let text = &self.text;
        self.node.as_ref().map_or_else(|| text.clone(), |node| format!("{node}: {text}"))
    }

    /// The cause, and any next step on an indented line.
    #[must_use]
    pub fn on_lines(&self) -> String {
        let (cause, remedy) = (self.cause(), &self.remedy);
        if remedy.is_empty() { cause } else { format!("{cause}\n  next step: {remedy}") }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause())?;
        if !self.remedy.is_empty() {
            write!(f, "; next step: {}", self.remedy)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_stated_once_and_its_next_step_has_its_own_line() {
        let note = |node: &str, text: &str, remedy: &str| Note {
            kind: NoteKind::Wait,
            rule: None,
            node: Some(node.to_owned()),
            text: text.to_owned(),
            remedy: remedy.to_owned(),
        };
        let notes = vec![
            note("n2", "down", "look"),
            note("n3", "down", "look"),
            note("n3", "kept (down)", ""),
        ];
        let plan = Plan { steps: Vec::new(), notes };
        assert_eq!(waits(&plan), "n2: down; n3: kept (down)");
        assert_eq!(
            obstacles(&plan, NoteKind::Wait),
            "n2: down\n  next step: look\nn3: kept (down)"
        );
    }
}
