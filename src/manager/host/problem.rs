//! Problems and their remedies as data. Every view of a cluster's health derives from one list of
//! [`Problem`]s.

mod code;
mod command;

use std::fmt;

pub use code::{Area, ProblemCode, Severity};
pub use command::AdvisedCommand;
use serde::{Deserialize, Serialize};

/// Something that an operator should know about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub code: ProblemCode,
    pub severity: Severity,
    pub subject: Subject,
    /// The observation, without a final full stop. It names its subject.
    pub text: String,
    pub remedy: Option<Remedy>,
}

/// What a problem is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind", content = "name")]
pub enum Subject {
    Cluster,
    /// The name is empty for an embedded agent.
    Host(String),
    Node(String),
    /// A backup directory or object store.
    Destination(String),
    /// The holder of a client certificate.
    Client(String),
}

/// What an operator can do about a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remedy {
    /// It has no final punctuation. It introduces the command, if there is
    /// one, and states the precondition.
    pub text: String,
    pub command: Option<AdvisedCommand>,
    /// What the operator must confirm before running the command.
    pub only_if: Option<Precondition>,
}

/// A fact that the agents cannot observe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Precondition {
    /// The unreachable hosts are permanently lost.
    HostIsLost,
    /// The right disks are mounted, so that missing data is really lost.
    DiskIsMounted,
    /// The operator accepts the loss of the data that the text describes.
    DataIsGivenUp,
    /// The operator has corrected the spec.
    SpecIsCorrected,
    /// The problem does not end by itself.
    ProblemLasts,
    /// The precondition of a newer agent.
    #[serde(other)]
    Other,
}

impl Problem {
    /// A problem with the severity of its code, and no remedy.
    pub fn new(code: ProblemCode, subject: Subject, text: impl Into<String>) -> Self {
        Self { severity: code.severity(), code, subject, text: text.into(), remedy: None }
    }

    pub fn of_cluster(code: ProblemCode, text: impl Into<String>) -> Self {
        Self::new(code, Subject::Cluster, text)
    }

    /// A problem of the agent that reports it. `status` adds the name of its host.
    pub fn of_own_host(code: ProblemCode, text: impl Into<String>) -> Self {
        Self::new(code, Subject::Host(String::new()), text)
    }

    /// Puts the node's name before the text.
    pub fn of_node(code: ProblemCode, node: &str, text: impl fmt::Display) -> Self {
        Self::new(code, Subject::Node(node.to_owned()), format!("{node}: {text}"))
    }

    /// Whether something has failed already. The views label the other problems as warnings or notes.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        self.severity == Severity::Critical
            || matches!(self.code.area(), Area::Agents | Area::Members)
            || matches!(self.code, ProblemCode::LinkDown | ProblemCode::ClientPortBlocked)
    }

    #[must_use]
    pub fn with_remedy(self, remedy: Remedy) -> Self {
        Self { remedy: Some(remedy), ..self }
    }

    /// Adds a remedy that is not a single command.
    #[must_use]
    pub fn advising(self, text: impl Into<String>) -> Self {
        self.with_remedy(Remedy::manual(text))
    }
}

/// The observation and the remedy, as sentences.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        self.remedy
            .iter()
            .try_for_each(|remedy| write!(f, ". {}", capitalised(&remedy.to_string())))
    }
}

/// Turns a remedy into the start of a sentence.
#[must_use]
pub fn capitalised(text: &str) -> String {
    let mut rest = text.chars();
    rest.next().into_iter().flat_map(char::to_uppercase).chain(rest).collect()
}

impl Remedy {
    pub fn manual(text: impl Into<String>) -> Self {
        Self { text: text.into(), command: None, only_if: None }
    }

    pub fn run(text: impl Into<String>, command: AdvisedCommand) -> Self {
        Self { command: Some(command), ..Self::manual(text) }
    }

    #[must_use]
    pub fn only_if(self, precondition: Precondition) -> Self {
        Self { only_if: Some(precondition), ..self }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = &self.text;
        match &self.command {
            None => f.write_str(text),
            Some(command) if text.ends_with("run") => write!(f, "{text} `{command}`"),
            Some(command) => write!(f, "{text}: `{command}`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_problem_of_a_newer_agent_is_preserved_and_printed() {
        let document = json!({
            "code": "new-code",
            "severity": "warning",
            "subject": {"kind": "node", "name": "n1"},
            "text": "n1: it hums",
            "remedy": {"text": "run", "command": ["tune", "a b"], "only_if": null},
        });
        let problem: Problem = serde_json::from_value(document.clone()).unwrap();
        assert_eq!(problem.to_string(), "n1: it hums. Run `etcd-manager tune 'a b'`");
        assert_eq!(serde_json::to_value(&problem).unwrap(), document);
    }
}
