//! The settings that select an agent and authenticate to it.

use std::path::PathBuf;

/// The options that select an agent and authenticate to it.
#[derive(Debug, Clone)]
pub struct AgentOptions {
    /// Address or socket path of the agent.
    pub agent: Option<String>,
    pub tls: TlsOptions,
}

/// The client's credentials for agents that use TLS, or the context that supplies them.
#[derive(Debug, Clone, Default)]
pub struct TlsOptions {
    /// The context that supplies addresses and credentials.
    pub context: Option<String>,
    /// Client certificate, for agents that use TLS.
    pub cert: Option<PathBuf>,
    /// Private key of `cert`.
    pub key: Option<PathBuf>,
    /// CA file to verify the agents' certificates.
    pub cacert: Option<PathBuf>,
}

impl TlsOptions {
    /// The name of the selected context. An empty variable selects none.
    pub fn context(&self) -> Option<&str> {
        self.context.as_deref().filter(|name| !name.is_empty())
    }
}
