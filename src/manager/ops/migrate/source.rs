//! The connection to the source. It makes only calls that read.

use std::{io, time::Duration};

use base::ClusterId;
use client::{Client, ClientError, HEALTH_KEY};
use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use sha2::{Digest, Sha256};
use tls::ClientTls;
use tokio::time::timeout;
use wire::{
    etcdserverpb::{RangeRequest, ResponseHeader},
    leasepb::Lease,
    mvccpb::{Event, event::EventType},
};

use super::{
    activity::{self, Access, AccessVersion, Activity, Observation},
    error::MigrateError,
};
use crate::{
    endpoints::{
        Endpoints,
        members::{MemberClient, Members, check_cluster},
    },
    session::Session,
};

/// The timeout of a read that only shows whether a member serves.
const PROBE_MAX: Duration = Duration::from_secs(8);
const CONCURRENT_READS: usize = 32;
/// The only line that is read from the metrics, so they need no parser.
const AUTH_REVISION_METRIC: &str = "etcd_debugging_auth_revision ";

pub(super) struct SourceCluster {
    pub(super) members: Members<Client>,
    page_tls: Option<ClientTls>,
}

impl MemberClient for Client {
    type Error = MigrateError;
    const RETRY_MAX: Duration = Duration::from_secs(60);

    fn endpoint(&self) -> String {
        url(self)
    }

    async fn header(&self) -> Result<ResponseHeader, ClientError> {
        let response = self.with_request_timeout(PROBE_MAX).get(HEALTH_KEY).await?;
        let missing =
            || ClientError::Malformed { call: "range", endpoint: url(self), field: "header" };
        response.header.ok_or_else(missing)
    }

    fn is_transient(error: &MigrateError) -> bool {
        error.is_transient()
    }
}

impl SourceCluster {
    /// Contacts every URL once. Those that answer must belong to one cluster, and to `expected` if given.
    pub(super) async fn connect(
        endpoints: Endpoints,
        mut expected: Option<ClusterId>,
        session: &mut Session,
    ) -> Result<Self, MigrateError> {
        let Endpoints { clients, page_tls, .. } = endpoints;
        let headers = join_all(clients.iter().map(MemberClient::header)).await;
        let (mut members, mut failed, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        for (member, header) in clients.into_iter().zip(headers) {
            match header {
                Ok(header) => {
                    let cluster =
                        *expected.get_or_insert_with(|| ClusterId::new(header.cluster_id));
                    check_cluster(&member, &header, cluster)?;
                    members.push(member);
                }
                Err(error) => {
                    failed.push(member);
                    errors.push(MigrateError::Client(error));
                }
            }
        }
        let Some(cluster) = expected.filter(|_| !members.is_empty()) else {
            errors.sort_by_key(|error| !error.is_transient());
            return Err(errors.pop().unwrap_or(MigrateError::Client(ClientError::NoEndpoints)));
        };
        for error in errors {
            session.aside(&format!("warning: {error}"));
        }
        members.extend(failed);
        Ok(Self { members: Members::new(cluster, members), page_tls })
    }

    pub(super) const fn cluster(&self) -> ClusterId {
        self.members.cluster
    }

    /// The current revision, and the member that reported it.
    pub(super) async fn current(&mut self) -> Result<(i64, Client), MigrateError> {
        let cluster = self.members.cluster;
        self.members
            .read(async |member| Ok((revision(member, cluster).await?, member.clone())))
            .await
    }

    /// Reads an HTTP page from the member in use.
    pub(super) async fn page(&self, path: &str) -> io::Result<(u16, String)> {
        client::page(&url(&self.members.all()[0]), path, self.page_tls.as_ref()).await
    }

    /// All leases with their granted TTLs, ordered by ID.
    pub(super) async fn leases(&mut self) -> Result<Vec<Lease>, MigrateError> {
        let cluster = self.members.cluster;
        let found = self.members.read(async |member| {
            // A member lists leases from its own state, which this read brings up to date.
            revision(member, cluster).await?;
            let lookups = stream::iter(member.leases().await?).map(|id| async move {
                let ttl = member.lease_ttl(id).await?;
                Ok::<_, ClientError>(ttl.map(|ttl| Lease { id, ttl, remaining_ttl: 0 }))
            });
            let found: Vec<Option<Lease>> =
                lookups.buffer_unordered(CONCURRENT_READS).try_collect().await?;
            Ok(found)
        });
        let mut leases: Vec<Lease> = found.await?.into_iter().flatten().collect();
        leases.sort_by_key(|lease| lease.id);
        Ok(leases)
    }

    pub(super) async fn access(&mut self) -> Result<Access, MigrateError> {
        let (cluster, tls) = (self.members.cluster, self.page_tls.clone());
        self.members.read(async |member| access(member, cluster, tls.as_ref()).await).await
    }

    pub(super) async fn observe(&mut self) -> Result<Observation, MigrateError> {
        let (cluster, tls) = (self.members.cluster, self.page_tls.clone());
        let observed = self.members.read(async |member| {
            let access = access(member, cluster, tls.as_ref()).await?;
            loop {
                // A lease that ends between these reads would look like a deletion by a client.
                let first = member.leases().await?.len();
                let revision = revision(member, cluster).await?;
                let leases = member.leases().await?;
                if leases.len() >= first {
                    return Ok(Observation {
                        revision,
                        leases: leases.into_iter().collect(),
                        access,
                    });
                }
            }
        });
        observed.await
    }

    /// Observes the source again, and classifies the changes since `before`.
    pub(super) async fn since(
        &mut self,
        before: &Observation,
    ) -> Result<(Observation, Activity), MigrateError> {
        let after = self.observe().await?;
        let has_writes = after.revision > before.revision
            && Box::pin(only_expiries(&self.members.all()[0], before, &after)).await != Some(true);
        let activity = activity::between(before, &after, has_writes);
        Ok((after, activity))
    }
}

pub(super) fn url(member: &Client) -> String {
    member.endpoints().collect()
}

/// The cluster's current revision. Afterwards, this member has applied all earlier changes.
pub(super) async fn revision(member: &Client, cluster: ClusterId) -> Result<i64, MigrateError> {
    let header = member.header().await?;
    check_cluster(member, &header, cluster)?;
    Ok(header.revision)
}

/// etcd 3.5 and later report the auth revision in their API, and most releases of 3.4 in their metrics.
async fn access(
    member: &Client,
    cluster: ClusterId,
    tls: Option<&ClientTls>,
) -> Result<Access, MigrateError> {
    revision(member, cluster).await?;
    let oldest = client::cluster_release(&url(member), tls).await;
    let (is_enabled, revision) = if let Some(state) = member.auth_state(oldest).await? {
        (state.enabled, state.revision)
    } else {
        let metrics = client::page(&url(member), "/metrics", tls).await.ok();
        (member.is_auth_enabled().await?, metrics.and_then(|(_, page)| auth_revision(&page)))
    };
    let version = match revision {
        Some(revision) => AccessVersion::Revision(revision),
        None => listing(member).await?,
    };
    Ok(Access { is_enabled, version })
}

/// Some releases report 0 until the first change after a restart.
fn auth_revision(metrics: &str) -> Option<u64> {
    let value = metrics.lines().find_map(|line| line.strip_prefix(AUTH_REVISION_METRIC))?;
    let value: f64 = value.trim().parse().ok()?;
    format!("{value:.0}").parse().ok().filter(|revision| *revision > 0)
}

async fn listing(member: &Client) -> Result<AccessVersion, ClientError> {
    let (mut hash, users) = (Sha256::new(), member.user_names().await?);
    for user in &users {
        let roles = member.roles_of(user).await?;
        hash.update(format!("user {user:?} {roles:?}\n"));
    }
    for role in member.role_names().await? {
        let permissions = member.permissions_of(&role).await?;
        hash.update(format!("role {role:?} {permissions:?}\n"));
    }
    Ok(AccessVersion::Listing { sha256: base::hex(&hash.finalize()), has_users: !users.is_empty() })
}

pub(super) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |pair| pair.mod_revision)
}

