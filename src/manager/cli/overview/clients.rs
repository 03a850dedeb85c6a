//! Fetches and formats the list of clients, for `clients`, `top` and `dashboard`.

use std::{collections::BTreeMap, time::Duration};

use agent::{
    clients::{Client, ClientList, Coverage},
    connection::MESSAGE_BYTES_MAX,
};
use base::{layout::printable, shown_bytes};
use ops::outcome::{Failure, NO_AGENT};
use serde::Serialize;
use tonic::transport::Channel;
use wire::agentpb::{ClientsRequest, agent_client::AgentClient};

/// The agent waits up to 6 s for other hosts.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const HEADINGS: [&str; 12] = [
    "USER", "ADDRESS", "CONNS", "WATCHES", "REQ/S", "IN/S", "OUT/S", "REQUESTS", "IN", "OUT",
    "GRANTS", "NODES",
];
/// The columns before the totals.
const LIVE_COLUMNS: usize = 7;

#[derive(Debug, Clone, Serialize)]
pub(crate) struct ClientTable {
    /// The headings come first.
    pub(crate) rows: Vec<Vec<String>>,
    /// Everything that the rows omit.
    pub(crate) notes: Vec<String>,
}

pub(crate) async fn fetch(agent: AgentClient<Channel>) -> Result<ClientList, Failure> {
    let mut agent = agent.max_decoding_message_size(MESSAGE_BYTES_MAX);
    let json = match tokio::time::timeout(ANSWER_MAX, agent.clients(ClientsRequest {})).await {
        Ok(Ok(answer)) => answer.into_inner().json,
        Ok(Err(status)) => return Err(status.into()),
        Err(_) => {
            let text = format!("the agent did not respond within {} s", ANSWER_MAX.as_secs());
            return Err(Failure::new(NO_AGENT, text));
        }
    };
    serde_json::from_str(&json)
        .map_err(|error| Failure::failed(format!("cannot parse the agent's response: {error}")))
}

impl ClientTable {
    pub(crate) fn new(list: &ClientList, limit: usize) -> Self {
        let mut rows = vec![HEADINGS.map(str::to_owned).to_vec()];
        rows.extend(list.clients.iter().take(limit).map(row));
        let mut notes = gaps(list);
        let count = list.clients.len();
        if count > limit {
            notes.push(format!("{limit} of {count} clients are shown; `clients --all` lists all"));
        }
        Self { rows, notes }
    }

    pub(crate) fn without_totals(mut self) -> Self {
        for cells in &mut self.rows {
            cells.truncate(LIVE_COLUMNS);
        }
        self
    }
}

fn row(client: &Client) -> Vec<String> {
    let user = match (client.user.as_deref(), client.manager) {
        (None | Some(""), true) => "(manager)".to_owned(),
        (Some(user), true) => format!("{user} (manager)"),
        (None, false) => "?".to_owned(),
        (Some(""), false) => "-".to_owned(),
        (Some(user), false) => user.to_owned(),
    };
    let mut cells = vec![user, client.address.clone(), client.connections.to_string()];
    if let Some(load) = &client.load {
        cells.extend([
            load.watches.to_string(),
            format!("{:.1}", load.requests_per_s),
            shown_bytes(load.received_bytes_per_s),
            shown_bytes(load.sent_bytes_per_s),
            load.requests.to_string(),
            shown_bytes(load.received_bytes),
            shown_bytes(load.sent_bytes),
            load.leases_granted.to_string(),
        ]);
    }
    cells.resize(HEADINGS.len() - 1, "?".to_owned());
    cells.push(client.nodes.join(","));
    cells.iter().map(String::as_str).map(printable).collect()
}

/// One line for all nodes that lack the same information.
fn gaps(list: &ClientList) -> Vec<String> {
    let mut groups: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for node in &list.nodes {
        let text = match (node.coverage, node.error.as_deref()) {
            (Coverage::Full, _) => continue,
            (Coverage::Connections, error) => format!(
                "only TCP connections are shown, without users, watches, requests or bytes; {}",
                error.unwrap_or("stock etcd and older builds of etcd-node do not report these")
            ),
            (Coverage::NotRunning, _) => "not running".to_owned(),
            (Coverage::Unknown, error) => {
                format!("clients are missing; {}", error.unwrap_or("the cause is unknown"))
            }
        };
        groups.entry(text).or_default().push(&node.name);
    }
    groups.iter().map(|(text, nodes)| printable(&format!("{}: {text}", nodes.join(", ")))).collect()
}

#[cfg(test)]
mod tests {
    use agent::clients::NodeCoverage;

    use super::*;

    #[test]
    fn names_stay_text_and_everything_missing_is_marked() {
        let client = Client { user: Some("a\x1b[2J".to_owned()), ..Client::default() };
        let nodes = [("n1", Coverage::Full), ("n2", Coverage::Unknown), ("n3", Coverage::Unknown)];
        let nodes = nodes.map(|(name, coverage)| NodeCoverage {
            name: name.to_owned(),
            coverage,
            error: None,
        });
        let list = ClientList { clients: vec![client; 2], nodes: nodes.to_vec() };
        let ClientTable { rows, notes } = ClientTable::new(&list, 1).without_totals();
        assert_eq!(rows[1], ["a [2J", "", "0", "?", "?", "?", "?"]);
        assert_eq!((rows.len(), notes.len()), (2, 2));
        assert!(notes[0].starts_with("n2, n3:"), "{notes:?}");
    }
}
