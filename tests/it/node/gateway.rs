//! Compares the JSON gateway with stock etcd's: the same HTTP requests must get the same status,
//! headers and body.
//!
//! Invalid bodies are generated from the API descriptors. Every route gets each kind of malformed
//! JSON, and a value of the wrong type in each field.

mod access;
mod routes;
pub(crate) mod streams;
mod users;
mod wrong;

use anyhow::{Context, Result, ensure};

use crate::harness::{
    cluster::Cluster,
    http::{self, Answer},
    oracle::Kind,
    reference,
};

/// Valid requests. Later ones depend on earlier ones.
const UNDERSTOOD: &[(&str, &str)] = &[
    ("/v3/kv/put", r#"{"key":"YQ==","value":"PD4m"}"#),
    ("/v3/kv/put", r#"{"key":"YWI=","value":"Yg==","prev_kv":true,"unknown":{"x":[1,{}]}}"#),
    ("/v3/kv/put", r#"{"key":"YWI=","value":[98,99],"prevKv":true} and more"#),
    ("/v3/kv/put", r#"{"key":"YWI=","ignoreValue":true,"value":"YQ=="}"#),
    ("/v3/kv/put", r#"{"key":"YWI=","lease":"12345"}"#),
    ("/v3/kv/put", "{}"),
    ("/v3/kv/put", ""),
    ("/v3/kv/put", "null"),
    ("/v3/kv/range", r#"{"key":"YQ=="}"#),
    ("/v3beta/kv/range", r#"{"key":"YQ=="}"#),
    ("/v3/kv/range", r#"{"key":"YQ==","range_end":"eg==","limit":"1","count_only":false}"#),
    (
        "/v3/kv/range",
        r#"{"key":"YQ==","rangeEnd":"eg==","sort_order":"DESCEND","sortTarget":"MOD"}"#,
    ),
    (
        "/v3/kv/range",
        r#"{"key":"YQ==","range_end":"eg==","sort_order":2,"sort_target":0,"limit":1}"#,
    ),
    ("/v3/kv/range", r#"{"key":"YQ==","sort_order":7}"#),
    ("/v3/kv/range", r#"{"key":"YQ==","range_end":"AA==","keys_only":true,"serializable":true}"#),
    ("/v3/kv/range", r#"{"key":"YQ==","revision":"1000"}"#),
    ("/v3/kv/range", r#"{"key":"YQ==","key":"YWI="}"#),
    ("/v3/kv/range", r#"{"Key":"YQ=="}"#),
    ("/v3/kv/range", r#"{"key":"YQ==","limit":null,"revision":"null"}"#),
    ("/v3/kv/range", "{\"key\":\"YQ\\u003d=\"}"),
    ("/v3/kv/txn", "{}"),
    (
        "/v3/kv/txn",
        r#"{"compare":[{"result":"EQUAL","target":"VALUE","key":"YQ==","value":"PD4m"}],"success":[{"requestRange":{"key":"YQ=="}},{"request_put":{"key":"Yw==","value":"YQ=="}}],"failure":[{"request_delete_range":{"key":"YQ=="}}]}"#,
    ),
    (
        "/v3/kv/txn",
        r#"{"compare":[{"target":"MOD","key":"YQ==","mod_revision":"99"}],"failure":[{"request_delete_range":{"key":"Yw==","prev_kv":true}},{"requestTxn":{"success":[{"request_range":{"key":"YQ=="}}]}}]}"#,
    ),
    ("/v3/kv/txn", r#"{"success":[{}]}"#),
    ("/v3/kv/txn", r#"{"compare":[null]}"#),
    ("/v3/kv/deleterange", r#"{"key":"YWI=","prev_kv":true}"#),
    ("/v3/kv/deleterange", r#"{"key":"YWI="}"#),
    ("/v3/kv/compaction", r#"{"revision":"3"}"#),
    ("/v3/kv/compaction", r#"{"revision":3}"#),
    ("/v3/kv/range", r#"{"key":"YQ==","revision":"2"}"#),
    ("/v3/cluster/member/list", "{}"),
    ("/v3/cluster/member/add", r#"{"peerURLs":["x"]}"#),
    // Only one membership change: stock etcd drops a second one that follows closely, and never
    // responds.
    ("/v3/cluster/member/remove", r#"{"ID":"5"}"#),
    ("/v3/maintenance/status", "{}"),
    ("/v3/maintenance/hash", "{}"),
    ("/v3/maintenance/alarm", r#"{"action":"ACTIVATE","alarm":"NOSPACE","memberID":"9"}"#),
    ("/v3/maintenance/alarm", r#"{"action":"GET"}"#),
    ("/v3/kv/put", r#"{"key":"YQ==","value":"YQ=="}"#),
    ("/v3/maintenance/alarm", r#"{"action":"DEACTIVATE","alarm":"NOSPACE","memberID":"9"}"#),
    ("/v3/maintenance/transfer-leadership", r#"{"targetID":"1"}"#),
    ("/v3/maintenance/defragment", "{}"),
    ("/v3/maintenance/downgrade", "{}"),
    ("/v3/maintenance/downgrade", r#"{"action":"CANCEL"}"#),
    ("/v3/lease/grant", r#"{"ID":"77","TTL":"100"}"#),
    ("/v3/lease/grant", r#"{"ID":"77","TTL":"100"}"#),
    ("/v3/kv/put", r#"{"key":"bA==","value":"YQ==","lease":"77"}"#),
    ("/v3/lease/timetolive", r#"{"ID":"77","keys":true}"#),
    ("/v3/kv/lease/timetolive", r#"{"ID":"78"}"#),
    ("/v3/lease/leases", "{}"),
    ("/v3/kv/lease/leases", ""),
    ("/v3/lease/keepalive", r#"{"ID":"77"} {"ID":78}"#),
    ("/v3/lease/keepalive", r#"{"ID":"77"} {"ID":"x"}"#),
    ("/v3/lease/keepalive", ""),
    ("/v3/lease/revoke", r#"{"ID":"77"}"#),
    ("/v3/kv/lease/revoke", r#"{"ID":"77"}"#),
    ("/v3/auth/user/add", r#"{"name":"root","password":"pw"}"#),
    ("/v3/auth/user/add", r#"{"name":"root","password":"pw"}"#),
    ("/v3/auth/user/list", "{}"),
    ("/v3/auth/role/add", r#"{"name":"<r>&"}"#),
    ("/v3/auth/role/grant", r#"{"name":"<r>&","perm":{"permType":"READWRITE","key":"YQ=="}}"#),
    ("/v3/auth/role/get", r#"{"role":"<r>&"}"#),
    ("/v3/auth/role/list", "{}"),
    ("/v3/auth/user/grant", r#"{"user":"root","role":"<r>&"}"#),
    ("/v3/auth/user/get", r#"{"name":"root"}"#),
    ("/v3/auth/user/get", r#"{"name":"nobody"}"#),
    ("/v3/auth/user/revoke", r#"{"name":"root","role":"<r>&"}"#),
    ("/v3/auth/user/changepw", r#"{"name":"root","password":"other"}"#),
    ("/v3/auth/role/revoke", r#"{"role":"<r>&","key":"YQ=="}"#),
    ("/v3/auth/role/delete", r#"{"role":"<r>&"}"#),
    ("/v3/auth/enable", "{}"),
    ("/v3/auth/authenticate", r#"{"name":"root","password":"other"}"#),
    ("/v3/auth/user/delete", r#"{"name":"root"}"#),
    ("/v3/auth/status", "{}"),
    ("/v3/lock/unlock", r#"{"key":"eA=="}"#),
    ("/v3/election/leader", r#"{"name":"eA=="}"#),
    ("/v3/election/proclaim", "{}"),
    ("/v3/election/resign", "{}"),
];

/// 3.4 drops the connection, or never answers.
const NEVER_ANSWERED_BY_34: &str = r#"{"compare":[null]}"#;

/// Fields added in 3.5.
const UNKNOWN_TO_34: [&str; 2] = ["linearizable", "hashedPassword"];

#[tokio::test]
async fn responses_match_stock_etcd() -> Result<()> {
    for kind in reference::kinds() {
        let real = Cluster::start(kind, 1, &[]).await?;
        let ours = &Cluster::start(Kind::Ours, 1, &[]).await?;
        let mut compared = 0;
        for (path, body) in UNDERSTOOD {
            if kind == Kind::Real34 && *body == NEVER_ANSWERED_BY_34 {
                continue;
            }
            compared += usize::from(compare(ours, &real, kind, path, body)?);
        }
        ensure!(compared > 35, "only {compared} requests were compared");
    }
    Ok(())
}

#[tokio::test]
async fn errors_for_malformed_bodies_match_stock_etcd() -> Result<()> {
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    for kind in reference::kinds() {
        let real = Cluster::start(kind, 1, &[]).await?;
        let mut compared = 0;
        for route in routes::all()? {
            for body in wrong::bodies(&route, is_second_gateway(kind)) {
                if kind == Kind::Real34 && UNKNOWN_TO_34.iter().any(|name| body.contains(name)) {
                    continue;
                }
                // The stock gateway drops this error, and may never respond (docs/etcd-node/compatibility.md).
                if route.takes_many && is_second_gateway(kind) {
                    let rest = format!("X: y\r\n\r\n{body}");
                    let mine =
                        http::request_with("POST", &ours.nodes[0].url(), &route.path, &rest)?;
                    ensure!(mine.code == 400, "{body}: {mine:?}");
                    continue;
                }
                compared += usize::from(compare(&ours, &real, kind, &route.path, &body)?);
            }
        }
        ensure!(compared > 500, "only {compared} requests were compared");
    }
    Ok(())
}

#[tokio::test]
async fn paths_methods_and_headers_match_stock_etcd() -> Result<()> {
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    let real = Cluster::start(reference::kind(), 1, &[]).await?;
    let json = "Content-Type: application/json\r\n\r\n{\"key\":\"YQ==\"}";
    for (method, path, rest) in [
        ("GET", "/v3/kv/range", ""),
        ("PUT", "/v3/kv/range", json),
        ("OPTIONS", "/v3/kv/range", ""),
        ("POST", "/v3/kv/nothing", json),
        ("POST", "/v3/kv/range/", json),
        ("POST", "/v3/kv/range:verb", json),
        ("POST", "/v3/kv//range", json),
        ("POST", "/v3/kv/../kv/range?x=1", json),
        ("POST", "/v3beta/kv//range", json),
        ("POST", "/v3", json),
        ("POST", "/v3/", json),
        ("POST", "/v3beta", json),
        ("POST", "/v3beta/", json),
        ("POST", "/v3alpha/kv/range", json),
        ("POST", "/v3/kv/range?key=YQ==", json),
        ("POST", "/v3/kv/range", "Grpc-Timeout: 5x\r\n\r\n{}"),
        ("POST", "/v3/kv/range", "Grpc-Timeout: 1n\r\n\r\n{\"key\":\"YQ==\"}"),
        ("POST", "/v3/kv/range", "Grpc-Timeout: 5S\r\n\r\n{\"key\":\"YQ==\"}"),
        ("POST", "/v3/kv/range", "Grpc-Metadata-Hasleader: true\r\n\r\n{\"key\":\"YQ==\"}"),
        ("POST", "/v3/kv/range", "Content-Encoding: gzip\r\n\r\n{\"key\":\"YQ==\"}"),
        ("POST", "/v3/kv/range", "Accept: text/plain\r\n\r\n{\"key\":\"YQ==\"}"),
    ] {
        let ask =
            |cluster: &Cluster| http::request_with(method, &cluster.nodes[0].url(), path, rest);
        same(&ask(&ours)?, &ask(&real)?, reference::kind(), &format!("{method} {path} {rest}"))?;
    }
    let large = format!("\r\n\r\n{{\"key\":\"{}\"}}", "YWFh".repeat(800_000));
    let ask = |cluster: &Cluster| {
        http::request_with("POST", &cluster.nodes[0].url(), "/v3/kv/put", &format!("X: y{large}"))
    };
    let (mine, theirs) = (ask(&ours)?, ask(&real)?);
    assert_eq!(
        (mine.code, masked(&mine.body)),
        (theirs.code, masked(&theirs.body)),
        "a message over the limit"
    );
    let huge = format!("X: y\r\n\r\n{{\"key\":\"{}\"}}", "YWFh".repeat(8_000_000));
    let mine = http::request_with("POST", &ours.nodes[0].url(), "/v3/kv/put", &huge)?;
    assert_eq!(mine.code, theirs.code, "a text over the limit, which is sent to its end");
    Ok(())
}

/// Sends a body to both servers and compares the responses. Returns false if either does not serve
/// the route.
fn compare(ours: &Cluster, real: &Cluster, kind: Kind, path: &str, body: &str) -> Result<bool> {
    let rest = format!("Content-Type: application/json\r\n\r\n{body}");
    let ask = |cluster: &Cluster| http::request_with("POST", &cluster.nodes[0].url(), path, &rest);
    let mine = ask(ours).with_context(|| format!("ours {path} {body}"))?;
    if mine.code == 501 && mine.body.contains("served by this version")
        || mine.body.contains("unknown service")
    {
        return Ok(false);
    }
    let theirs = ask(real).with_context(|| format!("{kind:?} {path} {body}"))?;
    if theirs.code == 404 && theirs.body == "Not Found\n" {
        return Ok(false);
    }
    if kind == Kind::Real34 && path == "/v3/maintenance/alarm" {
        // 3.4's response has no header.
        ensure!(mine.code == theirs.code, "{path} {body}: {mine:?} {theirs:?}");
        return Ok(true);
    }
    same(&mine, &theirs, kind, &format!("{path} {body}"))?;
    Ok(true)
}

fn same(mine: &Answer, theirs: &Answer, kind: Kind, what: &str) -> Result<()> {
    let my_body = match is_second_gateway(kind) {
        true => masked(&mine.body),
        false => masked(&without_later_fields(&mine.body)),
    };
    let their_body = masked(&theirs.body);
    // 3.4 writes the fields of an error in another order, and has other names for enums.
    let enums = ["for enum", "EnumNumber"].iter().any(|words| my_body.contains(words));
    let close = kind == Kind::Real34 && (enums || sorted(&my_body) == sorted(&their_body));
    // 3.4's gateway has another HTTP status for FailedPrecondition.
    let precondition = kind == Kind::Real34 && (mine.code, theirs.code) == (400, 412);
    ensure!(
        (mine.code == theirs.code || precondition) && (close || my_body == their_body),
        "{what}\nours {}: {my_body}\nreal {}: {their_body}",
        mine.code,
        theirs.code,
    );
    for name in [
        "content-type",
        "grpc-metadata-content-type",
        "access-control-allow-origin",
        "access-control-allow-headers",
        "access-control-allow-methods",
        "x-content-type-options",
        "location",
        "www-authenticate",
    ] {
        assert_eq!(mine.header(name), theirs.header(name), "{what}: {name}");
    }
    Ok(())
}

/// Whether this stock etcd has version 2 of grpc-gateway.
fn is_second_gateway(kind: Kind) -> bool {
    matches!(kind, Kind::Real36 | Kind::Real37)
}

/// Removes the fields that etcd 3.6 added. `versions::additions` compares those with 3.6.
fn without_later_fields(text: &str) -> String {
    let mut text = text.replace(",\"downgradeInfo\":{}", "");
    for name in ["storageVersion", "dbSizeQuota", "hash_revision"] {
        let field = format!(",\"{name}\":");
        if let Some((before, value)) = text.split_once(&field) {
            text = format!("{before}{}", value.get(value_length(value)..).unwrap_or_default());
        }
    }
    text
}

/// Masks the values of fields that differ between members.
pub(crate) fn masked(text: &str) -> String {
    // Go's `protojson` varies its spaces from build to build.
    let mut text = text.replace('\u{a0}', " ").replace(", \"", ",\"").replace(", {", ",{");
    for name in [
        "cluster_id",
        "member_id",
        "raft_term",
        "dbSize",
        "dbSizeInUse",
        "leader",
        "version",
        "raftIndex",
        "raftTerm",
        "raftAppliedIndex",
        "hash",
        "token",
        "peerURLs",
        "clientURLs",
    ] {
        let field = format!("\"{name}\":");
        let mut parts = text.split(&field);
        let mut rest = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (_, after) = part.split_at_checked(value_length(part)).unwrap_or((part, ""));
            rest += &format!("{field}*{after}");
        }
        text = rest;
    }
    // The member's ID in a member list.
    let member = "\"members\":[{\"ID\":\"";
    if let (Some(from), Some(to)) = (text.find(member), text.find("\",\"name\"")) {
        text.replace_range(from..to, member);
    }
    text
}

/// The length of the JSON value at the start of `text`.
fn value_length(text: &str) -> usize {
    match text.as_bytes().first() {
        Some(b'"') => text.match_indices('"').nth(1).map_or(text.len(), |(end, _)| end + 1),
        Some(b'[') => text.find(']').map_or(text.len(), |end| end + 1),
        Some(b'0'..=b'9') => text.find([',', '}']).unwrap_or(text.len()),
        _ => 0,
    }
}

/// Splits a JSON text into parts and sorts them, to ignore field order.
fn sorted(text: &str) -> Vec<&str> {
    let mut parts: Vec<&str> = text.split([',', '{', '}']).collect();
    parts.sort_unstable();
    parts
}
