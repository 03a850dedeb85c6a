//! Collects the clients of this host's nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use supervise::{Phase, RunRecord};
use tokio::{
    io::AsyncReadExt,
    net::UnixStream,
    task::{JoinError, spawn_blocking},
    time::timeout,
};

use super::{
    list::{Client, Coverage, Load, NodeCoverage},
    sockets::{self, Socket},
};
use crate::{cluster::AgentContext, group::connection::MESSAGE_BYTES_MAX};

const ANSWER_MAX: Duration = Duration::from_secs(3);

/// The answer of one agent to another.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct HostClients {
    pub(super) nodes: Vec<NodeClients>,
    /// The source and destination of each connection of the agent.
    pub(super) agent_connections: Vec<(IpAddr, SocketAddr)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeClients {
    pub(super) node: NodeCoverage,
    pub(super) clients: Vec<Client>,
    /// The addresses that the clients are connected to, if the list is the kernel's.
    pub(super) endpoints: BTreeSet<SocketAddr>,
}

/// The list that `etcd-node` sends.
#[derive(Deserialize)]
struct Document {
    recent_ms: u64,
    clients: Vec<Row>,
}

#[derive(Deserialize)]
struct Row {
    user: String,
    address: String,
    manager: bool,
    connections: u64,
    watches: u64,
    total: Load,
    recent: Load,
}

impl NodeClients {
    pub(super) fn empty(name: String, coverage: Coverage, error: Option<String>) -> Self {
        let node = NodeCoverage { name, coverage, error };
        Self { node, clients: Vec::new(), endpoints: BTreeSet::new() }
    }
}

pub(super) async fn collect(cluster: &AgentContext) -> Result<HostClients, JoinError> {
    let asked = cluster.host.nodes().into_iter().map(|(name, node)| {
        let phase = node.state.borrow().phase.clone();
        of_node(name, phase)
    });
    let answers = join_all(asked).await;
    spawn_blocking(move || {
        let (table, mut nodes) = (sockets::established(), Vec::new());
        for (mut answer, uncounted) in answers {
            match (uncounted, &table) {
                (None, _) => {}
                (Some(run), Ok(table)) => add_connections(&mut answer, &run, table),
                (Some(_), Err(error)) => {
                    answer.node.coverage = Coverage::Unknown;
                    answer.node.error = Some(format!("cannot read /proc/net: {error}"));
                }
            }
            nodes.push(answer);
        }
        let own = sockets::owned_by("self", &table.unwrap_or_default());
        let agent_connections = own.iter().map(|it| (it.local.ip(), it.remote)).collect();
        HostClients { nodes, agent_connections }
    })
    .await
}

/// Also returns the process if its connections must come from the kernel.
async fn of_node(name: String, phase: Phase) -> (NodeClients, Option<RunRecord>) {
    let run = match phase {
        Phase::Running(run) | Phase::Stopping(run) => run,
        Phase::Foreign { .. } | Phase::Unknown { .. } => {
            let error = "its agent does not supervise its process".to_owned();
            return (NodeClients::empty(name, Coverage::Unknown, Some(error)), None);
        }
        _ => return (NodeClients::empty(name, Coverage::NotRunning, None), None),
    };
    let error = match timeout(ANSWER_MAX, ask(run.process.pid)).await {
        Ok(Ok(clients)) => {
            return (
                NodeClients { clients, ..NodeClients::empty(name, Coverage::Full, None) },
                None,
            );
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => None,
        Ok(Err(error)) => Some(format!("cannot read the node's list: {error}")),
        Err(_) => Some(format!("the node did not respond within {} s", ANSWER_MAX.as_secs())),
    };
    (NodeClients::empty(name, Coverage::Connections, error), Some(run))
}

async fn ask(pid: i32) -> io::Result<Vec<Client>> {
    let stream = UnixStream::connect(format!("\0etcd-node/{pid}/clients")).await?;
    // Any process can bind an abstract name.
    if stream.peer_cred()?.pid() != Some(pid) {
        return Err(io::Error::other("its socket belongs to another process"));
    }
    let mut json = Vec::new();
    stream.take(MESSAGE_BYTES_MAX as u64).read_to_end(&mut json).await?;
    let Document { recent_ms, clients } = serde_json::from_slice(&json)?;
    let per_second = |count: u64| count.saturating_mul(1000) / recent_ms.max(1);
    let client = |Row { user, address, manager, connections, watches, total, recent }| {
        let load = Some(Load {
            watches,
            requests_per_s: recent.requests as f64 * 1000.0 / recent_ms.max(1) as f64,
            received_bytes_per_s: per_second(recent.received_bytes),
            sent_bytes_per_s: per_second(recent.sent_bytes),
            ..total
        });
        Client { user: Some(user), address, manager, nodes: Vec::new(), connections, load }
    };
    Ok(clients.into_iter().map(client).collect())
}

fn add_connections(answer: &mut NodeClients, run: &RunRecord, table: &[Socket]) {
    let setting = |name: &str| run.launch.environment.get(name).map(String::as_str);
    let grpc = setting("ETCD_LISTEN_CLIENT_URLS").unwrap_or("http://localhost:2379");
    let http = setting("ETCD_LISTEN_CLIENT_HTTP_URLS").unwrap_or_default();
    // Stock etcd's gateway connects to its own client port.
    let own = sockets::owned_by(&run.process.pid.to_string(), table);
    let own: BTreeSet<_> = own.iter().map(|it| (it.remote, it.local)).collect();
    let mut counts: BTreeMap<IpAddr, u64> = BTreeMap::new();
    for socket in table.iter().filter(|it| !own.contains(&(it.local, it.remote))) {
        if grpc.split(',').chain(http.split(',')).any(|url| sockets::listens(url, socket.local)) {
            *counts.entry(socket.remote.ip()).or_default() += 1;
            answer.endpoints.insert(socket.local);
        }
    }
    for (address, connections) in counts {
        let address = address.to_string();
        answer.clients.push(Client { address, connections, ..Client::default() });
    }
}
