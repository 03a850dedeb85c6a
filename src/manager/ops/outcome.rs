//! Exit statuses, which never change. A test checks docs/commands/exit-codes.md against this table.

use host::problem::Remedy;
use pki::store::PkiError;
use wire::agentpb::progress;

pub const OK: u8 = 0;
pub const FAILED: u8 = 1;
pub const USAGE: u8 = 2;
pub const BAD_SPEC: u8 = 3;
pub const NO_AGENT: u8 = 4;
pub const REFUSED: u8 = 5;
/// The request is recorded but unfinished. The current step still completes.
pub const HELD: u8 = 6;
/// Another agent holds the state directory.
pub const TAKEN: u8 = 7;
/// The agent's state cannot be read, so it refuses to act (R13).
pub const UNREADABLE: u8 = 8;
pub const NO_QUORUM: u8 = 9;
pub const CHANGES: u8 = 10;
pub const PARTLY_RESCUED: u8 = 11;
pub const NOTHING_RESCUED: u8 = 12;

/// Every exit status with its meaning.
#[must_use]
pub fn exit_codes() -> [(u8, &'static str); 13] {
    [
        (OK, "success, or nothing to do"),
        (FAILED, "failure or timeout; the last lines of output give the cause"),
        (USAGE, "invalid command line, or unknown node"),
        (BAD_SPEC, "invalid spec; nothing was changed"),
        (NO_AGENT, "no agent answers, and none could be started"),
        (REFUSED, "refused by a safety check or by the agent; nothing was changed"),
        (
            HELD,
            "recorded but unfinished: interrupted, superseded, paused or waiting for a \
             maintenance window; the current step still completes",
        ),
        (TAKEN, "another agent is using this state directory"),
        (UNREADABLE, "the agent cannot read or write its state, and takes no action"),
        (NO_QUORUM, "the agents have no quorum, so nothing can be changed; nodes keep running"),
        (CHANGES, "the plan has changes"),
        (PARTLY_RESCUED, "the rescue is partial"),
        (NOTHING_RESCUED, "the rescue found nothing usable"),
    ]
}

/// The result of a command that has already printed its output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// `plan --exit-code` found changes.
    Changes,
    PartlyRescued,
    NothingRescued,
    /// The result that the agent reported.
    Verdict(progress::Outcome),
}

impl Outcome {
    pub fn code(self) -> u8 {
        match self {
            Self::Done | Self::Verdict(progress::Outcome::Converged) => OK,
            Self::Changes => CHANGES,
            Self::PartlyRescued => PARTLY_RESCUED,
            Self::NothingRescued => NOTHING_RESCUED,
            Self::Verdict(progress::Outcome::Failed) => FAILED,
            Self::Verdict(progress::Outcome::BadSpec) => BAD_SPEC,
            Self::Verdict(progress::Outcome::Refused) => REFUSED,
            Self::Verdict(progress::Outcome::Held) => HELD,
            Self::Verdict(progress::Outcome::NoQuorum) => NO_QUORUM,
        }
    }
}

/// An exit status and a message for standard error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub code: u8,
    pub text: String,
    /// The next step. Its command is completed for this operator when the failure is printed.
    pub remedy: Option<Box<Remedy>>,
}

impl Failure {
    pub fn new(code: u8, text: impl Into<String>) -> Self {
        Self { code, text: text.into(), remedy: None }
    }

    #[must_use]
    pub fn with_remedy(self, remedy: Remedy) -> Self {
        Self { remedy: Some(Box::new(remedy)), ..self }
    }

    pub fn failed(text: impl Into<String>) -> Self {
        Self::new(FAILED, text)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::failed(error.to_string())
    }
}

impl From<spec::SpecErrors> for Failure {
    fn from(errors: spec::SpecErrors) -> Self {
        Self::new(BAD_SPEC, errors.to_string())
    }
}

impl From<spec::edit::EditError> for Failure {
    fn from(error: spec::edit::EditError) -> Self {
        match error {
            spec::edit::EditError::Spec(errors) => errors.into(),
            spec::edit::EditError::Name(text) => Self::new(USAGE, text),
            spec::edit::EditError::Manual(_) => Self::new(REFUSED, error.to_string()),
        }
    }
}

/// Maps an agent's gRPC error to an exit status.
impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        if status.code() == tonic::Code::Unimplemented {
            return Self::new(REFUSED, "the agent is too old for this request; upgrade it first");
        }
        let code = match status.code() {
            tonic::Code::InvalidArgument => BAD_SPEC,
            tonic::Code::NotFound => USAGE,
            tonic::Code::FailedPrecondition | tonic::Code::PermissionDenied => REFUSED,
            tonic::Code::Unavailable => NO_AGENT,
            tonic::Code::Aborted => NO_QUORUM,
            _ => FAILED,
        };
        let is_local = std::error::Error::source(&status).is_some();
        if is_local && code == FAILED {
            let reason = agent::connection::reason(&status);
            return Self::failed(format!(
                "lost the connection to the agent ({reason}). Check `etcd-manager status`, then try again"
            ));
        }
        Self::new(code, status.message().to_owned())
    }
}

impl From<PkiError> for Failure {
    fn from(error: PkiError) -> Self {
        let text = base::ErrorChain(&error).to_string();
        match error {
            PkiError::Refused(_) => Self::new(REFUSED, text),
            PkiError::Tls(_) | PkiError::Disk { .. } => Self::failed(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_exit_code_is_documented() {
        let page = &std::fs::read_to_string("../../../docs/commands/exit-codes.md").unwrap();
        for (code, meaning) in exit_codes() {
            let row = format!("| {code} | {meaning} |");
            assert!(page.contains(&row), "docs/commands/exit-codes.md lacks: {row}");
        }
        let (_, section) = page.split_once("\n## etcd-manager\n").unwrap();
        let section = section.split("\n## ").next().unwrap();
        let rows = section.lines().filter(|line| line.starts_with("| "));
        assert_eq!(rows.count(), exit_codes().len() + 1, "a heading and one row a code");
    }

    #[test]
    fn codes_are_numbered_without_gaps() {
        for (at, (code, _)) in exit_codes().iter().enumerate() {
            assert_eq!(usize::from(*code), at);
        }
    }
}
