//! Errors that skip a test outside CI, because this machine lacks something that the test needs.

use anyhow::Result;
use oracle::Unavailable;

/// The error to return when a tool or kernel feature is missing.
pub(crate) fn unavailable(reason: impl AsRef<str>) -> anyhow::Error {
    Unavailable::report(reason.as_ref()).into()
}

/// Skips the test unless it runs as root.
pub(crate) fn unless_root() -> Result<()> {
    Ok(oracle::require_root()?)
}
