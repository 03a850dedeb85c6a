//! The JSON gateway: `/v3/...` and `/v3beta/...` serve every method of the gRPC API to plain HTTP clients, as etcd's
//! does. Which path is which method stands in the API's descriptors ([`table`]); a message is read and written by its
//! descriptor ([`read`], [`write`]), and the method is called without a connection ([`call`]). No method is named here:
//! one that this node does not serve answers what gRPC answers, as JSON.

mod call;
mod errors;
#[cfg(test)]
mod fuzz;
mod metadata;
mod read;
mod scan;
mod split;
mod table;
#[cfg(test)]
mod tests;
mod write;

use std::{pin::Pin, time::Duration};

use axum::{
    Router,
    body::{Body, BodyDataStream},
    extract::{Request, State},
    http::{HeaderMap, Method as HttpMethod, StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::any,
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status, Streaming};

use self::{
    split::{SplitError, Values},
    table::Method,
};
use crate::{
    admission::Account,
    compat::{moved, plain, redirect},
};

/// How much larger than its message a JSON text may be: base64 takes a third more, and there may be spaces.
const TEXT_PER_MESSAGE: usize = 4;

/// The first message of a body comes in this time; later ones of a stream may take their time.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// The rest of a body that is too large is read for so long: many clients see no answer before they have sent it all.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// What the gateway goes by.
#[derive(Debug, Clone)]
struct Gateway {
    /// The node's gRPC services.
    services: Router,
    /// Largest JSON text of one message, in bytes.
    text_bytes_max: usize,
}

/// The paths of the gateway in front of `services`, whose messages may have up to `message_bytes_max` bytes.
pub fn router(services: Router, message_bytes_max: usize) -> Router {
    let text_bytes_max = message_bytes_max.saturating_mul(TEXT_PER_MESSAGE);
    Router::new()
        .route("/v3", any(async |uri: Uri| moved(&uri, "/v3/")))
        .route("/v3/", any(serve))
        .route("/v3/{*rest}", any(serve))
        .route("/v3beta/", any(serve))
        .route("/v3beta/{*rest}", any(serve))
        .with_state(Gateway { services, text_bytes_max })
}

async fn serve(State(gateway): State<Gateway>, request: Request) -> Response {
    let path = request.uri().path();
    let current = path.strip_prefix("/v3beta/").map(|rest| format!("/v3/{rest}"));
    let path = current.as_deref().unwrap_or(path);
    let Some(method) = table::find(path) else {
        if let Some(elsewhere) = redirect(request.uri(), path) {
            return elsewhere;
        }
        return plain(StatusCode::NOT_FOUND, "Not Found");
    };
    if *request.method() != HttpMethod::POST {
        return plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    }
    match gateway.answer(method, request).await {
        Ok(response) => response,
        Err(status) => errors::refuse(&status),
    }
}

impl Gateway {
    async fn answer(self, method: &'static Method, request: Request) -> Result<Response, Status> {
        let limit = metadata::timeout(request.headers())?;
        let deadline = limit.map(|limit| Instant::now() + limit);
        let (mut parts, body) = request.into_parts();
        let values = Values::new(body.into_data_stream(), self.text_bytes_max);
        let call =
            Call { method, headers: parts.headers, account: parts.extensions.remove(), deadline };
        if method.gives_many { self.many(call, values).await } else { self.one(call, values).await }
    }

    /// A method with one message either way.
    async fn one(self, call: Call, mut values: Values<BodyDataStream>) -> Result<Response, Status> {
        let answered = in_time(call.deadline, async {
            let message = first(call.method, &mut values).await?.unwrap_or_default();
            let request = call.request(message)?;
            call::unary(self.services, call.method, request).await
        });
        let (answer_metadata, message, _) = answered.await?.into_parts();
        let mut response = json(&call.method.output, message)?.into_response();
        set_headers(&mut response, Some(&answer_metadata));
        Ok(response)
    }

    /// A method that answers with a message per line. As in etcd, the head of the answer waits for the first.
    async fn many(self, call: Call, values: Values<BodyDataStream>) -> Result<Response, Status> {
        let method = call.method;
        let begun = in_time(call.deadline, async {
            let request = call.request(ask(method, values).await?)?;
            Ok(begin(self.services, method, request).await)
        });
        let Begun { head, first, messages } = match begun.await? {
            Ok(begun) => begun,
            Err(status) => return Ok(errors::refuse_stream(&status)),
        };
        let lines = lines(method, first, messages, call.deadline);
        let mut response = Response::new(Body::from_stream(lines));
        set_headers(&mut response, head.as_ref());
        Ok(response)
    }
}

/// A call of one method.
#[derive(Debug)]
struct Call {
    method: &'static Method,
    headers: HeaderMap,
    /// Of the connection.
    account: Option<Account>,
    deadline: Option<Instant>,
}

impl Call {
    fn request<T>(&self, message: T) -> Result<tonic::Request<T>, Status> {
        let mut request = tonic::Request::new(message);
        *request.metadata_mut() = metadata::of_request(&self.headers)?;
        if let Some(account) = &self.account {
            request.extensions_mut().insert(account.clone());
        }
        Ok(request)
    }
}

/// Waits no longer than the client will.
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

/// How an answer of many messages begins.
struct Begun {
    /// None where etcd sends no metadata: nothing was asked.
    head: Option<tonic::metadata::MetadataMap>,
    first: Option<Bytes>,
    messages: Streaming<Bytes>,
}

/// Asks, and waits for the first answer.
async fn begin(
    services: Router,
    method: &'static Method,
    request: tonic::Request<Asked>,
) -> Result<Begun, Status> {
    let headed = request.get_ref().headed;
    let answer = call::streaming(services, method, request.map(|asked| asked.messages)).await?;
    let (answer_metadata, mut messages, _) = answer.into_parts();
    let first = messages.message().await?;
    Ok(Begun { head: headed.then_some(answer_metadata), first, messages })
}

/// What a method of many answers is asked.
struct Asked {
    messages: Pin<Box<dyn tokio_stream::Stream<Item = Bytes> + Send>>,
    /// Something was asked.
    headed: bool,
}

/// The first message, and those that the body has after it as they come. As in etcd, a body that goes wrong later on
/// only ends there.
async fn ask(method: &'static Method, mut values: Values<BodyDataStream>) -> Result<Asked, Status> {
    let first = first(method, &mut values).await;
    if !method.takes_many {
        let message = first?.unwrap_or_default();
        return Ok(Asked { messages: Box::pin(stream::iter([message])), headed: true });
    }
    // As in etcd, whose reader's complaint reaches the client without a code.
    let first = first.map_err(|status| match status.code() {
        Code::InvalidArgument => Status::unknown(status.message()),
        _ => status,
    })?;
    let Some(message) = first else {
        return Ok(Asked { messages: Box::pin(stream::empty()), headed: false });
    };
    let rest = stream::unfold(values, async move |mut values| {
        let text = values.next().await.ok().flatten()?;
        Some((encode(&method.input, &text).ok()?, values))
    });
    Ok(Asked { messages: Box::pin(stream::iter([message]).chain(rest)), headed: true })
}

/// The first message of a body, encoded; none if the body holds nothing.
async fn first(
    method: &Method,
    values: &mut Values<BodyDataStream>,
) -> Result<Option<Bytes>, Status> {
    let read = timeout(BODY_TIMEOUT, values.next()).await;
    let read =
        read.map_err(|_elapsed| Status::cancelled("the request's body did not come in time"))?;
    if matches!(read, Err(SplitError::TooLarge(_))) {
        drop(timeout(DISCARD_TIMEOUT, values.discard()).await);
    }
    let text = read.map_err(|error| match error {
        SplitError::TooLarge(_) => Status::resource_exhausted(error.to_string()),
        _ => Status::invalid_argument(error.to_string()),
    })?;
    text.map(|text| encode(&method.input, &text)).transpose().map_err(Status::invalid_argument)
}

fn encode(kind: &MessageDescriptor, text: &str) -> Result<Bytes, String> {
    read::message(kind, text).map(|message| message.encode_to_vec().into())
}

fn json(kind: &MessageDescriptor, message: Bytes) -> Result<Vec<u8>, Status> {
    let message = DynamicMessage::decode(kind.clone(), message)
        .map_err(|error| Status::internal(error.to_string()))?;
    write::message(&message).map_err(|error| Status::internal(error.to_string()))
}

/// The body of an answer of many messages.
fn lines(
    method: &'static Method,
    first: Option<Bytes>,
    messages: Streaming<Bytes>,
    deadline: Option<Instant>,
) -> impl tokio_stream::Stream<Item = Result<Bytes, Status>> {
    let first = stream::iter(first.map(Ok));
    let rest = stream::unfold(Some(messages), move |messages| async move {
        let mut messages = messages?;
        match in_time(deadline, messages.message()).await {
            Ok(message) => Some((Ok(message?), Some(messages))),
            Err(status) => Some((Err(status), None)),
        }
    });
    first.chain(rest).map(move |message: Result<Bytes, Status>| {
        let line = message.and_then(|message| json(&method.output, message));
        Ok(match line {
            Ok(json) => [br#"{"result":"#.as_slice(), &json, b"}\n"].concat().into(),
            Err(status) => errors::chunk(&status).into(),
        })
    })
}

fn set_headers(response: &mut Response, answer: Option<&tonic::metadata::MetadataMap>) {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    if let Some(answer) = answer {
        metadata::into_response(answer, headers);
    }
}
