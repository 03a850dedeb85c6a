//! The control group: the log of committed entries is the only command channel of the agents.
//!
//! ```text
//!  commit(entry) -> raft owner -> WAL, synced -> applier: fold -> published state
//!                                                  └─> answer to the proposer
//! ```

mod applier;
mod backup;
mod divergence;
mod entry;
mod error;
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

pub use applier::Transport;
pub use backup::{BackupEntry, BackupFailure, BackupRecord, TakenBackup};
pub use divergence::{DIVERGENCE_VERSION, Divergence, DivergenceEntry, Finding};
pub use entry::{
    ENTRY_VERSION, Entry, Envelope, GoalOutcome, HookCall, TRIAL_VERSION, Task, Trial, TrialEnd,
};
pub use error::ControlError;
pub use group::{Control, Leadership, commit::keep_mark};
pub use local_agent::{Contact, GroupProposal, GroupStatus, LocalAgent};
pub use mark::{ControlMark, Marks};
pub use state::{
    BootstrapPhase, ControlState, LineageRecord, NodeRecord, Replacement,
    agents::{AgentRecord, OrderRecord},
    events::Event,
    lineage::Settled,
};
pub use storage::given_up::GivenUp;

/// What this build calls itself: the version, or what a packager set `ETCD_MANAGER_BUILD` to when it was compiled.
pub const BUILD: &str = match option_env!("ETCD_MANAGER_BUILD") {
    Some(build) => build,
    None => env!("CARGO_PKG_VERSION"),
};
