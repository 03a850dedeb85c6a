//! Sends the same requests to `etcd-node` and to stock etcd, and compares the responses.

use anyhow::{Context, Result, ensure};
use rand::{RngExt, rngs::StdRng};
use serde_json::Value;

use super::{NAMES, Wait, call, get, normalize, random_key, random_request, send, start};
use crate::harness::{
    cluster::Node,
    http::{self, Answer},
    oracle::Kind,
    soak,
};

/// Requests for [`send`], one a line.
const REQUESTS: &str = "\
GET /v2/keys
GET /v2/keys/?recursive=true
HEAD /v2/keys
PUT /v2/keys value=1
DELETE /v2/keys/?recursive=true
PUT /v2/keys/ prevValue=1
DELETE /v2/keys/?prevValue=1
PUT /v2/keys/ prevExist=true
POST /v2/keys value=first
PATCH k
GET k
HEAD k
PUT k value=1
PUT k?value=query value=body&value=second
PUT k?value=query
PUT k/ value=%3Ca%26b%3E+%22%5C%0A%E2%80%A8%C3%A9
PUT k value=%ff%fe%e2%80
PUT a+b%20c%3F%C3%A9 value=name
PUT 1/1 value=like+the+root
GET 1/1/1
GET k?quorum=true&wait=true
HEAD k?quorum=true
PUT k value=2&prevExist=false
PUT k value=2&prevExist=true
PUT k value=3&prevValue=9
PUT k value=3&prevIndex=1
PUT k value=3&prevIndex=1&prevValue=9
PUT k value=3&prevValue=2&noValueOnSuccess=true
PUT k value=4&prevIndex=0
PUT k/below value=1
POST k value=1
GET k/below
PUT k value=5&ttl=1000
PUT k refresh=true&ttl=2000
PUT k refresh=true&ttl=3000&prevExist=true
PUT k refresh=true&ttl=4000&prevValue=5
PUT k value=6&ttl=&prevExist=true
PUT none refresh=true&ttl=1000
PUT forever value=1&ttl=9999999999
DELETE k?prevValue=9
DELETE k prevValue=9
PUT d dir=true&ttl=1000
PUT d dir=true
PUT d value=1
PUT d value=1&prevExist=true
PUT d value=1&prevValue=1
PUT d/_hidden value=h
PUT d/e/f value=1&ttl=2000
POST d/queue value=1
POST d/queue dir=true
GET d
GET d?recursive=1&sorted=T
GET d/_hidden
DELETE d
DELETE d?dir=true
DELETE d?prevIndex=1
DELETE d?recursive=true&noValueOnSuccess=true
PUT k ttl=-1
PUT k ttl=%2B1
PUT k ttl=1.5
PUT k prevIndex=x&ttl=x
PUT k prevIndex=
PUT k prevValue=
PUT k prevExist=maybe
PUT k refresh=maybe
PUT k refresh=true
PUT k refresh=true&ttl=1&value=1
PUT k dir=yes
PUT k noValueOnSuccess=
PUT k wait=true
PUT k value=%zz
PUT k value=%4
PUT k value=a;b
GET k?waitIndex=18446744073709551616
GET k?recursive=&sorted=x
GET k?sorted=x
GET k?wait=x
GET k?quorum=x
GET k?stream=x
GET /v2/keys?recursive=true
GET /v2/keysx
GET /v2/stats
POST /v2/stats/self
HEAD /v2/stats/store
PUT /v2/stats/leader
PUT /v2/machines";

/// Requests that 3.4 answers differently.
const REQUESTS_OF_3_5: &str = "\
PUT d dir=true
PUT d dir=true&prevExist=true&ttl=1000
PUT /v2/keys//d?a=b value=1
PUT d/../e value=1
PUT x%2F%2Fy%2F./z value=1";

/// Everything in a response that two servers must agree on.
fn summary(answer: &Answer) -> Result<String> {
    let mut body = answer.body.clone();
    // Other bodies are compared byte for byte. Go escapes the replacement character.
    if ["expiration", "nodes", "ufffd", "\u{fffd}"].iter().any(|word| body.contains(word)) {
        let mut value: Value = serde_json::from_str(&body)?;
        normalize(&mut value, false);
        body = value.to_string();
    }
    let equal = ["content-type", "x-etcd-index", "allow", "location"].map(|it| answer.header(it));
    let present = ["x-etcd-cluster-id", "x-raft-index", "x-raft-term"]
        .map(|name| !answer.header(name).is_empty());
    Ok(format!("{} {equal:?} {present:?} {body}", answer.code))
}

fn ensure_equal(line: &str, ours: &Answer, stock: &Node) -> Result<()> {
    let (ours, theirs) = (summary(ours)?, summary(&send(stock, line)?)?);
    ensure!(ours == theirs, "{line}\n ours: {ours}\nstock: {theirs}");
    Ok(())
}

async fn responses_match(kind: Kind) -> Result<()> {
    let (ours, stock) = (start(&[Kind::Ours], &[]).await?, start(&[kind], &[]).await?);
    let (ours, stock) = (&ours.nodes[0], &stock.nodes[0]);
    let more = REQUESTS_OF_3_5.lines().filter(|_| kind == Kind::Real35);
    for line in REQUESTS.lines().chain(more) {
        ensure_equal(line, &send(ours, line)?, stock)?;
    }
    soak::walk((4, 40), |random| random_round(ours, stock, random))?;
    if kind == Kind::Real35 || soak::is_soak() {
        history_limit_matches(ours, stock)
    } else {
        Ok(())
    }
}

