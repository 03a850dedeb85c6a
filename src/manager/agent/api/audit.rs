//! Middleware that records the calls of the operator API in the audit log. `policy` has the rule for
//! each call. The agent that receives a request records it, so no quorum is needed.

mod follow;
pub(crate) mod serve;
pub(crate) mod writer;

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use futures::future::{BoxFuture, Either, ready};
use http_body_util::{BodyExt as _, Full, Limited};
use tonic::{
    Code, Status,
    body::Body,
    codegen::{
        Service,
        http::{Request, Response},
    },
    metadata::MetadataMap,
};

use super::policy::{Ending, Rpc, Rule};
use crate::{
    audit::{Record, files::Log},
    cluster::AgentContext,
    group_membership::authorize::{Caller, Membership, membership},
    progress::FORWARDED,
    requests::{audited::Operation, requester},
};

/// The compression flag and the length that precede a gRPC message.
const PREFIX_BYTES: usize = 5;
/// The service's own limit, which is tonic's default.
const REQUEST_BYTES_MAX: usize = (4 << 20) + PREFIX_BYTES;

/// Must wrap the role check, to see the calls that it denies.
#[derive(Clone)]
pub(crate) struct Audit<S> {
    pub(crate) inner: S,
    pub(crate) cluster: Arc<AgentContext>,
}

impl<S> Service<Request<Body>> for Audit<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let rule = match Rpc::of(request.uri().path()) {
            Ok(rpc) if is_from_agent(rpc, &request) => Rule::Internal,
            Ok(rpc) => rpc.rule(),
            // The unix socket has no other check.
            Err(status) => return Either::Right(Box::pin(ready(Ok(status.into_http())))),
        };
        if matches!(rule, Rule::Internal) {
            return Either::Left(self.inner.call(request));
        }
        // Only the service that `poll_ready` was called on may take the call, not its clone.
        let clone = self.inner.clone();
        let inner = std::mem::replace(&mut self.inner, clone);
        Either::Right(Box::pin(record(inner, self.cluster.clone(), rule, request)))
    }
}

/// Whether another agent makes the call, for its own work or for a request that it has recorded.
fn is_from_agent(rpc: Rpc, request: &Request<Body>) -> bool {
    let is_forwarded = request.headers().contains_key(FORWARDED);
    // Agents read each other's backups all the time, and do not mark those calls.
    let is_copy = rpc == Rpc::ReadBackupFile;
    match request.extensions().get::<Option<Caller>>() {
        Some(Some(caller)) => caller.host().is_ok() && (is_forwarded || is_copy),
        Some(None) => is_forwarded,
        None => false,
    }
}

async fn record<S>(
    mut inner: S,
    cluster: Arc<AgentContext>,
    rule: Rule,
    request: Request<Body>,
) -> Result<Response<Body>, Infallible>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    let (name, log, ending, describe) = match rule {
        Rule::Operation(name, ending, describe) => (name, Log::Operations, ending, Some(describe)),
        Rule::Repeated(name, describe) => (name, Log::Access, Ending::Call, Some(describe)),
        Rule::Unrecorded(name) => (name, Log::Access, Ending::Status, None),
        Rule::Internal => return inner.call(request).await,
    };
    let (parts, mut body) = request.into_parts();
    let metadata = MetadataMap::from_headers(parts.headers.clone());
    let head = tonic::Request::from_parts(metadata, parts.extensions.clone(), ());
    let start = |log, details| {
        let requester = requester::of(&cluster, &head);
        Operation::start(&cluster, log, Record { requester, ..Record::started(name, details) })
    };
    let mut details = None;
    if let Some(describe) = describe.filter(|_| !is_denied(&cluster, &head)) {
        let message = match read(body).await {
            Ok(message) => message,
            Err(status) => return Ok(status.into_http()),
        };
        details = describe(first_message(&message).unwrap_or_default());
        body = Body::new(Full::new(message));
    }
    let request = Request::from_parts(parts, body);
    let Some(details) = details else {
        let response = inner.call(request).await?;
        let status = Status::from_header_map(response.headers());
        if let Some(denial) = status.filter(|status| status.code() == Code::PermissionDenied) {
            start(Log::Access, String::new()).end_with_status(&denial);
        }
        return Ok(response);
    };
    let operation = start(log, details);
    if log == Log::Operations {
        cluster.audit.flush().await;
    }
    let next_recovery = cluster.control.state().recovery_number + 1;
    Ok(follow::response(inner.call(request).await?, operation, ending, next_recovery))
}

/// Whether the caller may make no operator call. Such a caller must not fill the log of operations.
fn is_denied(cluster: &AgentContext, request: &tonic::Request<()>) -> bool {
    Caller::of_request(request).is_some_and(|caller| match (caller.host(), &cluster.group) {
        (Ok(host), Some(group)) => membership(cluster, group, host) != Membership::Member,
        _ => !caller.may_change_things(),
    })
}

async fn read(body: Body) -> Result<bytes::Bytes, Status> {
    match Limited::new(body, REQUEST_BYTES_MAX).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) => Err(Status::try_from_error(error).unwrap_or_else(|_too_long| {
            Status::out_of_range("message length too large: the agent's limit is 4 MiB")
        })),
    }
}

/// The first message of a gRPC body, if it is complete.
fn first_message(body: &[u8]) -> Option<&[u8]> {
    let ([_, length @ ..], rest) = body.split_first_chunk::<PREFIX_BYTES>()?;
    rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)
}
