//! `/v2/stats` and `/v2/machines`, which need no credentials, as in etcd.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::{
    extract::State,
    http::{Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use state::V2Expiration as Time;

use super::refuse_method;
use crate::server::Server;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct MemberStats<'a> {
    name: &'a str,
    id: String,
    state: &'static str,
    start_time: Time,
    leader_info: LeaderInfo,
    recv_append_request_cnt: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    recv_pkg_rate: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recv_bandwidth_rate: Option<f64>,
    send_append_request_cnt: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    send_pkg_rate: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    send_bandwidth_rate: Option<f64>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct LeaderInfo {
    leader: String,
    uptime: String,
    start_time: Time,
}

#[derive(Debug, Serialize)]
struct LeaderStats<F> {
    leader: String,
    followers: BTreeMap<String, F>,
}

/// The client URLs of all members, sorted.
pub(super) async fn machines(State(server): State<Arc<Server>>, method: Method) -> Response {
    refuse_method(&method, "GET,HEAD").unwrap_or_else(|| {
        let members = server.membership().members();
        let mut urls: Vec<String> = members.into_iter().flat_map(|it| it.client_urls).collect();
        urls.sort();
        urls.join(", ").into_response()
    })
}

pub(super) async fn of_store(State(server): State<Arc<Server>>, method: Method) -> Response {
    refuse_method(&method, "GET").unwrap_or_else(|| json(&server.v2().store.stats()))
}

pub(super) async fn of_member(State(server): State<Arc<Server>>, method: Method) -> Response {
    if let Some(refused) = refuse_method(&method, "GET") {
        return refused;
    }
    let (sent, received) = server.v2().appends.as_ref().map_or_default(|it| it.traffic());
    let uptime = server.leader_uptime().unwrap_or_default();
    let elected = server.wall_nanos() - i64::try_from(uptime.as_nanos()).unwrap_or(0);
    json(&MemberStats {
        name: &server.config().name,
        id: server.member_id().to_string(),
        state: if server.is_leader() { "StateLeader" } else { "StateFollower" },
        start_time: Time(server.v2().started),
        leader_info: LeaderInfo {
            leader: server.raft_status().leader.map_or_default(|id| id.to_string()),
            uptime: go_duration(uptime),
            start_time: Time(elected),
        },
        recv_append_request_cnt: received.count,
        recv_pkg_rate: received.rates.map(|(messages, _)| messages),
        recv_bandwidth_rate: received.rates.map(|(_, bytes)| bytes),
        send_append_request_cnt: sent.count,
        send_pkg_rate: sent.rates.map(|(messages, _)| messages),
        send_bandwidth_rate: sent.rates.map(|(_, bytes)| bytes),
    })
}

pub(super) async fn of_leader(State(server): State<Arc<Server>>, method: Method) -> Response {
    if let Some(refused) = refuse_method(&method, "GET") {
        return refused;
    }
    let Some(appends) = server.v2().appends.as_ref().filter(|_| server.is_leader()) else {
        let body = json(&serde_json::json!({ "message": "not current leader" }));
        return (StatusCode::FORBIDDEN, body).into_response();
    };
    let (leader, members) = (server.member_id(), server.membership().members());
    let others = members.iter().map(|member| member.id).filter(|id| *id != leader);
    let followers = others.map(|id| (id.to_string(), appends.follower(id))).collect();
    json(&LeaderStats { leader: leader.to_string(), followers })
}

fn json(body: &impl Serialize) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], state::to_go_json(body)).into_response()
}

/// Formats a duration in Go's syntax, such as `1h2m3.5s`.
fn go_duration(duration: Duration) -> String {
    let whole = duration.as_secs();
    let seconds = Duration::new(whole % 60, duration.subsec_nanos());
    match (whole / 3600, whole / 60 % 60) {
        (0, 0) => format!("{seconds:?}"),
        (0, minutes) => format!("{minutes}m{}s", seconds.as_secs_f64()),
        (hours, minutes) => format!("{hours}h{minutes}m{}s", seconds.as_secs_f64()),
    }
}
