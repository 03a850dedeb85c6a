//! Passes a response on to its caller and finds its result, even if the caller stops listening.

use bytes::{Buf as _, Bytes, BytesMut};
use control::{ControlState, recovery::Phase};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use prost::Message as _;
use tokio::{
    sync::mpsc,
    time::{Duration, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, body::Body, codegen::http::Response};
use wire::agentpb::{
    Progress,
    progress::{Kind, Outcome},
};

use super::{PREFIX_BYTES, first_message};
use crate::api::policy::Ending;
use crate::requests::audited::{Operation, RESULT_MAX};

/// How long a recovery may take to appear in the control log after its caller has left.
const RECOVERY_START_MAX: Duration = Duration::from_secs(10);

/// The part of a response that has passed so far.
#[derive(Default)]
struct Seen {
    incomplete: BytesMut,
    goal: u64,
    last: Option<Progress>,
    status: Option<Status>,
}

/// `next_recovery` is the number that a recovery gets if this call starts one.
pub(super) fn response(
    response: Response<Body>,
    operation: Operation,
    ending: Ending,
    next_recovery: u64,
) -> Response<Body> {
    if let Some(status) = Status::from_header_map(response.headers()) {
        operation.end_with_status(&status);
        return response;
    }
    let (caller, frames) = mpsc::channel(1);
    response.map(|body| {
        tokio::spawn(async move {
            let seen = pass_on(body, caller, ending).await;
            let concluded = conclude(operation, seen, ending, next_recovery);
            timeout(RESULT_MAX, concluded).await.unwrap_or_default();
        });
        Body::new(StreamBody::new(ReceiverStream::new(frames)))
    })
}

async fn pass_on(
    mut body: Body,
    caller: mpsc::Sender<Result<Frame<Bytes>, Status>>,
    ending: Ending,
) -> Seen {
    // Dropping the body is what interrupts these requests.
    let is_interruptible = matches!(ending, Ending::Call | Ending::Goal | Ending::Recovery);
    let mut seen = Seen::default();
    loop {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            () = caller.closed(), if is_interruptible => None,
        };
        let Some(frame) = frame else { return seen };
        seen.status = match &frame {
            Ok(frame) => frame.trailers_ref().and_then(Status::from_header_map),
            Err(status) => Some(status.clone()),
        };
        if let Some(bytes) = frame.as_ref().ok().and_then(Frame::data_ref)
            && !matches!(ending, Ending::Status | Ending::Call)
        {
            seen.read_lines(bytes);
        }
        drop(caller.send(frame).await);
        if seen.status.is_some() {
            return seen;
        }
    }
}

impl Seen {
    fn read_lines(&mut self, bytes: &[u8]) {
        self.incomplete.extend_from_slice(bytes);
        while let Some(message) = first_message(&self.incomplete) {
            let (line, length) = (Progress::decode(message).unwrap_or_default(), message.len());
            self.incomplete.advance(PREFIX_BYTES + length);
            self.goal = self.goal.max(line.goal);
            if line.kind() == Kind::End {
                self.last = Some(line);
            }
        }
    }
}

async fn conclude(operation: Operation, seen: Seen, ending: Ending, recovery: u64) {
    if seen.goal != 0 {
        return operation.end_with_goal(seen.goal, seen.last).await;
    }
    let cluster = operation.cluster.clone();
    // A failure may only be the caller's timeout, after which the work continues.
    let may_continue = seen.last.as_ref().is_none_or(|last| last.outcome() == Outcome::Failed);
    if may_continue && ending == Ending::Recovery {
        let limit = if seen.last.is_none() { RECOVERY_START_MAX } else { Duration::ZERO };
        let started = cluster.until(|state| state.recovery_number >= recovery);
        if timeout(limit, started).await.is_ok() {
            let phase = |state: &ControlState| state.recovery_of(recovery).map(|it| it.phase);
            let is_running = |it| matches!(it, Phase::Gathering | Phase::Chosen | Phase::Opened);
            cluster.until(|state| !phase(state).is_some_and(is_running)).await;
            let is_done = phase(&cluster.control.state()) == Some(Phase::Closed);
            let outcome = if is_done { Outcome::Converged } else { Outcome::Failed };
            return operation
                .end_with_outcome(outcome, &format!("see `etcd-manager report {recovery}`"));
        }
    }
    match (seen.last, seen.status) {
        (Some(last), _) => operation.end_with_outcome(last.outcome(), &last.text),
        (None, Some(status)) if ending == Ending::Status || status.code() != tonic::Code::Ok => {
            operation.end_with_status(&status);
        }
        // A caller closes such a stream when it no longer needs the result.
        (None, status) if ending == Ending::Call => {
            operation.end_with_status(&status.unwrap_or_else(|| Status::ok("")));
        }
        _ => drop(operation),
    }
}
