//! Backups in a folder or an object store: what a snapshot holds, how it is packed and encrypted, which backups are there, and which of
//! them stay. The files are self-describing. A [`Catalog`] combines the listings of all places, and decides which states can be restored.

mod activity;
mod catalog;
mod chain;
mod compose;
mod delta;
mod delta_stream;
#[cfg(test)]
mod fixture;
#[cfg(test)]
mod fuzz;
mod id;
mod inventory;
mod keyring;
mod leases;
mod log_tail;
mod manifest;
mod packing;
mod repair;
mod replay;
mod retention;
mod room;
mod scratch;
mod snapshot;
mod store;
mod upload;

pub use activity::{Activity, KeyGroup, RevisionActivity, Window};
pub use bolt::Packing;
pub use catalog::{Catalog, Certainty, ClockReading, Fault, Moment, Route, StateRange, TimeError};
pub use chain::chain_bytes;
pub use compose::{Base, History};
pub use delta::{Delta, DeltaId, Position, Recording};
pub use delta_stream::TimeSpan;
pub use id::{BackupId, find};
pub use inventory::{FileId, Inventory, Source};
pub use keyring::{Keyring, generate_key};
pub use leases::{UNKNOWN_TTL, leases_of_unknown_ttl};
pub use log_tail::{Chain, LogTail};
pub use manifest::{Content, KeysHash, Manifest, Verified};
pub use repair::{Refill, Refilled};
pub use replay::{KeyQuery, ReplayError, SortedKeys};
pub use retention::{Candidate, Judged, Verdict, judge};
pub use room::{has_room, no_room, room};
pub use scratch::{Scratch, Spool, SpoolReader};
pub use snapshot::{
    SavedFolder, SnapshotFacts, copy_as_snapshot, look_into, read_saved_file, read_snapshot,
    seal_database,
};
pub use store::{
    Backup, PIECE_BYTES, RemoteFiles, Store, Survey, cluster_of, stores_at, stores_in,
};
pub use upload::{Step, Uploaded, Uploader};
