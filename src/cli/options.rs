//! The process environment, and the options that several commands share.

#[cfg(test)]
mod tests;

use std::{path::PathBuf, sync::Arc, time::Duration};

use base::Clock;
use clap::{Args, ValueEnum};
use disk::Disk;

/// The dependencies that `main` passes to [`crate::run()`].
#[derive(Debug, Clone)]
pub struct Environment {
    /// Path of the running program.
    pub manager: PathBuf,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    /// The environment variables that configure object stores.
    pub variables: bucket::Variables,
}

/// The value of `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text
    #[default]
    Text,
    /// JSON
    Json,
}

/// The value of `env --output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Form {
    /// `export NAME='value'`
    #[default]
    Shell,
    /// For systemd's `EnvironmentFile=`
    Systemd,
    /// A JSON object
    Json,
}

/// The spec file as a positional argument or as `--file`.
#[derive(Debug, Args)]
pub(crate) struct SpecArgument {
    /// Spec file [default: cluster.toml]
    #[arg(value_name = "FILE")]
    argument: Option<PathBuf>,
    /// Spec file, as an option
    #[arg(short = 'f', long = "file", value_name = "FILE", conflicts_with = "argument")]
    option: Option<PathBuf>,
}

/// The spec file as `--file`, for commands that have other positional arguments.
#[derive(Debug, Args)]
pub(crate) struct SpecOption {
    /// Spec file
    #[arg(short = 'f', long = "file", value_name = "FILE", default_value = "cluster.toml")]
    pub(crate) file: PathBuf,
}

/// The options that select an agent and authenticate to it.
#[derive(Debug, Clone, Args)]
pub(crate) struct AgentOption {
    /// Address or socket path of the agent; the port is optional [default: any agent of the cluster]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) agent: Option<String>,
    #[command(flatten)]
    pub(crate) means: TlsOption,
}

/// The client's credentials for agents that use TLS, or the context that supplies them.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TlsOption {
    /// Use this cluster's saved addresses and credentials (docs/operations/contexts.md)
    #[arg(long, value_name = "NAME", env = "ETCD_MANAGER_CONTEXT", hide_env_values = true)]
    pub(crate) context: Option<String>,
    /// Client certificate, for agents that use TLS (docs/pki.md)
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"], env = "ETCD_MANAGER_CERT", hide_env_values = true)]
    pub(crate) cert: Option<PathBuf>,
    /// Private key of --cert
    #[arg(
        long,
        value_name = "FILE",
        requires = "cert",
        env = "ETCD_MANAGER_KEY",
        hide_env_values = true
    )]
    pub(crate) key: Option<PathBuf>,
    /// CA file to verify the agents' certificates
    #[arg(
        long,
        value_name = "FILE",
        requires = "cert",
        env = "ETCD_MANAGER_CACERT",
        hide_env_values = true
    )]
    pub(crate) cacert: Option<PathBuf>,
}

/// The options shared by commands that send a request and follow its progress.
#[derive(Debug, Args)]
pub(crate) struct Asking {
    /// Time limit [default: 5m; a change of the spec gets that for each step]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

impl Asking {
    pub(crate) fn timeout_ms(&self) -> u64 {
        base::millis(self.timeout.unwrap_or(TIMEOUT_DEFAULT))
    }
}

impl TlsOption {
    /// The name of the selected context. An empty variable selects none.
    pub(crate) fn context(&self) -> Option<&str> {
        self.context.as_deref().filter(|name| !name.is_empty())
    }
}

impl SpecArgument {
    pub(crate) fn file(&self) -> PathBuf {
        let given = self.argument.as_ref().or(self.option.as_ref());
        given.cloned().unwrap_or_else(|| PathBuf::from("cluster.toml"))
    }
}
