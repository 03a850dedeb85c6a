//! The programs under test, and the reference programs that they are compared with.

use std::path::PathBuf;

use anyhow::Result;
pub(crate) use oracle::Version;

/// The server that a test runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The in-tree `etcd-node`.
    Ours,
    Real33,
    Real34,
    Real35,
    Real36,
    Real37,
}

impl Kind {
    /// The version of stock etcd; none for `etcd-node`.
    pub(crate) fn version(self) -> Option<Version> {
        match self {
            Self::Ours => None,
            Self::Real33 => Some(Version::V33),
            Self::Real34 => Some(Version::V34),
            Self::Real35 => Some(Version::V35),
            Self::Real36 => Some(Version::V36),
            Self::Real37 => Some(Version::V37),
        }
    }
}

/// The server program of a kind.
///
/// # Errors
/// If that reference version is unavailable.
pub(crate) fn server(kind: Kind) -> Result<PathBuf> {
    match kind.version() {
        None => Ok(under_test(env!("CARGO_BIN_EXE_etcd-node"))),
        Some(version) => tool(version, "etcd"),
    }
}

/// The path of `etcd-manager`.
pub(crate) fn manager() -> PathBuf {
    under_test(env!("CARGO_BIN_EXE_etcd-manager"))
}

/// A program that cargo built, or its namesake in the directory `PROGRAMS_DIR`.
pub(crate) fn under_test(built: &str) -> PathBuf {
    let built = PathBuf::from(built);
    match (std::env::var_os("PROGRAMS_DIR"), built.file_name()) {
        (Some(directory), Some(name)) => PathBuf::from(directory).join(name),
        _ => built,
    }
}

/// A program of stock etcd: `etcd`, `etcdctl` or, from 3.5 on, `etcdutl`.
///
/// # Errors
/// If that reference version is unavailable.
pub(crate) fn tool(version: Version, name: &str) -> Result<PathBuf> {
    Ok(version.program(name)?)
}

/// The directory with the client libraries of a language: `python`, `node` or `rust`.
///
/// # Errors
/// If they are unavailable.
pub(crate) fn clients(language: &str) -> Result<PathBuf> {
    let (mark, name) = (format!("clients/{language}.complete"), format!("{language}-clients"));
    Ok(oracle::cached(&mark, &name, "scripts/fetch/clients")?.with_extension(""))
}
