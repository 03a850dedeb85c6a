//! Discovers the etcd members that are running on this host, for `adopt` and `release`: their
//! configuration, their cluster's member list, and the files that start them at boot.

pub(crate) mod local;
mod member_list;
pub(crate) mod orphans;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use disk::Disk;
use plan::{Fact, Member};
use serde::{Deserialize, Serialize};
use spec::{DataPaths, FoundNode, Lineage, host_and_port};
use supervise::{
    discover::{self, FoundProcess},
    process::{FileStamp, data_dir_owner},
};

use crate::{
    boot::{self, RestoreRefusal},
    host::Host,
    storage::data_dir,
};

pub use member_list::{MemberListError, check_login};

/// Why a running member cannot be read.
#[derive(Debug, thiserror::Error)]
enum DiscoveryError {
    #[error("pid {pid}: cannot read the member's WAL in {paths}")]
    UnreadableWal { pid: i32, paths: DataPaths },
    #[error(
        "etcd with pid {pid} runs in a container or a separate mount namespace, where the agent could not restart it. Move its cluster with `etcd-manager migrate --from URL cluster.toml`"
    )]
    Contained { pid: i32 },
}

/// A running etcd member on this host.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct FoundMember {
    /// The configuration that it runs with.
    pub node: FoundNode,
    pub pid: i32,
    /// etcd's cluster id and member id.
    pub ids: (u64, u64),
    /// The cluster's linearizable member list, or why it is unavailable.
    pub members: Result<Vec<Member>, String>,
    /// The scripts and units that start it at boot.
    pub starters: Vec<PathBuf>,
    /// The original scripts and units that a release would restore, or why they cannot be restored.
    pub kept_starters: Result<Vec<PathBuf>, String>,
    /// The files that the adoption created on this host, and that a release therefore deletes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added_starters: Vec<PathBuf>,
    /// Whether this host's agent already manages it.
    pub is_kept: bool,
    /// Whether a manager started it.
    #[serde(default)]
    pub was_managed: bool,
    /// The agent's program, next to which is the host's default `etcd-node`.
    #[serde(default)]
    pub manager: Option<PathBuf>,
    /// The name of the cluster that this host's agent manages, is reserved for, or last managed.
    pub cluster: Option<String>,
    /// Whether this host's agent is started at boot.
    pub is_agent_started: bool,
    /// Why it cannot be adopted as it is.
    #[serde(rename = "hindrance")]
    pub blocker: Option<String>,
    /// The flags, variables and configuration keys that are unknown or have no effect.
    pub left_out: Vec<String>,
    /// Which settings of its systemd units are kept or dropped. `None` from an older agent, which
    /// drops them all.
    #[serde(default)]
    pub unit_settings: Option<Vec<String>>,
    /// A warning that removing the distribution's package would harm it.
    #[serde(default)]
    pub package_warning: Option<String>,
    /// The name of a different cluster that the answering agent manages.
    #[serde(default)]
    pub other_cluster: Option<String>,
    /// This host's members of other clusters.
    #[serde(default)]
    pub neighbours: Vec<Neighbour>,
    /// Whether its binary's path now leads to another file.
    #[serde(default)]
    pub is_binary_replaced: bool,
    /// Whether it lists the members only to a client that logs in.
    #[serde(default)]
    pub needs_login: bool,
    /// Its configuration file, if that was modified after the process started.
    #[serde(default)]
    pub edited_file: Option<PathBuf>,
}

/// A member of another cluster on the same host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Neighbour {
    /// The cluster name that its token gives.
    pub name: String,
    pub client_urls: Vec<String>,
}

/// The clusters whose members are examined, which runs their programs and sends them requests.
#[derive(Debug, Clone, Copy)]
pub enum Scope<'a> {
    All,
    /// Those with a member that serves clients on this port.
    Port(&'a str),
    /// The one with this ID.
    Cluster(u64),
}

impl Scope<'_> {
    /// Whether this member puts its cluster in the scope.
    #[must_use]
    pub fn selects(self, cluster: u64, node: &FoundNode) -> bool {
        match self {
            Self::All => true,
            Self::Port(port) => {
                let urls = ["listen-client-urls", "advertise-client-urls"].map(|it| node.urls(it));
                urls.iter().flatten().filter_map(|url| host_and_port(url)).any(|it| it.1 == port)
            }
            Self::Cluster(id) => id == cluster,
        }
    }
}

