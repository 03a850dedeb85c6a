//! Errors of starting and stopping a supervised node.

use std::{io, path::PathBuf, time::Duration};

use crate::process::Owner;

/// Why a supervisor could not start or stop its node. The message is complete: no variant has a separate source.
#[derive(Debug, thiserror::Error)]
pub enum SupervisorError {
    /// The supervisor's task has exited, which is a bug.
    #[error("internal error: the node's supervisor has exited")]
    Gone,
    #[error("the node is being stopped")]
    Stopping,
    /// The node's records are unreadable or contradict the running processes (R13).
    #[error("{reason}")]
    StateUnknown { reason: String },
    #[error("data directory {} is locked by {owner}", path.display())]
    DataDirLocked { path: PathBuf, owner: Owner },
    /// The marker of a released node could not be removed.
    #[error("{0}")]
    ClearReleased(io::Error),
    #[error("cannot write the start configuration for run {run}: {error:#}")]
    WriteOrder { run: u64, error: anyhow::Error },
    #[error("cannot start the node's shim process: {0}")]
    SpawnShim(io::Error),
    #[error("cannot signal the node's shim process (pid {pid}): {error}")]
    SignalShim { pid: i32, error: io::Error },
    /// The shim exited without writing a record, so it left no process running.
    #[error("the node's shim process failed in run {run}; see {}", log.display())]
    ShimFailed { run: u64, log: PathBuf },
    /// The shim is alive but has not recorded the start. The node may be running.
    #[error("the node's shim process did not record the start of run {run} within {limit:?}")]
    RecordTimeout { run: u64, limit: Duration },
    #[error("cannot attach a new shim process to pid {pid}; see {}", log.display())]
    TakeOver { pid: i32, log: PathBuf },
    #[error("cannot record the adoption of pid {pid}: {error:#}")]
    RecordAdoption { pid: i32, error: anyhow::Error },
    #[error("the process exited while it was being adopted")]
    ExitedDuringAdoption,
    /// The process could not be spawned, or exited before its start was seen.
    #[error("{exit} ({remedy})")]
    Exited { exit: String, remedy: &'static str },
}

impl SupervisorError {
    /// Whether the same request can succeed later without operator action.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Stopping | Self::StateUnknown { .. } | Self::RecordTimeout { .. })
    }
}
