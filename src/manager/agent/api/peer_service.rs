//! The gRPC service that agents call on each other. No call changes a node: agents act only on
//! committed entries.

use std::{sync::Arc, time::Duration};

use base::ErrorChain;
use control::{Contact, GroupProposal};
use futures::{StreamExt as _, stream::BoxStream};
use host::{HostFacts, ObservationTarget, PreparationReport};
use prost::Message as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};
use wire::{
    agentpb::{
        BackupChunk, BackupRequest, BeginRequest, BeginResponse, EnlistRequest, EnlistResponse,
        GiveUpRequest, GiveUpResponse, GreetRequest, GreetResponse, ImageChunk, ImageRequest,
        InterruptRequest, InterruptResponse, LookRequest, LookResponse, PostRequest, PostResponse,
        PrepareDataRequest, PrepareDataResponse, PrepareRequest, PrepareResponse, WitnessRequest,
        WitnessResponse, peers_server::Peers,
    },
    raftpb,
};

use super::policy::Rpc;
use crate::{
    backups,
    cluster::AgentContext,
    group::{AgentGroup, JoinError, peers::INVITING_CLUSTER, refusal::GroupRefusal},
    group_membership::{
        authorize::{self, Caller, Membership},
        form_group::{Purpose, handshake},
        succession,
    },
    hosts,
    progress::precondition,
    recovery::preparation,
};

/// How long `ObservationTarget` waits for this agent to apply the entries that the caller has applied.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);
/// The same limit for `Image`. It is longer because a recovery depends on the call.
const IMAGE_CATCH_UP_MAX: Duration = Duration::from_secs(10);
const BEHIND: &str = "the agent has not caught up with the control log yet";

#[derive(Debug)]
pub(crate) struct PeerService {
    pub(crate) cluster: Arc<AgentContext>,
    pub(crate) group: Arc<AgentGroup>,
}

#[tonic::async_trait]
impl Peers for PeerService {
    type ImageStream = BoxStream<'static, Result<ImageChunk, Status>>;
    type BackupStream = BoxStream<'static, Result<BackupChunk, Status>>;

