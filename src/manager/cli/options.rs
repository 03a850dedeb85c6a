//! The options that several commands share, and their conversion to the settings of `ops`.

pub(crate) mod endpoints;
pub(crate) mod offline_key;
pub(crate) mod parsed;
pub(crate) mod selection;
pub(crate) mod sudo_password;

#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use clap::{
    Args,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};
use ops::{
    catalog::{
        discover::BackupSource,
        restore_point::{RestorePointSelector, moment},
    },
    connect::{
        self,
        options::{AgentOptions, TlsOptions},
    },
    doctor::survey::Scope,
    provision::ssh::{SshOptions, shell::user_name},
    reporter::Output,
};

use self::parsed::{Convert, Parsed};

/// The heading in `--help` of the options that select an agent and authenticate to it.
pub(crate) const CONNECTION: &str = "Connection options";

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

/// The options shared by commands that send a request and follow its progress.
#[derive(Debug, Args)]
pub(crate) struct RequestArgs {
    /// Time limit [default: 5m, or 5m per step when the spec changes]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

impl RequestArgs {
    pub(crate) fn timeout_ms(&self) -> u64 {
        base::millis(self.timeout.unwrap_or(TIMEOUT_DEFAULT))
    }
}

impl SpecArgument {
    pub(crate) fn file(&self) -> PathBuf {
        let given = self.argument.as_ref().or(self.option.as_ref());
        given.cloned().unwrap_or_else(|| PathBuf::from("cluster.toml"))
    }
}

/// The options that select an agent and authenticate to it.
#[derive(Debug, Args)]
pub(crate) struct AgentArgs {
    /// Address or socket path of the agent; the port is optional [default: any agent of the cluster]
    #[arg(long, value_name = "HOST:PORT")]
    #[arg(help_heading = CONNECTION)]
    agent: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
}

impl Convert for AgentArgs {
    type Target = AgentOptions;

    fn convert(self) -> AgentOptions {
        AgentOptions { agent: self.agent, tls: self.tls.convert() }
    }
}

/// The client's credentials for agents that use TLS, or the context that supplies them.
#[derive(Debug, Args)]
pub(crate) struct TlsArgs {
    /// Use this cluster's saved addresses and credentials (docs/commands/contexts.md)
    #[arg(long, value_name = "NAME", env = "ETCD_MANAGER_CONTEXT", hide_env_values = true)]
    #[arg(help_heading = CONNECTION)]
    context: Option<String>,
    /// Client certificate, for agents that use TLS (docs/pki.md)
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"], env = "ETCD_MANAGER_CERT", hide_env_values = true)]
    #[arg(help_heading = CONNECTION)]
    cert: Option<PathBuf>,
    /// Private key of --cert
    #[arg(
        long,
        value_name = "FILE",
        requires = "cert",
        env = "ETCD_MANAGER_KEY",
        hide_env_values = true
    )]
    #[arg(help_heading = CONNECTION)]
    key: Option<PathBuf>,
    /// CA file to verify the agents' certificates
    #[arg(
        long,
        value_name = "FILE",
        requires = "cert",
        env = "ETCD_MANAGER_CACERT",
        hide_env_values = true
    )]
    #[arg(help_heading = CONNECTION)]
    cacert: Option<PathBuf>,
}

impl Convert for TlsArgs {
    type Target = TlsOptions;

    fn convert(self) -> TlsOptions {
        TlsOptions { context: self.context, cert: self.cert, key: self.key, cacert: self.cacert }
    }
}

/// The options for setting hosts up over SSH.
#[derive(Debug, Args)]
pub(crate) struct SshArgs {
    /// Check and set up the hosts over SSH, as root or as a user who may use sudo
    /// (docs/hosts/ssh.md)
    #[arg(long, value_name = "USER", value_parser = user_name)]
    ssh: Option<String>,
    /// Directory with the etcd-manager and etcd-node to install. Repeat it for other architectures
    /// [default: the directory of this program]
    #[arg(long, value_name = "DIR", requires = "ssh")]
    programs: Vec<PathBuf>,
    /// Also replace programs that are newer, or another build of the same version
    #[arg(long, requires = "ssh")]
    replace_programs: bool,
    /// Copy a stock etcd or its release's .tar.gz, or a certificate, key, credentials or password file,
    /// to the path that the spec has for it; repeatable. PATH is needed unless the file's name identifies
    /// it. A node's own certificate or key can go to one HOST:PATH
    #[arg(long, value_name = "FILE[=PATH]", requires = "ssh")]
    copy: Vec<String>,
    /// Trust a stock etcd with this SHA-256 from another host or the backups, in addition to those in
    /// binaries.sum; repeatable
    #[arg(long, value_name = "DIGEST", requires = "ssh", value_parser = ops::provision::digests::sha256)]
    etcd_sha256: Vec<String>,
}

