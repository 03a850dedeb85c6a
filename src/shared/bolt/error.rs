//! Errors from reading and writing bbolt files.

use std::{io, path::PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    /// An I/O error while reading, which may be transient.
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// An I/O error while writing. The partial file is unusable.
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// The file is corrupt or is not an etcd database.
    #[error("{} is damaged or is not an etcd database: {what}", path.display())]
    Damaged {
        path: PathBuf,
        /// The problem and its location.
        what: String,
    },
    /// A bug in the caller: buckets or keys were out of order, or a key was empty or too long.
    #[error("cannot write {what}: it is invalid or out of order")]
    Order {
        /// The offending bucket or key, printable.
        what: String,
    },
}