    async fn greet(
        &self,
        request: Request<GreetRequest>,
    ) -> Result<Response<GreetResponse>, Status> {
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::Greet, None).await?;
        if let Some(name) = request.metadata().get_bin(INVITING_CLUSTER) {
            self.check_cluster(&String::from_utf8_lossy(&name.to_bytes().unwrap_or_default()))?;
        }
        // A caller outside the group gets neither the member list nor the spec digest.
        let is_stranger =
            caller.as_ref().and_then(|caller| caller.host().ok()).is_some_and(|host| {
                authorize::membership(&self.cluster, &self.group, host) == Membership::Stranger
            });
        Ok(Response::new(handshake(&self.cluster, &self.group, is_stranger).await))
    }

    async fn prepare(
        &self,
        request: Request<PrepareRequest>,
    ) -> Result<Response<PrepareResponse>, Status> {
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::Prepare, None).await?;
        let PrepareRequest { record, adopts } = request.into_inner();
        let proposal = proposal(&record)?;
        let purpose = if adopts { Purpose::Adopt } else { Purpose::Create };
        authorize::speaks_for_itself(caller.as_ref(), hosts(&proposal.members))?;
        let host = &self.group.file.host;
        let promised = self
            .group
            .change_local_agent(&self.cluster.control, |local| {
                purpose.promise(local, proposal, host)
            })
            .await;
        Ok(Response::new(PrepareResponse { refused: refusal_text(promised) }))
    }

    async fn begin(
        &self,
        request: Request<BeginRequest>,
    ) -> Result<Response<BeginResponse>, Status> {
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::Begin, None).await?;
        let proposal = proposal(&request.into_inner().record)?;
        authorize::speaks_for_itself(caller.as_ref(), hosts(&proposal.members))?;
        let started = self
            .group
            .change_local_agent(&self.cluster.control, |local| {
                local.begin(proposal).map_err(JoinError::Refused)
            })
            .await;
        Ok(Response::new(BeginResponse { refused: refusal_text(started) }))
    }

    async fn enlist(
        &self,
        request: Request<EnlistRequest>,
    ) -> Result<Response<EnlistResponse>, Status> {
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::Enlist, None).await?;
        let EnlistRequest { group, member, contacts } = request.into_inner();
        let contacts: Vec<Contact> = serde_json::from_str(&contacts)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        authorize::speaks_for_itself(caller.as_ref(), hosts(&contacts))?;
        let enlisted = self
            .group
            .change_local_agent(&self.cluster.control, |local| {
                local.enlist(group, member, contacts).map_err(JoinError::Refused)
            })
            .await;
        Ok(Response::new(EnlistResponse { refused: refusal_text(enlisted) }))
    }

    async fn post(&self, request: Request<PostRequest>) -> Result<Response<PostResponse>, Status> {
        let caller = Caller::of_request(&request);
        let PostRequest { group, messages } = request.into_inner();
        self.check_group(group)?;
        // A batch usually has one sender, so the result is cached.
        let mut evaluated = None;
        for message in messages {
            let message = raftpb::Message::decode(message)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            if evaluated != Some(message.from) {
                self.evaluate(caller.as_ref(), Rpc::Post, Some(message.from)).await?;
                evaluated = Some(message.from);
            }
            self.cluster.control.step(message);
        }
        Ok(Response::new(PostResponse { accepts_heartbeats: true }))
    }

    async fn heartbeats(
        &self,
        request: Request<Streaming<PostRequest>>,
    ) -> Result<Response<PostResponse>, Status> {
        let (_, caller, mut batches) = request.into_parts();
        // Each batch is authorized, because the caller may be removed meanwhile.
        while let Some(batch) = batches.message().await? {
            self.post(Request::from_parts(<_>::default(), caller.clone(), batch)).await?;
        }
        Ok(Response::new(PostResponse { accepts_heartbeats: true }))
    }

    /// Reports this host's facts, after applying everything that the caller has applied. A
    /// cancelled task therefore cannot start after the response, and a running task makes its node
    /// unknown.
    async fn look(&self, request: Request<LookRequest>) -> Result<Response<LookResponse>, Status> {
        let clock = &self.cluster.host.settings.clock;
        let received_ms = base::unix_ms(clock.wall());
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::Look, None).await?;
        let facts = self.observe(request.into_inner()).await?;
        let facts =
            serde_json::to_string(&facts).map_err(|error| Status::internal(error.to_string()))?;
        let answered_ms = base::unix_ms(clock.wall());
        Ok(Response::new(LookResponse { facts, received_ms, answered_ms }))
    }

    async fn interrupt(
        &self,
        request: Request<InterruptRequest>,
    ) -> Result<Response<InterruptResponse>, Status> {
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::Interrupt, None).await?;
        let InterruptRequest { group, goal } = request.into_inner();
        self.check_group(group)?;
        self.cluster.interrupt(goal);
        Ok(Response::new(InterruptResponse {}))
    }

    async fn give_up(
        &self,
        request: Request<GiveUpRequest>,
    ) -> Result<Response<GiveUpResponse>, Status> {
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::GiveUp, None).await?;
        let GiveUpRequest { group, reason, chosen } = request.into_inner();
        self.check_group(group)?;
        let done = succession::leave(&self.cluster, &self.group, group, reason, chosen).await;
        Ok(Response::new(GiveUpResponse { refused: refusal_text(done) }))
    }

    async fn image(
        &self,
        request: Request<ImageRequest>,
    ) -> Result<Response<Self::ImageStream>, Status> {
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::Image, None).await?;
        let request = request.into_inner();
        self.check_group(request.group)?;
        let known = self.cluster.control.applied(request.min_index);
        if tokio::time::timeout(IMAGE_CATCH_UP_MAX, known).await.is_err() {
            return Err(Status::unavailable(BEHIND));
        }
        let parts = host::image_chunks(&self.cluster.host, &request);
        let is_compressed = request.offset.is_some();
        let parts = ReceiverStream::new(parts.map_err(precondition)?);
        let chunks = parts.map(move |chunk| match chunk {
            Ok(content) => Ok(ImageChunk { content, is_compressed }),
            Err(error) => Err(Status::internal(error.to_string())),
        });
        Ok(Response::new(chunks.boxed()))
    }

    async fn backup(
        &self,
        request: Request<BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::Backup, None).await?;
        let BackupRequest { group, id, offset } = request.into_inner();
        self.check_group(group)?;
        backups::chunks(&self.cluster, &id, offset).await.map(Response::new)
    }

    async fn prepare_data(
        &self,
        request: Request<PrepareDataRequest>,
    ) -> Result<Response<PrepareDataResponse>, Status> {
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::PrepareData, None).await?;
        let report = serde_json::to_string(&self.prepare_restore(request.get_ref()).await?);
        let report = report.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(PrepareDataResponse { report }))
    }

    async fn witness(
        &self,
        request: Request<WitnessRequest>,
    ) -> Result<Response<WitnessResponse>, Status> {
        let caller = Caller::of_request(&request);
        self.evaluate(caller.as_ref(), Rpc::Witness, None).await?;
        self.check_group(request.into_inner().group)?;
        let voters = host::preview_voters(&self.cluster.host).await.map_err(precondition)?;
        let json =
            serde_json::to_string(&voters).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(WitnessResponse { json }))
    }
}

