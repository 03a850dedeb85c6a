//! The inputs of the planner. Each fact is `Known`, or `Unknown` with a reason. An unknown fact is
//! never replaced by a default.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use base::{ClusterId, Index, MemberId, Revision, Term};
use serde::{Deserialize, Serialize};
use spec::{DataPaths, Launch, Lineage, Relocation};

use crate::instability::Instability;

/// The result of observing one thing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fact<T> {
    Known(T),
    /// It could not be determined, for this reason.
    Unknown(String),
}

impl<T> Fact<T> {
    pub const fn known(&self) -> Option<&T> {
        match self {
            Self::Known(value) => Some(value),
            Self::Unknown(_) => None,
        }
    }
}

/// One observation of the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    /// The agent that would carry out the plan.
    pub agent: Fact<AgentState>,
    /// The path of the running `etcd-manager`. `etcd-node` is in the same directory.
    pub manager: PathBuf,
    /// The nodes of the spec and any other recorded nodes, in any order.
    pub nodes: Vec<NodeObservation>,
    /// The result of a linearizable member list request.
    pub members: Fact<Vec<Member>>,
    /// Set if the executing agent lacks, or may lack, permission to change members.
    pub missing_rights: Option<Fact<String>>,
    /// The credentials on each host, if the spec declares users. `None` for an unreachable host.
    pub credentials: BTreeMap<String, Option<HostCredentials>>,
    pub instabilities: Vec<Instability>,
}

/// The credentials that the spec names on one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostCredentials {
    /// For each user with a password file: a short checksum, or why the file is unusable.
    pub passwords: BTreeMap<String, Result<u32, String>>,
    /// The etcd users that the manager's certificates name.
    pub certificate_users: BTreeSet<String>,
}

impl Observation {
    /// Whether a member of a new or restored cluster still serves clients only on loopback.
    #[must_use]
    pub fn is_confined(&self, spec: &spec::ClusterSpec) -> bool {
        self.confined(spec).next().is_some()
    }

    /// The names of those members.
    pub fn confined(&self, spec: &spec::ClusterSpec) -> impl Iterator<Item = &str> {
        let confined = self.nodes.iter().filter(|node| match node.process.known() {
            Some(Process::Running(run) | Process::Starting(run)) => {
                run.launch.is_confined(spec, &node.name)
            }
            _ => false,
        });
        confined.map(|node| node.name.as_str())
    }

    /// The leader reported by the member with the highest term.
    #[must_use]
    pub(crate) fn leader(&self) -> Option<MemberId> {
        let statuses = self.nodes.iter().filter_map(|node| node.status.known());
        statuses.filter(|status| status.leader.is_some()).max_by_key(|status| status.term)?.leader
    }

    #[must_use]
    pub fn node(&self, name: &str) -> Option<&NodeObservation> {
        self.nodes.iter().find(|node| node.name == name)
    }
}

/// Whether an agent answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentState {
    Running,
    /// No agent is running for this state directory.
    Absent,
}

/// All facts about one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts that agents exchange")]
pub struct NodeObservation {
    pub name: String,
    /// Its process, according to its shim's record.
    pub process: Fact<Process>,
    /// Its data directory. For a running process, this is the result of the last inspection.
    pub data_dir: Fact<DataDir>,
    /// The spec's data directory, if it differs from the one that `data_dir` describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Fact<MoveTarget>>,
    /// The state of its disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,
    /// Why it cannot listen on the spec's addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cannot_listen: Option<String>,
    /// Why it cannot start with the spec's certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bad_certificates: Option<String>,
    /// Why authentication would prevent the manager from changing members. Unknown until a new user
    /// has been tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_rights: Option<Fact<String>>,
    /// Why the manager's password cannot be read on this host. Reported even while authentication
    /// is disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bad_password: Option<String>,
    /// Whether authentication was enabled when last observed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_auth: bool,
    /// The result of a linearizable read through this node. A stopped node is `Known(Unhealthy)`.
    pub health: Fact<Health>,
    /// The node's response to `Maintenance.Status`.
    pub status: Fact<MemberStatus>,
    /// The last version that it reported, kept while it is stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_version: Option<String>,
    /// The version reported by the spec's binary. Not queried if that binary is already running
    /// with the spec's `etcd-version`.
    #[serde(default = "program_not_asked")]
    pub program: Fact<String>,
    /// Whether that binary is `etcd-node`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_program_ours: bool,
    /// Set for `etcd-node`, asked or not. Only release 1.3 reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads_later_flags: Option<bool>,
    /// The same as `is_program_ours`. Only release 1.3 reads it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_version_setting: bool,
    /// The facts that limit a change of binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compatibility: Option<Compatibility>,
}

