//! The etcd server behind `etcd-node`: joins raft (`consensus`), the state machine (`state`), client connections (`port`)
//! and the peer protocol (`peer`).
//!
//! [`run::run`] is the entry point. It takes the settings from [`config::load`], binds the ports, lets [`startup`] open
//! the data directory or bootstrap it, and runs a [`server::Server`] until a signal arrives, the member is removed or it
//! fails. [`restore`] builds a data directory offline.
//!
//! ```text
//!  port ──> api ──> server ──> raft thread ──> apply thread ──> waiting calls, watch thread
//!                                 ▲ │
//!                                 │ ▼
//!                                 peer
//! ```
//!
//! A write is proposed to the raft thread and waits under its request ID. The raft thread sends committed entries over a
//! bounded channel to the apply thread, which alone changes the state. It completes the waiting calls and wakes the watch
//! thread. Clients and peers are served by separate tokio runtimes, so client load does not delay heartbeats.

pub mod allocator;
mod api;
pub mod auth;
pub mod config;
pub mod convert;
pub mod discovery;
mod expiry;
mod following;
pub mod logging;
pub mod managed;
pub mod restore;
pub mod run;
pub mod server;
pub mod startup;
pub mod traces;
mod watch;
