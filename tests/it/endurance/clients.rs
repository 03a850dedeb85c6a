//! etcd clients over mutual TLS: connections, the set-up of authentication, and leadership transfers.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use hyper_util::rt::TokioIo;
use tls::{CertificateFiles, ClientTls};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;
use wire::{
    authpb::{Permission, permission},
    etcdserverpb::{
        AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
        AuthUserGrantRoleRequest, MoveLeaderRequest, StatusRequest, auth_client::AuthClient,
        maintenance_client::MaintenanceClient,
    },
};

use crate::harness::{
    hosts::{Hosts, OPERATOR, joined},
    netns,
};

/// The workload's user, its role, and the common name of its certificate.
pub(super) const USER: &str = "app";
pub(super) const PASSWORD: &str = "endurance";
/// The user may access the keys from this one up to, but excluding, `KEYS_END`.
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
    let connector = Connector::new(&hosts.certificates_of(numbers[0]))?;
    joined(hosts.network.on(OPERATOR, move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            work(numbers.iter().map(|host| connector.channel(*host)).collect()).await
        })
    }))
}

/// Creates the users `root` and [`USER`], and enables authentication. Can be repeated after a failure.
///
/// # Errors
/// If a call fails.
pub(super) async fn enable_auth(nodes: Vec<Channel>) -> Result<()> {
    let mut auth = AuthClient::new(nodes[0].clone());
    let unless_exists = |result: Result<(), tonic::Status>| match result {
        Err(status) if status.message().contains("already exists") => Ok(()),
        other => other,
    };
    for name in ["root", USER] {
        let (name, password) = (name.to_owned(), PASSWORD.to_owned());
        let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
        unless_exists(auth.user_add(user).await.map(drop))?;
        unless_exists(auth.role_add(AuthRoleAddRequest { name: name.clone() }).await.map(drop))?;
        auth.user_grant_role(AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    }
    let perm = Some(Permission {
        perm_type: permission::Type::Readwrite.into(),
        key: KEYS_START.into(),
        range_end: KEYS_END.into(),
    });
    let grant = AuthRoleGrantPermissionRequest { name: USER.to_owned(), perm };
    auth.role_grant_permission(grant).await?;
    auth.auth_enable(AuthEnableRequest {}).await?;
    Ok(())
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
