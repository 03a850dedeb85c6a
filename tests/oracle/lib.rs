//! The reference versions of etcd, which `scripts/oracle` puts into `.cache/oracle`.
//!
//! The Go modules in the subdirectories pin 3.5 and later; docs/internals/testing.md shows how to update them.

mod skip;

use std::path::{Path, PathBuf};

pub use skip::{Unavailable, require_other_file_system, require_root};

/// A minor version of etcd, of which one patch release is pinned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// The oldest version that the manager runs. It has no learners.
    V33,
    /// Debian 12's version, kept for its old clients.
    V34,
    /// The version that `etcd-node` is compared with.
    V35,
    /// The first version without API v2.
    V36,
    /// The default of the benchmark.
    V37,
}

impl Version {
    /// Every reference version, oldest first.
    pub const EVERY: [Self; 5] = [Self::V33, Self::V34, Self::V35, Self::V36, Self::V37];
    /// The versions that can share a cluster with `etcd-node`, and whose `etcdctl` it is tested with.
    pub const ALL: [Self; 2] = [Self::V34, Self::V35];

    /// The pinned release, for example `3.4.23`.
    #[must_use]
    pub fn number(self) -> &'static str {
        match self {
            Self::V33 => "3.3.15",
            Self::V34 => "3.4.23",
            Self::V35 => server_version(include_str!("3.5/go.mod")),
            Self::V36 => server_version(include_str!("3.6/go.mod")),
            Self::V37 => server_version(include_str!("3.7/go.mod")),
        }
    }

    /// The program that has `snapshot restore` and `snapshot status`.
    #[must_use]
    pub fn snapshot_tool(self) -> &'static str {
        if self < Self::V35 { "etcdctl" } else { "etcdutl" }
    }

    /// The path of `etcd`, `etcdctl` or, from 3.5 on, `etcdutl`.
    ///
    /// # Errors
    /// If `scripts/oracle` has not obtained this version.
    pub fn program(self, name: &str) -> Result<PathBuf, Unavailable> {
        let number = self.number();
        cached(&format!("oracle/{number}/{name}"), &format!("etcd-{number}"), "scripts/oracle")
    }
}

/// The path of a file below `.cache`, which `script` obtains as part of `name`.
///
/// # Errors
/// If the file is missing. The error has the reason that the script recorded, if any.
pub fn cached(file: &str, name: &str, script: &str) -> Result<PathBuf, Unavailable> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("in the repository");
    let cache = root.join(".cache");
    let path = cache.join(file);
    if path.exists() {
        return Ok(path);
    }
    let reason = match std::fs::read_to_string(cache.join("unavailable").join(name)) {
        Ok(recorded) => format!("{name} is unavailable: {}", recorded.trim()),
        Err(_) => format!("{name} is missing: run {script}"),
    };
    Err(Unavailable::report(&reason))
}

fn server_version(go_mod: &str) -> &str {
    let version = go_mod.lines().find_map(|line| {
        line.trim().strip_prefix("go.etcd.io/etcd/server/v3 v")?.split_whitespace().next()
    });
    version.expect("each module requires etcd's server")
}
