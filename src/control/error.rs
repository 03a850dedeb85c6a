//! Why an entry was not committed, or the group could not be opened. All but a rejection end the
//! agent: it never goes on without its records (R13).

use std::{io, path::PathBuf};

use consensus::ConsensusError;
use disk::CheckedError;
use wal::WalError;

use crate::{BUILD, entry::ENTRY_VERSION, state::Rejected};

/// A failure of the control group.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// A file is there and cannot be read; it is never taken for fresh.
    #[error("the control state cannot be read, so nothing is done")]
    Unreadable(#[source] CheckedError),
    /// A file is there and makes no sense.
    #[error("{} is not understood, so nothing is done", path.display())]
    NotUnderstood {
        /// Where.
        path: PathBuf,
        /// Why.
        source: serde_json::Error,
    },
    /// Something was there, and a part of it is gone.
    #[error("the control state in {} was lost ({what}), so nothing is done. Restore it, or move the whole state directory aside, start the agent and follow `etcd-manager status`", root.display())]
    Lost {
        /// Where.
        root: PathBuf,
        /// What is gone.
        what: &'static str,
    },
    /// The state is of an agent among others, and an embedded one was started on it.
    #[error(
        "the control state in {} is of an agent among others; start it with --config agent.toml",
        root.display()
    )]
    NotAlone {
        /// Where.
        root: PathBuf,
    },
    /// The folder cannot be used.
    #[error("the control state cannot be reached")]
    Look(#[source] io::Error),
    /// The log or a snapshot cannot be read or written.
    #[error("the control log cannot be used, so nothing is done")]
    Log(#[source] WalError),
    /// Raft did not start.
    #[error("the control group does not start")]
    Raft(#[from] ConsensusError),
    /// A committed entry makes no sense.
    #[error("control entry {index} is not understood, so nothing is done")]
    Entry {
        /// Its index.
        index: u64,
        /// Why.
        source: serde_json::Error,
    },
    /// A committed change of the group makes no sense.
    #[error("control entry {index} is no change of the group, so nothing is done")]
    Change {
        /// Its index.
        index: u64,
        /// Why.
        source: prost::DecodeError,
    },
    /// A newer build wrote it.
    #[error(
        "the group of agents has used what only a newer etcd-manager understands (control entry {index} has version \
        {version}, and this build, {BUILD}, understands {ENTRY_VERSION}): install the newer one on this host again; \
        its nodes run on meanwhile"
    )]
    TooNew {
        /// Its index, or that of a state that holds it.
        index: u64,
        /// Its version.
        version: u32,
    },
    /// Some agents may be of an earlier build, which would have to end at this entry: it is not written.
    #[error(
        "the agents of {} have not said that they know of this: start those that are down, and upgrade them first if they are of an earlier build; nothing was touched",
        hosts.join(", ")
    )]
    NotYet {
        /// Their hosts and builds.
        hosts: Vec<String>,
    },
    /// An entry could not be written down: a bug.
    #[error("encode a control entry")]
    Encode(#[source] serde_json::Error),
    /// This agent is in no group yet.
    #[error("this agent is in no group of agents yet")]
    NoGroup,
    /// No quorum has answered in time: it may be committed later, or never.
    #[error("the agents have no quorum, or none that answers: {0}")]
    Unanswered(String),
    /// Another agent leads.
    #[error("this agent does not lead")]
    NotLeading,
    /// Nothing can be committed any more.
    #[error("the control group does not go on: {0}")]
    Broken(String),
    /// It was committed and has no effect.
    #[error(transparent)]
    Rejected(#[from] Rejected),
}

impl ControlError {
    /// Whether another agent leads, and the entry has no effect: that one may be asked instead.
    #[must_use]
    pub fn is_astray(&self) -> bool {
        matches!(self, Self::NotLeading | Self::Rejected(Rejected::Deposed { .. }))
    }

    /// Whether the agent must end (R13): its own records cannot be trusted or written.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        !matches!(
            self,
            Self::Rejected(_)
                | Self::NoGroup
                | Self::Unanswered(_)
                | Self::NotLeading
                | Self::NotYet { .. }
        )
    }
}
