//! Looks for agents and nodes of a cluster that is presumed lost (R1). They are recognised by their
//! certificates, because new hosts may have the same addresses.

use std::{collections::BTreeSet, io::ErrorKind, time::Duration};

use futures::future::join_all;
use spec::ClusterSpec;
use tls::{Certificate, CertificateFiles, ClientSettings, ClientTls, Roots};

use crate::{
    connect::{context::host_of, options::TlsOptions, tunnel},
    outcome::{Failure, REFUSED},
};

/// Leaves time for one lost packet.
const CONNECT_MAX: Duration = Duration::from_millis(2500);
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// The agent, client and peer ports of the spec, as `HOST:PORT`.
pub(crate) fn addresses(spec: &ClusterSpec) -> BTreeSet<String> {
    let mut addresses = BTreeSet::new();
    for node in &spec.nodes {
        addresses.insert(format!("{}:{}", node.host, spec.agent.port));
        let urls = node.advertise_client_urls.iter().chain(&node.advertise_peer_urls);
        let ports = urls.filter_map(|url| spec::host_and_port(url));
        addresses.extend(ports.map(|(host, port)| format!("{host}:{port}")));
    }
    addresses
}

/// Fails if a server has a certificate from one of the `authorities`, unless it comes from one of
/// the `new_issuers`. Success does not prove that the cluster is lost.
pub(crate) async fn check(
    cluster: &str,
    addresses: &BTreeSet<String>,
    authorities: &[Certificate],
    new_issuers: &[String],
    credentials: TlsOptions,
) -> Result<(), Failure> {
    // With TLS 1.2, which older releases of etcd use, the handshake needs a client certificate.
    let pair = credentials.cert.zip(credentials.key).filter(|(_, key)| key.exists());
    let pair = pair.map(|(certificate, key)| CertificateFiles { certificate, key });
    // No request is sent, and a server with an expired certificate counts too.
    let tls = ClientTls::new(ClientSettings::new(pair, Roots::Anyone));
    let tls = tls.map_err(|error| Failure::failed(error.to_string()))?;
    let chains = join_all(addresses.iter().map(|address| chain_at(&tls, address))).await;
    let is_old = |chain: &Vec<Certificate>| {
        chain.iter().any(|it| authorities.iter().any(|ca| ca.subject == it.issuer))
            && !chain.iter().any(|it| new_issuers.contains(&base::hex(&it.serial)))
    };
    let found = addresses.iter().zip(chains).filter(|(_, it)| it.as_ref().is_some_and(is_old));
    refuse(cluster, &Vec::from_iter(found.map(|(address, _)| address.as_str())))
}

/// The peer ports of the spec's nodes on the hosts that `selects` accepts.
pub(crate) fn peers(spec: &ClusterSpec, selects: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let nodes = spec.nodes.iter().filter(|node| selects(&node.host));
    let ports =
        nodes.flat_map(|node| &node.advertise_peer_urls).filter_map(|it| spec::host_and_port(it));
    ports.map(|(host, port)| format!("{host}:{port}")).collect()
}

/// Fails if one of these peer ports is open. This finds members that have no certificate from the
/// CA. A client port would prove less, because it may be a load balancer's.
pub(crate) async fn check_closed(cluster: &str, peers: &BTreeSet<String>) -> Result<(), Failure> {
    let tls = ClientTls::new(ClientSettings::new(None, Roots::Anyone));
    let tls = &tls.map_err(|error| Failure::failed(error.to_string()))?;
    let attempts = peers.iter().map(|address| async move {
        let is_open = match tunnel::open(tls, address) {
            Some(opening) => {
                !opening.await.is_err_and(|it| it.kind() == ErrorKind::HostUnreachable)
            }
            None => tls::resolver::connect_within(address, CONNECT_MAX).await.is_ok(),
        };
        is_open.then_some(address.as_str())
    });
    refuse(cluster, &Vec::from_iter(join_all(attempts).await.into_iter().flatten()))
}

fn refuse(cluster: &str, found: &[&str]) -> Result<(), Failure> {
    if found.is_empty() {
        return Ok(());
    }
    let text = format!(
        "cluster {cluster} is not lost: it still answers on {}. A rebuild would create a second cluster that accepts writes. If only the workstation was lost, run `init --from` without hosts. Otherwise repair the cluster (docs/handbook/disasters.md), or power its hosts off permanently and run the same command again\nTo make a copy of it instead, follow docs/backups/staging.md",
        found.join(", ")
    );
    Err(Failure::new(REFUSED, text))
}

async fn chain_at(tls: &ClientTls, address: &str) -> Option<Vec<Certificate>> {
    let io = if let Some(opening) = tunnel::open(tls, address) {
        opening.await.ok()?
    } else {
        let stream = tls::resolver::connect_within(address, CONNECT_MAX).await.ok()?;
        let handshake = tls.connect(host_of(address), stream);
        tokio::time::timeout(HANDSHAKE_MAX, handshake).await.ok()?.ok()?
    };
    Some(io.peer_certificates().iter().filter_map(|der| Certificate::parse(der).ok()).collect())
}
