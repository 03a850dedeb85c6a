//! etcd clients over mutual TLS: connections and leadership transfers.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use hyper_util::rt::TokioIo;
use tls::{CertificateFiles, ClientTls};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;
use wire::etcdserverpb::{MoveLeaderRequest, StatusRequest, maintenance_client::MaintenanceClient};

use crate::harness::{
    hosts::{Hosts, OPERATOR, joined},
    netns,
};

/// The workload's user, its role, and the common name of its certificate.
pub(super) const USER: &str = "app";
pub(super) const PASSWORD: &str = "secret";
/// The workload uses the keys from this one up to, but excluding, `KEYS_END`.
pub(super) const KEYS_START: &str = "/app/";
pub(super) const KEYS_END: &str = "/app0";
const CALL_MAX: Duration = Duration::from_secs(20);

/// Connects to nodes with one client certificate.
#[derive(Debug, Clone)]
pub(super) struct Connector(ClientTls);

impl Connector {
    /// Uses `client.pem`, its key and `ca.pem` from a directory that `etcd-manager pki` created.
    ///
    /// # Errors
    /// If the files cannot be used.
    pub(super) fn new(directory: &Path) -> Result<Self> {
        let identity = CertificateFiles {
            certificate: directory.join("client.pem"),
            key: directory.join("client-key.pem"),
        };
        Ok(Self(client::tls(&directory.join("ca.pem"), Some(identity))?))
    }

    /// A channel to a host's node. It connects at first use and after a lost connection.
    pub(super) fn channel(&self, host: u8) -> Channel {
        let tls = self.0.clone();
        let dial = service_fn(move |_| {
            let (tls, address) = (tls.clone(), netns::address(host));
            async move {
                let io = TcpStream::connect((address.as_str(), 2379)).await?;
                io.set_nodelay(true)?;
                tls.connect(&address, io).await.map(TokioIo::new)
            }
        });
        // The name is never resolved: the connector dials the host.
        Endpoint::from_static("http://node").timeout(CALL_MAX).connect_with_connector_lazy(dial)
    }
}

/// Runs `work` on the operator's machine, with a channel to each node, as the user `root`.
///
/// # Errors
/// Those of `work`.
pub(super) fn as_root<F: Future<Output = Result<()>>>(
    hosts: &Hosts,
    work: impl FnOnce(Vec<Channel>) -> F + Send + 'static,
) -> Result<()> {
    let numbers = hosts.numbers.clone();
    let connector = Connector::new(&hosts.person("root"))?;
    joined(hosts.network.on(OPERATOR, move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            work(numbers.iter().map(|host| connector.channel(*host)).collect()).await
        })
    }))
}

/// Transfers etcd's leadership to the node that follows the leader in `nodes`.
///
/// # Errors
/// If a node does not answer, or the leader changes in between.
pub(super) async fn move_leader(nodes: Vec<Channel>) -> Result<()> {
    let (mut members, mut leader) = (Vec::new(), 0);
    for node in &nodes {
        let status = MaintenanceClient::new(node.clone()).status(StatusRequest {}).await?;
        let status = status.into_inner();
        members.push(status.header.context("no header")?.member_id);
        leader = status.leader;
    }
    ensure!(leader != 0, "there is no leader");
    let at = members.iter().position(|member| *member == leader).context("an unknown leader")?;
    let request = MoveLeaderRequest { target_id: members[(at + 1) % members.len()] };
    MaintenanceClient::new(nodes[at].clone()).move_leader(request).await?;
    Ok(())
}
