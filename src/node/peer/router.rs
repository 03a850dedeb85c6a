//! Handlers for `/raft`, `/raft/stream/...`, `/raft/snapshot` and `/raft/probing`, with etcd's
//! checks, status codes and texts, and for the paths under `/members/snapshot`, which Go etcd lacks.
//!
//! Status 403 or 410 makes a Go peer stop permanently, so only removed members get them.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    response::{IntoResponse, Response},
    routing::any,
};
use base::MemberId;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, StatusCode, header};
use http_body::Body as _;

use crate::{
    Encoding, Inner,
    budget::{self, Buffer, POSTED_BYTES_MAX},
    codec::{StreamKind, is_link_heartbeat, wide},
    directory::Directory,
    give_snapshot,
    headers::{
        CLUSTER_ID, MIN_CLUSTER_VERSION, MIN_VERSION, PEER_URLS, RAFT_TO, SERVER_FROM,
        SERVER_VERSION, sender_of, text_of,
    },
    link::Shared,
    outgoing::OutgoingStream,
    reader::{Inadmissible, check_message},
    receive_snapshot,
    refusal::Refusal,
    rfc3339,
};

/// The routes of the peer port that belong to raft.
pub(crate) fn router(inner: Arc<Inner>) -> Router {
    Router::new()
        .route("/raft", any(take_message))
        .route(Encoding::Bolt.path(), any(take_snapshot))
        .route(Encoding::Rows.path(), any(take_rows))
        .route("/raft/probing", any(answer_probe))
        .route("/raft/stream/{*rest}", any(open_stream))
        .route("/members/snapshot", any(answer_snapshot))
        .with_state(inner)
}

async fn take_message(State(inner): State<Arc<Inner>>, request: Request) -> Response {
    let answer = match request.method() {
        &Method::POST => take_message_checked(&inner, request).await,
        _ => return Refusal::method("POST").into_response(),
    };
    with_cluster(&inner.shared, answer.map(|()| StatusCode::NO_CONTENT.into_response()))
}

async fn take_message_checked(inner: &Inner, request: Request) -> Result<(), Refusal> {
    let shared = &inner.shared;
    check_headers(request.headers(), shared)?;
    inner.add_remote_from(request.headers());
    let sender = sender_of(request.headers());
    let counters = shared.counters(sender);
    let unreadable = |text: &str, reason: &str| {
        counters.received_failures.add(1);
        tracing::warn!(%sender, reason, "refused a posted message");
        Refusal::new(StatusCode::BAD_REQUEST, text)
    };
    let mut buffer = shared.posted.buffer();
    let body = read_body(request.into_body(), &mut buffer, shared.config.timeouts.read)
        .await
        .map_err(|reason| unreadable("error reading raft message", &reason))?;
    let bytes = wide(body.len());
    let message = budget::decode(body)
        .map_err(|reason| unreadable("error unmarshalling raft message", &reason))?;
    if is_link_heartbeat(&message) {
        return Ok(());
    }
    shared.counters(MemberId::new(message.from)).received_bytes.add(bytes);
    let nobody = MemberId::default();
    match check_message(&message, shared.config.member, nobody, &*shared.events) {
        Ok(()) => shared.events.step(message),
        Err(Inadmissible::RemovedSender) => return Err(Refusal::removed_sender()),
        Err(reason @ (Inadmissible::OtherReceiver | Inadmissible::BareSnapshot)) => {
            counters.received_failures.add(1);
            tracing::warn!(%sender, kind = message.r#type, %reason, "refused a posted message");
            let text = "error processing raft message";
            return Err(Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text));
        }
    }
    Ok(())
}

/// Reads a whole body. Fails if it breaks off, stalls or exceeds the budget. A declared length is
/// checked before reading.
async fn read_body(
    mut body: Body,
    buffer: &mut Buffer<'_>,
    limit: Duration,
) -> Result<Bytes, String> {
    if body.size_hint().lower() > wide(POSTED_BYTES_MAX) {
        return Err(format!("the message exceeds {POSTED_BYTES_MAX} bytes"));
    }
    while buffer.fill(&mut body, limit).await? {}
    Ok(buffer.bytes.split().freeze())
}

async fn take_snapshot(State(inner): State<Arc<Inner>>, request: Request) -> Response {
    let answer = match request.method() {
        &Method::POST => take_snapshot_checked(&inner, request, Encoding::Bolt).await,
        _ => return Refusal::method("POST").into_response(),
    };
    with_cluster(&inner.shared, answer.map(|()| StatusCode::NO_CONTENT.into_response()))
}

/// A sender first asks with OPTIONS whether this path exists.
async fn take_rows(State(inner): State<Arc<Inner>>, request: Request) -> Response {
    let answer = match *request.method() {
        Method::OPTIONS => Ok(()),
        Method::POST => take_snapshot_checked(&inner, request, Encoding::Rows).await,
        _ => return Refusal::method("OPTIONS, POST").into_response(),
    };
    with_cluster(&inner.shared, answer.map(|()| StatusCode::NO_CONTENT.into_response()))
}