impl Convert for SshArgs {
    type Target = SshOptions;

    fn convert(self) -> SshOptions {
        SshOptions {
            ssh: self.ssh,
            programs: self.programs,
            replace_programs: self.replace_programs,
            copy: self.copy,
            etcd_sha256: self.etcd_sha256,
        }
    }
}

/// The options that locate and decrypt backups.
#[derive(Debug, Args)]
pub(crate) struct BackupSourceArgs {
    /// Search only this directory or object store (s3://BUCKET/PREFIX). The name of an earlier
    /// cluster's directory, such as shop-990344ff, selects its backups on all hosts and in all
    /// stores
    #[arg(long, value_name = "DIR|URL|NAME")]
    from: Option<PathBuf>,
    /// File with the object stores' credentials, region and endpoint [default: from the spec, else
    /// the environment]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Decrypt backups with the offline key, or with any other file of age private keys [default: from the spec, and
    /// `ETCD_MANAGER_OFFLINE_KEY` or the context's key]
    #[arg(long = "offline-key", value_name = "FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    agent_options: AgentArgs,
    #[command(flatten)]
    spec: SpecOption,
}

impl Convert for BackupSourceArgs {
    type Target = BackupSource;

    fn convert(self) -> BackupSource {
        BackupSource {
            from: self.from,
            credentials_file: self.credentials_file,
            key_file: self.key_file,
            agent_options: self.agent_options.convert(),
            spec_file: self.spec.file,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct RestorePointArgs {
    /// Use this backup, without later deltas; a prefix of the name is enough [default: the latest
    /// known state]
    #[arg(long, value_name = "BACKUP")]
    id: Option<String>,
    /// Use the state at this time, such as "10m ago", 2026-12-23T03:15:20Z or
    /// 2026-12-23T04:15+01:00. If no deltas cover it, use the last earlier backup
    #[arg(long, value_name = "TIME", conflicts_with = "id", value_parser = moment)]
    at: Option<SystemTime>,
    /// Use the state at this revision
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["id", "at"])]
    revision: Option<i64>,
}

impl Convert for RestorePointArgs {
    type Target = RestorePointSelector;

    fn convert(self) -> RestorePointSelector {
        RestorePointSelector {
            id: self.id,
            at: self.at,
            revision: self.revision,
            ..RestorePointSelector::default()
        }
    }
}

/// The options that select the hosts.
#[derive(Debug, Args)]
pub(crate) struct ScopeArgs {
    /// Only this host
    #[arg(long)]
    local: bool,
    /// This host's agent.toml [default: /etc/etcd-manager/agent.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    spec: SpecOption,
    #[command(flatten)]
    agent_options: AgentArgs,
}

impl Convert for ScopeArgs {
    type Target = Scope;

    fn convert(self) -> Scope {
        Scope {
            local: self.local,
            config: self.config,
            spec_file: self.spec.file,
            agent_options: self.agent_options.convert(),
        }
    }
}

/// Parses the value of `--output`.
pub(crate) fn output_format() -> impl TypedValueParser<Value = Output> {
    let values = [
        PossibleValue::new("text").help("Human-readable text"),
        PossibleValue::new("json").help("JSON"),
    ];
    PossibleValuesParser::new(values)
        .map(|name| if name == "json" { Output::Json } else { Output::Text })
}

/// Splits the values of an option that takes several names at commas. The option also swallows a spec file that follows it, which
/// then replaces the default in `file`.
pub(crate) fn split_names(values: &[String], file: &mut PathBuf) -> Vec<String> {
    let mut names = Vec::new();
    for (at, value) in values.iter().enumerate() {
        let path = Path::new(value);
        let is_file = value.contains('/')
            || path.extension().is_some_and(|it| it == "toml")
            || path.is_file();
        if at > 0 && is_file && file.as_path() == Path::new(connect::DEFAULT) {
            path.clone_into(file);
            continue;
        }
        for name in value.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            if !names.iter().any(|known| known == name) {
                names.push(name.to_owned());
            }
        }
    }
    names
}

/// Validates a cluster's name from the command line.
pub(crate) fn cluster_name(name: &str) -> Result<String, String> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_legal) {
        return Ok(name.to_owned());
    }
    Err(format!(
        "invalid cluster name {name:?}: use letters, digits, `.`, `_` and `-`, and start with a letter or digit"
    ))
}
