//! A client for one member that has no call that changes the cluster. It also lacks `AuthStatus`,
//! whose log entry etcd 3.4 cannot apply.

use std::{io, time::Duration};

use agent::doctor::metrics::Metrics;
use base::{MemberId, Revision, limits::scan_time};
use client::{Client, ClientError, HEALTH_KEY, Member, MemberStatus};
use disk::DiskFile;
use host::Counters;
use tls::{Certificate, ClientTls};
use tokio::time::timeout;
use tonic::transport::Uri;
use verdict::KeysHash;

use super::{EndpointOptions, Endpoints};

/// The timeout of a call that does not read the database.
const PROBE_MAX: Duration = Duration::from_secs(5);
/// The longest wait for a part of a snapshot. The first may take longer: `etcd-node` reads its database beforehand.
const CHUNK_MAX: Duration = Duration::from_secs(120);
/// The connections that are made to reach a certain member through a balancer.
const BALANCED_MAX: usize = 6;

pub(crate) struct MemberReader {
    pub(crate) url: String,
    pub(super) client: Client,
    page_tls: Option<ClientTls>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("{}", super::describe(.0))]
    Client(#[from] ClientError),
    #[error("{0}")]
    Stream(String),
    #[error("cannot write the snapshot: {0}")]
    Disk(#[from] io::Error),
}

impl MemberReader {
    pub(super) fn new(endpoints: &Endpoints, url: &str) -> Result<Self, ClientError> {
        let logins = endpoints.client(&endpoints.urls())?.with_request_timeout(PROBE_MAX);
        let client =
            endpoints.client(&[url])?.with_request_timeout(PROBE_MAX).with_logins_at(logins);
        Ok(Self { url: url.to_owned(), client, page_tls: endpoints.page_tls.clone() })
    }

    pub(crate) async fn status(&self) -> Result<MemberStatus, ClientError> {
        Box::pin(self.client.status()).await
    }

    pub(super) async fn members(&self) -> Result<Vec<Member>, ClientError> {
        Box::pin(self.client.member_list(false)).await
    }

    /// Makes a linearizable read. Afterwards, the member has applied all earlier writes.
    pub(crate) async fn catch_up(&self) -> Result<(), ClientError> {
        match Box::pin(self.client.health()).await?.refusal {
            Some(error @ ClientError::WrongUser { .. }) => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) async fn snapshot(&self, file: &dyn DiskFile) -> Result<u64, SnapshotError> {
        self.catch_up().await?;
        Box::pin(receive_snapshot(&self.client, file, |_, _| ())).await
    }

    /// `None` after a compaction, for example.
    pub(crate) async fn hash(&self, revision: i64) -> Option<KeysHash> {
        Box::pin(self.client.hash_at(revision)).await.ok()
    }

    pub(crate) async fn count_keys(&self, revision: i64) -> Option<u64> {
        let client = Box::pin(for_scan(&self.client)).await;
        Box::pin(client.count_keys(Revision::from(revision))).await.ok()
    }

    /// All values are absent if the client port serves no metrics.
    pub(crate) async fn counters(&self) -> Counters {
        Counters::parse(&self.page("/metrics").await.unwrap_or_default().1)
    }

    /// The metrics at `url`, if they are those of this member.
    pub(crate) async fn metrics(&self, url: &str, member: MemberId) -> Option<Metrics> {
        let is_own = url == self.url;
        let scrape = async {
            for _ in 0..if is_own { BALANCED_MAX } else { 1 } {
                let (_, page) = client::page(url, "/metrics", self.page_tls.as_ref()).await.ok()?;
                let found = Metrics::parse(&page)?;
                if found.member.as_ref().map_or(is_own, |it| it.parse() == Ok(member)) {
                    return Some(found);
                }
            }
            None
        };
        timeout(PROBE_MAX, scrape).await.ok()?
    }

    /// Makes an idle member sync its WAL. etcd passes `alarm list` through its log, as for
    /// `etcdctl endpoint health`. A reply can overtake the sync of its own entry, but not an earlier one.
    pub(crate) async fn cause_syncs(&self) -> Result<(), ClientError> {
        Box::pin(self.client.alarms()).await?;
        Box::pin(self.client.alarms()).await.map(drop)
    }

    pub(crate) async fn serves_v2(&self) -> bool {
        matches!(self.page("/v2/stats/self").await, Some((200 | 401, _)))
    }

    async fn page(&self, path: &str) -> Option<(u16, String)> {
        timeout(PROBE_MAX, client::page(&self.url, path, self.page_tls.as_ref())).await.ok()?.ok()
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.url.starts_with("https://")
    }

    /// The certificate of the client port.
    pub(crate) async fn certificate(&self) -> Option<Certificate> {
        let tls = self.page_tls.as_ref().filter(|_| self.has_tls())?;
        certificate_at(&self.url, tls).await
    }

    /// Whether a client without a certificate or a password can read. `None` if that is unclear.
    pub(crate) async fn admits_anonymous(&self, options: &EndpointOptions) -> Option<bool> {
        let urls = vec![self.url.clone()];
        let anonymous =
            EndpointOptions { urls, cert: None, key: None, login: None, ..options.clone() };
        let client = anonymous.endpoints().ok()?.clients.pop()?.with_request_timeout(PROBE_MAX);
        match Box::pin(client.get(HEALTH_KEY)).await {
            Ok(_) => Some(true),
            Err(ClientError::NoUser) => Some(false),
            // The member closes the connection, but still answers a client with a certificate.
            Err(ClientError::Lost { .. } | ClientError::Unreachable { .. })
                if options.cert.is_some() =>
            {
                self.status().await.ok().map(|_| false)
            }
            Err(_) => None,
        }
    }
}

pub(crate) async fn certificate_at(url: &str, tls: &ClientTls) -> Option<Certificate> {
    let uri: Uri = url.parse().ok()?;
    let (host, port) = (uri.host()?, uri.port_u16().unwrap_or(443));
    let connect = async {
        let stream = tls::resolver::connect(&format!("{host}:{port}")).await.ok()?;
        tls.connect(host, stream).await.ok()
    };
    let stream = timeout(PROBE_MAX, Box::pin(connect)).await.ok()??;
    Certificate::parse(stream.peer_certificates().first()?).ok()
}

/// A client for a call that reads the member's whole database.
async fn for_scan(member: &Client) -> Client {
    let bytes = member.status().await.map_or(0, |it| it.db_bytes);
    member.with_request_timeout(CHUNK_MAX + scan_time(bytes))
}

/// Writes a member's snapshot to an empty file, and returns its size. `progress` gets the bytes
/// received and their total.
pub(crate) async fn receive_snapshot(
    member: &Client,
    file: &dyn DiskFile,
    mut progress: impl FnMut(u64, u64),
) -> Result<u64, SnapshotError> {
    let member = for_scan(member).await;
    let (mut chunks, mut bytes) = (member.snapshot().await?, 0);
    loop {
        let limit = if bytes == 0 { member.options().request_timeout } else { CHUNK_MAX };
        let chunk = match timeout(limit, chunks.message()).await {
            Ok(Ok(Some(chunk))) => chunk,
            Ok(Ok(None)) => break,
            Ok(Err(status)) => return Err(SnapshotError::Stream(status.message().to_owned())),
            Err(_elapsed) => {
                return Err(SnapshotError::Stream("the transfer has stalled".to_owned()));
            }
        };
        file.write_at(&chunk.blob, bytes)?;
        bytes += chunk.blob.len() as u64;
        progress(bytes, bytes + chunk.remaining_bytes);
    }
    file.sync()?;
    Ok(bytes)
}
