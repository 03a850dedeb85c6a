//! Texts that are part of the protocol between agents. Do not reword them.
//!
//! Task outcomes and unknown facts travel as plain text, and agents of both releases match on the phrases below. This
//! module converts between those phrases and types, so that no other code depends on the wording.

use std::{fmt, path::Path};

const KILLED: &str = "it did not stop in time and was killed";
const VERSION_NEEDS_APPLY_RIGHT: &str = "its version is asked only for one who may apply the spec";
/// The reason in `plan::program_not_asked`.
const VERSION_NOT_CHECKED: &str = "it was not asked";
const BINARY_NOT_FOUND: &str = "binary not found: ";

/// These precede the mount point in the reason why a data directory is unknown.
pub(crate) const HIDDEN: &str = "its data is hidden by the disk mounted at ";
pub(crate) const UNMOUNTED: &str = "no disk is mounted at ";
/// Part of the outcome of a `Task::Install` whose staged directory is gone.
pub const NOT_STAGED: &str = "is missing, or was not built as member";

/// Precedes the reason in the progress line of a failed step.
pub const STEP_FAILED: &str = "failed: ";

/// The description and the reason, if the progress line is that of a failed step.
#[must_use]
pub fn failed_step(line: &str) -> Option<(&str, &str)> {
    line.split_once(&format!(": {STEP_FAILED}"))
}

/// The outcome of a successful `Task::Stop`. `Display` gives the text that is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopOutcome {
    Graceful,
    /// The node ignored SIGTERM until the stop timeout and received SIGKILL.
    Killed,
}

impl StopOutcome {
    /// Decodes the outcome that an agent of any release committed.
    #[must_use]
    pub fn decode(text: &str) -> Self {
        if text.contains(KILLED) { Self::Killed } else { Self::Graceful }
    }

    /// Appends a note to `text` if the node had to be killed.
    #[must_use]
    pub fn annotate(self, text: String) -> String {
        match self {
            Self::Graceful => text,
            Self::Killed => format!("{text}; {KILLED}"),
        }
    }
}

impl fmt::Display for StopOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.annotate("stopped".to_owned()))
    }
}

/// The reason for an unknown version when the caller may not apply the spec, and so may not have `binary` run.
pub(crate) fn version_withheld(binary: &Path) -> String {
    format!("{}: {VERSION_NEEDS_APPLY_RIGHT}", binary.display())
}

/// Whether a binary's version is unknown only because the binary was not run, as opposed to having failed.
#[must_use]
pub fn is_program_unasked(reason: &str) -> bool {
    reason.ends_with(VERSION_NEEDS_APPLY_RIGHT) || reason == VERSION_NOT_CHECKED
}

/// The reason for an unknown version when the host has no such file.
pub(crate) fn binary_not_found(binary: &Path) -> String {
    format!("{BINARY_NOT_FOUND}{}", binary.display())
}

/// Whether a binary's version is unknown because the host has no such file.
#[must_use]
pub fn is_program_missing(reason: &str) -> bool {
    reason.starts_with(BINARY_NOT_FOUND)
}

#[cfg(test)]
mod tests {
    use plan::Fact;

    use super::*;

    #[test]
    fn stop_outcomes_keep_the_text_of_released_agents() {
        let killed = "stopped; it did not stop in time and was killed";
        for (outcome, text) in [(StopOutcome::Graceful, "stopped"), (StopOutcome::Killed, killed)] {
            assert_eq!(outcome.to_string(), text);
            assert_eq!(StopOutcome::decode(text), outcome);
        }
    }

    #[test]
    fn unchecked_versions_keep_the_text_of_released_agents() {
        let withheld = "/etcd: its version is asked only for one who may apply the spec";
        assert_eq!(version_withheld(Path::new("/etcd")), withheld);
        assert_eq!(plan::program_not_asked(), Fact::Unknown("it was not asked".to_owned()));
        assert!(is_program_unasked(withheld) && is_program_unasked("it was not asked"));
        assert!(!is_program_unasked("/etcd --version: permission denied"));
    }
}
