//! Answers the `Clients` call: for this host if another agent asks, and otherwise for all hosts.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use spec::ClusterSpec;
use tonic::Status;
use wire::agentpb::{ClientsRequest, ClientsResponse};

use super::{
    list::{Client, ClientList, Coverage},
    local::{self, HostClients, NodeClients},
};
use crate::{
    cluster::AgentContext,
    forward,
    group::connection::{self, Target},
    progress::{Origin, forwarded, precondition},
};

/// Longer than the other agent waits for its nodes.
const ANSWER_MAX: Duration = Duration::from_secs(6);

pub(crate) async fn answer(
    cluster: &AgentContext,
    origin: Origin,
) -> Result<ClientsResponse, Status> {
    let json = if origin == Origin::Operator {
        let spec = cluster.spec().map_err(precondition)?;
        let spec = spec.ok_or_else(|| Status::failed_precondition("no spec has been applied"))?;
        let asked = cluster.hosts(&spec).into_iter().map(|host| of_host(cluster, &spec, host));
        let hosts = join_all(asked).await;
        serde_json::to_string(&merge(&hosts))
    } else {
        serde_json::to_string(&local::collect(cluster).await.map_err(|it| internal(&it))?)
    };
    Ok(ClientsResponse { json: json.map_err(|it| internal(&it))? })
}

fn internal(error: &dyn std::error::Error) -> Status {
    Status::internal(error.to_string())
}

/// The result has an entry for every node of the host, even if its agent fails.
async fn of_host(cluster: &AgentContext, spec: &ClusterSpec, host: String) -> HostClients {
    let (mut found, coverage, error) = match Box::pin(ask(cluster, spec, &host)).await {
        Ok(found) => (found, Coverage::NotRunning, None),
        Err(status) => {
            let error = format!("cannot ask the agent on {host}: {}", connection::reason(&status));
            (HostClients::default(), Coverage::Unknown, Some(error))
        }
    };
    let state = cluster.control.state();
    for name in spec.nodes.iter().map(|node| &node.name).chain(state.nodes.keys()) {
        let is_expected = spec.node(name).is_some() || coverage != Coverage::NotRunning;
        let is_listed = found.nodes.iter().any(|it| it.node.name == *name);
        if is_expected && !is_listed && cluster.host.host_of(name, Some(spec)) == host {
            found.nodes.push(NodeClients::empty(name.clone(), coverage, error.clone()));
        }
    }
    found
}

async fn ask(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    host: &str,
) -> Result<HostClients, Status> {
    if cluster.group.as_ref().is_none_or(|group| group.file.host == host) {
        return local::collect(cluster).await.map_err(|it| internal(&it));
    }
    let address = cluster.host.address_of(host, Some(spec));
    let address = address.ok_or_else(|| Status::not_found("its address is unknown"))?;
    let mut agent = forward::agent_at(cluster, Target { host, address: &address })?;
    let response = forward::within(ANSWER_MAX, agent.clients(forwarded(ClientsRequest {}))).await;
    serde_json::from_str(&response?.into_inner().json).map_err(|it| internal(&it))
}

/// Adds up each client over all nodes.
fn merge(hosts: &[HostClients]) -> ClientList {
    let mut sums: BTreeMap<_, Client> = BTreeMap::new();
    let mut nodes = Vec::new();
    for (index, host) in hosts.iter().enumerate() {
        for found in &host.nodes {
            nodes.push(found.node.clone());
            for client in separate_agents(found, index, hosts) {
                let (connections, load) = (client.connections, client.load);
                let key = (client.manager, client.user.clone(), client.address.clone());
                let sum =
                    sums.entry(key).or_insert(Client { connections: 0, load: None, ..client });
                sum.connections += connections;
                sum.nodes.push(found.node.name.clone());
                if let Some(load) = load {
                    sum.load.get_or_insert_default().include(&load);
                }
            }
        }
    }
    let mut clients: Vec<Client> = sums.into_values().collect();
    let weight = |client: &Client| client.load.unwrap_or_default().weight();
    // The manager logs in once as each new user, to check the password.
    clients.retain(|it| !it.manager || it.connections > 0 || weight(it) > 0.0);
    clients.sort_by(|a, b| {
        let by_load = weight(b).total_cmp(&weight(a));
        by_load.then(a.manager.cmp(&b.manager)).then(b.connections.cmp(&a.connections))
    });
    ClientList { clients, nodes }
}

/// Gives the agents' connections their own rows in a list from the kernel of `hosts[own]`.
fn separate_agents(found: &NodeClients, own: usize, hosts: &[HostClients]) -> Vec<Client> {
    let mut agents: BTreeMap<String, u64> = BTreeMap::new();
    for (index, host) in hosts.iter().enumerate() {
        for (from, to) in &host.agent_connections {
            if found.endpoints.contains(to) && (index == own || !to.ip().is_loopback()) {
                *agents.entry(from.to_string()).or_default() += 1;
            }
        }
    }
    let mut clients = Vec::new();
    for client in &found.clients {
        let connections = agents.get(&client.address).map_or(0, |it| client.connections.min(*it));
        if connections > 0 {
            clients.push(Client { manager: true, connections, ..client.clone() });
        }
        if connections == 0 || connections < client.connections {
            clients
                .push(Client { connections: client.connections - connections, ..client.clone() });
        }
    }
    clients
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::list::Load;

    fn host(node: &str, coverage: Coverage, clients: Vec<Client>) -> HostClients {
        let found = NodeClients { clients, ..NodeClients::empty(node.to_owned(), coverage, None) };
        HostClients { nodes: vec![found], agent_connections: Vec::new() }
    }

    #[test]
    fn clients_are_added_up_and_ranked() {
        let client = |user: &str, sent_bytes_per_s| Client {
            user: Some(user.to_owned()),
            connections: 1,
            load: Some(Load { sent_bytes_per_s, ..Load::default() }),
            ..Client::default()
        };
        let list = merge(&[
            host("n1", Coverage::Full, vec![client("ann", 30), client("bob", 20)]),
            host("n2", Coverage::Full, vec![client("bob", 20)]),
            host("n3", Coverage::Unknown, Vec::new()),
        ]);
        let first = &list.clients[0];
        assert_eq!((first.user.as_deref(), first.connections), (Some("bob"), 2));
        assert_eq!(first.nodes, ["n1", "n2"]);
        assert!(!list.is_complete());
    }

    #[test]
    fn an_application_on_an_agents_host_is_not_the_manager() {
        let endpoint: std::net::SocketAddr = "127.0.0.1:2379".parse().unwrap();
        let seen = Client { address: "127.0.0.1".to_owned(), connections: 5, ..Client::default() };
        let mut hosts = [host("n1", Coverage::Connections, vec![seen]), HostClients::default()];
        hosts[0].nodes[0].endpoints.insert(endpoint);
        for each in &mut hosts {
            each.agent_connections.push((endpoint.ip(), endpoint));
        }
        let list = merge(&hosts);
        let rows: Vec<_> = list.clients.iter().map(|it| (it.manager, it.connections)).collect();
        assert_eq!(rows, [(false, 4), (true, 1)]);
        assert!(list.is_complete() && list.clients.iter().all(|it| it.load.is_none()));

        hosts[0].agent_connections.extend([(endpoint.ip(), endpoint); 3]);
        let first = merge(&hosts).clients.remove(0);
        assert_eq!((first.manager, first.connections), (false, 1));
    }
}
