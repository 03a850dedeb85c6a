//! The control group: a raft group of agents whose log is the only way to command them.
//!
//! [`Control`] is the entry point. [`Control::open`] starts an embedded agent's single-member
//! group, and [`Control::open_in_group`] starts a multi-host agent's member. [`Control::commit`]
//! proposes an [`Entry`], and [`Control::watch`] follows the [`ControlState`] that results from
//! the committed entries. This crate records decisions; `agent` makes them and `host` executes
//! them.
//!
//! A group runs two threads. The raft owner (see `consensus`) writes the log and passes committed
//! entries over a bounded channel to the applier. The applier publishes each new state on a watch
//! channel and answers the proposer on a oneshot channel. The caller provides the [`Transport`]
//! and spawns [`keep_mark`].
//!
//! ```text
//!  commit(entry) -> raft owner -> WAL, synced -> applier: fold -> published state
//!                                                  └─> answer to the proposer
//! ```

mod addresses;
mod applier;
mod backup;
mod build_name;
mod divergence;
mod drain;
mod entry;
mod error;
mod event_terms;
mod fold;
mod group;
mod local_agent;
mod loss_limit;
pub mod majority;
mod mark;
pub mod recovery;
pub mod salvage;
mod state;
mod storage;
mod trust;

pub use applier::Transport;
pub use backup::{BackupEntry, BackupFailure, BackupRecord, TakenBackup};
pub use build_name::{build_name, set_build_name};
pub use divergence::{Divergence, DivergenceEntry, Finding};
pub use drain::{Drain, DrainEntry, DrainPhase};
pub use entry::{
    Defragmentation, ENTRY_VERSION, ENTRY_VERSION_LEAST, Entry, Envelope, GoalOutcome, HookCall,
    RestartOutcome, Task, UnconfirmedRestart,
};
pub use error::ControlError;
pub use event_terms::{EventKind, EventOutcome};
pub use group::{Control, Leadership, commit::keep_mark, external};
pub use local_agent::{Contact, GroupProposal, GroupStatus, LocalAgent};
pub use mark::{ControlMark, Marks};
pub use state::{
    BootstrapPhase, ControlState, LineageRecord, NodeRecord, Replacement,
    agents::{AgentRecord, Conversion, GroupRecord, TaskRecord},
    events::Event,
    lineage::{NOT_ARCHIVED, Settled},
};
pub use storage::abandoned::AbandonedGroup;
pub use trust::{ISSUED_MAX, Offboarding, TrustEntry, TrustRecord};
