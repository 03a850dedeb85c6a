//! The JSON gateway: serves every gRPC method to plain HTTP clients under `/v3/` and `/v3beta/`, as
//! etcd does.
//!
//! The API's descriptors map paths to methods ([`table`]) and drive the conversion of messages
//! ([`read`] or [`protojson`], depending on the [`Dialect`], and [`mod@write`]). Methods are called
//! in-process ([`call`]). The gateway names no method itself, so an unimplemented one returns its
//! gRPC error as JSON.

mod call;
mod dialect;
mod errors;
#[cfg(test)]
mod fuzz;
mod metadata;
mod protojson;
mod read;
mod scan;
mod split;
mod table;
#[cfg(test)]
mod tests;
mod write;

use std::{pin::Pin, sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, BodyDataStream},
    extract::Request,
    http::{HeaderMap, Method as HttpMethod, Uri, header},
    response::{IntoResponse, Response},
    routing::any,
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout, timeout_at},
};
use tonic::{Code, Status};

pub use self::dialect::Dialect;
use self::{
    split::{SplitError, Values},
    table::Method,
    write::Escapes,
};
use crate::{
    admission::{Account, AsJson, SMALL_BYTES_MAX},
    compat::{moved, redirect},
    large::{Large, off_worker, without_stalling},
};

/// How many times larger than its message a JSON text may be. Base64 adds a third, and there may be
/// whitespace.
const TEXT_PER_MESSAGE: usize = 4;

/// Time limit for the first message of a body. Later messages of a stream have none.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the rest of an oversized body is read. Many clients do not read the response until they
/// have sent everything.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// The limits of the services behind the gateway.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The size of a request message.
    pub message_bytes_max: usize,
    /// `--max-concurrent-streams`; zero means no limit. etcd's gateway makes all its calls over one
    /// gRPC connection, so further calls wait.
    pub calls_max: u32,
}

#[derive(Debug, Clone)]
struct Gateway {
    /// The node's gRPC services.
    services: Router,
    /// Largest JSON text of one message, in bytes.
    text_bytes_max: usize,
    /// One permit per call in progress.
    calls: Arc<Semaphore>,
    dialect: Dialect,
}

/// Builds the gateway's routes in front of `services`. `dialect` is called for each request.
pub fn router(
    services: Router,
    limits: Limits,
    dialect: impl Fn() -> Dialect + Clone + Send + Sync + 'static,
) -> Router {
    let text_bytes_max = limits.message_bytes_max.saturating_mul(TEXT_PER_MESSAGE);
    let given = usize::try_from(limits.calls_max).ok().filter(|calls| *calls > 0);
    let calls = Arc::new(Semaphore::new(given.unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS)));
    let handler = any(move |request: Request| {
        let (services, calls) = (services.clone(), Arc::clone(&calls));
        serve(Gateway { services, text_bytes_max, calls, dialect: dialect() }, request)
    });
    Router::new()
        .route("/v3", any(async |uri: Uri| moved(&uri, "/v3/")))
        .route("/v3/", handler.clone())
        .route("/v3/{*rest}", handler.clone())
        .route("/v3beta/", handler.clone())
        .route("/v3beta/{*rest}", handler)
}

async fn serve(gateway: Gateway, request: Request) -> Response {
    let (path, dialect) = (request.uri().path(), gateway.dialect);
    let current = path.strip_prefix("/v3beta/").map(|rest| format!("/v3/{rest}"));
    let path = current.as_deref().unwrap_or(path);
    let Some(method) = table::find(path) else {
        if let Some(elsewhere) = redirect(request.uri(), path) {
            return elsewhere;
        }
        return errors::not_found(dialect);
    };
    if *request.method() != HttpMethod::POST {
        return errors::wrong_method(dialect);
    }
    match gateway.answer(method, request).await {
        Ok(response) => response,
        Err(status) => errors::refuse(dialect, &status),
    }
}

impl Gateway {
    async fn answer(self, method: &'static Method, request: Request) -> Result<Response, Status> {
        let limit = metadata::timeout(request.headers())?;
        let deadline = limit.map(|limit| Instant::now() + limit);
        let (mut parts, body) = request.into_parts();
        let values = Values::new(body.into_data_stream(), self.text_bytes_max);
        let account = parts.extensions.remove();
        let call = Call { method, headers: parts.headers, account, deadline };
        if method.gives_many { self.many(call, values).await } else { self.one(call, values).await }
    }

