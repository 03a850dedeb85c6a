//! The clients of a cluster, collected only on request. `local` asks this host's nodes, or else the
//! kernel (`sockets`). `serve` merges the answers of all hosts into a [`ClientList`].

mod list;
mod local;
pub(crate) mod serve;
mod sockets;

pub use self::list::{Client, ClientList, Coverage, Load, NodeCoverage};
