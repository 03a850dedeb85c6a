//! The replicated log behind a control group: Raft, or the simulator's replacement for it.

use bytes::Bytes;
use consensus::{Busy, Raft, Status};
use tokio::sync::watch;

#[derive(Debug)]
pub(super) enum Log {
    Raft(Raft),
    #[cfg(feature = "simulation")]
    Simulated {
        proposals: tokio::sync::mpsc::Sender<Bytes>,
        status: watch::Receiver<Status>,
    },
}

impl Log {
    pub(super) fn propose(&self, payload: Bytes) -> Result<(), Busy> {
        match self {
            Self::Raft(raft) => raft.propose(payload),
            #[cfg(feature = "simulation")]
            Self::Simulated { proposals, .. } => proposals.try_send(payload).or(Err(Busy::Full)),
        }
    }

    pub(super) fn status(&self) -> watch::Receiver<Status> {
        match self {
            Self::Raft(raft) => raft.status(),
            #[cfg(feature = "simulation")]
            Self::Simulated { status, .. } => status.clone(),
        }
    }

    pub(super) const fn raft(&self) -> Option<&Raft> {
        match self {
            Self::Raft(raft) => Some(raft),
            #[cfg(feature = "simulation")]
            Self::Simulated { .. } => None,
        }
    }
}
