//! What a valid spec says, with every default filled in, and where a node's data is. Only `sections::build` makes a
//! [`ClusterSpec`]; all later code reads it.

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{backup::BackupSpec, window::Window};

/// A cluster as its operator wants it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSpec {
    /// Name of the cluster, in messages and in its control group's records.
    pub name: String,
    /// Token of the cluster's first lineage; a later lineage brings its own (R9).
    pub token: String,
    /// Root of everything on disk; absolute if the spec's own path is.
    pub dir: PathBuf,
    /// The nodes, in the order of the file; at least one.
    pub nodes: Vec<NodeSpec>,
    /// The agent of each host.
    pub agent: AgentSpec,
    /// How nodes are supervised.
    pub supervise: Supervise,
    /// How changes are carried out.
    pub running: Running,
    /// In which order, and how carefully.
    pub update: Update,
    /// What is done when no quorum can come back.
    pub recovery: RecoverySpec,
    /// Where backups go, and how often; none if none are taken.
    pub backup: Option<BackupSpec>,
    /// How the room that databases take is looked after.
    pub space: SpaceSpec,
    /// Where nodes' output goes.
    pub log: LogSpec,
    /// The user nodes run as; the agent's own if absent.
    pub user: Option<String>,
    /// The manager's user once authentication is on.
    pub auth: Option<AuthSpec>,
    /// The folder of certificates with `[tls] mode = "managed"`.
    pub pki: Option<PathBuf>,
    /// The file that this was read from.
    pub source: PathBuf,
    /// The version of control entries with which the newest of its tables and keys came: earlier builds refuse the file.
    pub entry_version: u32,
}

impl ClusterSpec {
    /// Where a node's output goes.
    #[must_use]
    pub fn log_path(&self, node: &str) -> PathBuf {
        self.log.dir.join(format!("{node}.log"))
    }

    /// The node of this name.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&NodeSpec> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Names with advertised peer URLs, in the order of the file: what a first bootstrap records.
    #[must_use]
    pub fn initial_cluster(&self) -> Vec<(String, Vec<String>)> {
        self.nodes
            .iter()
            .map(|node| (node.name.clone(), node.advertise_peer_urls.clone()))
            .collect()
    }
}

/// One node as its operator wants it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSpec {
    /// Name of the node, which is its etcd member name.
    pub name: String,
    /// Host name or IP address of the machine.
    pub host: String,
    /// Where it serves clients: URLs on IP addresses or `localhost`.
    pub listen_client_urls: Vec<String>,
    /// What it tells clients to use.
    pub advertise_client_urls: Vec<String>,
    /// Where it serves its peers.
    pub listen_peer_urls: Vec<String>,
    /// What its peers use.
    pub advertise_peer_urls: Vec<String>,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Its write-ahead log, if outside of the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Failure domain: nodes of one zone are expected to fail together.
    pub zone: Option<String>,
    /// Which life of the member this is; a higher one than is recorded replaces the member.
    pub incarnation: u64,
    /// The program to run.
    pub binary: Binary,
    /// etcd flags by name without dashes, resolved: product defaults < `[defaults.flags]` < `[node.flags]`.
    pub flags: BTreeMap<String, String>,
    /// Further environment of the process, resolved: `[defaults]` < the node's own.
    pub environment: BTreeMap<String, String>,
}

/// The program of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Binary {
    /// `etcd-node` beside the running `etcd-manager`.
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
    /// A user of the cluster, with the role `root`.
    pub user: String,
    /// Where its password is, on each host.
    pub password_file: PathBuf,
}

/// `[agent]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentSpec {
    /// Whether an edit of the spec file is applied without `apply`.
    pub auto_apply: bool,
    /// The agent's own state.
    pub state_dir: PathBuf,
    /// Port of the agents, where there are several.
    pub port: u16,
    /// The unix socket for the local command line: `agent.sock` in the state dir.
    pub socket: PathBuf,
}

/// `[supervise]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Supervise {
    /// First pause before a node that ended is started again.
    pub backoff_min: Duration,
    /// Longest such pause.
    pub backoff_max: Duration,
    /// This many ends within the window make a crash loop.
    pub restart_limit: u32,
    /// The window.
    pub restart_window: Duration,
    /// From SIGTERM to SIGKILL.
    pub stop_timeout: Duration,
    /// How long a started node may take to answer a linearizable read.
    pub ready_timeout: Duration,
}