/// Fills the history, so that its first events are gone.
fn history_limit_matches(ours: &Node, stock: &Node) -> Result<()> {
    let each = 1010_u64.saturating_sub(index(ours)?).div_ceil(8);
    std::thread::scope(|scope| {
        let mut writers = Vec::new();
        for url in [ours, stock].repeat(8).into_iter().map(Node::url) {
            let put = move |_| http::request("PUT", &url, "/v2/keys/k?value=1").map(drop);
            writers.push(scope.spawn(move || (0..each).try_for_each(put)));
        }
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer does not panic"))
    })?;
    let first = index(ours)? - 999;
    let line = format!("GET ?wait=true&recursive=true&waitIndex={}", first - 1);
    let cleared = send(ours, &line)?;
    ensure!(cleared.body.contains(r#""errorCode":401"#), "{cleared:?}");
    ensure_equal(&line, &cleared, stock)?;
    let line = format!("GET ?wait=true&recursive=true&waitIndex={first}");
    ensure_equal(&line, &send(ours, &line)?, stock)
}

fn index(node: &Node) -> Result<u64> {
    Ok(send(node, "HEAD /v2/keys/none")?.header("x-etcd-index").parse()?)
}

/// Opens waits, sends random requests, and then writes each watched key so that every wait returns.
fn random_round(ours: &Node, stock: &Node, random: &mut StdRng) -> Result<()> {
    let first = index(ours)? + 1;
    let mut waits = Vec::new();
    for _ in 0..10 {
        let (key, stream) = (random_key(random), random.random_bool(0.6));
        let since = if random.random_bool(0.3) { first + random.random_range(0..3_u64) } else { 0 };
        let recursive = random.random_bool(0.6);
        let parameters = format!("recursive={recursive}&stream={stream}&waitIndex={since}");
        let pair = [Wait::open(ours, &key, &parameters)?, Wait::open(stock, &key, &parameters)?];
        waits.push((key, parameters, pair));
    }
    let both = |line: &str| {
        let answer = send(ours, line)?;
        // etcd 3.4 would update the directory, which 3.5 refuses.
        if answer.body.contains("nodePath") && stock.kind == Kind::Real34 {
            return Ok(());
        }
        ensure_equal(line, &answer, stock)
    };
    for _ in 0..60 {
        both(&random_request(random, index(ours)?))?;
    }
    let last = index(ours)?;
    for (number, (key, ..)) in waits.iter().enumerate() {
        NAMES.iter().try_for_each(|name| both(&format!("DELETE {name}?recursive=true")))?;
        both(&format!("PUT {key} value=end{number}"))?;
    }
    for (number, (key, parameters, [mine, theirs])) in waits.iter_mut().enumerate() {
        ensure!(mine.start_index() == theirs.start_index(), "{}\n{}", mine.head, theirs.head);
        let (mine, mut theirs) = (events(mine, number)?, events(theirs, number)?);
        // Stock etcd sends the removal of the watched key twice.
        theirs.dedup();
        ensure!(mine == theirs, "{key}?{parameters}\n ours: {mine:?}\nstock: {theirs:?}");
        let (since, recursive) = (random.random_range(first..=last), random.random_bool(0.5));
        both(&format!("GET {key}?wait=true&waitIndex={since}&recursive={recursive}"))?;
    }
    Ok(())
}

/// Reads until the body ends or the value `end{number}` is written.
fn events(wait: &mut Wait, number: usize) -> Result<Vec<String>> {
    let mut events = Vec::new();
    while let Some(mut event) = wait.event().with_context(|| format!("after {events:?}"))? {
        normalize(&mut event, false);
        events.push(event.to_string());
        if event["node"]["value"] == format!("end{number}") {
            break;
        }
    }
    Ok(events)
}

#[tokio::test]
async fn responses_and_waits_match_etcd_3_5() -> Result<()> {
    responses_match(Kind::Real35).await
}

#[tokio::test]
async fn responses_and_waits_match_etcd_3_4() -> Result<()> {
    responses_match(Kind::Real34).await
}

#[tokio::test]
async fn expiry_matches_etcd_3_5() -> Result<()> {
    let mut seen = Vec::new();
    for kind in [Kind::Ours, Kind::Real35] {
        let cluster = start(&[kind], &[]).await?;
        let node = &cluster.nodes[0];
        call(node, "PUT kept value=1&ttl=1000")?;
        let next = format!("waitIndex={}", index(node)? + 1);
        let mut kept = Wait::open(node, "kept", &next)?;
        call(node, "PUT kept refresh=true&ttl=1")?;
        let mut events = vec![kept.event()?.context("no event")?];
        call(node, "PUT d dir=true&ttl=3")?;
        call(node, "PUT d/k value=1")?;
        events.push(Wait::open(node, "d/k", "")?.event()?.context("no event")?);
        for event in &mut events {
            ensure!(event["action"] == "expire", "{event}");
            // A late expiry has a negative TTL.
            event["prevNode"].as_object_mut().context("no prevNode")?.remove("ttl");
            normalize(event, false);
        }
        let stats = get(node, "/v2/stats/store")?;
        seen.push((events, get(node, "?recursive=true")?, stats["expireCount"].clone()));
    }
    assert_eq!(seen[0], seen[1]);
    Ok(())
}
