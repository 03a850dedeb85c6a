//! The client for calls to other agents. Every call has a timeout. A failed call implies nothing
//! about that host's nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use control::{Contact, GroupProposal};
use host::{HostFacts, PreparationReport, VoterPreview};
use parking_lot::Mutex;
use tls::TlsError;
use tonic::{Request, Response, Status, Streaming, metadata::MetadataValue, transport::Channel};
use wire::agentpb::{
    BackupLocation, BeginRequest, EnlistRequest, GiveUpRequest, GreetRequest, GreetResponse,
    ImageChunk, ImageRequest, InterruptRequest, LookRequest, PostRequest, PrepareDataRequest,
    PrepareRequest, WitnessRequest, agent_client::AgentClient, peers_client::PeersClient,
};

use crate::group::{
    connection::{self, AddressError, Dialer, MESSAGE_BYTES_MAX, Target},
    heartbeats::HeartbeatStream,
    refusal::GroupRefusal,
};

/// The metadata key of a greeting that names the cluster for which the caller wants the agent.
pub(crate) const INVITING_CLUSTER: &str = "em-cluster-bin";
/// Timeout for calls that do little work.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Timeout for a host's facts, which may include etcd's member list.
pub const OBSERVATION_MAX: Duration = Duration::from_secs(6);
/// Timeout for a call that inspects data directories.
const WITNESS_MAX: Duration = Duration::from_secs(60);
/// Timeout for opening an image or backup stream. The other agent may have to catch up first.
const IMAGE_MAX: Duration = Duration::from_secs(20);
/// Timeout for a batch of Raft messages, which may include a snapshot.
const POST_MAX: Duration = Duration::from_secs(20);
/// Connect timeout for a host that was unreachable before.
const CONNECT_MAX: Duration = Duration::from_millis(500);
/// Every n-th call to an unreachable host gets the full timeout.
const SLOW_OBSERVATION_TIMEOUT: u32 = 8;

/// A call to another agent did not succeed. The text is complete without a source.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    // The call was not made.
    #[error("an embedded agent cannot reach other hosts")]
    Embedded,
    #[error("this agent is not in a control group")]
    NoGroup,
    #[error("the agents have no leader")]
    NoLeader,
    #[error("the agent's address is unknown")]
    NoAddress,
    #[error(transparent)]
    BadAddress(#[from] AddressError),
    #[error("{0}")]
    Encode(serde_json::Error),

    // No response arrived; the call can be repeated.
    #[error("{0}")]
    Connect(std::io::Error),
    #[error("no connection within {0:?}")]
    ConnectTimeout(Duration),
    #[error("no answer within {0:?}")]
    Timeout(Duration),

    #[error(
        "it runs etcd-manager {0}, but this version needs agents of 1.3 or later. Upgrade \
         etcd-manager on that host, and restart its agent"
    )]
    TooOld(String),

    // The other agent refused.
    #[error("{reason}")]
    Membership { refusal: GroupRefusal, reason: String },
    #[error("{0}")]
    Refused(String),

    /// Any other gRPC status, including a lost connection.
    #[error("{0}")]
    Failed(String),
    #[error("cannot parse the agent's response: {0}")]
    Decode(serde_json::Error),
}

impl PeerError {
    /// Whether the other agent sent this refusal.
    pub(crate) fn is(&self, expected: GroupRefusal) -> bool {
        matches!(self, Self::Membership { refusal, .. } if *refusal == expected)
    }
}

impl From<Status> for PeerError {
    fn from(status: Status) -> Self {
        let reason = connection::reason(&status);
        match GroupRefusal::of(&status) {
            Some(refusal) => Self::Membership { refusal, reason },
            None => Self::Failed(reason),
        }
    }
}

/// A replacement for the connections to other agents and to object stores.
#[tonic::async_trait]
pub trait Network: std::fmt::Debug + Send + Sync {
    /// A connection to an agent. The most frequent calls have their own methods, which are faster.
    fn channel(&self, host: &str, is_patient: bool) -> Channel;
    fn objects(&self) -> Arc<dyn bucket::Objects>;
    /// Replaces `AgentFiles`, whose calls block.
    fn files(&self, location: &BackupLocation) -> Arc<dyn backup::RemoteFiles>;
    async fn handshake(&self, host: &str) -> Result<GreetResponse, Status>;
    async fn observe(
        &self,
        host: &str,
        request: LookRequest,
    ) -> Result<(HostFacts, (u64, u64)), Status>;
    async fn witness(&self, host: &str) -> Result<Vec<VoterPreview>, Status>;
    async fn prepare_data(
        &self,
        host: &str,
        request: PrepareDataRequest,
    ) -> Result<PreparationReport, Status>;
}

/// Connections by host and address.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// `None` means plain text.
    dialer: Option<Dialer>,
    channels: Mutex<BTreeMap<(String, String), Channel>>,
    /// The number of consecutive failed `Look` calls, by address.
    unreachable: Mutex<BTreeMap<String, u32>>,
    pub(crate) network: Option<Box<dyn Network>>,
}

