//! Why an agent ends.

use std::{io, net::SocketAddr, path::PathBuf};

use control::ControlError;

/// Why an agent ends with a failure.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// Another agent has the state dir.
    #[error("another agent is already using the state directory {}", .0.display())]
    Taken(PathBuf),
    /// The state dir cannot be used.
    #[error("cannot use the state directory {}", path.display())]
    StateDir {
        /// Which.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The control state is unreadable or cannot be written: nothing is done (R13).
    #[error(transparent)]
    Control(#[from] ControlError),
    /// No interface has the address.
    #[error("no interface of this host has {}. To listen on all addresses, set `listen = \
         \"0.0.0.0:{}\"` in agent.toml; other agents still connect to `host`", address.ip(), address.port())]
    NoSuchAddress {
        /// Which.
        address: SocketAddr,
    },
    /// The address for other agents cannot be served.
    #[error("cannot listen on {address}")]
    Address {
        /// Which.
        address: SocketAddr,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The system gives no thread for the other agents' connections.
    #[error("cannot start the thread for connections with other agents")]
    Transport(#[source] io::Error),
    /// Its certificates cannot be used.
    #[error("cannot use the certificates configured in agent.toml")]
    Tls(#[from] tls::TlsError),
    /// Its certificate is another's.
    #[error("{} is the certificate of {found}, not of the agent on {host}. Create the right one with \
         `etcd-manager pki issue {host}`", file.display())]
    WrongCertificate {
        /// Its file.
        file: PathBuf,
        /// This host.
        host: String,
        /// Whose it is.
        found: String,
    },
    /// Its group was given up: it has to start again, as what was written down for it says.
    #[error("the agent must restart because its control group or state directory was replaced")]
    BeginsAnew,
    /// The nodes that run on, and why.
    #[error("cannot stop all nodes: {0}")]
    NotStopped(String),
    /// The socket cannot be served.
    #[error("cannot listen on {}", path.display())]
    Socket {
        /// Which.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
}
