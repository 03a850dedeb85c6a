//! Basic types shared by every other crate: identifiers such as [`MemberId`] and [`Revision`], the
//! [`Clock`], size [`limits`], formatting helpers such as [`ErrorChain`], and the table and parsers
//! of etcd's [`flags`], and the capabilities of its [`versions`].
//!
//! The crate does no file or network I/O and starts no threads or tasks.

mod backoff;
pub mod certificates;
pub mod cipher_suites;
mod clock;
mod error;
pub mod flags;
mod ids;
pub mod layout;
pub mod limits;
pub mod metrics;
mod open_enum;
pub mod shell;
mod size;
mod table;
pub mod v2;
mod verification;
pub mod versions;

pub use backoff::Backoff;
pub use clock::{Clock, SystemClock, millis, unix_ms};
pub use error::ErrorChain;
pub use ids::{ClusterId, Epoch, Index, MemberId, ParseIdError, Revision, Term};
pub use size::{shown_bytes, shown_transfer};
pub use table::table;
pub use verification::VerificationLevel;

/// Encodes bytes as lowercase hexadecimal.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}
