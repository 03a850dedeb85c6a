//! etcd's write-ahead log and `.snap` files, byte-compatible with etcd 3.4 and 3.5 in both
//! directions (docs/internals/etcd-behaviour.md, "Files").
//!
//! `consensus` writes through [`Wal`], and gets a [`Replay`] from [`Wal::open`] at startup.
//! [`scan()`], [`examine()`] and [`read_behind`] read a stopped node's log without modifying it.
//! [`snap::SnapDir`] manages the snapshot files. All calls block. The only thread is a short-lived
//! one that zero-fills the next segment.
//!
//! A log is a directory of segments named `SEQUENCE-FIRSTINDEX.wal`. Each holds framed records,
//! whose CRC chain continues across segments. After the last record a segment is all zeroes. This
//! marks the end, and distinguishes a torn write from other damage.

mod config;
mod encode;
mod error;
mod evidence;
mod examine;
mod frames;
mod identity;
mod name;
mod open;
mod read;
mod replay;
mod scan;
mod segments;
pub mod snap;
mod spare;
mod tail;
#[cfg(test)]
mod tests;
pub mod tolerant;
mod writer;

pub use config::WalConfig;
pub use error::WalError;
pub use examine::{Examination, Judgement, SegmentReport, examine, lock_shared};
pub use identity::identity;
pub use name::exists;
pub use replay::Replay;
pub use scan::{ConfChangeRecord, Summary, scan, scan_end, snapshot_marks};
pub use tail::{read_behind, read_live};
pub use writer::Wal;