    /// Calls a unary method.
    async fn one(self, call: Call, mut values: Values<BodyDataStream>) -> Result<Response, Status> {
        let dialect = self.dialect;
        let answered = in_time(call.deadline, async {
            let message = first(dialect, call.method, &mut values).await?.unwrap_or_default();
            let request = call.request(message)?;
            let _guard = turn(self.calls).await?;
            call::unary(self.services, call.method, request).await
        });
        let (answer_metadata, messages, mut extensions) = answered.await?.into_parts();
        let escapes = if dialect == Dialect::V1 { Escapes::Html } else { Escapes::Minimal };
        let method = call.method;
        let mut response = if let Some(mut large) = extensions.remove::<Large>() {
            let bytes = large.bytes;
            let convert = move || {
                let message = Handle::current().block_on(call::only_message(messages))?;
                let text = json(&method.output, message, escapes)?;
                large.bytes = text.len();
                let mut response = text.into_response();
                response.extensions_mut().insert(large);
                Ok(response)
            };
            Box::pin(off_worker(call.account, bytes, convert)).await?
        } else {
            json(&method.output, call::only_message(messages).await?, escapes)?.into_response()
        };
        set_headers(&mut response, Some(&answer_metadata));
        Ok(response)
    }

    /// Calls a streaming method and responds with one message per line. As in etcd, the response
    /// headers wait for the first message.
    async fn many(self, call: Call, values: Values<BodyDataStream>) -> Result<Response, Status> {
        let (method, dialect) = (call.method, self.dialect);
        let started = in_time(call.deadline, async {
            let request = call.request(ask(dialect, method, values).await?)?;
            let turn = turn(self.calls).await?;
            Ok((turn, begin(self.services, method, request).await))
        });
        let (turn, started) = started.await?;
        let Started { head, first, messages } = match started {
            Ok(started) => started,
            Err(status) => return Ok(errors::refuse_stream(dialect, &status)),
        };
        let is_empty = first.is_none();
        let lines = lines(dialect, method, first, messages, call.deadline, call.account).inspect(
            move |_| {
                // The call lasts as long as its response.
                let _guard = &turn;
            },
        );
        let mut response = Response::new(Body::from_stream(lines));
        set_headers(&mut response, head.as_ref());
        if is_empty && dialect == Dialect::V2 {
            response.headers_mut().remove(header::CONTENT_TYPE);
        }
        Ok(response)
    }
}

/// A call of one method.
#[derive(Debug)]
struct Call {
    method: &'static Method,
    headers: HeaderMap,
    /// The account of the client's connection.
    account: Option<Account>,
    deadline: Option<Instant>,
}

impl Call {
    fn request<T>(&self, message: T) -> Result<tonic::Request<T>, Status> {
        let mut request = tonic::Request::new(message);
        *request.metadata_mut() = metadata::of_request(&self.headers)?;
        request.extensions_mut().insert(AsJson);
        if let Some(account) = &self.account {
            request.extensions_mut().insert(account.clone());
        }
        Ok(request)
    }
}

/// Waits until fewer than [`Limits::calls_max`] calls are in progress.
async fn turn(calls: Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Status> {
    calls.acquire_owned().await.map_err(|closed| Status::internal(closed.to_string()))
}

/// Runs `work` until the client's deadline, if it set one.
async fn in_time<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let too_late = || Status::deadline_exceeded("context deadline exceeded");
    match deadline {
        None => work.await,
        Some(deadline) if deadline <= Instant::now() => Err(too_late()),
        Some(deadline) => timeout_at(deadline, work).await.unwrap_or_else(|_| Err(too_late())),
    }
}

/// The start of a streamed response.
struct Started {
    /// `None` if the request was empty, in which case etcd sends no metadata.
    head: Option<tonic::metadata::MetadataMap>,
    first: Option<Bytes>,
    messages: call::Responses,
}

/// Starts a streaming call and waits for its first response.
async fn begin(
    services: Router,
    method: &'static Method,
    request: tonic::Request<DecodedRequest>,
) -> Result<Started, Status> {
    let headed = request.get_ref().headed;
    let answer = call::streaming(services, method, request.map(|call| call.messages)).await?;
    let (answer_metadata, mut messages, _) = answer.into_parts();
    let first = messages.message().await?;
    Ok(Started { head: headed.then_some(answer_metadata), first, messages })
}

/// The request messages of a streaming call.
struct DecodedRequest {
    messages: Pin<Box<dyn tokio_stream::Stream<Item = Bytes> + Send>>,
    /// Whether there is at least one message.
    headed: bool,
}

