//! Why a rescue reached no verdict. Damage is never an error.

use std::{io, path::PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum RescueError {
    #[error("cannot read {}", path.display())]
    Source { path: PathBuf, source: io::Error },
    #[error("{} has neither a database nor a log", .0.display())]
    NoMember(PathBuf),
    #[error("{} is in use by a running etcd", .0.display())]
    InUse(PathBuf),
    #[error("{} and {} do not seem to be from the same history: {why}", one.display(), other.display())]
    Unrelated { one: PathBuf, other: PathBuf, why: String },
    #[error("{} was written by etcd {}.{}, which this build does not know", path.display(), version.0, version.1)]
    TooNew { path: PathBuf, version: (u64, u64) },
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    State(#[from] state::StateError),
    #[error(transparent)]
    Store(#[from] backend::BackendError),
    #[error(transparent)]
    Snapshot(#[from] bolt::BoltError),
}
