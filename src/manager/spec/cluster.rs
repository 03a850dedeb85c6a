//! The types of a validated spec, with all defaults filled in. Only `sections::build` creates a
//! [`ClusterSpec`].

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

use base::versions::NodeVersion;
use serde::{Deserialize, Serialize};

use crate::{
    accounts::{Accounts, Login},
    address::is_exposed_plaintext,
    backup::BackupSpec,
    metrics::MetricsAddress,
    window::Window,
};

/// The desired state of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSpec {
    /// Used in messages and in the control group's records.
    pub name: String,
    /// The token of the first cluster generation. Each later generation has its own (R9).
    pub token: String,
    /// The root of all files on disk. Absolute if the spec's path is.
    pub dir: PathBuf,
    /// `None` leaves `etcd-node` at the cluster's version, and stock etcd at its own.
    pub etcd_version: Option<NodeVersion>,
    /// The nodes in file order. Never empty.
    pub nodes: Vec<NodeSpec>,
    pub agent: AgentSpec,
    pub supervise: Supervise,
    pub running: Running,
    pub update: Update,
    pub recovery: RecoverySpec,
    /// `None` if backups are disabled.
    pub backup: Option<BackupSpec>,
    pub space: SpaceSpec,
    pub log: LogSpec,
    /// The user that nodes run as. Defaults to the agent's user.
    pub user: Option<String>,
    /// The manager's etcd user when authentication is enabled.
    pub auth: Option<AuthSpec>,
    pub accounts: Accounts,
    /// The PKI directory, with `[tls] mode = "managed"`.
    pub pki: Option<PathBuf>,
    /// The lifetime of the certificates that agents renew, with `[tls] renew = true`.
    pub renewal: Option<Duration>,
    /// Whether managed TLS admits users and applications to a peer port, because neither
    /// `restrict-peers` nor an allow-list is set.
    pub has_open_peer_port: bool,
    /// `[tls] transition`: whether the client ports also serve plaintext.
    pub is_tls_transition: bool,
    /// The file that this was read from.
    pub source: PathBuf,
    /// The control entry version that an agent needs to read the file.
    pub entry_version: u32,
}

impl ClusterSpec {
    /// The nodes' binaries, other than the bundled `etcd-node`.
    #[must_use]
    pub fn stock_binaries(&self) -> BTreeSet<&Path> {
        let paths = self.nodes.iter().filter_map(|node| match &node.binary {
            Binary::InTree => None,
            Binary::Path(path) => Some(path.as_path()),
        });
        paths.collect()
    }

    /// Whether two specs differ at most in the path and notation of their files.
    #[must_use]
    pub fn means_the_same(&self, other: &Self) -> bool {
        let (source, entry_version) = (self.source.clone(), self.entry_version);
        *self == Self { source, entry_version, ..other.clone() }
    }

    /// The path of a node's log file.
    #[must_use]
    pub fn log_path(&self, node: &str) -> PathBuf {
        self.log.dir.join(format!("{node}.log"))
    }

    #[must_use]
    pub fn node(&self, name: &str) -> Option<&NodeSpec> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// The password file of each user that has one, including the manager's user.
    #[must_use]
    pub fn password_files(&self) -> BTreeMap<&str, &PathBuf> {
        let declared = self.accounts.users.iter().filter_map(|(name, user)| match &user.login {
            Login::PasswordFile(file) => Some((name.as_str(), file)),
            Login::Certificate | Login::Password => None,
        });
        declared.chain(self.auth.iter().map(|it| (it.user.as_str(), &it.password_file))).collect()
    }

    /// Whether every node takes the user from a client's certificate.
    #[must_use]
    pub fn has_certificate_users(&self) -> bool {
        self.nodes
            .iter()
            .all(|node| node.flags.get("client-cert-auth").is_some_and(|it| it == "true"))
    }

    /// Why a user must not have this name, if a host has it. Stock etcd's gateway can act under the
    /// server certificate, whose common name is the host.
    #[must_use]
    pub fn exposes_user(&self, name: &str) -> Option<String> {
        let exposes = |node: &NodeSpec| {
            node.host.trim_matches(['[', ']']) == name
                && node.binary != Binary::InTree
                && node.flags.get("client-cert-auth").is_some_and(|it| it == "true")
                && node.flags.get("enable-grpc-gateway").is_none_or(|it| it != "false")
        };
        (self.pki.is_some() && self.nodes.iter().any(exposes)).then(|| {
            format!("{name} is also a host, so stock etcd's JSON gateway can give other clients this user's access without a login")
        })
    }

