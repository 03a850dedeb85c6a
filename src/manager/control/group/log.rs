//! The replicated log behind a control group: Raft, or a log that the caller keeps.

use bytes::Bytes;
use consensus::{Busy, Raft, Status};
use tokio::sync::watch;

#[derive(Debug)]
pub(super) enum Log {
    Raft(Raft),
    External { proposals: tokio::sync::mpsc::Sender<Bytes>, status: watch::Receiver<Status> },
}

impl Log {
    pub(super) fn propose(&self, payload: Bytes) -> Result<(), Busy> {
        match self {
            Self::Raft(raft) => raft.propose(payload),
            Self::External { proposals, .. } => proposals.try_send(payload).or(Err(Busy::Full)),
        }
    }

    pub(super) fn status(&self) -> watch::Receiver<Status> {
        match self {
            Self::Raft(raft) => raft.status(),
            Self::External { status, .. } => status.clone(),
        }
    }

    pub(super) const fn raft(&self) -> Option<&Raft> {
        match self {
            Self::Raft(raft) => Some(raft),
            Self::External { .. } => None,
        }
    }
}
