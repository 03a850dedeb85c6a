//! Skips a test that lacks a tool or a privilege.
//!
//! The test fails with [`Unavailable`], so it cleans up as after any failure. Outside CI, `tests/runner` finds
//! the reason in a file and reports the test as skipped. In CI the failure stands.

/// A tool or privilege that a test needs is missing.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(String);

impl Unavailable {
    /// Tells the test runner that the current test cannot run, and returns the error to fail with.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "the test runner names the file; it needs no sync"
    )]
    pub fn report(reason: &str) -> Self {
        let line = format!("{}\n", reason.replace('\n', " "));
        match std::env::var_os("SKIP_REASON_FILE").map(|file| std::fs::write(file, line)) {
            Some(Err(error)) => Self(format!("{reason} (cannot record the skip: {error})")),
            _ => Self(reason.to_owned()),
        }
    }
}

/// Skips the test unless it runs as root. The name of a unit test that calls this starts with `as_root_`, which leaves it
/// out of the quick tests.
///
/// # Errors
/// For any other user.
pub fn require_root() -> Result<(), Unavailable> {
    if nix::unistd::Uid::effective().is_root() {
        return Ok(());
    }
    Err(Unavailable::report("the test needs root, for namespaces, mounts or other users"))
}
