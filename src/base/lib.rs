//! What every other crate shares: identifiers, the clock, limits, error chains and the table of etcd's flags. No IO.

mod clock;
mod error;
pub mod flags;
mod hex;
mod ids;
pub mod limits;
pub mod metrics;
mod size;
mod table;

pub use clock::{Clock, SystemClock, millis, unix_ms};
pub use error::ErrorChain;
pub use hex::hex;
pub use ids::{ClusterId, Epoch, Index, MemberId, ParseIdError, Revision, Term};
pub use size::shown_bytes;
pub use table::table;
