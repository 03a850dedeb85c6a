//! The requests that change the cluster.

use std::time::Duration;

use tonic::{Response, Status, Streaming, transport::Channel};
use wire::agentpb::{
    AdoptRequest, ApplyRequest, DefragmentRequest, DestroyRequest, DrainRequest, MoveLeaderRequest,
    PauseRequest, Progress, RecoverRequest, RestartRequest, StartRequest, StopRequest,
    agent_client::AgentClient,
};

use super::requester::forwarded_for;

/// The timeout of a request that sets none.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

/// A request that changes the cluster.
#[derive(Debug, Clone)]
pub enum Call {
    Apply(ApplyRequest),
    PrepareRestore(ApplyRequest),
    Adopt(AdoptRequest),
    Stop(StopRequest),
    Destroy(DestroyRequest),
    Start(StartRequest),
    Restart(RestartRequest),
    MoveLeader(MoveLeaderRequest),
    Pause(PauseRequest),
    Drain(DrainRequest),
    Recover(RecoverRequest),
    Defragment(DefragmentRequest),
}

impl Call {
    /// Sends the request to the leader agent.
    pub(super) async fn forward(
        self,
        mut agent: AgentClient<Channel>,
        requester: &str,
    ) -> Result<Streaming<Progress>, Status> {
        let response = match self {
            Self::Apply(it) => agent.apply(forwarded_for(requester, it)).await,
            Self::PrepareRestore(it) => agent.prepare_restore(forwarded_for(requester, it)).await,
            Self::Adopt(it) => agent.adopt(forwarded_for(requester, it)).await,
            Self::Stop(it) => agent.stop(forwarded_for(requester, it)).await,
            Self::Destroy(it) => agent.destroy(forwarded_for(requester, it)).await,
            Self::Start(it) => agent.start(forwarded_for(requester, it)).await,
            Self::Restart(it) => agent.restart(forwarded_for(requester, it)).await,
            Self::MoveLeader(it) => agent.move_leader(forwarded_for(requester, it)).await,
            Self::Drain(it) => agent.drain(forwarded_for(requester, it)).await,
            Self::Pause(it) => agent.pause(forwarded_for(requester, it)).await,
            Self::Recover(it) => agent.recover(forwarded_for(requester, it)).await,
            Self::Defragment(it) => agent.defragment(forwarded_for(requester, it)).await,
        };
        response.map(Response::into_inner)
    }

    /// Whether the request is safe to repeat after a failed leader may have started it.
    pub(crate) fn is_repeatable(&self) -> bool {
        matches!(
            self,
            Self::Apply(_)
                | Self::PrepareRestore(_)
                | Self::Adopt(_)
                | Self::Stop(_)
                | Self::Start(_)
                | Self::Drain(_)
                | Self::MoveLeader(_)
                | Self::Defragment(_)
        )
    }

    /// Describes a request for the event history, unless its own control entry names the requester.
    pub(super) fn event(&self) -> Option<&'static str> {
        match self {
            Self::Adopt(request) if request.release => Some("release the cluster"),
            Self::Recover(request) if request.follow != 0 => None,
            Self::Recover(request) => Some(if request.restores { "restore" } else { "recover" }),
            Self::Defragment(request) if request.compact => Some("compact and defragment"),
            Self::Defragment(_) => Some("defragment"),
            _ => None,
        }
    }

    pub(super) fn timeout(&self) -> Duration {
        let timeout_ms = match self {
            Self::Apply(request) | Self::PrepareRestore(request) => request.timeout_ms,
            Self::Adopt(request) => request.timeout_ms,
            Self::Stop(request) => request.timeout_ms,
            Self::Destroy(request) => request.timeout_ms,
            Self::Start(request) => request.timeout_ms,
            Self::Restart(request) => request.timeout_ms,
            Self::Drain(request) => request.timeout_ms,
            Self::Pause(request) => request.timeout_ms,
            Self::Recover(request) => request.timeout_ms,
            // These are bounded by the timeouts of their own calls.
            Self::Defragment(_) | Self::MoveLeader(_) => 0,
        };
        if timeout_ms == 0 { TIMEOUT_DEFAULT } else { Duration::from_millis(timeout_ms) }
    }

    /// The source path and the text of the request's spec, if it has one.
    pub(super) fn spec(&self) -> Option<(&str, &str)> {
        match self {
            Self::Apply(request) | Self::PrepareRestore(request) => {
                Some((&request.source, &request.text))
            }
            Self::Adopt(request) if !request.release => Some((&request.source, &request.text)),
            _ => None,
        }
    }
}
