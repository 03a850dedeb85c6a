//! Finds an agent, or starts one in the background. The cluster is selected by the options, else by
//! the spec file, else by this host's agent, else by the current context. See
//! docs/commands/contexts.md.

mod address;
pub mod applied_files;
mod ask;
mod by_spec;
mod choose;
pub mod context;
mod current;
mod cut_off;
mod dial;
pub mod multiplex;
pub mod offline;
pub mod old_agent;
pub(crate) mod openssh;
pub mod options;
mod probe;
pub mod saved_key;
pub mod ssh_user;
mod start;
mod this_host;
pub mod tunnel;
mod without_spec;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use agent::{SOCKET, connection::Target};
use futures::future::join_all;
use host::{is_local, remote_hosts};
use spec::{ClusterSpec, Lineage};
use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

pub use self::{
    address::{context_of, credentials},
    ask::{applied_spec, lineage, status},
    choose::HeldSpec,
    current::{
        CurrentSpec, DEFAULT, current_spec, current_spec_despite_errors, is_missing, spec_to_read,
    },
    cut_off::{CROSS_CHECK_MAX, cross_check, prefer_majority},
    dial::{file_denial, with_port},
    start::await_gone,
    this_host::{agent_port, socket},
    without_spec::{identify, on_removed_host, refresh_context, refuse_on_removed_host},
};
use self::{
    by_spec::{Missed, Prefer},
    dial::{dial, on_socket, socket_denial},
    options::{AgentOptions, TlsOptions},
    start::start,
};
use crate::{
    outcome::{Failure, NO_AGENT},
    session::Session,
};

/// Timeout when checking that a host named by `--lost` does not answer.
const OFF_MAX: Duration = Duration::from_secs(2);
/// The kernel's table of Unix sockets. `SOCKET_COLUMN` holds their paths.
const SOCKETS: &str = "/proc/net/unix";
const SOCKET_COLUMN: usize = 7;

/// Like [`require_agent`], but discards the error.
pub async fn find_agent(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
) -> Option<AgentClient<Channel>> {
    require_agent(spec, agent_options).await.ok()
}

/// Connects to the agent given by `--agent`, else to an agent of the spec's cluster. Prefers a
/// member of the control group, and among those this machine's, then one that has a quorum.
pub async fn require_agent(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
) -> Result<AgentClient<Channel>, Failure> {
    Box::pin(by_spec::search(spec, agent_options, Prefer::Quorum))
        .await
        .map_err(|missed| missed.failure)
}

/// Like [`require_agent`], but does not prefer a quorum. The repair of a split control group must
/// reach the side that has none.
pub(crate) async fn first_agent(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
) -> Result<AgentClient<Channel>, Failure> {
    Box::pin(by_spec::search(spec, agent_options, Prefer::First))
        .await
        .map_err(|missed| missed.failure)
}

/// Connects without a spec. Returns `None` if the spec file selects the cluster, or if nothing does.
pub async fn known_agent(
    file: &Path,
    agent_options: &AgentOptions,
) -> Result<Option<AgentClient<Channel>>, Failure> {
    if !current::is_unused(file, agent_options) {
        return Ok(None);
    }
    Ok(Box::pin(without_spec::search(agent_options)).await?.map(|reached| reached.agent))
}

/// Connects to an agent of the cluster. Tolerates errors in the spec file, so that they cannot hide
/// a running cluster.
pub async fn agent_for(
    file: &Path,
    agent_options: &AgentOptions,
) -> Result<AgentClient<Channel>, Failure> {
    if current::is_unused(file, agent_options) {
        return known_agent(file, agent_options).await?.ok_or_else(|| current::no_cluster(file));
    }
    match (spec::load_despite_errors(file), &agent_options.agent) {
        (Err(_), Some(address)) => {
            let agent = Box::pin(address::named_agent(address, None, agent_options)).await?;
            old_agent::supported(agent).await
        }
        (spec, _) => require_agent(&spec?, agent_options).await,
    }
}

