//! The sentences in the documented fields `notes`, `warnings` and `advice`, which are derived from the
//! list of problems. Scripts search them, so do not reword these constants. Pure.

use host::problem::{Precondition, Problem, ProblemCode, Remedy, Severity};

use crate::status::{Advice, StatusReport};

/// The start of a note that describes a step of the plan.
pub(super) const STEP: &str = "to do: ";
/// The start of a note about a problem of an agent or its tasks.
pub(super) const OF_AGENT: &str = "agent on ";
pub(super) const NO_QUORUM: &str = "the agents have no quorum: nodes run on and are restarted when \
    they crash, but nothing can be changed until a majority of the agents answers";
/// Separates a note from its remedy.
const NEXT_STEP: &str = "; next step: ";

/// Fills `notes` and `warnings`.
pub(super) fn write_findings(report: &mut StatusReport, findings: &[Problem]) {
    let (notes, warnings): (Vec<_>, Vec<_>) =
        findings.iter().partition(|it| it.severity == Severity::Note);
    report.notes.extend(report.control_quorum_lost.then(|| NO_QUORUM.to_owned()));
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

impl StatusReport {
    /// The entries of `notes`, including those that a problem explains.
    pub fn all_notes(&self) -> impl Iterator<Item = &String> {
        self.notes.iter().filter(|note| *note != NO_QUORUM)
    }
}