impl FoundMember {
    /// The member that serves clients on `port`, preferring one that has `host` in its URL.
    pub fn serving<'a>(
        members: impl Iterator<Item = &'a Self>,
        host: &str,
        port: &str,
    ) -> Option<&'a Self> {
        let fit = |member: &Self| {
            let urls =
                ["listen-client-urls", "advertise-client-urls"].map(|it| member.node.urls(it));
            let addresses = urls.iter().flatten().filter_map(|url| host_and_port(url));
            addresses.filter(|it| it.1 == port).map(|it| it.0 == host).max()
        };
        let fitting = members.filter_map(|member| Some((fit(member)?, member)));
        fitting.max_by_key(|(is_exact, _)| *is_exact).map(|(_, member)| member)
    }

    /// A name for its cluster that differs from the neighbours', even if they share its token.
    #[must_use]
    pub fn cluster_name(&self) -> String {
        let plain = self.node.cluster_name("");
        let twins = || self.neighbours.iter().filter(|it| it.name == plain);
        if twins().next().is_none() {
            return plain;
        }
        let port = format!(":{}", self.node.client_port().unwrap_or_default());
        if twins().flat_map(|it| &it.client_urls).any(|url| url.ends_with(&port)) {
            return self.node.cluster_name(&format!("-{:x}", self.ids.0));
        }
        self.node.cluster_name(&port.replace(':', "-"))
    }
}

/// Returns the members that are running on this host, and a message for each process that could not
/// be examined.
///
/// `trusted` is the CA bundle for members that name none themselves. `host` is this host's agent,
/// if there is one. Members outside `scope` appear only as neighbours.
pub async fn find_members(
    disk: &dyn Disk,
    host: Option<&Host>,
    trusted: Option<PathBuf>,
    scope: Scope<'_>,
) -> (Vec<FoundMember>, Vec<String>) {
    let processes = discover::member_processes();
    let contained = |pid: i32| DiscoveryError::Contained { pid }.to_string();
    let mut warnings: Vec<String> = processes.contained.into_iter().map(contained).collect();
    let mut members: Vec<FoundMember> = Vec::new();
    let unrelated = outside(scope, disk, &processes.native);
    for pid in processes.native {
        if unrelated.contains_key(&pid) {
            continue;
        }
        match discover::read(pid).await {
            // The process sees a different directory at that path.
            Ok(process) if !holds(pid, &process.node.data_dir) => {
                if has_own_mounts(pid) {
                    warnings.push(contained(pid));
                }
            }
            Ok(process) => match member(disk, host, process, trusted.as_ref()).await {
                Ok(member) => members.push(member),
                Err(reason) => warnings.push(reason.to_string()),
            },
            // The process has exited meanwhile.
            Err(_) if !Path::new(&format!("/proc/{pid}")).exists() => {}
            Err(reason) => warnings.push(reason.to_string()),
        }
    }
    let neighbour = |cluster: u64, node: &FoundNode| {
        let client_urls = node.urls("listen-client-urls");
        (cluster, Neighbour { name: node.cluster_name(""), client_urls })
    };
    let mut all: Vec<_> = members.iter().map(|it| neighbour(it.ids.0, &it.node)).collect();
    all.extend(unrelated.values().map(|(cluster, node)| neighbour(*cluster, node)));
    for member in &mut members {
        let others = all.iter().filter(|(cluster, _)| *cluster != member.ids.0);
        member.neighbours = others.map(|(_, neighbour)| neighbour.clone()).collect();
        // The service may be a neighbour's.
        member.is_agent_started &= member.neighbours.is_empty();
    }
    (members, warnings)
}

/// The processes that are known to be outside `scope`, with their cluster IDs. Empty if no process is
/// known to be inside it, because the caller then lists the alternatives.
fn outside(scope: Scope<'_>, disk: &dyn Disk, pids: &[i32]) -> BTreeMap<i32, (u64, FoundNode)> {
    if matches!(scope, Scope::All) {
        return BTreeMap::new();
    }
    let outline = |pid: &i32| {
        let node = discover::outline(*pid).filter(|node| holds(*pid, &node.data_dir))?;
        let paths = DataPaths { data_dir: node.data_dir.clone(), wal_dir: node.wal_dir.clone() };
        Some((*pid, (data_dir::held(disk, &paths)?.0.get(), node)))
    };
    let mut known: BTreeMap<i32, (u64, FoundNode)> = pids.iter().filter_map(outline).collect();
    let selected = known.values().filter(|(cluster, node)| scope.selects(*cluster, node));
    let selected: Vec<u64> = selected.map(|(cluster, _)| *cluster).collect();
    known.retain(|_, (cluster, _)| !selected.is_empty() && !selected.contains(cluster));
    known
}

