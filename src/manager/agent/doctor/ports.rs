//! Tries a TCP connection to each port that the spec advertises, and to no other address.

use std::{io, time::Duration};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use spec::{ClusterSpec, host_and_port};
use tokio::time::Instant;

use crate::status::client_ports::is_loopback;

const CONNECT_MAX: Duration = Duration::from_secs(3);
const ROUND_TRIP_SAMPLES: usize = 3;
/// A round trip that is too short to be worth another sample.
const NEARBY: Duration = Duration::from_millis(5);

/// A port of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Endpoint {
    /// The host in the spec that serves the port.
    pub host: String,
    /// The node that serves the port; absent for the agent's port.
    pub node: Option<String>,
    /// `agent`, `peer` or `client`.
    pub purpose: String,
    /// `HOST:PORT`.
    pub address: String,
}

/// The result of a connection attempt.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Connection {
    Open,
    Refused,
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub endpoint: Endpoint,
    pub connection: Connection,
    /// Measured for peer ports only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_ms: Option<u64>,
}

/// The ports that the host `own` must reach. A single machine (`own` is empty) has no agent port.
pub(super) fn endpoints(spec: &ClusterSpec, own: &str) -> Vec<Endpoint> {
    let mut all = Vec::new();
    for node in &spec.nodes {
        let endpoint = |name: Option<&String>, purpose: &str, address: String| Endpoint {
            host: node.host.clone(),
            node: name.cloned(),
            purpose: purpose.to_owned(),
            address,
        };
        if !own.is_empty() {
            all.push(endpoint(None, "agent", format!("{}:{}", node.host, spec.agent.port)));
        }
        let urls = [("peer", &node.advertise_peer_urls), ("client", &node.advertise_client_urls)];
        for (purpose, urls) in urls {
            let urls = urls.iter().filter(|url| url.starts_with("http"));
            for (host, port) in urls.filter_map(|url| host_and_port(url)) {
                // On this host, another host's loopback address would name a different service.
                if own.is_empty() || node.host == own || node.host == host || !is_loopback(host) {
                    all.push(endpoint(Some(&node.name), purpose, format!("{host}:{port}")));
                }
            }
        }
    }
    all.sort();
    all.dedup();
    all
}

pub(super) async fn probe(endpoints: Vec<Endpoint>) -> Vec<Probe> {
    let probes = endpoints.into_iter().map(|endpoint| async move {
        let started = Instant::now();
        let attempt = tokio::time::timeout(CONNECT_MAX, tls::resolver::connect(&endpoint.address));
        let connection = match attempt.await {
            Ok(Ok(_)) => Connection::Open,
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Connection::Refused
            }
            Ok(Err(error)) => Connection::Failed(error.to_string()),
            Err(_elapsed) => Connection::Failed(format!("no answer within {CONNECT_MAX:?}")),
        };
        let mut round_trip_ms = None;
        if endpoint.purpose == "peer" && !matches!(connection, Connection::Failed(_)) {
            let sampling = round_trip(&endpoint.address, started.elapsed());
            let shortest = tokio::time::timeout(CONNECT_MAX, sampling).await;
            round_trip_ms = shortest.ok().flatten().map(base::millis);
        }
        Probe { endpoint, connection, round_trip_ms }
    });
    join_all(probes).await
}

/// The shortest time until a connection is accepted or refused. The kernel answers, so the load of
/// the server does not count. `first` may include a name lookup.
async fn round_trip(address: &str, first: Duration) -> Option<Duration> {
    if first <= NEARBY {
        return Some(first);
    }
    let addresses = tls::resolver::resolve(address).await.ok()?;
    let mut shortest = first;
    for _ in 0..ROUND_TRIP_SAMPLES {
        let started = Instant::now();
        let error = tokio::net::TcpStream::connect(addresses.as_slice()).await.err();
        if error.is_none_or(|it| it.kind() == io::ErrorKind::ConnectionRefused) {
            shortest = shortest.min(started.elapsed());
        }
    }
    Some(shortest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_advertised_addresses_are_probed_and_loopback_only_on_its_own_host() {
        let text = "[cluster]\nname = 'c'\n[[node]]\nname = 'a'\nhost = '10.0.34.1'\n\
            listen-client-urls = ['http://127.0.0.1:9']\nadvertise-client-urls = ['http://127.0.0.1:9']\n";
        let spec = spec::parse("/cluster.toml".as_ref(), text).unwrap().spec;
        let from = |own| endpoints(&spec, own).into_iter().map(|it| it.address).collect::<Vec<_>>();
        assert_eq!(from("10.0.34.1"), ["10.0.34.1:2378", "127.0.0.1:9", "10.0.34.1:2380"]);
        assert_eq!(from("10.0.34.2"), ["10.0.34.1:2378", "10.0.34.1:2380"]);
    }
}
