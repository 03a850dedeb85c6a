//! Errors from opening the control group and committing entries. Storage errors are fatal, because
//! an agent must not run without its records (R13); see [`ControlError::is_fatal`].

use std::{io, path::PathBuf};

use consensus::ConsensusError;
use disk::CheckedError;
use wal::WalError;

use crate::{build_name::build_name, entry::ENTRY_VERSION, state::Rejected};

/// A failure of the control group.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// A file exists but cannot be read. This is never treated as a fresh start.
    #[error("cannot read the control state")]
    Unreadable(#[source] CheckedError),
    /// A file exists but cannot be parsed.
    #[error("cannot parse control state file {}", path.display())]
    NotUnderstood { path: PathBuf, source: serde_json::Error },
    /// Part of a previously existing control state is missing.
    #[error("the control state in {} is incomplete: {what}. Restore it, or move the whole state \
         directory aside, start the agent and follow `etcd-manager status`", root.display())]
    Lost {
        root: PathBuf,
        /// A description of the missing part.
        what: &'static str,
    },
    /// An embedded agent was started on the state of a multi-host agent.
    #[error(
        "the control state in {} belongs to a multi-host agent. Start it with `etcd-manager agent \
         --config agent.toml`",
        root.display()
    )]
    NotAlone { root: PathBuf },
    /// An I/O error in the control directory.
    #[error("cannot access the control state")]
    Inspect(#[source] io::Error),
    /// The log or a snapshot cannot be read or written.
    #[error("cannot read or write the control log")]
    Log(#[source] WalError),
    #[error("cannot start the control group")]
    Raft(#[from] ConsensusError),
    /// A committed entry cannot be parsed.
    #[error("cannot parse control log entry {index}")]
    Entry { index: u64, source: serde_json::Error },
    /// A committed membership change cannot be decoded.
    #[error("cannot decode the membership change in control log entry {index}")]
    Change { index: u64, source: prost::DecodeError },
    /// A newer build wrote the entry or snapshot.
    #[error(
        "the control group uses features of a newer etcd-manager: control log entry {index} has \
         version {version}, but this build ({build}) supports only up to {ENTRY_VERSION}. Install \
         the newer version on this host. The nodes on this host keep running",
        build = build_name()
    )]
    TooNew {
        /// The index of the entry, or of the snapshot that includes it.
        index: u64,
        version: u32,
    },
    /// The entry was not proposed, because an agent of an older build would exit on reading it.
    #[error(
        "the agents on {} have not reported support for this operation. Start any that are down. \
         If they run an older build, upgrade them first. Nothing was changed",
        hosts.join(", ")
    )]
    NotYet {
        /// The hosts and builds of those agents.
        hosts: Vec<String>,
    },
    /// Serialization failed, which indicates a bug.
    #[error("cannot encode a control log entry")]
    Encode(#[source] serde_json::Error),
    #[error("this agent has not joined a control group yet")]
    NoGroup,
    /// No quorum responded in time. The entry may or may not be committed later.
    #[error("the agents have no quorum or did not respond in time: {0}")]
    Unanswered(String),
    #[error("this agent is not the leader")]
    NotLeading,
    /// The group has failed permanently and can commit nothing more.
    #[error("the control group has stopped: {0}")]
    Broken(String),
    /// The entry was committed but had no effect.
    #[error(transparent)]
    Rejected(#[from] Rejected),
}

impl ControlError {
    /// Whether the entry had no effect because another agent is the leader. The caller can retry
    /// with that agent.
    #[must_use]
    pub fn is_not_leader(&self) -> bool {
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
