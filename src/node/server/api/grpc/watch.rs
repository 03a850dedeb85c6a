//! The Watch service. One task per stream passes its requests to the hub, and [`replies`] turns the
//! stream's outbox into responses. See docs/internals/etcd-behaviour.md, "Watch".

mod deferred;
mod message;
mod replies;

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::{FutureExt, TryFutureExt, future::BoxFuture, stream};
use port::admission::Reservation;
use state::ApiError;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::{Request, Response, Status, Streaming, body::Body, server::NamedService};
use tower::Service;
use wire::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
    watch_server::{Watch, WatchServer},
};

use self::replies::{DENIED, Replies};
use super::{
    guard::{OnLearner, admit, credentials, leader_lost, wants_leader},
    status::refuse,
};
use crate::{
    auth::Credentials,
    server::Server,
    watch::{End, Owner, StreamHandle},
};

/// Refusing a token from before a restore takes a round trip, so the verdict is reused this long.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(1);

/// The generated server, with [`Replies`] as the body of its response. tonic would encode each
/// message whole, and again for each watcher.
#[derive(Debug, Clone)]
pub(super) struct WatchRoute(WatchServer<WatchService>);

#[derive(Debug)]
struct WatchService {
    server: Arc<Server>,
}

impl WatchRoute {
    /// Accepts requests of up to `largest` bytes.
    pub(super) fn new(server: Arc<Server>, largest: usize) -> Self {
        Self(WatchServer::new(WatchService { server }).max_decoding_message_size(largest))
    }
}

impl NamedService for WatchRoute {
    const NAME: &'static str = WatchServer::<WatchService>::NAME;
}

impl<B> Service<http::Request<B>> for WatchRoute
where
    B: http_body::Body<Error: Into<axum::BoxError> + Send> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let with_replies = |mut response: Self::Response| {
            let replies = response.extensions_mut().remove::<Arc<Replies>>();
            response.map(|body| replies.and_then(Arc::into_inner).map_or(body, Body::new))
        };
        self.0.call(request).map_ok(with_replies).boxed()
    }
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = stream::Empty<Result<WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        if self.server.is_ending() {
            return Err(refuse(&ApiError::Stopped));
        }
        let caller =
            Caller { credentials: credentials(&request), wants_leader: wants_leader(&request) };
        let server = Arc::clone(&self.server);
        let memory = Reservation::new(request.extensions());
        let stream = server.watches().open(memory.account());
        let requests = request.into_inner();
        let reader = tokio::spawn(run(Arc::clone(&server), stream.clone(), requests, caller));
        let mut response = Response::new(stream::empty());
        response.extensions_mut().insert(Arc::new(Replies::new(server, stream, reader, memory)));
        Ok(response)
    }
}

/// The options from the stream's metadata.
struct Caller {
    credentials: Credentials,
    wants_leader: bool,
}

/// Checks that the caller may read the watched range.
async fn permit(
    server: &Server,
    caller: &Credentials,
    create: &WatchCreateRequest,
) -> Result<Owner, ApiError> {
    let who = server.identify(caller).await?;
    // The watcher treats an empty key as the smallest key.
    let key: &[u8] = if create.key.is_empty() { &[0] } else { &create.key };
    server.auth().may_range(who.as_ref(), key, &create.range_end)?;
    if let Some(who) = who {
        return Ok(Owner::User(who.user));
    }
    let named = caller.certified().filter(|_| server.config().auth.certificates_name_users);
    Ok(Owner::Presumed(named.unwrap_or_default().to_owned().into()))
}

/// Returns etcd's cancel reason: the error and its code, as Go prints them.
fn refusal(error: &ApiError) -> &'static str {
    match error {
        ApiError::InvalidAuthToken => {
            "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
        }
        ApiError::AuthOldRevision => {
            "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old"
        }
        ApiError::UserEmpty => {
            "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"
        }
        _ => DENIED,
    }
}

/// Drives a stream until it must end. It stays open after the client's last request.
async fn run(
    server: Arc<Server>,
    stream: StreamHandle,
    requests: Streaming<WatchRequest>,
    caller: Caller,
) {
    let end = tokio::select! {
        status = read(&server, &stream, requests, &caller.credentials) => End::Status(status),
        () = report(&server, &stream) => return,
        () = leader_lost(&server, caller.wants_leader) => End::Api(ApiError::NoLeader),
        () = server.streams_end() => End::Api(ApiError::Stopped),
    };
    stream.outbox.end(end);
}

/// Handles requests one at a time, pausing while the outbox is full. Returns the error that ends
/// the stream.
async fn read(
    server: &Server,
    stream: &StreamHandle,
    mut requests: Streaming<WatchRequest>,
    caller: &Credentials,
) -> Status {
    let mut token_refused: Option<Instant> = None;
    loop {
        stream.outbox.capacity().await;
        let request = match requests.message().await {
            Ok(Some(request)) => request,
            // The client has half-closed the stream but still wants events.
            Ok(None) => std::future::pending().await,
            Err(status) => return status,
        };
        let watches = server.watches();
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) if create.start_revision < 0 => {
                watches.refuse(stream, "etcdserver: mvcc: required revision has been compacted");
            }
            Some(RequestUnion::CreateRequest(_))
                if token_refused.is_some_and(|at| at.elapsed() < REFUSAL_LIFETIME)
                    && server.auth().is_enabled() =>
            {
                watches.refuse(stream, refusal(&ApiError::InvalidAuthToken));
            }
            Some(RequestUnion::CreateRequest(create)) => {
                match permit(server, caller, &create).await {
                    Ok(owner) => watches.create(stream, &create, owner),
                    Err(error) => {
                        token_refused = (error == ApiError::InvalidAuthToken).then(Instant::now);
                        watches.refuse(stream, refusal(&error));
                    }
                }
            }
            Some(RequestUnion::CancelRequest(cancel)) => watches.cancel(stream, cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => watches.request_progress(stream),
            // A request type from a later protocol version.
            None => {}
        }
    }
}

/// Sends periodic progress notifications.
async fn report(server: &Server, stream: &StreamHandle) {
    let period = with_jitter(server.config().watch_progress_interval);
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let started = server.now();
        server.watches().report_progress(stream);
        server.latencies().watch_progress(server.since(started));
    }
}

/// Adds up to 10%, so that streams opened together do not all report at once.
fn with_jitter(interval: Duration) -> Duration {
    interval + interval.mul_f64(rand::random_range(0.0..0.1))
}