impl Peers {
    pub(crate) fn new(dialer: Option<Dialer>) -> Self {
        Self { dialer, ..Self::default() }
    }

    pub(crate) fn on_network(network: Box<dyn Network>) -> Self {
        Self { network: Some(network), ..Self::default() }
    }

    /// Closes connections whose certificates are no longer trusted. Never returns.
    pub(crate) async fn watch_trust(&self, pause: impl Fn(Duration) -> Duration) {
        match &self.dialer {
            Some(dialer) => dialer.open.watch(pause).await,
            None => std::future::pending().await,
        }
    }

    /// Why changed certificate files could not be loaded.
    pub(crate) fn fault(&self) -> Option<String> {
        self.dialer.as_ref()?.fault()
    }

    /// The TLS error that prevents all outgoing connections, if any.
    pub(crate) fn obstacle(&self) -> Option<TlsError> {
        self.dialer.as_ref()?.tls().err()
    }

    fn channel(&self, target: Target<'_>) -> Result<Channel, PeerError> {
        if let Some(network) = &self.network {
            return Ok(network.channel(target.host, false));
        }
        let mut channels = self.channels.lock();
        let key = (target.host.to_owned(), target.address.to_owned());
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let channel = connection::channel(target, self.dialer.as_ref())?;
        channels.insert(key, channel.clone());
        Ok(channel)
    }

    fn patient_channel(&self, target: Target<'_>) -> Result<Channel, PeerError> {
        if let Some(network) = &self.network {
            return Ok(network.channel(target.host, true));
        }
        Ok(connection::patient_channel(target, self.dialer.as_ref())?)
    }

