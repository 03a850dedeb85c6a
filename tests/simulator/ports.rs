//! The ends of the simulated connections.

use tokio::time::Duration;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Port {
    Agent,
    /// The agent's port, for a client that tolerates a long silence.
    PatientAgent,
    Etcd,
}

impl Port {
    /// The time after which a client gives up a host that has become silent.
    pub(super) const fn patience(self) -> Duration {
        Duration::from_secs(match self {
            Self::Agent => 4,
            Self::PatientAgent => 32,
            Self::Etcd => 55,
        })
    }
}

/// The calling host, the called host and its port.
pub(super) type Route = (usize, usize, Port);

pub(super) struct Connection {
    pub(super) route: Route,
    /// The server's process when the connection was opened.
    pub(super) process: Option<u32>,
    pub(super) broken: CancellationToken,
}