/// Whether a running process has another mount namespace than this one.
fn has_own_mounts(pid: i32) -> bool {
    let of = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/mnt")).ok();
    of(&pid.to_string()).is_some_and(|its| Some(its) != of("self"))
}

/// The name of the cluster that the agent manages, if this member does not belong to it.
fn other_cluster(host: &Host, cluster: u64, node: &FoundNode) -> Option<String> {
    let own = host.control.state().lineage().map(|lineage| lineage.cluster_id().get())?;
    let spec = host.spec().ok()??;
    let is_listed = spec.nodes.iter().any(|it| it.data_dir == node.data_dir);
    (own != cluster && !is_listed).then(|| spec.name.clone())
}

/// Whether `pid` holds the lock of `data_dir` as this process sees it.
fn holds(pid: i32, data_dir: &Path) -> bool {
    data_dir_owner(data_dir).is_some_and(|owner| owner.pid == pid)
}

async fn member(
    disk: &dyn Disk,
    host: Option<&Host>,
    process: FoundProcess,
    trusted: Option<&PathBuf>,
) -> Result<FoundMember, DiscoveryError> {
    let FoundProcess { process, node, left_out, edited_file } = process;
    let paths = DataPaths { data_dir: node.data_dir.clone(), wal_dir: node.wal_dir.clone() };
    let (cluster, member) = data_dir::held(disk, &paths)
        .ok_or(DiscoveryError::UnreadableWal { pid: process.pid, paths })?;
    let state_dir = host.map(|host| host.settings.state_dir.as_path());
    let starters = boot::of_others(state_dir, &node.name, &node.data_dir, Some(process.pid));
    let address = host.and_then(Host::name).unwrap_or("127.0.0.1");
    let (members, needs_login) = member_list::read(&node, address, trusted).await;
    Ok(FoundMember {
        pid: process.pid,
        ids: (cluster.get(), member.get()),
        members: members.map_err(|error| error.to_string()),
        needs_login,
        edited_file,
        blocker: boot::blocker(&starters, process.pid)
            .or_else(|| host.and_then(|host| Some(host.permits_found(&node).err()?.to_string()))),
        kept_starters: match host {
            Some(host) => kept_starters(host, &node).await.map_err(|error| error.to_string()),
            None => Ok(Vec::new()),
        },
        added_starters: host.map_or_default(boot::added_files),
        is_kept: host.is_some_and(|host| {
            let state = host.control.state();
            let own = state.lineage().map(Lineage::cluster_id);
            state.spec.is_some() && own == Some(cluster)
        }),
        cluster: host.and_then(|host| {
            let in_force = host.spec().ok().flatten().map(|spec| spec.name.clone());
            in_force
                .or_else(|| host.desired.rules()?.0.cluster.clone())
                .or_else(|| Some(host.control.state().destroyed.as_ref()?.cluster.clone()))
        }),
        was_managed: discover::has_shim(process.pid),
        manager: host.map(|host| host.settings.manager.clone()),
        is_agent_started: boot::is_agent_started(),
        unit_settings: Some(boot::describe_units(&starters)),
        package_warning: boot::other_etcd::package(
            &node.data_dir,
            node.wal_dir.as_deref(),
            node.user.as_deref(),
        )
        .map(|hazard| hazard.to_string()),
        other_cluster: host.and_then(|host| other_cluster(host, cluster.get(), &node)),
        neighbours: Vec::new(),
        is_binary_replaced: FileStamp::of(Path::new(&format!("/proc/{}/exe", process.pid)))
            .is_some_and(|running| running.was_replaced(&node.binary)),
        starters,
        node,
        left_out,
    })
}

/// The original files that would start the node after a release. Refuses if they name a binary of
/// another minor version, which could no longer join the cluster.
async fn kept_starters(host: &Host, node: &FoundNode) -> Result<Vec<PathBuf>, RestoreRefusal> {
    let release = |version: &str| version.rsplit_once('.').map(|(release, _)| release.to_owned());
    let mut files = Vec::new();
    for (file, binary) in boot::originals_to_restore(&host.settings.state_dir, node)? {
        // Notes written by older releases have no binary.
        if binary != node.binary && binary != Path::new("") {
            let version = match host.programs.version(node.user.as_deref(), &binary).await {
                Fact::Known(version) => version,
                Fact::Unknown(reason) => return Err(RestoreRefusal::VersionUnknown { reason }),
            };
            if release(&version) != release(&node.version) {
                let (node_binary, node_version) = (node.binary.clone(), node.version.clone());
                return Err(RestoreRefusal::OtherRelease {
                    file,
                    binary,
                    version,
                    node_binary,
                    node_version,
                });
            }
        }
        files.push(file);
    }
    Ok(files)
}
