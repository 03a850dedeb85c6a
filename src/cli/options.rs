//! What the program hands in, and the options that several commands have.

use std::{path::PathBuf, sync::Arc, time::Duration};

use base::Clock;
use clap::{Args, ValueEnum};
use disk::Disk;

/// What the program hands in.
#[derive(Debug, Clone)]
pub struct Environment {
    /// Path of the running program.
    pub manager: PathBuf,
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The variables that are about object stores.
    pub variables: bucket::Variables,
}

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text
    #[default]
    Text,
    /// JSON
    Json,
}

/// Forms of an environment.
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

/// Which spec, for commands that take it as their argument.
#[derive(Debug, Args)]
pub(crate) struct SpecArgument {
    /// Spec file [default: cluster.toml]
    #[arg(value_name = "FILE")]
    argument: Option<PathBuf>,
    /// Spec file, as an option
    #[arg(short = 'f', long = "file", value_name = "FILE", conflicts_with = "argument")]
    option: Option<PathBuf>,
}

/// Which spec, for commands whose argument is something else.
#[derive(Debug, Args)]
pub(crate) struct SpecOption {
    /// Spec file
    #[arg(short = 'f', long = "file", value_name = "FILE", default_value = "cluster.toml")]
    pub(crate) file: PathBuf,
}

/// Which agent to ask, where it is not the one of this machine.
#[derive(Debug, Clone, Args)]
pub(crate) struct AgentOption {
    /// Address or socket path of the agent [default: this machine's agent, else one on the spec's
    /// hosts]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) agent: Option<String>,
    #[command(flatten)]
    pub(crate) means: TlsOption,
}

/// What is shown to an agent on another machine, and whom it has to be known by.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TlsOption {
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

/// What commands have in common that have the agents decide something.
#[derive(Debug, Args)]
pub(crate) struct Asking {
    /// Time limit
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

impl SpecArgument {
    /// The file that is meant.
    pub(crate) fn file(&self) -> PathBuf {
        let given = self.argument.as_ref().or(self.option.as_ref());
        given.cloned().unwrap_or_else(|| PathBuf::from("cluster.toml"))
    }
}
