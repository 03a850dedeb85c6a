//! Errors from opening the control group and committing entries. Storage errors are fatal, because
//! an agent must not run without its records (R13); see [`ControlError::is_fatal`].

use std::{io, path::PathBuf};

use consensus::ConsensusError;
use disk::CheckedError;
use wal::WalError;

use crate::{BUILD, entry::ENTRY_VERSION, state::Rejected};

/// A failure of the control group.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// A file exists but cannot be read. This is never treated as a fresh start.
    #[error("the control state cannot be read, so nothing is done")]
    Unreadable(#[source] CheckedError),
    /// A file exists but cannot be parsed.
    #[error("{} is not understood, so nothing is done", path.display())]
    NotUnderstood { path: PathBuf, source: serde_json::Error },
    /// Part of a previously existing control state is missing.
    #[error("the control state in {} was lost ({what}), so nothing is done. Restore it, or move the whole state directory aside, start the agent and follow `etcd-manager status`", root.display())]
    Lost {
        root: PathBuf,
        /// A description of the missing part.
        what: &'static str,
    },
    /// An embedded agent was started on the state of a multi-host agent.
    #[error(
        "the control state in {} is of an agent among others; start it with --config agent.toml",
        root.display()
    )]
    NotAlone { root: PathBuf },
    /// An I/O error in the control directory.
    #[error("the control state cannot be reached")]
    Look(#[source] io::Error),
    /// The log or a snapshot cannot be read or written.
    #[error("the control log cannot be used, so nothing is done")]
    Log(#[source] WalError),
    #[error("the control group does not start")]
    Raft(#[from] ConsensusError),
    /// A committed entry cannot be parsed.
    #[error("control entry {index} is not understood, so nothing is done")]
    Entry { index: u64, source: serde_json::Error },
    /// A committed membership change cannot be decoded.
    #[error("control entry {index} is no change of the group, so nothing is done")]
    Change { index: u64, source: prost::DecodeError },
    /// A newer build wrote the entry or snapshot.
    #[error(
        "the group of agents has used what only a newer etcd-manager understands (control entry {index} has version \
        {version}, and this build, {BUILD}, understands {ENTRY_VERSION}): install the newer one on this host again; \
        its nodes run on meanwhile"
    )]
    TooNew {
        /// The index of the entry, or of the snapshot that includes it.
        index: u64,
        version: u32,
    },
    /// The entry was not proposed, because an agent of an older build would exit on reading it.
    #[error(
        "the agents of {} have not said that they know of this: start those that are down, and upgrade them first if they are of an earlier build; nothing was touched",
        hosts.join(", ")
    )]
    NotYet {
        /// The hosts and builds of those agents.
        hosts: Vec<String>,
    },
    /// Serialization failed, which indicates a bug.
    #[error("encode a control entry")]
    Encode(#[source] serde_json::Error),
    #[error("this agent is in no group of agents yet")]
    NoGroup,
    /// No quorum responded in time. The entry may or may not be committed later.
    #[error("the agents have no quorum, or none that answers: {0}")]
    Unanswered(String),
    #[error("this agent does not lead")]
    NotLeading,
    /// The group has failed permanently and can commit nothing more.
    #[error("the control group does not go on: {0}")]
    Broken(String),
    /// The entry was committed but had no effect.
    #[error(transparent)]
    Rejected(#[from] Rejected),
}

impl ControlError {
    /// Whether the entry had no effect because another agent is the leader. The caller can retry
    /// with that agent.
    #[must_use]
    pub fn is_astray(&self) -> bool {
        matches!(self, Self::NotLeading | Self::Rejected(Rejected::Deposed { .. }))
    }

    /// Whether the agent must exit because its records cannot be trusted or written (R13).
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
