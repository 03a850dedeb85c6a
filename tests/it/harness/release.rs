//! The programs of the previous release, which `scripts/fetch/released` caches, and the files that
//! earlier builds have stored.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{choices, panics, skip, soak};

/// The commits of the releases from 1.0.0 on. Only the last one's programs must work beside today's.
const STABLE: [&str; 4] = ["a4f8a3e", "70d7c81", "c9e29d8", "f80feda"];
const LATEST: &str = STABLE[STABLE.len() - 1];

/// Returns the path of the previous release's `etcd-manager` or `etcd-node`.
///
/// # Errors
/// The release is not cached, which skips the test outside CI.
pub(crate) fn program(name: &str) -> Result<PathBuf> {
    let cache = Path::new(env!("CARGO_MANIFEST_DIR")).join(".cache/released");
    let path = cache.join(LATEST).join(name);
    if !path.exists() {
        return Err(skip::unavailable(format!(
            "release {LATEST} is not cached: run scripts/fetch/released with --build or RELEASED_DIR"
        )));
    }
    panics::declare_for_release();
    choices::allow_only_released_keys();
    Ok(path)
}

/// The commit of the previous release. In a soak, that of every release from 1.0.0 on.
pub(crate) fn stable() -> impl Iterator<Item = &'static str> {
    STABLE.into_iter().filter(|it| soak::is_soak() || *it == LATEST)
}

/// A file or directory that the build of this commit has stored.
pub(crate) fn golden(commit: &str, path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/testdata").join(commit).join(path)
}
