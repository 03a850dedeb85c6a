//! /v2/members, which `curl` and the v2 etcdctl use to list and change members. See
//! docs/internals/etcd-behaviour.md, "The members API of v2".

mod change;

use std::sync::Arc;

use axum::{
    body::Bytes,
    extract::State,
    http::{HeaderName, Method, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use serde::Serialize;

use crate::{auth::Credentials, server::Server};

/// A member in API v2: the ID is a hex string, and empty fields are included.
#[derive(Debug, Serialize)]
struct MemberV2 {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

impl From<state::membership::Member> for MemberV2 {
    fn from(member: state::membership::Member) -> Self {
        Self {
            id: member.id.to_string(),
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
        }
    }
}

#[derive(Debug, Serialize)]
struct Members {
    members: Vec<MemberV2>,
}

/// Handles every method on `/v2/members` and its subpaths.
pub(super) async fn serve(
    State(server): State<Arc<Server>>,
    request: Parts,
    body: Bytes,
) -> Response {
    let Parts { method, uri, headers, extensions, .. } = request;
    let rest = uri.path().strip_prefix("/v2/members").unwrap_or_default();
    let rest = rest.strip_prefix('/').unwrap_or(rest);
    let caller = Credentials::read(&headers, &extensions);
    let admitted = match method {
        Method::GET => server.identify_somebody(&caller).await,
        _ => server.identify_admin(&caller).await,
    };
    if admitted.is_err() {
        return message(&server, StatusCode::UNAUTHORIZED, "Insufficient credentials");
    }
    match method {
        Method::GET => read(&server, rest),
        Method::POST => change::add(&server, &headers, &body).await,
        Method::PUT => change::update(&server, rest, &headers, &body).await,
        Method::DELETE => change::remove(&server, rest).await,
        _ => {
            let allow = [(header::ALLOW, "GET,POST,DELETE,PUT")];
            (StatusCode::METHOD_NOT_ALLOWED, allow, "Method Not Allowed\n").into_response()
        }
    }
}

/// Returns all members, or only the leader. Any other subpath gets 404.
fn read(server: &Server, rest: &str) -> Response {
    let membership = server.membership();
    match rest {
        "" => {
            let members = membership.members().into_iter().map(MemberV2::from).collect();
            success(server, StatusCode::OK, &Members { members })
        }
        "leader" => {
            let leader = server.raft_status().leader;
            match leader.and_then(|id| membership.member(id)) {
                Some(member) => success(server, StatusCode::OK, &MemberV2::from(member)),
                None => message(server, StatusCode::SERVICE_UNAVAILABLE, "During election"),
            }
        }
        _ => message(server, StatusCode::NOT_FOUND, "Not found"),
    }
}

fn message(server: &Server, code: StatusCode, text: &str) -> Response {
    answer(server, code, &serde_json::json!({ "message": text }), "")
}

/// Go appends a newline to successful responses, but not to errors.
fn success(server: &Server, code: StatusCode, body: &impl Serialize) -> Response {
    answer(server, code, body, "\n")
}

fn answer(server: &Server, code: StatusCode, body: &impl Serialize, end: &str) -> Response {
    let mut text = serde_json::to_string(body).unwrap_or_default();
    text.push_str(end);
    let json = [(header::CONTENT_TYPE, "application/json")];
    (code, json, cluster_header(server), text).into_response()
}

fn cluster_header(server: &Server) -> [(HeaderName, String); 1] {
    [(HeaderName::from_static("x-etcd-cluster-id"), server.cluster_id().to_string())]
}