    /// The names and advertised peer URLs in file order, as a first bootstrap records them.
    #[must_use]
    pub fn initial_cluster(&self) -> Vec<(String, Vec<String>)> {
        self.nodes
            .iter()
            .map(|node| (node.name.clone(), node.advertise_peer_urls.clone()))
            .collect()
    }
}

/// The desired state of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSpec {
    /// Also the name of its etcd member.
    pub name: String,
    /// Host name or IP address of the machine.
    pub host: String,
    /// These have IP addresses or `localhost` as hosts.
    pub listen_client_urls: Vec<String>,
    pub advertise_client_urls: Vec<String>,
    pub listen_peer_urls: Vec<String>,
    pub advertise_peer_urls: Vec<String>,
    /// Further names for its host's certificates, including those of `[tls]`.
    pub extra_names: BTreeSet<String>,
    pub data_dir: PathBuf,
    /// Set if the WAL is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Failure domain: nodes of one zone are expected to fail together.
    pub zone: Option<String>,
    pub leader: LeaderPreference,
    /// A value higher than the recorded one replaces the member.
    pub incarnation: u64,
    pub binary: Binary,
    /// etcd flags under their canonical names. `[node.flags]` overrides `[defaults.flags]`, which
    /// overrides the built-in defaults.
    pub flags: BTreeMap<String, String>,
    /// For each flag that the spec itself sets, the key that it uses.
    pub flag_keys: BTreeMap<String, String>,
    /// Additional environment variables. The node's own override those in `[defaults]`.
    pub environment: BTreeMap<String, String>,
}

impl NodeSpec {
    /// Whether a flag is set, and neither empty nor `false`.
    #[must_use]
    pub fn has_flag(&self, name: &str) -> bool {
        self.flags.get(name).is_some_and(|it| !it.is_empty() && it != "false")
    }

    /// Whether the node listens without TLS on an address other than loopback.
    #[must_use]
    pub fn serves_plaintext(&self) -> bool {
        let gateway = self.flags.get("listen-client-http-urls").map_or("", String::as_str);
        let urls = self.listen_client_urls.iter().chain(&self.listen_peer_urls);
        urls.map(String::as_str).chain(gateway.split(',')).any(is_exposed_plaintext)
    }
}

/// `[[node]] leader`, from the least to the most wanted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderPreference {
    Avoid,
    #[default]
    Any,
    Prefer,
}

/// The executable of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Binary {
    /// `etcd-node` in the directory of the running `etcd-manager`.
    InTree,
    /// Any etcd, by its absolute path.
    Path(PathBuf),
}

impl Binary {
    /// The program's path, where `manager` is the path of the running `etcd-manager`.
    #[must_use]
    pub fn resolve(&self, manager: &Path) -> PathBuf {
        match self {
            Self::InTree => manager.with_file_name("etcd-node"),
            Self::Path(path) => path.clone(),
        }
    }
}

/// `[auth]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthSpec {
    /// An etcd user with the `root` role.
    pub user: String,
    /// The password file on each host.
    pub password_file: PathBuf,
}

/// `[agent]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentSpec {
    /// Whether an edit of the spec file is applied without `apply`.
    pub auto_apply: bool,
    /// The agent's state directory.
    pub state_dir: PathBuf,
    pub port: u16,
    /// `agent.sock` in the state directory, for the local command line.
    pub socket: PathBuf,
}

/// `[supervise]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Supervise {
    /// The first delay before restarting a node that exited.
    pub backoff_min: Duration,
    /// The longest such delay.
    pub backoff_max: Duration,
    /// This many exits within `restart_window` are a crash loop.
    pub restart_limit: u32,
    pub restart_window: Duration,
    /// From SIGTERM to SIGKILL.
    pub stop_timeout: Duration,
    /// How long a started node may take to answer a linearizable read.
    pub ready_timeout: Duration,
    /// How long a process may hang before it is restarted. `None` disables that.
    pub restart_hung_after: Option<Duration>,
}

/// `[maintenance]`, `[apply]` and `[hooks]`
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Running {
    /// When disruptive steps may start. Empty means any time.
    pub windows: Vec<Window>,
    /// No new step starts this long after an apply was requested.
    pub deadline: Option<Duration>,
    /// Whether scripts must confirm dangerous changes, and outdated specs are refused.
    pub protect: bool,
    /// The metrics address of each agent whose `agent.toml` sets none.
    pub metrics: Option<MetricsAddress>,
    /// The hook to run before each step.
    pub before: Option<HookSpec>,
    /// The hook to run after each step.
    pub after: Option<HookSpec>,
}

