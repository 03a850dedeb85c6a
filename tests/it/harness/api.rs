//! gRPC clients for a member, built on wire's stubs. They work with etcd-node and stock etcd.

use std::{cell::RefCell, path::Path, time::Duration};

use anyhow::{Context, Result};
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots};
use tokio::net::TcpStream;
use tonic::{
    IntoRequest,
    client::Grpc,
    transport::{Channel, Endpoint, Uri},
};
use tower::service_fn;
use wire::etcdserverpb::{
    HashKvRequest, Member, MemberListRequest, PutRequest, RangeRequest, RangeResponse,
    auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use wire::{v3electionpb::election_client::ElectionClient, v3lockpb::lock_client::LockClient};

thread_local! {
    /// The identity for `https` URLs. Like the network namespace, it belongs to a client's thread.
    static IDENTITY: RefCell<Option<ClientTls>> = const { RefCell::new(None) };
}

/// Makes this thread's stubs present the certificate in a directory from `pki issue`.
pub(crate) fn use_certificate(dir: &Path) -> Result<()> {
    let pair =
        CertificateFiles { certificate: dir.join("client.pem"), key: dir.join("client-key.pem") };
    let mut settings = ClientSettings::new(Some(pair), Roots::File(dir.join("ca.pem")));
    settings.protocols = vec!["h2".to_owned()];
    IDENTITY.set(Some(ClientTls::new(settings)?));
    Ok(())
}

fn channel(url: &str, limit: Duration) -> Result<Channel> {
    // The connector adds TLS, so tonic must see a plaintext URL.
    let endpoint = Endpoint::from_shared(url.replacen("https://", "http://", 1))
        .context("endpoint")?
        .timeout(limit)
        .connect_timeout(Duration::from_secs(1))
        .tcp_nodelay(true);
    if !url.starts_with("https://") {
        return Ok(endpoint.connect_lazy());
    }
    let tls = IDENTITY.with_borrow(Clone::clone).context("this thread has no certificate")?;
    Ok(endpoint.connect_with_connector_lazy(service_fn(move |uri: Uri| {
        let tls = tls.clone();
        async move {
            let host = uri.host().unwrap_or_default();
            let io = TcpStream::connect((host, uri.port_u16().unwrap_or_default())).await?;
            io.set_nodelay(true)?;
            tls.connect(host, io).await.map(TokioIo::new)
        }
    })))
}

/// The stubs of one member.
#[derive(Debug, Clone)]
pub(crate) struct Api {
    pub(crate) kv: KvClient<Channel>,
    pub(crate) cluster: ClusterClient<Channel>,
    pub(crate) auth: AuthClient<Channel>,
    pub(crate) maintenance: MaintenanceClient<Channel>,
    pub(crate) watch: WatchClient<Channel>,
    pub(crate) lease: LeaseClient<Channel>,
    pub(crate) lock: LockClient<Channel>,
    pub(crate) election: ElectionClient<Channel>,
    encoded: Grpc<Channel>,
}

impl Api {
    /// Creates stubs that connect on first use and reconnect after a failure. Calls time out after
    /// 10 s.
    ///
    /// # Errors
    /// If the URL is invalid.
    pub(crate) fn lazy(url: &str) -> Result<Self> {
        Self::with_timeout(url, Duration::from_secs(10))
    }

    /// Like [`Api::lazy`], with a custom timeout.
    ///
    /// # Errors
    /// If the URL is invalid.
    pub(crate) fn with_timeout(url: &str, limit: Duration) -> Result<Self> {
        let channel = channel(url, limit)?;
        Ok(Self {
            kv: KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            cluster: ClusterClient::new(channel.clone()),
            auth: AuthClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel.clone()),
            lease: LeaseClient::new(channel.clone()),
            lock: LockClient::new(channel.clone()),
            election: ElectionClient::new(channel.clone()),
            encoded: Grpc::new(channel.clone()).max_decoding_message_size(usize::MAX),
            watch: WatchClient::new(channel).max_decoding_message_size(usize::MAX),
        })
    }

    /// Sends one encoded message to the method at `path`, and returns the first response, if any.
    pub(crate) async fn call_encoded(
        &mut self,
        path: &str,
        request: impl IntoRequest<Bytes>,
    ) -> Result<Bytes, tonic::Status> {
        self.encoded.ready().await.map_err(|error| tonic::Status::from_error(error.into()))?;
        let path = path.try_into().map_err(|_invalid| tonic::Status::internal(path))?;
        let responses =
            self.encoded.server_streaming(request.into_request(), path, wire::Encoded).await?;
        Ok(responses.into_inner().message().await?.unwrap_or_default())
    }

    /// Writes a key and returns the revision.
    ///
    /// # Errors
    /// The gRPC status. The write may still have been applied.
    pub(crate) async fn put(&mut self, key: &str, value: &str) -> Result<i64, tonic::Status> {
        let request = PutRequest {
            key: key.as_bytes().to_vec().into(),
            value: value.as_bytes().to_vec().into(),
            ..Default::default()
        };
        let response = self.kv.put(request).await?.into_inner();
        Ok(response.header.map_or(0, |header| header.revision))
    }

    /// Reads a key linearizably.
    pub(crate) async fn get(&mut self, key: &str) -> Result<RangeResponse, tonic::Status> {
        let request = RangeRequest { key: key.as_bytes().to_vec().into(), ..Default::default() };
        Ok(self.kv.range(request).await?.into_inner())
    }

    /// The hash and the compaction revision at `revision` (0 for the current one).
    pub(crate) async fn hash_kv(&mut self, revision: i64) -> Result<(u32, i64), tonic::Status> {
        let answer = self.maintenance.hash_kv(HashKvRequest { revision }).await?.into_inner();
        Ok((answer.hash, answer.compact_revision))
    }

    /// Lists the members linearizably.
    pub(crate) async fn members(&mut self) -> Result<Vec<Member>, tonic::Status> {
        let request = MemberListRequest { linearizable: true };
        Ok(self.cluster.member_list(request).await?.into_inner().members)
    }
}
