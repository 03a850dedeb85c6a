//! A node's durable state: redb behind an in-memory write buffer.
//!
//! ```text
//!  apply thread --write()--> buffer --swap--> flushing buffer --one commit--> redb
//!                              |                   |                            |
//!  readers --get(), scan()-----+-------------------+----------------------------+   (newest first)
//! ```
//!
//! [`Backend`] is the entry point. [`View`] gives a point-in-time view for snapshots and hashes,
//! and [`Inspection`] reads a stopped member's file without modifying it. [`Loader`] builds a new
//! file from sorted rows.
//!
//! One backend thread commits each flush interval's writes in a single durable transaction.
//! Callers coordinate with it through a mutex and condition variables. A batch is never split, so
//! the consistent index in the meta bucket always matches the committed rows. Writes that were not
//! flushed when the process exited are replayed from the raft log.

mod backend;
mod batch;
mod bucket;
mod error;
mod footprint;
mod frozen;
mod inspection;
mod layer;
mod merge;
mod options;
mod pending;
mod pieces;
mod read_ahead;
mod scrub;
mod storage;
mod store;
#[cfg(test)]
mod tests;
mod view;

pub use backend::Backend;
pub use batch::WriteBatch;
pub use bucket::Bucket;
pub use error::BackendError;
pub use inspection::{InspectError, Inspection, is_inspecting, scan_unverified};
pub use merge::Visit;
pub use options::{CommitHook, FailureHook, Options, Sizes};
pub use scrub::{ScrubError, Throttle};
pub use store::{FORMAT, Loader, row_bytes};
pub use view::View;
