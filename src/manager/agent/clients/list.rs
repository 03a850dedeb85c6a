//! The document that `clients --output json` prints. See docs/monitoring/clients.md.

use serde::{Deserialize, Serialize};

/// In the ranking, a request weighs as much as this many bytes.
const REQUEST_WEIGHT: f64 = 1024.0;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ClientList {
    /// The busiest first.
    pub clients: Vec<Client>,
    pub nodes: Vec<NodeCoverage>,
}

/// A user at an address.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Client {
    /// Empty for a client without a name; `None` if unknown.
    pub user: Option<String>,
    pub address: String,
    /// Whether these are the manager's own connections.
    pub manager: bool,
    pub nodes: Vec<String>,
    pub connections: u64,
    /// `None` if only the connections are known.
    pub load: Option<Load>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    pub watches: u64,
    pub requests: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub leases_granted: u64,
    pub requests_per_s: f64,
    pub received_bytes_per_s: u64,
    pub sent_bytes_per_s: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeCoverage {
    pub name: String,
    pub coverage: Coverage,
    pub error: Option<String>,
}

/// How much of a node's clients the list shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Coverage {
    Full,
    /// Only the TCP connections that its host sees.
    Connections,
    NotRunning,
    #[serde(other)]
    Unknown,
}

impl ClientList {
    /// Whether every agent and node reported all that it can.
    pub fn is_complete(&self) -> bool {
        !self.nodes.iter().any(|node| node.error.is_some() || node.coverage == Coverage::Unknown)
    }
}

impl Load {
    pub(super) fn include(&mut self, more: &Self) {
        self.watches += more.watches;
        self.requests += more.requests;
        self.received_bytes += more.received_bytes;
        self.sent_bytes += more.sent_bytes;
        self.leases_granted += more.leases_granted;
        self.requests_per_s += more.requests_per_s;
        self.received_bytes_per_s += more.received_bytes_per_s;
        self.sent_bytes_per_s += more.sent_bytes_per_s;
    }

    pub(super) fn weight(&self) -> f64 {
        let bytes = self.received_bytes_per_s + self.sent_bytes_per_s;
        self.requests_per_s * REQUEST_WEIGHT + bytes as f64
    }
}