/// Reads the first request message and streams the rest as they arrive. As in etcd, a later
/// malformed message only ends the stream.
async fn ask(
    dialect: Dialect,
    method: &'static Method,
    mut values: Values<BodyDataStream>,
) -> Result<DecodedRequest, Status> {
    let first = first(dialect, method, &mut values).await;
    if !method.takes_many {
        let message = first?.unwrap_or_default();
        return Ok(DecodedRequest { messages: Box::pin(stream::iter([message])), headed: true });
    }
    // etcd 3.5 passes this decoding error to the client without a status code. Later versions drop it.
    let first = first.map_err(|status| match status.code() {
        Code::InvalidArgument if dialect == Dialect::V1 => Status::unknown(status.message()),
        _ => status,
    })?;
    let Some(message) = first else {
        return Ok(DecodedRequest { messages: Box::pin(stream::empty()), headed: false });
    };
    let rest = stream::unfold(values, move |mut values| async move {
        let text = values.next().await.ok().flatten()?;
        Some((encode(dialect, &method.input, &text).ok()?, values))
    });
    Ok(DecodedRequest { messages: Box::pin(stream::iter([message]).chain(rest)), headed: true })
}

/// Reads the first message of a body and encodes it as protobuf. Returns `None` for an empty body.
async fn first(
    dialect: Dialect,
    method: &Method,
    values: &mut Values<BodyDataStream>,
) -> Result<Option<Bytes>, Status> {
    let read = timeout(BODY_TIMEOUT, values.next()).await;
    let read =
        read.map_err(|_elapsed| Status::cancelled("timed out waiting for the request body"))?;
    if matches!(read, Err(SplitError::TooLarge(_))) {
        drop(timeout(DISCARD_TIMEOUT, values.discard()).await);
    }
    let text = read.map_err(|error| match error {
        SplitError::TooLarge(_) => Status::resource_exhausted(error.to_string()),
        _ => Status::invalid_argument(error.to_string()),
    })?;
    text.map(|text| encode(dialect, &method.input, &text))
        .transpose()
        .map_err(Status::invalid_argument)
}

fn encode(dialect: Dialect, kind: &MessageDescriptor, text: &str) -> Result<Bytes, String> {
    let message = match dialect {
        Dialect::V1 => read::message(kind, text),
        Dialect::V2 => protojson::message(kind, text),
    };
    message.map(|message| message.encode_to_vec().into())
}

fn json(kind: &MessageDescriptor, message: Bytes, escapes: Escapes) -> Result<Vec<u8>, Status> {
    let message = DynamicMessage::decode(kind.clone(), message)
        .map_err(|error| Status::internal(error.to_string()))?;
    write::message(&message, escapes).map_err(|error| Status::internal(error.to_string()))
}

/// Builds the body of a streamed response.
fn lines(
    dialect: Dialect,
    method: &'static Method,
    first: Option<Bytes>,
    messages: call::Responses,
    deadline: Option<Instant>,
    account: Option<Account>,
) -> impl tokio_stream::Stream<Item = Result<Bytes, Status>> {
    let first = stream::iter(first.map(Ok));
    let rest = stream::unfold(Some(messages), move |messages| async move {
        let mut messages = messages?;
        match in_time(deadline, messages.message()).await {
            Ok(message) => Some((Ok(message?), Some(messages))),
            Err(status) => Some((Err(status), None)),
        }
    });
    first.chain(rest).then(move |message: Result<Bytes, Status>| {
        let account = account.clone();
        async move {
            let bytes = message.as_ref().map_or(0, Bytes::len);
            let convert = move || line(method, message?);
            let line = if bytes > SMALL_BYTES_MAX {
                let converting = off_worker(account.clone(), bytes, convert);
                Box::pin(without_stalling(account, bytes, converting)).await
            } else {
                convert()
            };
            Ok(line.unwrap_or_else(|status| errors::chunk(dialect, &status).into()))
        }
    })
}

fn line(method: &Method, message: Bytes) -> Result<Bytes, Status> {
    let json = json(&method.output, message, Escapes::Html)?;
    Ok([br#"{"result":"#.as_slice(), &json, b"}\n"].concat().into())
}

fn set_headers(response: &mut Response, answer: Option<&tonic::metadata::MetadataMap>) {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    if let Some(answer) = answer {
        metadata::into_response(answer, headers);
    }
}
