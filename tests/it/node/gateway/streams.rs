//! Watches over the JSON gateway: the streamed lines match stock etcd's, and closing the connection
//! cancels the watchers.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use anyhow::{Context, Result, ensure};

use super::{is_second_gateway, masked};
use crate::harness::{
    cluster::{Cluster, READY},
    http,
    oracle::Kind,
    reference, wait,
};

/// A request with a streaming response.
pub(crate) struct Lines {
    stream: TcpStream,
    bytes: Vec<u8>,
}

impl Lines {
    fn begin(cluster: &Cluster, path: &str, body: &str) -> Result<Self> {
        Self::begin_as(cluster, None, path, body)
    }

    pub(crate) fn begin_as(
        cluster: &Cluster,
        token: Option<&str>,
        path: &str,
        body: &str,
    ) -> Result<Self> {
        let user = token.map_or_default(|token| format!("Authorization: {token}\r\n"));
        let url = cluster.nodes[0].url();
        let authority = url.trim_start_matches("http://");
        let mut stream = TcpStream::connect(authority)?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        let length = body.len();
        stream.write_all(
            format!("POST {path} HTTP/1.1\r\nHost: {authority}\r\n{user}Content-Length: {length}\r\n\r\n{body}")
                .as_bytes(),
        )?;
        Ok(Self { stream, bytes: Vec::new() })
    }

    /// The next line of JSON. Skips the headers and chunk lengths.
    pub(crate) fn next(&mut self) -> Result<String> {
        let mut part = [0; 4096];
        loop {
            while let Some(end) = self.bytes.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.bytes.drain(..=end).collect();
                let line = String::from_utf8(line)?.trim().to_owned();
                if line.starts_with('{') {
                    return Ok(masked(&line));
                }
            }
            let count = self.stream.read(&mut part).context("the next line")?;
            ensure!(count > 0, "the stream has ended");
            self.bytes.extend_from_slice(&part[..count]);
        }
    }
}

pub(super) fn post(cluster: &Cluster, path: &str, body: &str) -> Result<()> {
    let rest = format!("X: y\r\n\r\n{body}");
    let answer = http::request_with("POST", &cluster.nodes[0].url(), path, &rest)?;
    ensure!(answer.code == 200, "{path} {body}: {answer:?}");
    Ok(())
}

/// Makes a few changes, and returns the responses that the watchers receive.
fn reported(cluster: &Cluster) -> Result<Vec<String>> {
    let mut reported = Vec::new();
    let mut lines = Lines::begin(
        cluster,
        "/v3/watch",
        r#"{"create_request":{"key":"dw==","prev_kv":true}} {"createRequest":{"key":"eA==","rangeEnd":"eg==","filters":["NOPUT"],"watch_id":"7"}}"#,
    )?;
    reported.push(lines.next()?);
    reported.push(lines.next()?);
    for (path, body) in [
        ("/v3/kv/put", r#"{"key":"dw==","value":"MQ=="}"#),
        ("/v3/kv/put", r#"{"key":"dw==","value":"Mg=="}"#),
        ("/v3/kv/put", r#"{"key":"eQ==","value":"Mg=="}"#),
        ("/v3/kv/deleterange", r#"{"key":"eQ=="}"#),
        ("/v3/kv/deleterange", r#"{"key":"dw=="}"#),
    ] {
        post(cluster, path, body)?;
        if !body.contains("eQ==\",") {
            reported.push(lines.next()?);
        }
    }
    // Watch from a past revision, before and after it is compacted.
    let mut old = Lines::begin(
        cluster,
        "/v3beta/watch",
        r#"{"create_request":{"key":"dw==","start_revision":"2","progress_notify":true}}"#,
    )?;
    reported.push(old.next()?);
    reported.push(old.next()?);
    post(cluster, "/v3/kv/compaction", r#"{"revision":"4"}"#)?;
    let mut gone = Lines::begin(
        cluster,
        "/v3/watch",
        r#"{"create_request":{"key":"dw==","start_revision":3}}"#,
    )?;
    reported.push(gone.next()?);
    reported.push(gone.next()?);
    Ok(reported)
}

#[tokio::test]
async fn watches_match_stock_etcd_and_close_with_their_connection() -> Result<()> {
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    let mine = reported(&ours)?;
    for kind in reference::kinds() {
        let real = Cluster::start(kind, 1, &[]).await?;
        let theirs = reported(&real)?;
        assert_eq!(mine, theirs, "{kind:?}");
    }
    wait::until(READY, "no watcher is left", async || {
        let page = http::request("GET", &ours.nodes[0].url(), "/metrics")?.body;
        ensure!(page.contains("\netcd_debugging_mvcc_watcher_total 0\n"), "{page}");
        ensure!(page.contains("\netcd_debugging_mvcc_watch_stream_total 0\n"), "{page}");
        anyhow::Ok(())
    })
    .await
}

#[tokio::test]
async fn stream_deadline_error_matches_stock_etcd() -> Result<()> {
    let mut both = Vec::new();
    for kind in [Kind::Ours, reference::kind()] {
        let cluster = Cluster::start(kind, 1, &[]).await?;
        let rest = "Grpc-Timeout: 300m\r\n\r\n{\"create_request\":{\"key\":\"dw==\"}}";
        // On a busy machine the deadline can expire before the stream has started.
        let answer = wait::until_blocking(Duration::from_secs(20), "a watch is created", || {
            let answer = http::request_with("POST", &cluster.nodes[0].url(), "/v3/watch", rest)?;
            ensure!(answer.body.contains("\"created\":true"), "{answer:?}");
            Ok(answer)
        })?;
        both.push((answer.code, masked(&answer.body)));
    }
    // In stock etcd, the proxy, the server's handler and the server's transport race to close the
    // stream, so the error varies. etcd-node always returns the handler's.
    let (by_proxy, by_server) = match is_second_gateway(reference::kind()) {
        true => ("\"code\":2,", "\"code\":4,"),
        false => ("\"grpc_code\":2,\"http_code\":500,", "\"grpc_code\":4,\"http_code\":504,"),
    };
    let by_transport = "stream terminated by RST_STREAM with error code: CANCEL";
    assert!(both[0].1.contains(by_server), "{both:?}");
    let theirs = both[1].1.replace(by_proxy, by_server);
    let theirs = theirs.replace("Internal Server Error", "Gateway Timeout");
    let theirs = theirs.replace(by_transport, "context deadline exceeded");
    assert_eq!(both[0], (both[1].0, theirs));
    Ok(())
}