    fn client(&self, target: Target<'_>) -> Result<PeersClient<Channel>, PeerError> {
        let client = PeersClient::new(self.channel(target)?);
        Ok(client
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// A client for forwarding an operator's request.
    pub(crate) fn agent(&self, target: Target<'_>) -> Result<AgentClient<Channel>, PeerError> {
        let client = AgentClient::new(self.channel(target)?);
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// A client on its own connection, for a request that a short link failure must not cancel.
    pub(crate) fn patient_agent(
        &self,
        target: Target<'_>,
    ) -> Result<AgentClient<Channel>, PeerError> {
        Ok(AgentClient::new(self.patient_channel(target)?))
    }

    pub(crate) async fn handshake(&self, target: Target<'_>) -> Result<GreetResponse, PeerError> {
        self.greet(target, Request::new(GreetRequest {})).await
    }

    /// Refuses an agent older than 1.3. It would exit on reading an entry of this build, and leave its
    /// nodes unsupervised.
    pub(crate) async fn check_build(&self, target: Target<'_>) -> Result<(), PeerError> {
        self.handshake(target).await.and_then(supported).map(drop)
    }

    /// The handshake before an agent is added to the group. A new agent refuses it if its host is
    /// reserved for another cluster.
    pub(crate) async fn invite(
        &self,
        target: Target<'_>,
        cluster: &str,
    ) -> Result<GreetResponse, PeerError> {
        let mut request = Request::new(GreetRequest {});
        let name = MetadataValue::from_bytes(cluster.as_bytes());
        request.metadata_mut().insert_bin(INVITING_CLUSTER, name);
        self.greet(target, request).await
    }

    async fn greet(
        &self,
        target: Target<'_>,
        request: Request<GreetRequest>,
    ) -> Result<GreetResponse, PeerError> {
        if let Some(network) = &self.network {
            return Ok(network.handshake(target.host).await?);
        }
        bounded(ANSWER_MAX, self.client(target)?.greet(request)).await
    }

    /// Asks an agent to promise to a proposed group. A refusal is an error.
    pub(crate) async fn prepare(
        &self,
        target: Target<'_>,
        record: &GroupProposal,
        adopts: bool,
    ) -> Result<(), PeerError> {
        let record = serde_json::to_string(record).map_err(PeerError::Encode)?;
        let answer =
            bounded(ANSWER_MAX, self.client(target)?.prepare(PrepareRequest { record, adopts }))
                .await?;
        refusal(answer.refused)
    }

    /// Notifies an agent that all founders have promised, so that it can start the group.
    pub(crate) async fn begin(
        &self,
        target: Target<'_>,
        record: &GroupProposal,
    ) -> Result<(), PeerError> {
        let record = serde_json::to_string(record).map_err(PeerError::Encode)?;
        let answer =
            bounded(ANSWER_MAX, self.client(target)?.begin(BeginRequest { record })).await?;
        refusal(answer.refused)
    }

    /// Notifies an agent that the group has admitted it.
    pub(crate) async fn enlist(
        &self,
        target: Target<'_>,
        group: u64,
        member: u64,
        contacts: &[Contact],
    ) -> Result<(), PeerError> {
        let contacts = serde_json::to_string(contacts).map_err(PeerError::Encode)?;
        let request = EnlistRequest { group, member, contacts };
        let answer = bounded(ANSWER_MAX, self.client(target)?.enlist(request)).await?;
        refusal(answer.refused)
    }

    /// Delivers Raft messages. Returns whether the agent offers a heartbeat stream.
    pub(crate) async fn post(
        &self,
        target: Target<'_>,
        request: PostRequest,
    ) -> Result<bool, PeerError> {
        Ok(bounded(POST_MAX, self.client(target)?.post(request)).await?.accepts_heartbeats)
    }

    pub(crate) fn heartbeats(&self, target: Target<'_>) -> Result<HeartbeatStream, PeerError> {
        self.client(target).map(HeartbeatStream::open)
    }

    /// Notifies the leader agent that the client has interrupted a goal.
    pub(crate) async fn interrupt(
        &self,
        target: Target<'_>,
        request: InterruptRequest,
    ) -> Result<(), PeerError> {
        bounded(ANSWER_MAX, self.client(target)?.interrupt(request)).await.map(drop)
    }

    /// Tells an agent to abandon its group. A refusal is an error.
    pub(crate) async fn give_up(
        &self,
        target: Target<'_>,
        group: u64,
        reason: &str,
        chosen: bool,
    ) -> Result<(), PeerError> {
        let request = GiveUpRequest { group, reason: reason.to_owned(), chosen };
        let answer = bounded(ANSWER_MAX, self.client(target)?.give_up(request)).await?;
        refusal(answer.refused)
    }

    /// Asks a host for the reports that its voters would give if they were fenced now.
    pub(crate) async fn witness(
        &self,
        target: Target<'_>,
        group: u64,
    ) -> Result<Vec<VoterPreview>, PeerError> {
        if let Some(network) = &self.network {
            return Ok(network.witness(target.host).await?);
        }
        let request = WitnessRequest { group };
        let answer = bounded(WITNESS_MAX, self.client(target)?.witness(request)).await?;
        serde_json::from_str(&answer.json).map_err(PeerError::Decode)
    }

    pub(crate) async fn prepare_data(
        &self,
        target: Target<'_>,
        request: PrepareDataRequest,
    ) -> Result<PreparationReport, PeerError> {
        if let Some(network) = &self.network {
            return Ok(network.prepare_data(target.host, request).await?);
        }
        let answer = bounded(OBSERVATION_MAX, self.client(target)?.prepare_data(request)).await?;
        serde_json::from_str(&answer.report).map_err(PeerError::Decode)
    }

    /// Streams a recovery's image. The caller must bound the wait for each chunk.
    pub(crate) async fn image(
        &self,
        target: Target<'_>,
        request: ImageRequest,
    ) -> Result<Streaming<ImageChunk>, PeerError> {
        // On the shared connection, Raft messages and pings would wait behind the image.
        let channel = self.patient_channel(target)?;
        bounded(IMAGE_MAX, PeersClient::new(channel).image(request)).await
    }

    /// Returns a host's facts, and the times by its clock at which it received and answered the
    /// call.
    pub(crate) async fn observe(
        &self,
        target: Target<'_>,
        request: LookRequest,
    ) -> Result<(HostFacts, (u64, u64)), PeerError> {
        if let Some(network) = &self.network {
            return Ok(network.observe(target.host, request).await?);
        }
        let failed = self.unreachable.lock().get(target.address).copied().unwrap_or(0);
        // The short timeout is not enough if DNS is slow or the host's first address is dead.
        let answer = if failed.is_multiple_of(SLOW_OBSERVATION_TIMEOUT) {
            bounded(OBSERVATION_MAX, self.client(target)?.look(request)).await
        } else {
            let mut client = self.client(target)?;
            match try_connect(target.address).await {
                Ok(()) => bounded(OBSERVATION_MAX, client.look(request)).await,
                Err(reason) => Err(reason),
            }
        };
        match &answer {
            Ok(_) => self.unreachable.lock().remove(target.address),
            Err(_) => self.unreachable.lock().insert(target.address.to_owned(), failed + 1),
        };
        let answer = answer?;
        let facts = serde_json::from_str(&answer.facts).map_err(PeerError::Decode)?;
        Ok((facts, (answer.received_ms, answer.answered_ms)))
    }
}

/// Probes a port quickly. Each round of the leader polls all hosts, so a dead host must not delay
/// it.
async fn try_connect(address: &str) -> Result<(), PeerError> {
    match tokio::time::timeout(CONNECT_MAX, tls::resolver::connect(address)).await {
        Ok(Ok(_connected)) => Ok(()),
        Ok(Err(error)) => Err(PeerError::Connect(error)),
        Err(_elapsed) => Err(PeerError::ConnectTimeout(CONNECT_MAX)),
    }
}

/// Passes on the handshake of an agent that can share a group with this build.
pub(crate) fn supported(handshake: GreetResponse) -> Result<GreetResponse, PeerError> {
    if handshake.entry_version < control::ENTRY_VERSION_LEAST {
        return Err(PeerError::TooOld(handshake.version));
    }
    Ok(handshake)
}

fn refusal(refused: String) -> Result<(), PeerError> {
    if refused.is_empty() { Ok(()) } else { Err(PeerError::Refused(refused)) }
}

async fn bounded<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, PeerError> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(status.into()),
        Err(_elapsed) => Err(PeerError::Timeout(limit)),
    }
}
