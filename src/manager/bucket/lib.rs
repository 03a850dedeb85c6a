//! Blocking access to a prefix in S3, Google Cloud Storage or Azure Blob Storage.
//!
//! [`Credentials::load`] reads the settings from a file or the environment, [`Bucket::open`]
//! creates a client, and [`Bucket::probe`] checks that the store can hold backups. [`Objects`] is
//! the interface to the service, which tests implement in memory. Failures are I/O errors that wrap
//! a [`StoreError`], and [`Refusal::of`] identifies those that a retry cannot fix.
//!
//! The real clients need the `cloud` feature. They run on one shared Tokio worker thread. Each call
//! spawns a task there and waits on a channel, until it stops making progress.

mod bucket;
#[cfg(feature = "cloud")]
mod cloud;
mod credentials;
mod objects;
mod probe;

pub use bucket::{Bucket, PART_BYTES};
pub use credentials::{
    ConfigError, Credentials, Expiry, FileError, ProfileError, Selection, Variables,
};
pub use objects::{Listing, Objects, Refusal, StoreError};
pub use probe::{Access, Caveat, ProbeError};
