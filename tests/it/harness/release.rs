//! The released versions of this project, whose programs `scripts/fetch/released` caches.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{choices, panics, skip, soak};

/// A build whose stored data must open. Only the programs of [`Release::Latest`] must work beside today's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Release {
    /// Commit 23db566: control entries up to version 3, and nodes without users or leases.
    Oldest,
    /// Commit e3bad29: control entries up to version 11, recovery, backups and deltas.
    Second,
    /// Commit 5c026af: control entries up to version 14, backup format 3, TLS, tokens and contexts.
    Third,
    /// Commit a4f8a3e: control entries up to version 17, store format 2, rebuild kits and audit logs.
    Fourth,
    /// Commit 70d7c81: control entries up to version 18, numbered rebuild kits, saved tokens and
    /// backups by endpoints.
    Fifth,
    /// Commit c9e29d8: control entries up to version 19, job records, included files and stored
    /// binaries.
    Sixth,
    /// Commit f80feda: control entries up to version 20.
    /// A test that needs a release to lack a feature must not use this name, which moves on.
    Latest,
}

impl Release {
    const ALL: [Self; 7] = [
        Self::Oldest,
        Self::Second,
        Self::Third,
        Self::Fourth,
        Self::Fifth,
        Self::Sixth,
        Self::Latest,
    ];

    pub(crate) const fn commit(self) -> &'static str {
        match self {
            Self::Oldest => "23db566",
            Self::Second => "e3bad29",
            Self::Third => "5c026af",
            Self::Fourth => "a4f8a3e",
            Self::Fifth => "70d7c81",
            Self::Sixth => "c9e29d8",
            Self::Latest => "f80feda",
        }
    }

    /// Returns the path of the release's `etcd-manager` or `etcd-node`.
    ///
    /// # Errors
    /// The release is not cached, which skips the test outside CI.
    pub(crate) fn program(self, name: &str) -> Result<PathBuf> {
        let commit = self.commit();
        let cache = Path::new(env!("CARGO_MANIFEST_DIR")).join(".cache/released");
        let path = cache.join(commit).join(name);
        if !path.exists() {
            return Err(skip::unavailable(format!(
                "release {commit} is not cached: run scripts/fetch/released with --build or RELEASED_DIR"
            )));
        }
        panics::declare_for_release();
        choices::allow_only_released_keys();
        Ok(path)
    }

    /// The latest release in the suite. In a soak, every release from 1.0.0 on.
    pub(crate) fn stable() -> impl Iterator<Item = Self> {
        let oldest = if soak::is_soak() { Self::Fourth } else { Self::Latest };
        Self::ALL.into_iter().filter(move |it| *it >= oldest)
    }
}