/// The facts that decide which binaries can take over from a node's current one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Compatibility {
    /// `None` if the data directory has no database.
    pub format: Option<DataFormat>,
    /// The schema version of the database, as reported by a running 3.6 or later.
    pub storage_version: Option<String>,
    /// The target of an enabled downgrade, as reported by a running 3.6 or later.
    pub downgrade_to: Option<String>,
    /// Examined only if the spec's binary affects it.
    pub v2: Option<Fact<V2Data>>,
    /// Whether the data can be converted in place. Examined only if the spec's binary has the other
    /// format.
    pub converts: bool,
    /// The member list according to this member. Requested only with `skip-patch-check`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<Member>>,
}

/// The program that wrote a data directory. The other one needs a conversion to open it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataFormat {
    Stock,
    EtcdNode,
}

/// The API v2 data in a member's newest snapshot and the WAL after it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct V2Data {
    /// The number of top-level keys and directories.
    pub keys: usize,
    /// The first few of them.
    pub examples: Vec<String>,
    /// The v2 users and roles, as `users/NAME` and `roles/NAME`.
    pub accounts: Vec<String>,
    /// The number of v2 client requests after the snapshot. Health checks count too.
    pub requests: usize,
    /// The number of all entries after the snapshot.
    pub entries: usize,
}

impl V2Data {
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.keys == 0 && self.accounts.is_empty() && self.requests == 0
    }
}

impl NodeObservation {
    /// Why the node cannot start with the spec's addresses or certificates.
    #[must_use]
    pub(crate) fn cannot_start(&self) -> Option<&String> {
        self.cannot_listen.as_ref().or(self.bad_certificates.as_ref())
    }

    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.health == Fact::Known(Health::Healthy)
    }

    /// Whether the node answers as a member although its data directory is gone. It still votes, but
    /// can exit at any moment and cannot start again (R17).
    #[must_use]
    pub const fn runs_without_data(&self) -> bool {
        matches!(self.process, Fact::Known(Process::Running(_)))
            && matches!(self.data_dir, Fact::Known(DataDir::Empty | DataDir::Emptied))
            && self.status.known().is_some()
    }
}

/// The fact for a binary whose version was not queried. Agents of 1.3 send and compare this exact
/// text.
pub fn program_not_asked() -> Fact<String> {
    Fact::Unknown("it was not asked".to_owned())
}

/// The process of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Process {
    /// Not running: never started, stopped on request, or exited with no automatic restart.
    Stopped {
        /// How the last process exited, if there was one.
        ended: Option<String>,
    },
    /// Running, not yet ready, and within its ready timeout.
    Starting(RunningProcess),
    /// Running, and either has been ready or has exceeded its ready timeout.
    Running(RunningProcess),
    /// Exited. Its supervisor restarts it after a backoff.
    BackingOff {
        launch: Launch,
        /// How it exited.
        ended: String,
    },
    /// Exited too often, so its supervisor has stopped restarting it.
    CrashLoop {
        launch: Launch,
        /// How it exited and, if known, why.
        ended: String,
    },
    /// Exited because it was removed from the cluster. It is never started as that member again.
    Removed,
    /// An unmanaged process holds its data directory or one of its ports.
    Foreign {
        /// That process's PID and program.
        owner: String,
    },
}

impl Process {
    /// Whether any process, managed or not, is running.
    #[must_use]
    pub const fn is_alive(&self) -> bool {
        matches!(self, Self::Starting(_) | Self::Running(_) | Self::Foreign { .. })
    }
}

/// A running managed process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningProcess {
    pub pid: u32,
    pub launch: Launch,
    /// Whether its binary has been replaced since it started.
    pub is_binary_replaced: bool,
    /// Whether its CA bundles have changed since it started, for a binary that reads them only at
    /// startup.
    #[serde(default)]
    pub is_trust_replaced: bool,
}

impl RunningProcess {
    /// The data and WAL directories that it was started with.
    #[must_use]
    pub(crate) fn paths(&self) -> Option<DataPaths> {
        let dir = |name: &str| self.launch.environment.get(name).map(Into::into);
        Some(DataPaths { data_dir: dir("ETCD_DATA_DIR")?, wal_dir: dir("ETCD_WAL_DIR") })
    }
}

