//! The leader's side of lease requests that other members forward. The format is etcd's `leasehttp`
//! (docs/internals/etcd-behaviour.md, "Between members"), plus our own `/leases/batch`.

use std::sync::Arc;

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{Method, StatusCode, header},
    response::{IntoResponse, Response},
    routing::any,
};
use peer::fetch::{LeaseBatchRequest, LeaseBatchResponse};
use prost::Message;
use wire::{
    etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader},
    leasepb::{LeaseInternalRequest, LeaseInternalResponse},
};

use crate::server::{LeaseError, Server};

pub(super) fn router(server: &Arc<Server>) -> Router {
    Router::new()
        .route("/leases", any(renew))
        .route("/leases/batch", any(renew_all))
        .route("/leases/internal", any(time_to_live))
        .with_state(Arc::clone(server))
}

async fn renew(State(server): State<Arc<Server>>, method: Method, body: Bytes) -> Response {
    let request = match read::<LeaseKeepAliveRequest>(&method, body) {
        Ok(request) => request,
        Err(refused) => return *refused,
    };
    let renewed = server.renew_forwarded(request.id).await;
    respond(renewed.map(|ttl| LeaseKeepAliveResponse { header: None, id: request.id, ttl }))
}

async fn renew_all(State(server): State<Arc<Server>>, method: Method, body: Bytes) -> Response {
    let request = match read::<LeaseBatchRequest>(&method, body) {
        Ok(request) => request,
        Err(refused) => return *refused,
    };
    respond(
        server
            .renew_all_as_leader(&request.ids)
            .await
            .map(|renewed| LeaseBatchResponse { renewed }),
    )
}

async fn time_to_live(State(server): State<Arc<Server>>, method: Method, body: Bytes) -> Response {
    let request = match read::<LeaseInternalRequest>(&method, body) {
        Ok(request) => request.lease_time_to_live_request.unwrap_or_default(),
        Err(refused) => return *refused,
    };
    let known = server.time_to_live_as_leader(request.id, request.keys).await;
    respond(known.map(|mut known| {
        // Go's client requires a header. The forwarding member fills it in.
        known.header = Some(ResponseHeader::default());
        LeaseInternalResponse { lease_time_to_live_response: Some(known) }
    }))
}

fn read<T: Message + Default>(method: &Method, body: Bytes) -> Result<T, Box<Response>> {
    if method != Method::POST {
        return Err(Box::new(plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed")));
    }
    let wrong = |_error| Box::new(plain(StatusCode::BAD_REQUEST, "error unmarshalling request"));
    T::decode(body).map_err(wrong)
}

fn respond<T: Message>(answer: Result<T, LeaseError>) -> Response {
    let error = match answer {
        Ok(answer) => {
            let kind = [(header::CONTENT_TYPE, "application/protobuf")];
            return (kind, answer.encode_to_vec()).into_response();
        }
        Err(error) => error,
    };
    let status = match error {
        LeaseError::NotFound => StatusCode::NOT_FOUND,
        LeaseError::Behind => StatusCode::REQUEST_TIMEOUT,
        LeaseError::NotPrimary => StatusCode::BAD_REQUEST,
    };
    plain(status, &error.to_string())
}

fn plain(status: StatusCode, text: &str) -> Response {
    (status, format!("{text}\n")).into_response()
}
