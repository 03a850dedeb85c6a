//! `/v2/keys`: reads from the local store, proposes writes, and formats events and errors as etcd
//! does.

mod form;
mod request;
mod wait;

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    http::{HeaderName, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use port::{admission::Account, compat::redirect};
use serde::Serialize;
use state::{V2Action, V2Error, V2Event, V2Node};
use tokio::sync::Semaphore;
use wire::v2pb;

use self::{
    form::Form,
    request::{KeyRequest, ROOT},
};
use super::refuse_method;
use crate::{api::AWAITS_RESTORE, server::Server};

/// The limit on the keys' share of a snapshot. With the history, it must stay below
/// [`base::limits::PEER_MESSAGE_BYTES_MAX`], or a follower could never catch up.
const STORE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Limits how many directory listings are built at once.
static LISTINGS: Semaphore = Semaphore::const_new(2);

/// An event as clients see it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct EventBody {
    action: V2Action,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<V2Node>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev_node: Option<V2Node>,
}

/// Handles every method on `/v2/keys` and its subpaths.
pub(super) async fn serve(State(server): State<Arc<Server>>, request: Request) -> Response {
    if let Some(response) = redirect(request.uri(), request.uri().path())
        .or_else(|| refuse_method(request.method(), "HEAD,GET,PUT,POST,DELETE"))
    {
        return response;
    }
    let cluster = [(HeaderName::from_static("x-etcd-cluster-id"), server.cluster_id().to_string())];
    let response = handle(server, request).await.unwrap_or_else(|error| error_response(&error));
    (cluster, response).into_response()
}

async fn handle(server: Arc<Server>, request: Request) -> Result<Response, V2Error> {
    admit(&server)?;
    let (head, body) = request.into_parts();
    let form = Form::read(&head, body, server.config().max_request_bytes).await?;
    let KeyRequest { logged, no_value_on_success } =
        KeyRequest::parse(&head.method, head.uri.path(), &form, server.wall_nanos())?;
    drop(form);
    let is_quorum_read = logged.quorum && head.method == Method::GET;
    // As in etcd, `quorum` overrides `wait`.
    if logged.wait && !is_quorum_read {
        return wait::start(server, &logged, head.extensions.get::<Account>().cloned());
    }
    if is_quorum_read {
        server.linearizable_read().await.map_err(|error| V2Error::internal(error.to_string()))?;
    }
    if matches!(head.method, Method::GET | Method::HEAD) {
        return read(server, logged).await;
    }
    check_space(&server, &logged)?;
    let event = server.write_v2(logged).await?;
    Ok(event_response(&server, event, no_value_on_success))
}

/// API v2 would bypass v3 authentication, and v2 authentication is not implemented.
fn admit(server: &Server) -> Result<(), V2Error> {
    let cause = if server.awaits_restore() {
        return Err(V2Error::internal(AWAITS_RESTORE.to_owned()));
    } else if server.auth().is_enabled() {
        "etcd-node does not serve API v2 keys while v3 authentication is enabled, because API v2 would bypass it; use API v3"
    } else if server.v2().store.is_auth_enabled() {
        "etcd-node does not serve API v2 keys while v2 authentication is enabled, because it cannot check v2 users; use a stock etcd member"
    } else {
        return Ok(());
    };
    let message = "The request requires user authentication";
    Err(V2Error { code: 110, message, cause: cause.to_owned(), index: 0 })
}

/// Lists a directory on a blocking thread, because it may be large.
async fn read(server: Arc<Server>, request: v2pb::Request) -> Result<Response, V2Error> {
    let is_directory = server.v2().store.is_directory(&request.path);
    let get = move || {
        let event = server.v2().store.get(&request.path, request.recursive)?;
        Ok(event_response(&server, event, false))
    };
    if !is_directory {
        return get();
    }
    let turn = LISTINGS.acquire().await;
    let listed = tokio::task::spawn_blocking(move || {
        let _guard = turn;
        get()
    });
    listed.await.map_err(|error| V2Error::internal(error.to_string()))?
}

/// Refuses a write that would enlarge a full store. Deletions and TTL refreshes always pass.
fn check_space(server: &Server, request: &v2pb::Request) -> Result<(), V2Error> {
    let path = match request.method.as_str() {
        "POST" => format!("{}/{}", request.path, u64::MAX),
        "PUT" if request.refresh != Some(true) || request.prev_exist == Some(false) => {
            request.path.clone()
        }
        _ => return Ok(()),
    };
    let quota = usize::try_from(server.config().quota_backend_bytes).ok().filter(|it| *it > 0);
    let limit = quota.map_or(STORE_BYTES_MAX, |quota| quota.min(STORE_BYTES_MAX));
    if server.v2().store.has_space_for(&path, &request.val, limit) {
        return Ok(());
    }
    Err(V2Error::internal(format!(
        "the API v2 keys would exceed their limit of {limit} bytes; delete some, or move them to API v3"
    )))
}

fn event_response(server: &Server, event: V2Event, no_value_on_success: bool) -> Response {
    let (action, headers) = (event.action, index_headers(server, event.store_index));
    let is_created =
        action == V2Action::Create || action == V2Action::Set && event.prev_node.is_none();
    let status = if is_created { StatusCode::CREATED } else { StatusCode::OK };
    let stores = matches!(
        action,
        V2Action::Create | V2Action::Set | V2Action::Update | V2Action::CompareAndSwap
    );
    let body = if no_value_on_success && stores {
        json_line(&EventBody { action, node: None, prev_node: None })
    } else {
        event_line(event)
    };
    (status, headers, body).into_response()
}

fn event_line(event: V2Event) -> String {
    let V2Event { action, mut node, mut prev_node, .. } = event;
    prev_node.iter_mut().chain([&mut node]).for_each(strip_root);
    json_line(&EventBody { action, node: Some(node), prev_node })
}

fn strip_root(node: &mut V2Node) {
    if node.key.starts_with(ROOT) {
        node.key.drain(..ROOT.len());
    }
    node.nodes.iter_mut().for_each(strip_root);
}

fn index_headers(server: &Server, index: u64) -> [(HeaderName, HeaderValue); 4] {
    let number = |name, number: u64| (HeaderName::from_static(name), HeaderValue::from(number));
    [
        (header::CONTENT_TYPE, HeaderValue::from_static("application/json")),
        number("x-etcd-index", index),
        number("x-raft-index", server.commit().get()),
        number("x-raft-term", server.raft_status().term.get()),
    ]
}

fn error_response(error: &V2Error) -> Response {
    let status = match error.code {
        100 => StatusCode::NOT_FOUND,
        101 | 105 => StatusCode::PRECONDITION_FAILED,
        102 | 108 => StatusCode::FORBIDDEN,
        110 => StatusCode::UNAUTHORIZED,
        300 => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::BAD_REQUEST,
    };
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static("application/json")),
        (HeaderName::from_static("x-etcd-index"), HeaderValue::from(error.index)),
    ];
    let cause = error.cause.strip_prefix(ROOT).unwrap_or(&error.cause).to_owned();
    (status, headers, json_line(&V2Error { cause, ..*error })).into_response()
}

fn json_line(body: &impl Serialize) -> String {
    state::to_go_json(body) + "\n"
}