/// The contents of a data directory. An unreadable one is `Fact::Unknown`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "holds", rename_all = "kebab-case")]
pub enum DataDir {
    /// Missing or empty.
    Empty,
    /// It holds a member.
    Formed {
        /// The cluster ID from the WAL's metadata.
        #[serde(with = "number")]
        cluster: ClusterId,
        #[serde(with = "number")]
        member: MemberId,
    },
    /// It holds files that are not etcd's.
    Foreign,
    /// It holds a member whose WAL is unreadable or fails its checks.
    Damaged,
    /// It is empty, but the host's member record shows that it had a WAL (R17).
    Emptied,
    /// It holds the member's WAL, but lacks entries that the member record shows were acknowledged
    /// (R17).
    Stale,
    /// It is fenced by an unfinished recovery and must not be started (R3).
    Fenced,
}

/// The state of the disk that holds a node's data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Storage {
    /// Why the data directory cannot be archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "hindrance")]
    pub blocker: Option<String>,
    /// A mount point inside the data directory, which archiving would move too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mounted_inside: Option<PathBuf>,
    /// Why a new member cannot be created there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfit: Option<String>,
    /// The free space, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
    /// Whether recent WAL syncs were slow. Set when the hosts' reports are merged.
    #[serde(skip)]
    pub is_slow: bool,
}

/// The destination of a data move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveTarget {
    /// It is unused and has enough space.
    Free,
    /// It cannot be used, for this reason.
    Taken(String),
}

/// The answer to a linearizable read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// The node answered, has caught up, and has no alarm that stops it from serving.
    Healthy,
    /// The node did not answer, returned an error or lags, as described.
    Unhealthy(String),
}

/// A member's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    Leader,
    /// A voter that does not lead.
    Follower,
    Learner,
}

/// A member's status, as it reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    #[serde(with = "number")]
    pub member: MemberId,
    #[serde(with = "number")]
    pub cluster: ClusterId,
    pub role: Role,
    /// The leader according to this member.
    #[serde(default, with = "number_or_none")]
    pub leader: Option<MemberId>,
    pub term: Term,
    /// Its last raft index.
    pub index: Index,
    pub applied: Index,
    /// Revision of its store.
    pub revision: Revision,
    /// Size of its backend, in bytes.
    pub db_bytes: u64,
    /// The same without free pages. etcd 3.3 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub db_in_use_bytes: Option<u64>,
    pub version: String,
}

/// One entry of the member list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    #[serde(with = "number")]
    pub id: MemberId,
    /// Its name; empty if it was added and never started.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// Empty until the member has started once.
    pub client_urls: Vec<String>,
    pub learner: bool,
}

/// The facts recorded in the control group's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// `Known(None)` only if the records are readable and show that no bootstrap was ever prepared
    /// (R13).
    pub lineage: Fact<Option<Lineage>>,
    pub nodes: BTreeMap<String, PastNode>,
    /// Nodes that the operator stopped; `apply` and `start` clear them first.
    pub stopped: BTreeSet<String>,
    /// Nodes that a drain keeps stopped. They are replaced only at the operator's request (R10).
    pub drained: BTreeSet<String>,
    /// The nodes on hosts confirmed lost, mapped to those hosts. No step waits for them.
    pub lost: BTreeMap<String, String>,
    /// Nodes whose member was outvoted in a comparison of hashes. The next apply replaces them (R5).
    pub divergent: BTreeSet<String>,
    /// Whether a step has already run for this spec. The spec was checked as a whole before that,
    /// and is not refused halfway.
    pub is_started: bool,
}

/// The control group's record of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastNode {
    /// The member first seen in its data directory. If this is set and the directory is empty, the
    /// disk was lost.
    pub formed: Option<(ClusterId, MemberId)>,
    /// The host that it was last started on. `None` in a single-machine cluster.
    pub host: Option<String>,
    /// The data directory it was last started with.
    pub data_dir: PathBuf,
    /// The WAL directory it was last started with.
    pub wal_dir: Option<PathBuf>,
    /// A data move that has started and is not confirmed complete.
    pub moving: Option<Relocation>,
}

impl PastNode {
    /// The directories that it was last started with.
    #[must_use]
    pub(crate) fn paths(&self) -> DataPaths {
        DataPaths { data_dir: self.data_dir.clone(), wal_dir: self.wal_dir.clone() }
    }
}

/// Serializes IDs as numbers between agents. The control log and the CLI use hexadecimal strings.
mod number {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<T: Copy + Into<u64>, S: Serializer>(
        id: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.serialize_u64((*id).into())
    }

    pub(crate) fn deserialize<'de, T: From<u64>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        u64::deserialize(from).map(T::from)
    }
}

mod number_or_none {
    use base::MemberId;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        id: &Option<MemberId>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        id.map(MemberId::get).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<MemberId>, D::Error> {
        Ok(Option::<u64>::deserialize(from)?.map(MemberId::from))
    }
}
