//! Converts between the list of problems and the sentences in `notes`, `warnings` and `advice`. Builds
//! up to a4f8a3e have only those fields and search their text, so do not reword these constants. Pure.

use host::problem::{
    AdvisedCommand, Precondition, Problem, ProblemCode, Remedy, Severity, Subject,
};

use crate::{
    group_membership::catch_up::STATE_IS_BEHIND,
    status::{Advice, LEGACY_NO_QUORUM_NOTE, StatusReport},
};

/// The start of a note that describes a step of the plan.
pub(super) const STEP: &str = "to do: ";
/// The start of a note about a problem of an agent or its tasks.
pub(super) const OF_AGENT: &str = "agent on ";
/// The start of the warning about a cluster that tolerates no further failure.
pub(super) const THIN: &str = "one more failure will stop the cluster";
/// Follows a node's name in the warning about its restarts.
pub(super) const RESTARTED: &str = " was restarted ";
/// Ends the note about a removed host whose agent still votes.
pub(super) const HOST_IS_LEAVING: &str =
    "has not left the control group yet; keep all other hosts running until it has";
/// Separates a note from its remedy.
const NEXT_STEP: &str = "; next step: ";
/// The start of a lagging agent's note, in this build and in builds e3bad29 and 23db566.
const LAGGING: [&str; 2] = [STATE_IS_BEHIND, "what this agent knows may be of an earlier time"];

/// Fills `notes` and `warnings`.
pub(super) fn write_findings(report: &mut StatusReport, findings: &[Problem]) {
    let (notes, warnings): (Vec<_>, Vec<_>) =
        findings.iter().partition(|it| it.severity == Severity::Note);
    report.notes.extend(report.control_quorum_lost.then(|| LEGACY_NO_QUORUM_NOTE.to_owned()));
    report.notes.extend(notes.into_iter().map(|note| match &note.remedy {
        _ if note.code == ProblemCode::ChangePending => format!("{STEP}{}", note.text),
        Some(remedy) => format!("{}{NEXT_STEP}{remedy}", note.text),
        None => note.text.clone(),
    }));
    // Released builds have these warnings only in `notes`, where scripts may look for them.
    let repeated =
        warnings.iter().filter(|it| it.code.is_of_agent() || it.code == ProblemCode::ClockSkew);
    report.notes.extend(repeated.map(ToString::to_string));
    report.warnings.extend(warnings.iter().map(ToString::to_string));
}

/// The findings of an agent that sends no list.
pub(super) fn read_findings(report: &StatusReport) -> Vec<Problem> {
    let notes = report.all_notes();
    let warnings = report.warnings.iter().map(|warning| read_warning(report, warning));
    warnings.chain(notes.map(|note| read_note(report, note))).collect()
}

fn read_warning(report: &StatusReport, warning: &str) -> Problem {
    if let Some((node, _)) = warning.split_once(RESTARTED).filter(|it| is_node(report, it.0)) {
        return Problem::new(ProblemCode::MemberRestarted, Subject::Node(node.to_owned()), warning);
    }
    let failure = report.backup.as_ref().and_then(|backup| backup.failure.as_deref());
    let first = warning.split(". ").next().unwrap_or_default();
    let code = if warning.starts_with(THIN) {
        ProblemCode::NoRedundancy
    } else if failure == Some(warning) {
        ProblemCode::BackupFailed
    } else if ["backup", "upload", "object store", "delta"].iter().any(|it| first.contains(it)) {
        ProblemCode::BackupTaskFailing
    } else {
        ProblemCode::Unclassified
    };
    of_sentences(code, warning)
}

fn read_note(report: &StatusReport, note: &str) -> Problem {
    if let Some(step) = note.strip_prefix(STEP) {
        return Problem::of_cluster(ProblemCode::ChangePending, step);
    }
    if note.starts_with(OF_AGENT) {
        return read_warning(report, note);
    }
    if LAGGING.iter().any(|start| note.starts_with(start)) {
        return Problem::of_cluster(ProblemCode::AgentBehind, note);
    }
    if let Some(start) = note.strip_suffix(HOST_IS_LEAVING) {
        let host = start.split_whitespace().next_back().unwrap_or_default();
        return Problem::new(ProblemCode::HostLeaving, Subject::Host(host.to_owned()), note);
    }
    let (text, remedy) = note.split_once(NEXT_STEP).unzip();
    let node = note.split_once(": ").map(|it| it.0).filter(|it| is_node(report, it));
    let subject = node.map_or(Subject::Cluster, |node| Subject::Node(node.to_owned()));
    let problem = Problem::new(ProblemCode::ChangeWaiting, subject, text.unwrap_or(note));
    Problem { remedy: remedy.map(Remedy::manual), ..problem }
}

fn is_node(report: &StatusReport, name: &str) -> bool {
    report.members.iter().any(|member| member.name == name)
}

/// Reads a released text field whose first sentence is the observation, and whose rest is the remedy.
pub(super) fn of_sentences(code: ProblemCode, sentences: &str) -> Problem {
    let (text, remedy) = sentences.split_once(". ").unzip();
    Problem {
        remedy: remedy.map(Remedy::manual),
        ..Problem::of_cluster(code, text.unwrap_or(sentences))
    }
}

pub(super) const fn is_unconditional(remedy: &Remedy) -> bool {
    matches!(remedy.only_if, None | Some(Precondition::DiskIsMounted))
}

/// Scripts run `command`, so one that needs the operator's decision is only at the end of the text.
impl From<&Remedy> for Advice {
    fn from(remedy: &Remedy) -> Self {
        if is_unconditional(remedy) {
            Self {
                text: remedy.text.clone(),
                command: remedy.command.as_ref().map(ToString::to_string),
            }
        } else {
            Self { text: remedy.to_string(), command: None }
        }
    }
}

/// Reads the advice of an agent that sends no remedy.
pub(super) fn remedy(advice: &Advice) -> Remedy {
    if let Some(command) = &advice.command {
        return Remedy { command: AdvisedCommand::parse(command), ..Remedy::manual(&advice.text) };
    }
    let quoted = advice.text.strip_suffix('`').and_then(|text| text.rsplit_once(" `"));
    match quoted.and_then(|(text, command)| Some((text, AdvisedCommand::parse(command)?))) {
        Some((text, command)) => Remedy::run(text, command).only_if(Precondition::Other),
        None => Remedy::manual(&advice.text),
    }
}

impl StatusReport {
    /// The entries of `notes`, including those that a problem explains.
    pub fn all_notes(&self) -> impl Iterator<Item = &String> {
        self.notes.iter().filter(|note| *note != LEGACY_NO_QUORUM_NOTE)
    }
}
