//! Runs one etcd node as a process: starts it, adopts it after an agent restart, keeps its log, classifies its exit and restarts it.
//!
//! Each node is the child of a [`shim`], a small process that outlives the agent and owns the node's log and exit status. Agent and
//! shim communicate through signals and the checksummed files in a [`NodeDir`]. [`Supervisor::begin`] spawns one tokio task per node.
//! The task takes start and stop commands from a bounded channel, publishes a [`NodeState`] on a watch channel, sends [`NodeEvent`]s
//! to its owner, and consults a [`RestartPolicy`] before every restart. It never deletes data.
//!
//! [`child`] is the only module of the manager that spawns processes, [`hook`] runs operator hooks, and [`discover`] and [`process`] read
//! `/proc`.

pub mod child;
mod compat;
pub mod dirs;
pub mod discover;
mod error;
mod exits;
pub mod hook;
mod logfile;
mod policy;
pub mod process;
mod record;
mod restarts;
pub mod shim;
mod stack_trace;
mod start_lock;
mod state;
mod stop;
mod supervisor;
mod translation;

pub use compat::is_down_event;
pub use error::SupervisorError;
pub use exits::{Cause, EXIT_TABLE, Symptom, last_run};
pub use logfile::{LogReader, RotatingLog};
pub use policy::{RestartPolicy, RestartRefusal};
pub use record::{LogFile, NodeDir, Record, RunRecord, ShimConfig};
pub use restarts::RestartLimits;
pub use start_lock::{InspectionGuard, StartLock};
pub use state::{NodeEvent, NodeState, Phase, left_behind};
pub use stop::{StopFailure, leave_all, stop_left, stop_together};
pub use supervisor::{RecordedRuns, Supervisor, SupervisorContext};
