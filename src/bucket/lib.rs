//! A place in an object store: S3, Google Cloud Storage or Azure Blob Storage. Every call blocks, for a bounded time.

mod bucket;
#[cfg(feature = "cloud")]
mod cloud;
mod credentials;
mod objects;
mod probe;

pub use bucket::{Bucket, PART_BYTES};
pub use credentials::{Credentials, Variables};
pub use objects::{Listing, Objects, Refusal, StoreError};
pub use probe::{Caveat, ProbeError};
