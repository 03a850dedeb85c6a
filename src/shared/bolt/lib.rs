//! Reads and writes files in the format of bbolt, etcd's storage engine. They are used for
//! snapshots and for data directories of Go etcd.
//!
//! [`Reader`] scans a file and validates every page that it visits. [`Writer`] builds a file or
//! stream from sorted rows in one pass. [`Packing`] extracts a database from a compressed file or
//! an archive. All calls block, and the crate starts no threads.

pub mod checksum;
mod error;
mod format;
mod packed;
mod reader;
pub mod storage_version;
#[cfg(test)]
mod tests;
pub mod tolerant;
pub mod v2_bucket;
mod writer;

pub use error::BoltError;
pub use packed::{ExtractError, Packing};
pub use reader::{Reader, Visit, VisitAll};
pub use writer::{Layout, Sink, Writer};