impl PeerService {
    /// Handles an authorized `PrepareData`.
    pub(crate) async fn prepare_restore(
        &self,
        request: &PrepareDataRequest,
    ) -> Result<PreparationReport, Status> {
        self.check_group(request.group)?;
        let known = self.cluster.control.applied(request.min_index);
        if tokio::time::timeout(CATCH_UP_MAX, known).await.is_err() {
            return Err(Status::unavailable(BEHIND));
        }
        preparation::answer(&self.cluster, request)
            .map_err(|error| Status::invalid_argument(error.to_string()))
    }

    /// Handles an authorized `ObservationTarget`.
    pub(crate) async fn observe(&self, request: LookRequest) -> Result<HostFacts, Status> {
        let LookRequest { group, min_index, text, source, dry_run, routine } = request;
        if self.cluster.control.membership().is_some() || group != 0 {
            self.check_group(group)?;
        }
        let caught_up = tokio::time::timeout(CATCH_UP_MAX, self.cluster.control.applied(min_index));
        if caught_up.await.is_err() {
            return Err(Status::unavailable(BEHIND));
        }
        let desired = self.cluster.spec().map_err(precondition);
        let (spec, look) = if text.is_empty() {
            let none = || Status::failed_precondition("the agent has no spec yet");
            let spec = desired?.ok_or_else(none)?;
            self.cluster.host.keep_nodes(Some(&spec)).await;
            (spec, if routine { ObservationTarget::Routine } else { ObservationTarget::Desired })
        } else {
            let loaded = spec::parse(source.as_ref(), &text)
                .map_err(|errors| Status::invalid_argument(errors.to_string()))?;
            // The spec need not list the caller: the leader's own node may be moving to this host.
            self.check_cluster(&loaded.spec.name)?;
            // Only nodes of the committed spec are supervised, never those of a draft.
            self.cluster.host.keep_nodes(desired.ok().flatten().as_deref()).await;
            (Arc::new(loaded.spec), ObservationTarget::Draft { asks_programs: !dry_run })
        };
        Ok(hosts::observe_here(&self.cluster, &spec, look).await)
    }

    async fn evaluate(
        &self,
        caller: Option<&Caller>,
        rpc: Rpc,
        member: Option<u64>,
    ) -> Result<(), Status> {
        authorize::evaluate(&self.cluster, &self.group, caller, rpc.name(), rpc.access(), member)
            .await?;
        self.cluster
            .clone_refusal()
            .map_or(Ok(()), |refusal| Err(Status::failed_precondition(refusal)))
    }

    /// Keeps an agent that has no group from answering to a cluster that `agent.toml` excludes.
    fn check_cluster(&self, name: &str) -> Result<(), Status> {
        if self.cluster.control.membership().is_some() {
            return Ok(());
        }
        let file = &self.group.file;
        file.allow.permits_cluster(name, &file.host).map_err(Status::failed_precondition)
    }

    fn check_group(&self, group: u64) -> Result<(), Status> {
        match self.cluster.control.membership() {
            Some((_, own)) if own == group => Ok(()),
            Some((_, own)) => Err(GroupRefusal::OtherGroup
                .status(Code::FailedPrecondition, |phrase| {
                    format!("{phrase} {own:x}, not in {group:x}")
                })),
            None => Err(GroupRefusal::NoGroup.status(Code::FailedPrecondition, str::to_owned)),
        }
    }
}

/// The `refused` field of a response: empty on success.
fn refusal_text(result: Result<(), impl std::error::Error + 'static>) -> String {
    result.err().map_or_default(|error| ErrorChain(&error).to_string())
}

fn hosts(contacts: &[Contact]) -> impl Iterator<Item = &str> {
    contacts.iter().map(|contact| contact.host.as_str())
}

fn proposal(record: &str) -> Result<GroupProposal, Status> {
    serde_json::from_str(record).map_err(|error| Status::invalid_argument(error.to_string()))
}
