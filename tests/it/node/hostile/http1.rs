//! HTTP/1.1 abuse: slow headers and bodies, idle connections and endless headers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::io::AsyncWriteExt;

use super::{others_are_served, raw};
use crate::harness::{cluster::Cluster, oracle::Kind};

/// Opens `count` connections, sends `begin` on each, and then trickles single bytes.
async fn many_slow(url: String, count: usize, begin: &'static [u8]) -> Result<()> {
    let mut streams = Vec::new();
    for _ in 0..count {
        let mut stream = raw::connect(&url).await?;
        stream.write_all(begin).await?;
        streams.push(stream);
    }
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        for stream in &mut streams {
            stream.write_all(b"a").await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn slow_headers_do_not_block_other_clients() -> Result<()> {
    let begin = b"GET /health HTTP/1.1\r\nHost: x\r\nX-Slow: ";
    others_are_served(&[], |url| many_slow(url, 400, begin)).await
}

#[tokio::test]
async fn slow_bodies_do_not_block_other_clients() -> Result<()> {
    let begin = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n{\"key\":\"";
    others_are_served(&[], |url| many_slow(url, 400, begin)).await
}

#[tokio::test]
async fn idle_connections_do_not_block_other_clients() -> Result<()> {
    others_are_served(&[], async |url: String| {
        let mut streams = Vec::new();
        for _ in 0..1500 {
            streams.push(raw::connect(&url).await?);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        ensure!(streams.len() == 1500, "they are open until here");
        Ok(())
    })
    .await
}

/// Takes a minute. `src/node/port/listen/tests.rs` has the exact times.
#[tokio::test]
async fn stalled_request_closes_the_connection() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    let (client, peer) = (cluster.nodes[0].url(), cluster.nodes[0].peer_url());
    let put = raw::call_of("/etcdserverpb.KV/Put");
    let call = |flags| [raw::HELLO, &raw::frame(raw::HEADERS, flags, 1, &put)].concat();
    let post = |path| {
        format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{{").into_bytes()
    };
    let mut streams = Vec::new();
    for (url, output) in [
        (&client, Vec::new()),
        (&client, b"GET /health HTTP/1.1\r\nX-Slow: ".to_vec()),
        (&client, post("/v3/kv/put")),
        (&client, post("/v2/members")),
        (&client, post("/health")),
        (&client, raw::HELLO[..24].to_vec()),
        (&client, call(0)),
        (&client, call(raw::END_HEADERS)),
        (&peer, b"P".to_vec()),
        (&peer, post("/raft")),
        (&peer, post("/leases")),
    ] {
        let mut stream = raw::connect(url).await?;
        stream.write_all(&output).await?;
        streams.push((stream, output));
    }
    super::call(&mut cluster.nodes[0].api()?).await?;
    for (stream, output) in &mut streams {
        let ended = raw::read_to_end_within(stream, Duration::from_secs(90)).await;
        ended.with_context(|| format!("after {:?}", String::from_utf8_lossy(output)))?;
    }
    Ok(())
}

#[tokio::test]
async fn endless_header_is_rejected() -> Result<()> {
    others_are_served(&[], async |url: String| {
        let mut stream = raw::connect(&url).await?;
        stream.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\nX-Large: ").await?;
        let line = vec![b'a'; 1024 * 1024];
        for _ in 0..64 {
            if !raw::flood(&mut stream, &line).await? {
                return Ok(());
            }
        }
        let answer = raw::read_to_end(&mut stream).await?;
        ensure!(answer.starts_with(b"HTTP/1.1 431"), "{}", String::from_utf8_lossy(&answer));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn client_that_never_reads_uses_bounded_memory() -> Result<()> {
    others_are_served(&[], async |url: String| {
        let mut streams = Vec::new();
        let request = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".repeat(20_000);
        for _ in 0..4 {
            let mut stream = raw::connect(&url).await?;
            raw::flood(&mut stream, &request).await?;
            streams.push(stream);
        }
        ensure!(streams.len() == 4, "they are open until here");
        Ok(())
    })
    .await
}
