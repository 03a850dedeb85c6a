//! Relays the etcd calls of `restore --prefix`, `history` and `migrate-v2` to a member, as the manager's user.
//! An operator's workstation therefore needs no credentials for etcd.

use client::{Advice, Client, ClientError, ClientOptions};
use futures::stream::{self, BoxStream};
use parking_lot::Mutex;
use tokio::time::{Duration, Instant};
use tonic::{Code, Status};
use wire::agentpb::{
    KeysRequest, KeysResponse, ReplayBatch, ReplayKeysRequest, keys_request::Call,
};

use crate::{
    cluster::AgentContext,
    progress::{NO_SPEC, precondition},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A client is replaced after this time, so that it follows changes of the spec.
const REUSE_MAX: Duration = Duration::from_secs(5);
const RANGE_BYTES_MAX: usize = 32 << 20;

pub(super) type ReplayStream = BoxStream<'static, Result<ReplayBatch, Status>>;

/// Holds the latest node's client, because a command makes many calls in a row.
#[derive(Debug, Default)]
pub(crate) struct KeyRelay(Mutex<Option<(String, Instant, Client)>>);

impl KeyRelay {
    pub(super) async fn answer(
        &self,
        cluster: &AgentContext,
        request: KeysRequest,
    ) -> Result<KeysResponse, Status> {
        let call = request.call.ok_or_else(|| Status::unimplemented("unknown key call"))?;
        let member = self.client(cluster, request.node)?;
        Box::pin(send(&member, call)).await.map_err(status_of)
    }

    /// The member's watch is read only as fast as the caller reads, and ends when the caller disconnects.
    pub(super) async fn replay(
        &self,
        cluster: &AgentContext,
        request: ReplayKeysRequest,
    ) -> Result<ReplayStream, Status> {
        let query =
            request.query.ok_or_else(|| Status::invalid_argument("the query is missing"))?;
        let member = self.client(cluster, request.node)?;
        let replay = Box::pin(member.replay(query)).await.map_err(status_of)?;
        Ok(Box::pin(stream::try_unfold(replay, |mut replay| async move {
            let batch = Box::pin(replay.next()).await.map_err(status_of)?;
            Ok(batch.map(|batch| (batch, replay)))
        })))
    }

    fn client(&self, cluster: &AgentContext, name: String) -> Result<Client, Status> {
        if let Some((node, created, client)) = &*self.0.lock()
            && *node == name
            && created.elapsed() < REUSE_MAX
        {
            return Ok(client.clone());
        }
        let (state, spec) = (cluster.control.state(), cluster.spec().map_err(precondition)?);
        let (spec, lineage) = spec.zip(state.lineage()).ok_or_else(|| precondition(NO_SPEC))?;
        let node =
            spec.node(&name).ok_or_else(|| precondition(format!("unknown node {name:?}")))?;
        let launch = spec::launch(&spec, node, lineage, &cluster.host.settings.manager);
        let options =
            ClientOptions { request_timeout: REQUEST_TIMEOUT, ..ClientOptions::default() };
        let client = host::client_of(&cluster.host, &[launch], options).map_err(precondition)?;
        *self.0.lock() = Some((name, Instant::now(), client.clone()));
        Ok(client)
    }
}

async fn send(member: &Client, call: Call) -> Result<KeysResponse, ClientError> {
    let mut response = KeysResponse::default();
    match call {
        Call::Range(range) => {
            response.range = Some(member.range_within(range, RANGE_BYTES_MAX).await?);
        }
        Call::Txn(txn) => response.txn = Some(member.txn(txn).await?),
        Call::LeaseTtl(id) => response.number = member.lease_ttl(id).await?,
        Call::LeaseRemaining(id) => response.number = member.lease_remaining(id).await?,
        Call::GrantLease(ttl) => response.number = Some(member.grant_lease(ttl).await?),
    }
    Ok(response)
}

/// Keeps etcd's own errors, and otherwise whether the call may have taken effect.
fn status_of(error: ClientError) -> Status {
    if let ClientError::Refused { code, message, .. } = error {
        return Status::new(code, message);
    }
    let code = match error.advice() {
        Advice::Retry => Code::Unavailable,
        Advice::Observe => Code::DeadlineExceeded,
        Advice::Correct => Code::FailedPrecondition,
    };
    Status::new(code, error.to_string())
}