/// Like [`spec_to_read`], but returns only the spec and the agent that supplied it.
pub async fn spec_or_applied(
    file: &Path,
    agent_options: &AgentOptions,
) -> Result<(ClusterSpec, Option<AgentClient<Channel>>), Failure> {
    let CurrentSpec { loaded, agent, .. } = spec_to_read(file, agent_options).await?;
    Ok((loaded.spec, agent))
}

/// Connects to a host's agent before there is a spec. Uses the socket for a packaged agent on this
/// machine, unless `port` is another agent's.
pub async fn agent_at(
    host: &str,
    port: Option<u16>,
    agent_options: &AgentOptions,
) -> Result<AgentClient<Channel>, String> {
    let is_meant = port.is_none_or(|port| port == agent_port());
    let packaged = match this_host::agent_file().filter(|_| is_meant && is_local(host)) {
        Some(file) => on_socket(file.state_dir.join(SOCKET)).await,
        None => None,
    };
    let link = match packaged {
        Some(link) if link.host == host => link,
        // Each loopback address of this machine may have its own agent.
        packaged => {
            let address = address::completed(host, port, &agent_options.tls);
            let target = Target { host, address: &address };
            let dialled = Box::pin(address::by_address(target, &agent_options.tls)).await;
            dialled.or_else(|reason| packaged.ok_or(reason))?
        }
    };
    old_agent::supported(link.agent).await.map_err(|failure| failure.text)
}

/// Connects to the agent with this state directory. Also returns its host, which is empty for an
/// embedded agent.
pub async fn agent_in(state_dir: &Path) -> Option<(AgentClient<Channel>, String)> {
    on_socket(state_dir.join(SOCKET)).await.map(|link| (link.agent, link.host))
}

/// Connects to every agent that listens on a Unix socket on this machine.
pub async fn agents_here() -> Vec<AgentClient<Channel>> {
    let table = fs::read_to_string(SOCKETS).unwrap_or_default();
    let paths = table.lines().filter_map(|line| line.split_whitespace().nth(SOCKET_COLUMN));
    // The table shows the temporary name that the socket was bound to before it was renamed.
    let paths = paths.map(|path| Path::new(path).with_extension("sock"));
    let paths: BTreeSet<PathBuf> = paths.filter(|path| path.ends_with(SOCKET)).collect();
    let links = join_all(paths.into_iter().map(on_socket)).await;
    links.into_iter().flatten().map(|link| link.agent).collect()
}

/// Returns a refusal if the agent on any of these hosts answers. The other agents may merely be
/// partitioned from a host that was declared lost.
pub async fn answering(
    spec: &ClusterSpec,
    hosts: &[String],
    agent_options: &AgentOptions,
) -> Option<String> {
    let tls = &credentials(spec, agent_options).unwrap_or_else(|_| agent_options.tls.clone());
    let probes = hosts.iter().map(|host| async move {
        let address = format!("{host}:{}", spec.agent.port);
        let limit = if tunnel::user(&address).is_some() {
            dial::HELLO_MAX + tunnel::OPEN_MAX
        } else {
            tls::resolver::resolve(&address).await.ok()?;
            OFF_MAX
        };
        let agent = dial(Target { host, address: &address }, tls);
        let answer = tokio::time::timeout(limit, agent).await;
        matches!(answer, Ok(Ok(_))).then_some(host)
    });
    let host = join_all(probes).await.into_iter().flatten().next()?;
    Some(format!("{host} is not lost: its agent answers from this machine"))
}

/// Keeps the data, backups and secrets of a cluster on this machine out of the spec's repository.
fn ignore_data(spec: &ClusterSpec) {
    let mut dirs = vec![spec.dir.as_path(), spec.agent.state_dir.as_path()];
    for node in &spec.nodes {
        dirs.push(&node.data_dir);
        dirs.extend(node.wal_dir.as_deref());
    }
    dirs.extend(spec.backup.iter().flat_map(|it| &it.to).map(PathBuf::as_path));
    dirs.extend(agent::rebuild_check::secrets(spec));
    pki::gitignore::add_beside(&spec.source, &dirs);
}

