//! The owner of all mutable raft state. Each submodule implements one part of its work.
//!
//! Without its thread (`owner/run.rs`) the owner is a plain state machine, which tests drive
//! directly.

mod changes;
mod external_record;
mod failover;
mod inputs;
mod lending;
mod proposals;
mod ready;
mod report;
mod run;
mod snapshots;
mod start;

use std::sync::Arc;

use crossbeam_channel::Receiver;
#[cfg(test)]
pub(crate) use failover::{LEASE_STEPS, STEPS_PER_TICK};
pub(crate) use lending::Lender;
use raft::RawNode;
pub(crate) use run::start;
#[cfg(test)]
pub(crate) use start::Wires;
use tokio::sync::watch;
use wal::{Wal, snap::SnapDir};
use wire::raftpb::{self, HardState};

use self::{changes::Farewell, failover::Failover, proposals::Proposals, report::Leadership};
use crate::{
    ConsensusError, Status,
    log::MemoryLog,
    outbound::Outbound,
    shared::{ChangeApplied, Shared},
};

/// Everything that the owner thread owns.
pub(crate) struct Owner<H> {
    pub(crate) raw: RawNode<MemoryLog>,
    wal: Wal,
    snaps: SnapDir,
    pub(crate) host: H,
    pub(crate) shared: Arc<Shared>,
    /// The apply thread's results for configuration changes.
    changes: Receiver<ChangeApplied>,
    proposals: Proposals,
    outbound: Outbound,
    farewell: Farewell,
    failover: Failover,
    /// Term, vote and commit as last written to the log.
    saved: HardState,
    /// Committed entries waiting for space in the apply queue.
    backlog: Vec<raftpb::Entry>,
    backlog_bytes: usize,
    status: watch::Sender<Status>,
    /// The leadership as last published.
    leadership: Leadership,
    /// Whether to publish the status even if the leadership is unchanged.
    sample: bool,
    /// Ticks so far.
    ticks: u64,
    keep: Keep,
    /// Whether the configurations have changed since the external record was last updated.
    is_unrecorded: bool,
}

/// The number of files to keep; 0 keeps all.
#[derive(Debug, Clone, Copy)]
struct Keep {
    wals: usize,
    snaps: usize,
}

/// The reason why the owner stops.
#[derive(Debug)]
pub(crate) enum Halt {
    /// A stop was requested.
    Stopped,
    /// A fatal error occurred.
    Failed(ConsensusError),
}

impl From<ConsensusError> for Halt {
    fn from(error: ConsensusError) -> Self {
        Self::Failed(error)
    }
}

/// The result of one step of the owner.
pub(crate) type Step<T = ()> = Result<T, Halt>;
