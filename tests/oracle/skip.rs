//! Skips a test that lacks a tool or a privilege.
//!
//! The test fails with [`Unavailable`], so it cleans up as after any failure. Outside CI, `tests/runner` finds
//! the reason in a file and reports the test as skipped. In CI the failure stands.

use std::{os::unix::fs::MetadataExt, path::Path};

use nix::unistd::{AccessFlags, access};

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

/// Returns a directory for temporary files that is not on the file system of `path`.
///
/// # Errors
/// If there is none, which skips the test.
pub fn require_other_file_system(path: &Path) -> Result<&'static Path, Unavailable> {
    let device = |path: &Path| path.metadata().map(|it| it.dev()).ok();
    let is_other = |dir: &&Path| {
        access(*dir, AccessFlags::W_OK).is_ok()
            && device(path).is_some_and(|own| device(dir) != Some(own))
    };
    ["/dev/shm", "/tmp", "/var/tmp"].map(Path::new).into_iter().find(is_other).ok_or_else(|| {
        Unavailable::report("the test needs a second file system at /dev/shm, /tmp or /var/tmp")
    })
}
