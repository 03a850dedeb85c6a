//! The requests that change something, and where one comes from.

use std::time::Duration;

use tonic::Request;
use wire::agentpb::{
    AdoptRequest, ApplyRequest, DefragmentRequest, DestroyRequest, PauseRequest, RecoverRequest,
    RestartRequest, StartRequest, StopRequest,
};

use crate::progress::{FORWARDED, TELLS_INTERRUPTS};

/// What a request may take if it does not say.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

/// A request that changes something.
#[derive(Debug, Clone)]
pub(crate) enum Call {
    Apply(ApplyRequest),
    PrepareRestore(ApplyRequest),
    Adopt(AdoptRequest),
    Stop(StopRequest),
    Destroy(DestroyRequest),
    Start(StartRequest),
    Restart(RestartRequest),
    Pause(PauseRequest),
    Recover(RecoverRequest),
    Defragment(DefragmentRequest),
}

impl Call {
    /// Whether it does no harm if the agent that was lost had begun it.
    pub(crate) fn is_repeatable(&self) -> bool {
        matches!(
            self,
            Self::Apply(_)
                | Self::PrepareRestore(_)
                | Self::Adopt(_)
                | Self::Stop(_)
                | Self::Start(_)
                | Self::Defragment(_)
        )
    }

    pub(super) fn timeout(&self) -> Duration {
        let timeout_ms = match self {
            Self::Apply(request) | Self::PrepareRestore(request) => request.timeout_ms,
            Self::Adopt(request) => request.timeout_ms,
            Self::Stop(request) => request.timeout_ms,
            Self::Destroy(request) => request.timeout_ms,
            Self::Start(request) => request.timeout_ms,
            Self::Restart(request) => request.timeout_ms,
            Self::Pause(request) => request.timeout_ms,
            Self::Recover(request) => request.timeout_ms,
            // It takes as long as its calls do.
            Self::Defragment(_) => 0,
        };
        if timeout_ms == 0 { TIMEOUT_DEFAULT } else { Duration::from_millis(timeout_ms) }
    }

    /// Source and text of the spec that comes with it.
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

/// Where a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Operator,
    /// An agent has forwarded it, and tells when the operator interrupts.
    Agent,
    /// An agent of an earlier build, which hangs up then.
    EarlierAgent,
}

impl Origin {
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        match request.metadata().get(FORWARDED) {
            None => Self::Operator,
            Some(value) if value == TELLS_INTERRUPTS => Self::Agent,
            Some(_) => Self::EarlierAgent,
        }
    }
}
