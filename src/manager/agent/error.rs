//! The errors that make an agent exit.

use std::{io, net::SocketAddr, path::PathBuf};

use control::ControlError;

/// The reason why an agent exits with a failure.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// Another agent holds the lock on the state directory.
    #[error("another agent is already using the state directory {}", .0.display())]
    Taken(PathBuf),
    #[error("cannot use the state directory {}", path.display())]
    StateDir {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The control state cannot be read or written, so the agent must not act (R13).
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("no interface of this host has {}. To listen on all addresses, set `listen = \
         \"0.0.0.0:{}\"` in agent.toml; other agents still connect to `host`. If the \
         address has changed, see docs/changes/addresses.md", address.ip(), address.port())]
    NoSuchAddress { address: SocketAddr },
    /// The agent port cannot be served.
    #[error("cannot listen on {address}")]
    Address {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
    #[error("cannot use the certificates configured in agent.toml")]
    Tls(#[from] tls::TlsError),
    /// The configured certificate is not that of this host's agent.
    #[error("{} is the certificate of {found}, not of the agent on {host}. Create the right one with \
         `etcd-manager pki issue {host}`", file.display())]
    WrongCertificate {
        file: PathBuf,
        host: String,
        /// The certificate's subject.
        found: String,
    },
    /// The agent must be restarted: its group was abandoned, or its state directory was replaced.
    #[error("the agent must restart because its control group or state directory was replaced")]
    RestartRequired,
    #[error("the state directory {} was removed or replaced, so this agent exits; its nodes keep running. Start the agent again, then run `etcd-manager status`", .0.display())]
    StateDirLost(PathBuf),
    /// Lists the nodes that are still running, with the reasons.
    #[error("cannot stop all nodes: {0}")]
    NotStopped(String),
    /// A task or thread has panicked.
    #[error(
        "{task} {cause}. The agent exits, and its nodes keep running. This is a bug. Report it, and start the agent again unless the init system does"
    )]
    TaskFailed { task: String, cause: String },
    /// The unix socket cannot be served.
    #[error("cannot listen on {}", path.display())]
    Socket {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}
