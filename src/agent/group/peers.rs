//! Calls to other agents, each with a deadline. A call that fails says nothing about their nodes.

use std::{collections::BTreeMap, time::Duration};

use control::{Contact, GroupProposal};
use host::{HostFacts, VoterPreview};
use parking_lot::Mutex;
use tls::TlsError;
use tokio::net::TcpStream;
use tonic::{Response, Status, Streaming, transport::Channel};
use wire::agentpb::{
    BackupChunk, BackupRequest, BeginRequest, EnlistRequest, GiveUpRequest, GreetRequest,
    GreetResponse, ImageChunk, ImageRequest, InterruptRequest, LookRequest, PostRequest,
    PrepareRequest, WitnessRequest, agent_client::AgentClient, peers_client::PeersClient,
};

use crate::group::{
    connection::{self, AddressError, Dialer, MESSAGE_BYTES_MAX, Target},
    refusal::GroupRefusal,
};

/// Longest wait for a short answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// The same for facts, which may take a member list.
pub(crate) const LOOK_MAX: Duration = Duration::from_secs(6);
/// The same for an inspection of a dir.
const WITNESS_MAX: Duration = Duration::from_secs(60);
/// The same for the first piece of an image: the other end may have to catch up.
const IMAGE_MAX: Duration = Duration::from_secs(20);
/// The same for raft messages; a snapshot may be among them.
const POST_MAX: Duration = Duration::from_secs(20);
/// Longest wait for a connection with a host that was silent before.
const CONNECT_MAX: Duration = Duration::from_millis(500);
/// Of the looks at such a host, one in so many waits as long as for any other.
const PATIENT_LOOK: u32 = 8;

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

/// Connections by host and address.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// None is plain text.
    dialer: Option<Dialer>,
    channels: Mutex<BTreeMap<(String, String), Channel>>,
    /// Addresses that gave no answer to the last looks, and to how many.
    silent: Mutex<BTreeMap<String, u32>>,
}

impl Peers {
    /// Calls by these means.
    pub(crate) fn new(dialer: Option<Dialer>) -> Self {
        Self { dialer, ..Self::default() }
    }

    /// Closes connections with those who are not trusted any more, for ever.
    pub(crate) async fn watch_trust(&self) {
        match &self.dialer {
            Some(dialer) => dialer.open.watch().await,
            None => std::future::pending().await,
        }
    }

    /// Why the certificates as they are now are not in use; none if they are.
    pub(crate) fn fault(&self) -> Option<String> {
        self.dialer.as_ref()?.fault()
    }

    /// Why nobody can be dialled; none if the files of its TLS can be used, or it has none.
    pub(crate) fn obstacle(&self) -> Option<TlsError> {
        self.dialer.as_ref()?.tls().err()
    }

    fn channel(&self, target: Target<'_>) -> Result<Channel, PeerError> {
        let mut channels = self.channels.lock();
        let key = (target.host.to_owned(), target.address.to_owned());
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let channel = connection::channel(target, self.dialer.as_ref())?;
        channels.insert(key, channel.clone());
        Ok(channel)
    }

    fn client(&self, target: Target<'_>) -> Result<PeersClient<Channel>, PeerError> {
        let client = PeersClient::new(self.channel(target)?);
        Ok(client
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// For requests of an operator that are forwarded.
    pub(crate) fn agent(&self, target: Target<'_>) -> Result<AgentClient<Channel>, PeerError> {
        let client = AgentClient::new(self.channel(target)?);
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(crate) async fn greet(&self, target: Target<'_>) -> Result<GreetResponse, PeerError> {
        bounded(ANSWER_MAX, self.client(target)?.greet(GreetRequest {})).await
    }

    /// Proposes a group to an agent; its refusal is an error.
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

    /// Tells an agent that all have promised: it begins.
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

    /// Tells an agent that the group has admitted it.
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

    pub(crate) async fn post(
        &self,
        target: Target<'_>,
        request: PostRequest,
    ) -> Result<(), PeerError> {
        bounded(POST_MAX, self.client(target)?.post(request)).await.map(drop)
    }

    /// Tells the agent that leads that who asked for this goal has interrupted it.
    pub(crate) async fn interrupt(
        &self,
        target: Target<'_>,
        request: InterruptRequest,
    ) -> Result<(), PeerError> {
        bounded(ANSWER_MAX, self.client(target)?.interrupt(request)).await.map(drop)
    }

    /// Tells an agent that its group is given up; its refusal is an error.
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

    /// What a host would tell of its voters if they were fenced now.
    pub(crate) async fn witness(
        &self,
        target: Target<'_>,
        group: u64,
    ) -> Result<Vec<VoterPreview>, PeerError> {
        let request = WitnessRequest { group };
        let answer = bounded(WITNESS_MAX, self.client(target)?.witness(request)).await?;
        serde_json::from_str(&answer.json).map_err(PeerError::Decode)
    }

    /// The image of a recovery, piece by piece; whoever takes them bounds each wait.
    pub(crate) async fn image(
        &self,
        target: Target<'_>,
        request: ImageRequest,
    ) -> Result<Streaming<ImageChunk>, PeerError> {
        bounded(IMAGE_MAX, self.client(target)?.image(request)).await
    }

    /// A backup of that host; whoever takes the pieces bounds each wait.
    pub(crate) async fn backup(
        &self,
        target: Target<'_>,
        request: BackupRequest,
    ) -> Result<Streaming<BackupChunk>, PeerError> {
        bounded(IMAGE_MAX, self.client(target)?.backup(request)).await
    }

    /// The facts of a host, and when by its own clock it was asked and has answered.
    pub(crate) async fn look(
        &self,
        target: Target<'_>,
        request: LookRequest,
    ) -> Result<(HostFacts, (u64, u64)), PeerError> {
        let failed = self.silent.lock().get(target.address).copied().unwrap_or(0);
        // Its name may take long to resolve, or its first address lead nowhere.
        let answer = if failed.is_multiple_of(PATIENT_LOOK) {
            bounded(LOOK_MAX, self.client(target)?.look(request)).await
        } else {
            let mut client = self.client(target)?;
            match try_connect(target.address).await {
                Ok(()) => bounded(LOOK_MAX, client.look(request)).await,
                Err(reason) => Err(reason),
            }
        };
        match &answer {
            Ok(_) => self.silent.lock().remove(target.address),
            Err(_) => self.silent.lock().insert(target.address.to_owned(), failed + 1),
        };
        let answer = answer?;
        let facts = serde_json::from_str(&answer.facts).map_err(PeerError::Decode)?;
        Ok((facts, (answer.received_ms, answer.answered_ms)))
    }
}

/// Whether anybody listens there. All that a leader does begins with a look at all hosts: one that is off must not hold it up.
async fn try_connect(address: &str) -> Result<(), PeerError> {
    match tokio::time::timeout(CONNECT_MAX, TcpStream::connect(address)).await {
        Ok(Ok(_connected)) => Ok(()),
        Ok(Err(error)) => Err(PeerError::Connect(error)),
        Err(_elapsed) => Err(PeerError::ConnectTimeout(CONNECT_MAX)),
    }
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