/// Connects to this machine's agent without starting one.
pub(crate) async fn running_agent_here(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
) -> Result<AgentClient<Channel>, Failure> {
    let (tls, sockets) = (credentials(spec, agent_options)?, by_spec::sockets(spec));
    for socket in sockets.clone() {
        if let Some(link) = on_socket(socket).await {
            return old_agent::supported(link.agent).await;
        }
    }
    let is_alone = remote_hosts(spec).is_empty();
    // Its `agent.toml` may name a different state directory, so try TCP too.
    for probe::Route { host, address } in by_spec::routes(spec, None, is_alone) {
        if is_local(&host)
            && let Ok(link) = dial(Target { host: &host, address: &address }, &tls).await
            && (!is_alone || link.host == host)
        {
            return old_agent::supported(link.agent).await;
        }
    }
    let text = if is_alone {
        "no agent is running on this machine; run `etcd-manager apply` to start one"
    } else {
        "no agent answers on this machine; run this command on a voter's host"
    };
    let denial = sockets.iter().find_map(|socket| socket_denial(socket));
    Err(Failure::new(NO_AGENT, denial.unwrap_or_else(|| text.to_owned())))
}

/// The connections that may start an agent, or read its records in its place.
impl<R: ?Sized> Session<R> {
    /// Connects to an agent. Starts one if none answers and all nodes are on this machine.
    pub async fn find_or_start_agent(
        &self,
        spec: &ClusterSpec,
        agent_options: &AgentOptions,
    ) -> Result<AgentClient<Channel>, Failure> {
        self.find_or_start_service(spec, agent_options, None).await
    }

    /// Like [`Self::find_or_start_agent`]. A new agent writes its PID to `pid_file` for the init system.
    pub async fn find_or_start_service(
        &self,
        spec: &ClusterSpec,
        agent_options: &AgentOptions,
        pid_file: Option<&str>,
    ) -> Result<AgentClient<Channel>, Failure> {
        ignore_data(spec);
        match Box::pin(by_spec::search(spec, agent_options, Prefer::Quorum)).await {
            Err(Missed { may_start: true, .. }) => {
                start(&spec.agent.state_dir, &self.environment, pid_file).await
            }
            found => found.map_err(|missed| missed.failure),
        }
    }

    /// Connects to the agent with this state directory, and starts it if necessary.
    pub async fn start_agent(
        &self,
        state_dir: &Path,
        pid_file: Option<&str>,
    ) -> Result<AgentClient<Channel>, Failure> {
        match agent_in(state_dir).await {
            Some((agent, _)) => Ok(agent),
            None => start(state_dir, &self.environment, pid_file).await,
        }
    }

    /// Connects to this machine's agent. Starts one if none answers and all nodes are on this machine.
    pub async fn agent_here(
        &self,
        spec: &ClusterSpec,
        agent_options: &AgentOptions,
    ) -> Result<AgentClient<Channel>, Failure> {
        if remote_hosts(spec).is_empty() {
            let agent_options = AgentOptions { agent: None, tls: agent_options.tls.clone() };
            return self.find_or_start_agent(spec, &agent_options).await;
        }
        running_agent_here(spec, agent_options).await
    }

    /// The generation record from an agent, or else from this machine's state directory. `None` before the
    /// first bootstrap.
    pub(crate) async fn lineage_on_record(
        &self,
        spec: &ClusterSpec,
        tls: TlsOptions,
    ) -> Result<Option<Lineage>, Failure> {
        let agent_options = AgentOptions { agent: None, tls };
        let agent = find_agent(spec, &agent_options).await;
        self.recorded_lineage(spec, agent).await
    }

    pub async fn recorded_lineage(
        &self,
        spec: &ClusterSpec,
        agent: Option<AgentClient<Channel>>,
    ) -> Result<Option<Lineage>, Failure> {
        match agent {
            Some(mut agent) => lineage(&mut agent).await,
            None => Ok(offline::state(&self.environment.disk, &spec.agent.state_dir)?
                .lineage()
                .cloned()),
        }
    }
}