async fn take_snapshot_checked(
    inner: &Inner,
    request: Request,
    encoding: Encoding,
) -> Result<(), Refusal> {
    check_headers(request.headers(), &inner.shared)?;
    inner.add_remote_from(request.headers());
    receive_snapshot::run(&inner.shared, request.into_body(), encoding).await
}

async fn answer_snapshot(State(inner): State<Arc<Inner>>, request: Request) -> Response {
    if request.method() != Method::GET {
        return Refusal::method("GET").into_response();
    }
    let (request, _empty) = request.into_parts();
    let answer = async {
        check_headers(&request.headers, &inner.shared)?;
        give_snapshot::run(&inner, &request.headers).await
    };
    with_cluster(&inner.shared, answer.await)
}

async fn answer_probe(State(inner): State<Arc<Inner>>) -> Response {
    let now = rfc3339::format(inner.shared.config.clock.wall());
    let headers = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
    (headers, format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n")).into_response()
}

async fn open_stream(State(inner): State<Arc<Inner>>, request: Request) -> Response {
    if request.method() != Method::GET {
        return Refusal::method("GET").into_response();
    }
    let answer = open_stream_checked(&inner, &request);
    let mut response = with_cluster(&inner.shared, answer);
    if let Some(version) = inner.shared.headers.get(SERVER_VERSION) {
        response.headers_mut().insert(SERVER_VERSION, version.clone());
    }
    response
}

fn open_stream_checked(inner: &Inner, request: &Request) -> Result<Response, Refusal> {
    let shared = &inner.shared;
    check_headers(request.headers(), shared)?;
    let not_found = |text: &str| Refusal::new(StatusCode::NOT_FOUND, text);
    let path = request.uri().path().strip_prefix("/raft/stream/").unwrap_or_default();
    let (kind, from) = match path.split_once('/') {
        Some(("msgapp", from)) => (StreamKind::Appends, from),
        Some(("message", from)) => (StreamKind::Messages, from),
        _ => return Err(not_found("invalid path")),
    };
    if from.contains('/') {
        return Err(not_found("invalid path"));
    }
    let from: MemberId = from.parse().map_err(|_not_an_id| not_found("invalid from"))?;
    if shared.events.is_removed(from) {
        return Err(Refusal::new(StatusCode::GONE, "removed member"));
    }
    let directory: &Directory = &inner.directory.load();
    let Some(peer) = directory.peer(from) else {
        inner.add_remote_urls(from, request.headers());
        tracing::debug!(%from, "an unknown member requested a stream");
        return Err(not_found("error sender not found"));
    };
    let to = text_of(request.headers(), &RAFT_TO);
    if to != shared.config.member.to_string() {
        return Err(Refusal::new(StatusCode::PRECONDITION_FAILED, "to field mismatch"));
    }
    let slot = peer.slot(kind).clone();
    let stream = OutgoingStream::attach(shared.clone(), peer.link.clone(), slot, kind);
    Ok(Response::new(Body::new(stream)))
}

fn with_cluster(shared: &Shared, answer: Result<Response, Refusal>) -> Response {
    let mut response = answer.unwrap_or_else(IntoResponse::into_response);
    if let Some(cluster) = shared.headers.get(CLUSTER_ID) {
        response.headers_mut().insert(CLUSTER_ID, cluster.clone());
    }
    response
}

/// Checks version compatibility, then the cluster ID.
fn check_headers(headers: &HeaderMap, shared: &Shared) -> Result<(), Refusal> {
    let refuse = |text: &str| Refusal::new(StatusCode::PRECONDITION_FAILED, text);
    let own = &shared.config.server_version;
    let compatible = match (version_of(headers, &SERVER_VERSION), version_of(headers, &MIN_VERSION))
    {
        (Some(server), Some(min)) => {
            minor(&server) >= minor(&MIN_CLUSTER_VERSION) && minor(&min) <= minor(own)
        }
        _ => false,
    };
    if !compatible {
        return Err(refuse("incompatible version"));
    }
    if text_of(headers, &CLUSTER_ID) != shared.config.cluster.to_string() {
        return Err(refuse("cluster ID mismatch"));
    }
    Ok(())
}

fn minor(version: &semver::Version) -> (u64, u64) {
    (version.major, version.minor)
}

/// Parses a version header. A missing one counts as 2.0.0, and a malformed one gives `None`.
fn version_of(headers: &HeaderMap, name: &HeaderName) -> Option<semver::Version> {
    match text_of(headers, name) {
        "" => Some(semver::Version::new(2, 0, 0)),
        text => semver::Version::parse(text).ok(),
    }
}

impl Inner {
    /// Registers the sender as a remote, so that it gets replies before it is in the local
    /// membership.
    fn add_remote_from(&self, headers: &HeaderMap) {
        if let Ok(from) = text_of(headers, &SERVER_FROM).parse() {
            self.add_remote_urls(from, headers);
        }
    }

    fn add_remote_urls(&self, from: MemberId, headers: &HeaderMap) {
        let urls = text_of(headers, &PEER_URLS);
        if !urls.is_empty() && !self.directory.load().knows(from) {
            let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
            self.add_remote(from, &urls);
        }
    }
}
