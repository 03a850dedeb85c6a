//! The backup formats and the operations on them, for local directories and object stores.
//!
//! A backup is a compressed, optionally encrypted etcd snapshot with a manifest. A [`Delta`] holds
//! the changes in a range of later revisions. The files are self-describing, so a restore needs no
//! agent. [`Store`] reads one cluster's files in one location, and [`Directory`] writes them. [`Catalog`] combines the
//! listings of all locations, decides which states can be restored, and builds the snapshot of any
//! of them. [`Backlog`] turns watch events into deltas, [`evaluate`] applies the retention rules,
//! and [`reconcile`] decides which files each location gets and loses.
//!
//! The crate starts no tasks and reads a clock only in the [`Meter`]. All I/O blocks, so async callers
//! use a blocking thread. Most operations return [`std::io::Error`]: `InvalidData` means that a file is
//! damaged, `InvalidInput` that its key is missing. `agent::backups` schedules the work.

mod activity;
mod backlog;
pub mod budget;
mod catalog;
mod chain;
mod compose;
mod contradicted;
mod copy;
mod damage;
mod deletion;
mod delta;
#[cfg(test)]
mod delta_reference;
mod delta_stream;
mod directory;
#[cfg(test)]
mod fixture;
mod free_space;
#[cfg(test)]
mod fuzz;
mod id;
mod inventory;
mod job_record;
mod key_sample;
mod keyring;
mod kit;
mod leases;
mod live_keys;
mod log_tail;
mod loss;
mod manifest;
mod merge;
mod meter;
mod packed_delta;
mod packing;
mod polled;
pub mod reconcile;
mod replay;
mod retention;
mod scratch;
mod snapshot;
mod snapshot_use;
mod store;
mod store_listing;
mod usage;
mod v2_keys;
mod withdrawal;

pub use activity::{Activity, KeyGroup, RevisionActivity, Window};
pub use backlog::{Backlog, BacklogError, PendingDelta, RevisionTooLarge, leases_of};
pub use bolt::{Packing, storage_version::check_storage_version};
pub use catalog::{
    Catalog, Certainty, ClockReading, Conflict, DIGEST_VERSION, Digest, Fault, Moment,
    RevisionRange, Route, StateRange, TimeError,
};
pub use chain::runs;
pub use compose::{Base, History, Leases};
pub use contradicted::Contradicted;
pub use copy::{Limits, Stage, Transfer};
pub use damage::ScrubReport;
pub use deletion::{Deletion, Reason, StillNeeded};
pub use delta::{Delta, DeltaId, Position, Recording, RecordingError};
pub use delta_stream::TimeSpan;
pub use directory::{Directory, ListedDirectory};
pub use free_space::{WatchedDisk, require_free_space};
pub use id::{BackupId, IdError, find};
pub use inventory::{Change, FileId, Inventory, ListedLocation};
pub use job_record::{EpochCause, IncludedFiles, JobRecord};
pub use key_sample::KeySample;
pub use keyring::{
    KeyFileError, Keyring, MissingKey, generate_key, generate_key_like, is_post_quantum,
};
pub use kit::{
    KIT_FILE, KIT_VERSION, KITS_KEPT, KitHistory, RebuildKit, StoredKits, is_unusable_kit,
};
pub use leases::{SUBSTITUTE_TTL, UNKNOWN_TTL};
pub use live_keys::{KeyDigest, LiveKeys};
pub use log_tail::{Chain, LogTail};
pub use loss::{Loss, Revisions, some_of};
pub use manifest::{Content, Manifest, UnmanagedCluster, Verified};
pub use meter::Meter;
pub use packed_delta::PackedDelta;
pub use polled::PolledDirectory;
pub use replay::{KeyQuery, ReplayError, SortedKeys, snapshot_keys};
pub use retention::{
    Candidate, Evaluated, RetentionVerdict, evaluate, expired_before, expiring, rules_for,
};
pub use scratch::{Scratch, Spool, SpoolReader};
pub use snapshot::{
    SavedDir, SnapshotFacts, copy_as_snapshot, has_writes, inspect_dir, read_saved_file,
    read_snapshot, seal_database, unpacked, write_empty_snapshot,
};
pub use snapshot_use::SnapshotUse;
pub use store::{
    BINARY_BYTES_MAX, Backup, CHUNK_BYTES, RemoteFiles, Store, Survey, binary_digest, cluster_of,
    has_vanished, if_found, stores_at, stores_below, stores_in,
};
pub use store_listing::{Depth, first_loss};
pub use usage::{
    KeyUsage, RevisionGap, UsageCounts, UsageOrder, UsagePeriod, UsageQuery, UsageRow,
    snapshot_usage,
};
pub use v2_keys::{V2Facts, read_v2_keys, set_v2_keys};