/// Whether the revisions between the observations only delete keys of leases that have ended. `None` if they cannot be read.
async fn only_expiries(member: &Client, before: &Observation, after: &Observation) -> Option<bool> {
    let has_ended = |lease: &i64| before.leases.contains(lease) && !after.leases.contains(lease);
    let mut watch = member.watch_all_in_fragments((before.revision + 1).into()).await.ok()?;
    loop {
        let response = timeout(PROBE_MAX, watch.next()).await.ok()?;
        let response = response.ok().filter(|response| !response.canceled)?;
        let events = response.events.iter().filter(|it| revision_of(it) <= after.revision);
        if events.clone().any(|event| event.r#type() == EventType::Put) {
            return Some(false);
        }
        let lookups: Vec<_> = events.map(|event| lease_before(member, event)).collect();
        let leases: Vec<Option<i64>> =
            stream::iter(lookups).buffer_unordered(CONCURRENT_READS).collect().await;
        if !leases.into_iter().collect::<Option<Vec<i64>>>()?.iter().all(has_ended) {
            return Some(false);
        }
        if !response.fragment && response.events.last().map(revision_of) >= Some(after.revision) {
            return Some(true);
        }
    }
}

/// The lease that a key had just before it was deleted, or 0 if it had none.
async fn lease_before(member: &Client, deletion: &Event) -> Option<i64> {
    let request = RangeRequest {
        key: deletion.kv.as_ref()?.key.clone(),
        revision: revision_of(deletion) - 1,
        ..RangeRequest::default()
    };
    Some(member.range(request).await.ok()?.kvs.first()?.lease)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_positive_metric_counts_as_an_auth_revision() {
        let page =
            |value| format!("# TYPE {AUTH_REVISION_METRIC}gauge\n{AUTH_REVISION_METRIC}{value}\n");
        assert_eq!(auth_revision(&page("1.2e+06")), Some(1_200_000));
        assert_eq!(auth_revision(&page("0")), None);
        assert_eq!(auth_revision("404 page not found"), None);
    }
}
