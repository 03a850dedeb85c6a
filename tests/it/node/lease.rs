//! Leases: responses and etcdctl output match stock etcd, and TTLs are tracked correctly by any
//! leader and across leader changes.

mod calls;
mod mass_expiry;
mod members;
mod stalled;

use anyhow::{Context, Result};
use tonic::Status;
use wire::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    PutRequest,
};

use crate::harness::api::Api;

/// Grants a lease.
pub(crate) async fn grant(api: &Api, id: i64, ttl: i64) -> Result<i64, Status> {
    let granted = api.clone().lease.lease_grant(LeaseGrantRequest { ttl, id }).await?;
    Ok(granted.into_inner().id)
}

/// Renews a lease once. Returns its TTL, or 0 if it does not exist.
pub(crate) async fn renew(api: &Api, id: i64) -> Result<i64, Status> {
    let request = tokio_stream::once(LeaseKeepAliveRequest { id });
    let mut answers = api.clone().lease.lease_keep_alive(request).await?.into_inner();
    let answer = answers.message().await?;
    Ok(answer.ok_or_else(|| Status::unknown("no answer"))?.ttl)
}

/// A lease's remaining TTL and its keys.
pub(crate) async fn time_to_live(api: &Api, id: i64) -> Result<LeaseTimeToLiveResponse, Status> {
    let request = LeaseTimeToLiveRequest { id, keys: true };
    Ok(api.clone().lease.lease_time_to_live(request).await?.into_inner())
}

/// Writes a key attached to a lease.
pub(crate) async fn put(api: &Api, key: &str, lease: i64) -> Result<()> {
    let key = key.as_bytes().to_vec().into();
    let request = PutRequest { key, lease, ..Default::default() };
    api.clone().kv.put(request).await.context("put")?;
    Ok(())
}
