//! Raft consensus over a write-ahead log. This is the only crate that uses raft-rs.
//!
//! ```text
//!  Raft (handles) ──bounded inbox──> owner thread ──Host──> transport, apply thread, readers
//!                                     │  RawNode, log in memory, Wal
//!  apply thread ──conf_change_applied─┘  (answered while the owner waits for it)
//! ```
//!
//! [`Raft::start`] takes the [`Durable`] state and a [`Host`], and spawns the owner thread, which
//! holds all mutable state. In each round it drains its inbox, steps raft, sends a leader's
//! messages, writes and syncs the log once, and then sends the messages that depend on that write.
//! It passes committed entries to the host and publishes [`Status`] on a watch channel. After a
//! failed write it sends nothing more and exits. While it sleeps, other threads may handle inputs that
//! need no write (`owner/lending.rs`).
//!
//! The API uses etcd's messages and entries (`wire::raftpb`). raft-rs never parses bytes from
//! another member; see `translate.rs` and `inbound.rs`.

mod bootstrap;
mod config;
mod error;
mod external_record;
mod handle;
mod host;
mod inbound;
mod log;
mod logger;
mod outbound;
mod owner;
mod shared;
mod status;
#[cfg(test)]
mod tests;
mod translate;

pub use bootstrap::bootstrap_entries;
pub use config::{Config, Durable};
pub use error::{Busy, ConsensusError};
pub use external_record::{Configured, ExternalRecord, ExternalRecordError};
pub use handle::Raft;
pub use host::{Apply, Host, ReadState};
pub use status::{Role, Status};
