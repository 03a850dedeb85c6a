//! Member records: state that a host keeps outside a member's data directory, so that it survives the loss of the data
//! disk. A record holds the cluster generation, the recovery fence, the acknowledged Raft configurations, and bounds on
//! the acknowledged log index.
//!
//! ```text
//!  /var/lib/etcd-manager/nodes/CLUSTER-UUID/NODE/     DATA-DIR/member/managed
//!    charter  fence  configurations                     the marker: names the record by
//!    reservation  mark  lock                 <────────  path and by a claim
//! ```
//!
//! `charter` is the record's header, and `mark` is its high-water mark.
//!
//! The agent creates a record with [`Record::create`] and writes its fence. The node finds it through the [`Marker`] and
//! locks it with [`Record::hold`] while it runs. The only thread is the [`Reserver`]'s, which writes the reservation.
//!
//! Stock etcd knows nothing of records. Its agent keeps a [`StockRecord`] and the fence for it, and sets no marker.
//!
//! Each file is one checksummed JSON value, replaced atomically and durably. A file that exists but cannot be read is
//! *unknown*, never absent (R13). See docs/internals/decisions/0009-records-outside-the-data-dir.md.

mod error;
mod marker;
mod record;
mod reserve;
mod stock;
#[cfg(test)]
mod tests;

pub use error::RecordError;
pub use marker::Marker;
pub use record::{BootstrapPhase, NewHeader, Part, Record, RecordHeader, record_dir};
pub use reserve::Reserver;
pub use stock::{MemberMark, StockRecord};
