//! Errors that skip a test outside CI, because this machine lacks something that the test needs.

use std::path::{Path, PathBuf};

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

/// Returns the path of a system program, or skips the test.
pub(crate) fn unless_installed(name: &str) -> Result<PathBuf> {
    let paths = ["/usr/local/bin", "/usr/bin", "/bin"].map(|dir| Path::new(dir).join(name));
    let found = paths.into_iter().find(|path| path.exists());
    found.ok_or_else(|| unavailable(format!("{name} is not installed")))
}
