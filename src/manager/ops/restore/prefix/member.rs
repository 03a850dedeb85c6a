//! The calls to one member: direct, or through an agent if this machine lacks the manager's credentials.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, ClientError, Replay};
use tonic::{Status, Streaming, transport::Channel};
use wire::{
    agentpb::{
        KeysRequest, KeysResponse, ReplayBatch, ReplayKeysRequest, ReplayQuery,
        agent_client::AgentClient, keys_request::Call,
    },
    etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse},
};

const CALL: &str = "request through the agent";
/// Longer than the agent's own timeout, so that the agent can report the cause.
const RELAY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(crate) enum Member {
    Direct(Client),
    Relayed(Box<Relay>),
}

#[derive(Clone)]
pub(crate) struct Relay {
    pub(super) agent: AgentClient<Channel>,
    pub(super) node: String,
}

/// The methods behave like those of [`Client`].
impl Member {
    pub(crate) async fn get(&self, key: impl Into<Bytes>) -> Result<RangeResponse, ClientError> {
        self.range_within(RangeRequest { key: key.into(), ..Default::default() }, usize::MAX).await
    }

    /// An agent applies its own limit instead of `bytes_max`.
    pub(crate) async fn range_within(
        &self,
        range: RangeRequest,
        bytes_max: usize,
    ) -> Result<RangeResponse, ClientError> {
        match self {
            Self::Direct(client) => client.range_within(range, bytes_max).await,
            Self::Relayed(relay) => relay.call(Call::Range(range), |it| it.range).await,
        }
    }

    pub(crate) async fn replay(&self, query: ReplayQuery) -> Result<Changes, ClientError> {
        Ok(match self {
            Self::Direct(client) => {
                Changes::Direct(Box::new(Box::pin(client.replay(query)).await?))
            }
            Self::Relayed(relay) => {
                Changes::Relayed(relay.clone(), Box::new(relay.replay(query).await?))
            }
        })
    }

    pub(crate) async fn txn(&self, txn: TxnRequest) -> Result<TxnResponse, ClientError> {
        match self {
            Self::Direct(client) => client.txn(txn).await,
            Self::Relayed(relay) => relay.call(Call::Txn(txn), |it| it.txn).await,
        }
    }

    pub(crate) async fn lease_ttl(&self, id: i64) -> Result<Option<i64>, ClientError> {
        match self {
            Self::Direct(client) => client.lease_ttl(id).await,
            Self::Relayed(relay) => relay.call(Call::LeaseTtl(id), |it| Some(it.number)).await,
        }
    }

    pub(crate) async fn lease_remaining(&self, id: i64) -> Result<Option<i64>, ClientError> {
        match self {
            Self::Direct(client) => client.lease_remaining(id).await,
            Self::Relayed(relay) => {
                relay.call(Call::LeaseRemaining(id), |it| Some(it.number)).await
            }
        }
    }

    pub(crate) async fn grant_lease(&self, ttl: i64) -> Result<i64, ClientError> {
        match self {
            Self::Direct(client) => client.grant_lease(ttl).await,
            Self::Relayed(relay) => relay.call(Call::GrantLease(ttl), |it| it.number).await,
        }
    }
}

/// The changes that [`Member::replay`] returns.
pub(crate) enum Changes {
    Direct(Box<Replay>),
    Relayed(Box<Relay>, Box<Streaming<ReplayBatch>>),
}

impl Changes {
    pub(crate) async fn next(&mut self) -> Result<Option<ReplayBatch>, ClientError> {
        match self {
            Self::Direct(replay) => replay.next().await,
            Self::Relayed(relay, batches) => relay.within(batches.message()).await,
        }
    }
}

impl Relay {
    async fn call<T>(
        &self,
        request: Call,
        result: fn(KeysResponse) -> Option<T>,
    ) -> Result<T, ClientError> {
        let mut agent = self.agent.clone();
        let request = KeysRequest { node: self.node.clone(), call: Some(request) };
        let response = self.within(Box::pin(agent.keys(request))).await?;
        result(response.into_inner()).ok_or_else(|| ClientError::Malformed {
            call: CALL,
            endpoint: self.node.clone(),
            field: "result",
        })
    }

    async fn replay(&self, query: ReplayQuery) -> Result<Streaming<ReplayBatch>, ClientError> {
        // Only a single value can make a batch large, and the member's `max-request-bytes` limits that.
        let mut agent = self.agent.clone().max_decoding_message_size(usize::MAX);
        let request = ReplayKeysRequest { node: self.node.clone(), query: Some(query) };
        Ok(self.within(Box::pin(agent.replay_keys(request))).await?.into_inner())
    }

    /// Waits for the agent, and turns its error into that of a direct call.
    async fn within<T>(
        &self,
        response: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, ClientError> {
        let (endpoint, call) = (self.node.clone(), CALL);
        match tokio::time::timeout(RELAY_TIMEOUT, response).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(status)) if std::error::Error::source(&status).is_some() => {
                Err(ClientError::Lost {
                    call,
                    endpoint,
                    reason: agent::connection::reason(&status),
                })
            }
            Ok(Err(status)) => {
                let (code, message) = (status.code(), status.message().to_owned());
                Err(ClientError::Refused { call, endpoint, code, message })
            }
            Err(_) => Err(ClientError::Deadline { call, endpoint, limit: RELAY_TIMEOUT }),
        }
    }
}
