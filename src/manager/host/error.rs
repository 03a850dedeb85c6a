//! Error types that several modules share.
//!
//! Every error of this crate displays its complete message, causes included, and has no separate `source`: most end up as one
//! line in a task outcome or a status report.

use std::{
    io,
    path::{Path, PathBuf},
};

/// An error from code that the agent supplies, such as a connection to another host.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// What the caller can do about an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The same request may succeed later.
    Retry,
    /// The request is outdated, or breaks a safety rule or `agent.toml`. Repeating it does not help.
    Refused,
    /// The operation failed, and an operator probably has to fix the cause.
    Failed,
}

/// An I/O error and the path that it concerns.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub struct PathError {
    pub path: PathBuf,
    pub error: io::Error,
}

impl PathError {
    /// Returns a function for `map_err` that attaches `path` to an I/O error.
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self { path: path.to_owned(), error }
    }
}

/// A refusal by the `[allow]` section of this host's `agent.toml`. `spec::Allow` writes the text.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotAllowed(pub(crate) String);

/// This release rejects the committed spec, although the release that committed it accepted it.
#[derive(Debug, thiserror::Error)]
#[error("spec revision {revision}: {problems}")]
pub struct InvalidSpec {
    pub revision: u64,
    pub problems: String,
}
