//! The Election service. The oldest key under the election's name belongs to the leader and holds
//! its proclaimed value. See docs/internals/etcd-behaviour.md, "Locks and elections".

mod observe;

use std::sync::Arc;

use axum::Router;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use wire::{
    etcdserverpb::{RangeRequest, ResponseHeader, TxnRequest},
    v3electionpb::{
        CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse,
        ProclaimRequest, ProclaimResponse, ResignRequest, ResignResponse,
        election_server::Election,
    },
};

use super::{
    guard::{leader_lost, wants_leader},
    lock::read_at,
    loopback::{Loopback, QueueEntry, created_at, first, get, key_of, prefix, put},
    status::refuse,
};
use crate::server::Server;

const NO_LEADER_KEY: &str = r#""leader" field must be provided"#;

/// Implements elections on top of the member's KV, Lease and Watch services.
#[derive(Debug)]
pub(super) struct ElectionService {
    server: Arc<Server>,
    services: Router,
}

impl ElectionService {
    pub(super) fn new(server: Arc<Server>, services: Router) -> Self {
        Self { server, services }
    }
}

/// Updates the value of the leader's key, if that key still exists with the same creation revision.
async fn proclaim(
    loopback: &Loopback,
    leader: &LeaderKey,
    value: bytes::Bytes,
) -> Result<Option<ResponseHeader>, Status> {
    let answer = loopback
        .txn(TxnRequest {
            compare: vec![created_at(leader.key.clone(), leader.rev)],
            success: vec![put(leader.key.clone(), value, leader.lease)],
            failure: Vec::new(),
        })
        .await?;
    if answer.succeeded { Ok(answer.header) } else { Err(Status::unknown("election: not leader")) }
}

#[tonic::async_trait]
impl Election for ElectionService {
    type ObserveStream = ReceiverStream<Result<LeaderResponse, Status>>;

    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let loopback = Loopback::admit(&self.server, &self.services, &request)?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        let lease = loopback.lease(lease).await?;
        let prefix = prefix(&name);
        let key = key_of(&prefix, lease);
        let own = RangeRequest { key: key.clone(), ..Default::default() };
        let enter = TxnRequest {
            compare: vec![created_at(key.clone(), 0)],
            success: vec![put(key.clone(), value.clone(), lease)],
            failure: vec![get(own)],
        };
        let answer = loopback.txn(enter).await?;
        let rev = answer.header.map_or(0, |header| header.revision);
        let mut leader = LeaderKey { name, key, rev, lease };
        let candidate = read_at(&answer, 0);
        leader.rev = candidate.map_or(rev, |candidate| candidate.create_revision);
        let entry = QueueEntry::new(&loopback, leader.key.clone(), leader.rev);
        if candidate.is_some_and(|candidate| candidate.value != value) {
            proclaim(&loopback, &leader, value).await?;
        }
        loopback.wait_for_turn(&prefix, leader.rev).await?;
        entry.keep();
        let (header, leader) = (answer.header, Some(leader));
        Ok(Response::new(CampaignResponse { header, leader }))
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let loopback = Loopback::admit(&self.server, &self.services, &request)?;
        let ProclaimRequest { leader, value } = request.into_inner();
        let mut leader = leader.ok_or_else(|| Status::unknown(NO_LEADER_KEY))?;
        leader.lease = loopback.lease(leader.lease).await?;
        let header = proclaim(&loopback, &leader, value).await?;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let loopback = Loopback::admit(&self.server, &self.services, &request)?;
        let answer = loopback.range(first(&prefix(&request.into_inner().name))).await?;
        match answer.kvs.into_iter().next() {
            Some(kv) => Ok(Response::new(LeaderResponse { header: answer.header, kv: Some(kv) })),
            None => Err(Status::unknown("election: no leader")),
        }
    }

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let loopback = Loopback::admit(&self.server, &self.services, &request)?;
        let wants_leader = wants_leader(&request);
        let (observer, replies) = mpsc::channel(1);
        let (server, prefix) = (Arc::clone(&self.server), prefix(&request.into_inner().name));
        tokio::spawn(async move {
            let end = tokio::select! {
                end = observe::run(&loopback, &prefix, &observer) => end,
                () = leader_lost(&server, wants_leader) => refuse(&state::ApiError::NoLeader),
                () = observer.closed() => return,
            };
            // The client may have disconnected.
            drop(observer.send(Err(end)).await);
        });
        Ok(Response::new(ReceiverStream::new(replies)))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let loopback = Loopback::admit(&self.server, &self.services, &request)?;
        let leader = request.into_inner().leader;
        let leader = leader.ok_or_else(|| Status::unknown(NO_LEADER_KEY))?;
        // Succeeds either way: afterwards this candidate is not the leader.
        let answer = loopback.withdraw(leader.key, leader.rev).await?;
        Ok(Response::new(ResignResponse { header: answer.header }))
    }
}
