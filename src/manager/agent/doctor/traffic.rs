//! Finds faults that a TCP connection alone does not show: a path that drops large packets, and a
//! member that rejects this host's peer certificate.

use std::{io, net::IpAddr, path::PathBuf, time::Duration};

use futures::future::join_all;
use spec::NodeSpec;
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots, resolver};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    task::spawn_blocking,
    time::timeout,
};

use super::{Check, Endpoint, Finding, Subject};

const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Fills a packet even with jumbo frames.
const LARGE_BYTES: usize = 10 * 1024;
/// Announces a TLS record of 16 KiB. An agent reads to the end of the stream, and does not log a
/// client that only disconnects.
const UNFINISHED_RECORD: [u8; 5] = [0x16, 3, 1, 0x40, 0];
/// Random loss also affects large requests more than small ones, but not this many in a row.
const REPETITIONS: usize = 6;
/// A small request has arrived, and a large one has not.
const ONLY_SMALL: Arrivals = (Some(true), Some(false));

/// The results of [`arrives`] for a small and a large request.
type Arrivals = (Option<bool>, Option<bool>);

pub(super) async fn check(subject: &Subject, endpoints: &[Endpoint]) -> Vec<Finding> {
    let (mut packets, mut peers) = (Vec::new(), Vec::new());
    for endpoint in
        endpoints.iter().filter(|it| it.host != subject.host && !subject.host.is_empty())
    {
        let url = format!("https://{}", endpoint.address);
        let mut nodes = subject.spec.iter().flat_map(|spec| &spec.nodes);
        if endpoint.node.is_none() {
            packets.push(large_packets(endpoint));
        } else if nodes.any(|node| node.advertise_peer_urls.contains(&url)) {
            peers.push(endpoint);
        }
    }
    let own = subject.nodes().next().cloned();
    let handshakes = async {
        // The check of the certificates reports files that are unusable.
        let peer =
            timeout(ANSWER_MAX, spawn_blocking(move || Peer::load(&own?))).await.ok()?.ok()??;
        let checks: Vec<_> = peers.iter().map(|it| peer.check(it)).collect();
        Some(join_all(checks).await)
    };
    let (packets, handshakes) = tokio::join!(join_all(packets), handshakes);
    packets.into_iter().chain(handshakes.into_iter().flatten()).flatten().collect()
}

/// Sends an HTTP request, and waits for the first byte of an answer.
async fn exchange(mut io: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    io.write_all(b"GET /version HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\r\n").await?;
    io.flush().await?;
    io.read_u8().await.map(drop)
}

/// Whether a request reaches the agent, which then closes the connection. `None` without a connection.
async fn arrives(address: &str, padding: usize) -> Option<bool> {
    let mut io = resolver::connect_within(address, ANSWER_MAX).await.ok()?;
    let closed = async {
        io.write_all(&[&UNFINISHED_RECORD[..], &vec![0; padding]].concat()).await?;
        io.shutdown().await?;
        // Without TLS, an agent sends its HTTP/2 settings before it has read anything.
        tokio::io::copy(&mut io, &mut tokio::io::sink()).await
    };
    Some(timeout(ANSWER_MAX, closed).await.is_ok())
}

async fn both_sizes(address: &str) -> Arrivals {
    tokio::join!(arrives(address, 0), arrives(address, LARGE_BYTES))
}

async fn large_packets(Endpoint { address, .. }: &Endpoint) -> Option<Finding> {
    if both_sizes(address).await != ONLY_SMALL {
        return None;
    }
    let attempts: Vec<_> = (0..REPETITIONS).map(|_| both_sizes(address)).collect();
    Some(cause_of_loss(address, &join_all(attempts).await))
}

/// Blames the MTU only if the size has decided every repetition.
fn cause_of_loss(address: &str, repetitions: &[Arrivals]) -> Finding {
    if repetitions.iter().any(|it| *it != ONLY_SMALL) {
        return Finding::warning(
            Check::Ports,
            format!("{address} reacts to only some requests, so packets may be lost at random"),
            "measure the loss between the hosts with `ping`, and check their links and load",
        );
    }
    Finding::problem(
        Check::Ports,
        format!(
            "{address} reacts to a small request, but not to one of {} KiB, so large packets are probably dropped",
            LARGE_BYTES / 1024
        ),
        "compare the MTU of both hosts and of any tunnel between them, and allow ICMP",
    )
}

/// The TLS identity with which this host's node connects to its peers.
struct Peer {
    host: String,
    tls: ClientTls,
    /// The names and addresses in the certificate.
    names: Vec<String>,
}

impl Peer {
    fn load(node: &NodeSpec) -> Option<Self> {
        let file = |flag: &str| node.flags.get(flag).filter(|it| !it.is_empty()).map(PathBuf::from);
        let certificate = file("peer-client-cert-file").or_else(|| file("peer-cert-file"))?;
        let key = file("peer-client-key-file").or_else(|| file("peer-key-file"))?;
        let names = tls::authority::inspect(&certificate).ok()?.first()?.names();
        let roots = Roots::File(file("peer-trusted-ca-file")?);
        let settings = ClientSettings::new(Some(CertificateFiles { certificate, key }), roots);
        Some(Self { host: node.host.clone(), tls: ClientTls::new(settings).ok()?, names })
    }

    /// etcd checks the source address only after the handshake, so this also makes a request.
    async fn check(&self, Endpoint { address, .. }: &Endpoint) -> Option<Finding> {
        let io = resolver::connect_within(address, ANSWER_MAX).await.ok()?;
        let (source, (name, _)) = (io.local_addr().ok()?.ip(), address.rsplit_once(':')?);
        let attempt = async { exchange(self.tls.connect(name, io).await?).await };
        let Ok(result) = timeout(ANSWER_MAX, attempt).await else {
            let text = format!("the peer port {address} did not answer within {ANSWER_MAX:?}");
            return Some(Finding::not_checked(Check::Ports, text, "read that node's log"));
        };
        let error = result.err()?;
        let text = format!("a TLS connection to the peer port {address} fails");
        // etcd also accepts a DNS name that resolves to the source.
        let has_address = spec::tls::bare(&self.host).parse::<IpAddr>().is_ok();
        if has_address && !self.names.contains(&source.to_string()) {
            return Some(Finding::problem(
                Check::Ports,
                format!(
                    "{text}; this host connects from {source}, which its peer certificate lacks"
                ),
                format!(
                    "correct the route's source address, or add it to the certificate: `etcd-manager pki issue {} --renew --san {source}`",
                    spec::tls::bare(&self.host)
                ),
            ));
        }
        let remedy =
            "read that node's log, and compare the peer certificates and CAs of both hosts";
        Some(Finding::problem(Check::Ports, format!("{text} from {source}: {error}"), remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_loss_is_not_blamed_on_the_mtu_r21() {
        let blames_mtu = |last: Arrivals| {
            cause_of_loss("h:1", &[ONLY_SMALL, last]).remedy.unwrap().contains("MTU")
        };
        assert!(blames_mtu(ONLY_SMALL));
        for last in [(Some(true), Some(true)), (Some(false), Some(false)), (Some(true), None)] {
            assert!(!blames_mtu(last), "{last:?}");
        }
    }
}
