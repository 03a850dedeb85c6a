//! A client for one member that has no call that changes the cluster. It also lacks `AuthStatus`,
//! whose log entry etcd 3.4 cannot apply.

use std::{io, path::PathBuf, time::Duration};

use agent::{
    doctor::metrics::Metrics,
    member_snapshot::{Outvoted, Reception, SnapshotError, describe},
};
use backup::{Content, Manifest, SnapshotFacts};
use base::{MemberId, v2::V2Keys};
use client::{Client, ClientError, Confirmation, HEALTH_KEY, HashPoll, Member, MemberStatus};
use host::Counters;
use tls::{Certificate, ClientTls};
use tokio::time::timeout;
use tonic::transport::Uri;

use super::{EndpointOptions, Endpoints, v2_listing};
use crate::environment::Environment;

/// The timeout of a call that does not read the database.
const PROBE_MAX: Duration = Duration::from_secs(5);
/// The longest wait between two parts of a snapshot, which may cross a worse link than the agents'.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(120);
/// The connections that are made to reach a certain member through a balancer.
const BALANCED_MAX: usize = 6;

pub(crate) struct MemberReader {
    pub(crate) url: String,
    pub(super) client: Client,
    page_tls: Option<ClientTls>,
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
        Box::pin(self.client.catch_up()).await
    }

    pub(crate) async fn snapshot(
        &self,
        file: PathBuf,
        Environment { disk, meter, .. }: &Environment,
    ) -> Result<u64, SnapshotError> {
        let reception = Reception { disk: disk.clone(), file, rate: None, stall: STALL_MAX };
        reception.run(&self.client, |bytes, total| meter.set("receiving", bytes, total)).await
    }

    /// See [`describe`].
    pub(crate) async fn describe<F: Future<Output = HashPoll>>(
        &self,
        (node, sender, at_s): (&str, MemberId, u64),
        snapshot: (SnapshotFacts, Content),
        voters: impl Fn() -> F,
    ) -> (Result<Manifest, Outvoted>, Confirmation) {
        describe((node, sender, &self.client), at_s, snapshot, voters).await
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

    /// Lists the keys of API v2, except hidden ones. `None` if the member does not serve that API.
    pub(crate) async fn v2_keys(&self) -> io::Result<Option<V2Keys>> {
        match client::page(&self.url, v2_listing::PATH, self.page_tls.as_ref()).await? {
            (200, body) => v2_listing::parse(&body)
                .map(Some)
                .ok_or_else(|| io::Error::other("the response cannot be parsed")),
            (404, _) => Ok(None),
            (401 | 403, _) => Err(io::Error::other("API v2 requires a login")),
            (status, _) => Err(io::Error::other(format!("HTTP status {status}"))),
        }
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