/// `[maintenance]`, `[apply]` and `[hooks]`
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Running {
    /// When disruptive steps may begin; none = at any time.
    pub windows: Vec<Window>,
    /// So long after an apply was asked for no further step of it begins.
    pub deadline: Option<Duration>,
    /// Where an agent that has all nodes serves its metrics.
    pub metrics: Option<SocketAddr>,
    /// What is run before each step.
    pub before: Option<HookSpec>,
    /// What is run after each step.
    pub after: Option<HookSpec>,
}

/// A program of the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookSpec {
    /// Its path.
    pub program: PathBuf,
    /// How long it may take.
    pub timeout: Duration,
}

/// `[update]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    /// Node that a rolling restart begins with.
    pub canary: Option<String>,
    /// How long the first node of a rolling restart is watched.
    pub soak: Option<Duration>,
    /// How long a learner must have kept up before it gets its vote.
    pub learner_steady: Duration,
    /// A learner that has not kept up within this time is taken out again.
    pub learner_limit: Duration,
}

/// `[recovery]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverySpec {
    /// Who may begin one.
    pub mode: RecoveryMode,
    /// How long no quorum must have been able to come back.
    pub after: Duration,
    /// The most log entries that the cluster may lose by itself.
    pub loss_max: u64,
    /// Pause after a recovery of its own.
    pub cool_down: Duration,
    /// Recoveries of its own within a day.
    pub per_day: u32,
    /// What switches a host off, so that a recovery of its own need not wait for it.
    pub fence: Option<HookSpec>,
    /// Whether agents ask the others after a boot before they start nodes.
    pub boot_check: bool,
}

/// Who may begin a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryMode {
    /// A person, who is not told that one is needed.
    Off,
    /// A person.
    Ask,
    /// The cluster itself, too.
    Auto,
}

/// `[space]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpaceSpec {
    /// Whether agents defragment members and cure a full quota.
    pub auto: bool,
    /// So many percent of a database must be free for that.
    pub defrag_percent: u64,
    /// And so many bytes.
    pub defrag_bytes: u64,
    /// Size of the file that is given up when a disk is full; 0 = none.
    pub ballast: u64,
}

/// `[log]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSpec {
    /// Folder of one log file per node.
    pub dir: PathBuf,
    /// A log file is rotated at this size.
    pub max_bytes: u64,
    /// Rotated files kept per node.
    pub keep: u32,
}

/// A data dir and the WAL dir outside of it, if any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct DataPlace {
    /// The data dir.
    pub data_dir: PathBuf,
    /// The write-ahead log, if outside of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_dir: Option<PathBuf>,
}

impl DataPlace {
    /// Where the spec wants a node's data.
    #[must_use]
    pub fn of(node: &NodeSpec) -> Self {
        Self { data_dir: node.data_dir.clone(), wal_dir: node.wal_dir.clone() }
    }

    /// The node with its data here.
    #[must_use]
    pub fn give(&self, node: &NodeSpec) -> NodeSpec {
        let Self { data_dir, wal_dir } = self.clone();
        NodeSpec { data_dir, wal_dir, ..node.clone() }
    }

    /// Where the write-ahead log is.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| Self::inside(&self.data_dir))
    }

    /// Where a data dir has its log, if it is not outside.
    #[must_use]
    pub fn inside(data_dir: &Path) -> PathBuf {
        data_dir.join("member/wal")
    }
}

impl fmt::Display for DataPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.data_dir.display())?;
        match &self.wal_dir {
            Some(wal_dir) => write!(f, " (WAL in {})", wal_dir.display()),
            None => Ok(()),
        }
    }
}

/// A node's data goes from one place to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relocation {
    /// Where it is.
    pub from: DataPlace,
    /// Where it is to be.
    pub to: DataPlace,
}

impl Relocation {
    /// The way back.
    #[must_use]
    pub fn reversed(&self) -> Self {
        Self { from: self.to.clone(), to: self.from.clone() }
    }

    /// The folders that are renamed or copied, in this order: the data dir, then the log.
    #[must_use]
    pub fn folders(&self) -> Vec<(PathBuf, PathBuf)> {
        let Self { from, to } = self;
        // A log inside goes along with its data dir.
        let log = from.wal_dir.clone().unwrap_or_else(|| DataPlace::inside(&to.data_dir));
        let pairs = [(from.data_dir.clone(), to.data_dir.clone()), (log, to.log())];
        pairs.into_iter().filter(|(from, to)| from != to).collect()
    }
}
