//! Compares keys, watches, leases, locks and elections with stock etcd while auth is enabled. Each
//! call is made by a user with access to `k` (`aw==`) but not `z` (`eg==`), without a user, and
//! with an invalid token.

use anyhow::{Result, ensure};

use super::{
    is_second_gateway, same,
    streams::{Lines, post},
};
use crate::{
    harness::{
        cluster::Cluster,
        http::{self, Answer},
        oracle::Kind,
        reference,
        safety::ensure_safety,
    },
    node::auth::{CHEAP, checks::prepare, session::Session},
};

/// Calls, and the HTTP status that the user gets for each.
const CALLS: &[(&str, &str, u16)] = &[
    ("kv/put", r#"{"key":"aw=="}"#, 200),
    ("kv/range", r#"{"key":"eg=="}"#, 403),
    ("kv/put", r#"{"key":"aw==","lease":9}"#, 403),
    ("lease/revoke", r#"{"ID":9}"#, 403),
    ("lock/lock", r#"{"name":"aw==","lease":1}"#, 200),
    ("lock/lock", r#"{"name":"eg==","lease":1}"#, 500),
    ("lock/unlock", r#"{"key":"ay8x"}"#, 200),
    ("lock/unlock", r#"{"key":"ei85"}"#, 500),
    ("election/campaign", r#"{"name":"aw==","lease":1,"value":"dg=="}"#, 200),
    ("election/campaign", r#"{"name":"eg==","lease":1}"#, 500),
    ("election/proclaim", r#"{"leader":{"name":"aw==","key":"ay8x","rev":6,"lease":1}}"#, 200),
    ("election/proclaim", r#"{"leader":{"name":"eg==","key":"ei85","rev":2,"lease":9}}"#, 500),
    ("election/leader", r#"{"name":"aw=="}"#, 200),
    ("election/leader", r#"{"name":"eg=="}"#, 500),
    ("election/resign", r#"{"leader":{"name":"aw==","key":"ay8x","rev":6,"lease":1}}"#, 200),
    ("election/resign", r#"{"leader":{"name":"eg==","key":"ei85","rev":2,"lease":9}}"#, 500),
    ("election/campaign", r#"{"name":"aw==","lease":1}"#, 200),
    ("maintenance/snapshot", "{}", 500),
];

/// Starts a cluster in which lease 1 is empty and lease 9 holds the election `z`. Also returns the
/// three callers' tokens.
async fn start(kind: Kind) -> Result<(Cluster, [Option<String>; 3])> {
    let cluster = Cluster::start(kind, 1, &[CHEAP]).await?;
    post(&cluster, "/v3/lease/grant", r#"{"ID":1,"TTL":600}"#)?;
    post(&cluster, "/v3/lease/grant", r#"{"ID":9,"TTL":600}"#)?;
    post(&cluster, "/v3/election/campaign", r#"{"name":"eg==","lease":9}"#)?;
    prepare(&mut Session::open(&cluster.nodes[0])?).await?;
    let login = ask(&cluster, None, "auth/authenticate", r#"{"name":"ann","password":"ann"}"#)?;
    let login: serde_json::Value = serde_json::from_str(&login.body)?;
    Ok((cluster, [login["token"].as_str().map(str::to_owned), None, Some("x.1".to_owned())]))
}

fn ask(cluster: &Cluster, token: Option<&str>, call: &str, body: &str) -> Result<Answer> {
    let user = token.map_or_default(|token| format!("\r\nAuthorization: {token}"));
    let rest = format!("Content-Type: application/json{user}\r\n\r\n{body}");
    http::request_with("POST", &cluster.nodes[0].url(), &format!("/v3/{call}"), &rest)
}

fn first_line(cluster: &Cluster, token: Option<&str>, call: &str, body: &str) -> Result<String> {
    Lines::begin_as(cluster, token, &format!("/v3/{call}"), body)?.next()
}

#[tokio::test]
async fn permission_checks_match_stock_etcd() -> Result<()> {
    for kind in reference::kinds() {
        let ((ours, my_tokens), (real, their_tokens)) =
            (start(Kind::Ours).await?, start(kind).await?);
        for (caller, (mine, theirs)) in my_tokens.iter().zip(&their_tokens).enumerate() {
            let (mine, theirs, is_user) = (mine.as_deref(), theirs.as_deref(), caller == 0);
            for (call, body, code) in CALLS {
                let (answer, what) =
                    (ask(&ours, mine, call, body)?, format!("{kind:?} {mine:?} {call} {body}"));
                // Until 3.6, this call's auth errors have no gRPC code.
                let has_code = *call == "maintenance/snapshot" && is_second_gateway(kind);
                let expected = if has_code { 403 } else { *code };
                let may_succeed = is_user && expected == 200;
                ensure_safety!(may_succeed || answer.code != 200, "granted: {what}: {answer:?}");
                ensure!(!is_user || answer.code == expected, "{what}: {answer:?}");
                same(&answer, &ask(&real, theirs, call, body)?, kind, &what)?;
            }
            // etcd 3.5 and later require a user for the member list (docs/etcd-node/compatibility.md).
            if is_user || kind == Kind::Real34 {
                let list = "cluster/member/list";
                same(&ask(&ours, mine, list, "{}")?, &ask(&real, theirs, list, "{}")?, kind, list)?;
            }
            if !is_user && kind != Kind::Real34 {
                let (call, body) = ("lease/keepalive", r#"{"ID":9}"#);
                same(&ask(&ours, mine, call, body)?, &ask(&real, theirs, call, body)?, kind, call)?;
            }
            for (call, body, is_alike) in [
                ("watch", r#"{"create_request":{"key":"aw==","range_end":"bA=="}}"#, true),
                ("watch", r#"{"create_request":{"key":"aw==","range_end":"eg=="}}"#, true),
                ("watch", r#"{"create_request":{"key":"eg==","watch_id":5}}"#, true),
                ("election/observe", r#"{"name":"aw=="}"#, is_user),
                ("lease/keepalive", r#"{"ID":1}"#, is_user),
            ] {
                if is_alike {
                    assert_eq!(
                        first_line(&ours, mine, call, body)?,
                        first_line(&real, theirs, call, body)?,
                        "{kind:?} {mine:?} {body}"
                    );
                }
            }
        }
    }
    Ok(())
}

/// docs/etcd-node/compatibility.md
#[tokio::test]
async fn calls_that_3_4_lets_pass_are_refused() -> Result<()> {
    let (ours, tokens) = start(Kind::Ours).await?;
    for (token, words) in
        tokens.iter().zip(["permission denied", "user name is empty", "invalid auth token"])
    {
        let token = token.as_ref().map(|token| format!("Bearer {token}"));
        for (call, body) in [
            ("lease/keepalive", r#"{"ID":9}"#),
            ("lease/timetolive", r#"{"ID":9,"keys":true}"#),
            ("lease/leases", "{}"),
            ("election/observe", r#"{"name":"eg=="}"#),
        ] {
            let answer = ask(&ours, token.as_deref(), call, body)?;
            ensure!(answer.body.contains(words), "{token:?} {call}: {answer:?}");
        }
        let to_the_end = r#"{"create_request":{"key":"aw==","range_end":"AA=="}}"#;
        let answer = first_line(&ours, token.as_deref(), "watch", to_the_end)?;
        ensure!(answer.contains(words), "{token:?}: {answer}");
    }
    Ok(())
}