/// An operator's executable and its time limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookSpec {
    pub program: PathBuf,
    pub timeout: Duration,
}

/// `[update]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    /// The first node of a rolling restart.
    pub canary: Option<String>,
    /// How long the first node of a rolling restart is watched.
    pub soak: Option<Duration>,
    /// How long a learner must keep up with the leader before it is promoted.
    pub learner_steady: Duration,
    /// A learner that has not caught up within this time is removed.
    pub learner_limit: Duration,
    /// Whether a minor upgrade may start from an older patch release than etcd requires.
    pub skip_patch_check: bool,
}

/// `[recovery]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverySpec {
    pub mode: RecoveryMode,
    /// How long the quorum must have been lost before a recovery is considered.
    pub after: Duration,
    /// The maximum number of log entries that an automatic recovery may lose.
    pub loss_max: u64,
    /// The minimum time between automatic recoveries.
    pub cool_down: Duration,
    /// The maximum number of automatic recoveries per day.
    pub per_day: u32,
    /// A program that powers a host off, so that an automatic recovery need not wait for it.
    pub fence: Option<HookSpec>,
    /// Whether an agent checks with the others after a boot before it starts nodes.
    pub boot_check: bool,
}

/// How a permanent loss of quorum is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryMode {
    /// Only an operator starts a recovery, and the agents do not suggest one.
    Off,
    /// The agents report that a recovery is needed and wait for an operator.
    Ask,
    /// The agents may also recover automatically.
    Auto,
}

/// `[space]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpaceSpec {
    /// Whether agents defragment members and clear an exhausted quota.
    pub auto: bool,
    /// The percentage of the quota in use at which old revisions are compacted.
    pub compact_percent: Option<u64>,
    /// The percentage of a database that must be free before it is defragmented.
    pub defrag_percent: u64,
    /// The number of bytes that must also be free.
    pub defrag_bytes: u64,
    /// The size of the file that is deleted when a disk fills up. Zero disables it.
    pub ballast: u64,
}

/// `[log]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSpec {
    /// Holds one log file per node.
    pub dir: PathBuf,
    /// A log file is rotated at this size.
    pub max_bytes: u64,
    /// Rotated files kept per node.
    pub keep: u32,
}

/// The location of a node's data and WAL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct DataPaths {
    pub data_dir: PathBuf,
    /// Set if the WAL is outside the data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_dir: Option<PathBuf>,
}

impl DataPaths {
    /// The location that the spec gives a node.
    #[must_use]
    pub fn of(node: &NodeSpec) -> Self {
        Self { data_dir: node.data_dir.clone(), wal_dir: node.wal_dir.clone() }
    }

    /// A copy of `node` that uses this location.
    #[must_use]
    pub fn give(&self, node: &NodeSpec) -> NodeSpec {
        let Self { data_dir, wal_dir } = self.clone();
        NodeSpec { data_dir, wal_dir, ..node.clone() }
    }

    /// The WAL directory.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| Self::inside(&self.data_dir))
    }

    /// The default WAL directory of a data directory.
    #[must_use]
    pub fn inside(data_dir: &Path) -> PathBuf {
        data_dir.join("member/wal")
    }
}

impl fmt::Display for DataPaths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.data_dir.display())?;
        match &self.wal_dir {
            Some(wal_dir) => write!(f, " (WAL in {})", wal_dir.display()),
            None => Ok(()),
        }
    }
}

/// A move of a node's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relocation {
    pub from: DataPaths,
    pub to: DataPaths,
}

impl Relocation {
    /// The move that undoes this one.
    #[must_use]
    pub fn reversed(&self) -> Self {
        Self { from: self.to.clone(), to: self.from.clone() }
    }

    /// The directories to rename or copy, in order: the data directory, then the WAL.
    #[must_use]
    pub fn dirs(&self) -> Vec<(PathBuf, PathBuf)> {
        let Self { from, to } = self;
        // A WAL inside the data directory has already moved with it.
        let log = from.wal_dir.clone().unwrap_or_else(|| DataPaths::inside(&to.data_dir));
        let pairs = [(from.data_dir.clone(), to.data_dir.clone()), (log, to.log())];
        pairs.into_iter().filter(|(from, to)| from != to).collect()
    }
}
