//! Clients that follow the protocol but make the node hold too much memory lose their connections.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use h2::{
    SendStream,
    client::{ResponseFuture, SendRequest},
};
use prost::Message;
use tokio::task::{JoinHandle, JoinSet};
use tonic::codegen::http::Request;
use wire::etcdserverpb::{
    LeaseKeepAliveRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
    watch_request::RequestUnion,
};

use super::{log_of, others_are_served_by, raw};
use crate::harness::{cluster::Cluster, oracle::Kind, phrases};

const MIB: usize = 1024 * 1024;
const GRPC: &str = "application/grpc";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// An HTTP/2 connection whose responses are not read.
struct Client {
    url: String,
    requests: SendRequest<Bytes>,
    connection: JoinHandle<()>,
    calls: Vec<(ResponseFuture, SendStream<Bytes>)>,
}

impl Client {
    /// Connects with a flow control window of `window` bytes per stream.
    async fn connect(url: String, window: u32) -> Result<Self> {
        let stream = raw::connect_from([127, 0, 0, 2], &url).await?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(window).initial_connection_window_size(window.max(65_535));
        let (requests, connection) = builder.handshake(stream).await?;
        let connection = tokio::spawn(async { drop(connection.await) });
        Ok(Self { url, requests, connection, calls: Vec::new() })
    }

    /// Starts `times` identical calls. `ends` closes each request stream after the body.
    fn call(&mut self, (path, kind): (&str, &str), (body, ends): (Bytes, bool), times: usize) {
        for _ in 0..times {
            let request = Request::post(format!("{}{path}", self.url)).header("content-type", kind);
            let request = request.body(()).expect("a request");
            // The node may have closed the connection already.
            let Ok(mut call) = self.requests.clone().send_request(request, false) else { return };
            drop(call.1.send_data(body.clone(), ends));
            self.calls.push(call);
        }
    }

    /// Sends `times` renewals on one stream, one per frame as grpc-go does.
    fn renew(&mut self, times: usize) {
        let renewal = Bytes::from(framed(&LeaseKeepAliveRequest { id: i64::MAX }));
        self.call((KEEP_ALIVE, GRPC), (renewal.clone(), false), 1);
        let Some((_, requests)) = self.calls.last_mut() else { return };
        (1..times).for_each(|_| drop(requests.send_data(renewal.clone(), false)));
    }

    async fn until_closed(self) -> Result<()> {
        let closed = tokio::time::timeout(Duration::from_secs(40), self.connection).await;
        Ok(closed.context("the connection is still open")??)
    }
}

pub(super) fn framed(message: &impl Message) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).expect("small");
    [&[0][..], &length.to_be_bytes(), &message.encode_to_vec()].concat()
}

fn watch(key: Vec<u8>) -> Vec<u8> {
    let create = WatchCreateRequest { key: key.into(), start_revision: 1, ..Default::default() };
    framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
}

/// A node with a 32 MiB client memory limit, in which the key `large` was written twice with 512
/// KiB.
async fn small_node() -> Result<Cluster> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &[])?;
    cluster.nodes[0].start_in(&[("EM_CLIENT_MEMORY_MIB".to_owned(), "32".to_owned())])?;
    cluster.ready().await?;
    for _ in 0..2 {
        cluster.nodes[0].api()?.put("large", &"v".repeat(MIB / 2)).await?;
    }
    Ok(cluster)
}

async fn loses_its_connection(window: u32, calls: fn(&mut Client)) -> Result<()> {
    let cluster = small_node().await?;
    others_are_served_by(&cluster.nodes[0], async move |url| {
        let mut client = Client::connect(url, window).await?;
        calls(&mut client);
        client.until_closed().await
    })
    .await?;
    let log = log_of(&cluster.nodes[0])?;
    let output: Vec<&str> =
        log.lines().filter(|line| line.contains(phrases::node::TOO_MUCH_MEMORY)).collect();
    ensure!(output.len() == 1 && output[0].contains("127.0.0.2"), "{log}");
    Ok(())
}

#[tokio::test]
async fn incomplete_messages_hit_the_memory_limit() -> Result<()> {
    loses_its_connection(0, |client| {
        let mut put = framed(&PutRequest { value: vec![7; MIB].into(), ..Default::default() });
        put.pop();
        client.call(("/etcdserverpb.KV/Put", GRPC), (put.into(), false), 500);
    })
    .await
}

#[tokio::test]
async fn unterminated_json_bodies_hit_the_memory_limit() -> Result<()> {
    loses_its_connection(0, |client| {
        let text = [br#"{"key":""#.as_slice(), &vec![b'a'; MIB]].concat();
        client.call(("/v3/kv/put", "application/json"), (text.into(), false), 500);
    })
    .await
}

#[tokio::test]
async fn unread_large_responses_hit_the_memory_limit() -> Result<()> {
    loses_its_connection(0, |client| {
        let range = framed(&RangeRequest { key: "large".into(), ..Default::default() });
        client.call(("/etcdserverpb.KV/Range", GRPC), (range.into(), true), 1000);
    })
    .await
}

#[tokio::test]
async fn renewals_behind_unread_responses_hit_the_memory_limit() -> Result<()> {
    let cluster = small_node().await?;
    others_are_served_by(&cluster.nodes[0], async |url| {
        // Each holds about 2 MiB.
        let mut ends = JoinSet::new();
        for _ in 0..24 {
            let mut client = Client::connect(url.clone(), 0).await?;
            client.renew(10_000);
            ends.spawn(client.until_closed());
        }
        ends.join_next().await.context("a connection")??
    })
    .await?;
    ensure!(log_of(&cluster.nodes[0])?.contains(phrases::node::TOO_MUCH_MEMORY));
    Ok(())
}

#[tokio::test]
async fn a_burst_of_renewals_is_no_attack() -> Result<()> {
    const RENEWALS: usize = 30_000;
    let cluster = small_node().await?;
    let mut client = Client::connect(cluster.nodes[0].url(), 1 << 30).await?;
    client.renew(RENEWALS);
    let (answer, mut requests) = client.calls.pop().context("the call")?;
    requests.send_data(Bytes::new(), true)?;
    let (mut body, mut answers) = (answer.await?.into_body(), Vec::new());
    while let Some(chunk) = tokio::time::timeout(Duration::from_secs(40), body.data()).await? {
        let chunk = chunk?;
        body.flow_control().release_capacity(chunk.len())?;
        answers.extend_from_slice(&chunk);
    }
    // All responses are identical, and shorter than 256 bytes.
    assert_eq!(answers.len(), RENEWALS * (5 + usize::from(answers[4])));
    Ok(())
}

#[tokio::test]
async fn unread_events_hit_the_memory_limit() -> Result<()> {
    loses_its_connection(0, |client| {
        client.call((WATCH, GRPC), (watch("large".into()).into(), false), 500);
    })
    .await
}

#[tokio::test]
async fn streams_keep_no_large_buffer_after_a_large_event() -> Result<()> {
    let cluster = small_node().await?;
    let mut api = cluster.nodes[0].api()?;
    others_are_served_by(&cluster.nodes[0], async move |_| {
        let mut streams = Vec::new();
        for _ in 0..250 {
            let create =
                WatchCreateRequest { key: "large".into(), start_revision: 3, ..Default::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let mut replies = api.watch.watch(tokio_stream::once(request)).await?.into_inner();
            while replies.message().await?.context("the stream ended")?.events.is_empty() {}
            streams.push(replies);
        }
        drop(streams);
        Ok(())
    })
    .await?;
    ensure!(!log_of(&cluster.nodes[0])?.contains(phrases::node::TOO_MUCH_MEMORY));
    Ok(())
}

#[tokio::test]
async fn too_many_streams_hit_the_memory_limit() -> Result<()> {
    loses_its_connection(0, |client| {
        client.call((WATCH, GRPC), (watch("k".into()).into(), false), 10_000);
    })
    .await
}

#[tokio::test]
async fn too_many_watchers_hit_the_memory_limit() -> Result<()> {
    loses_its_connection(1 << 30, |client| {
        client.call((WATCH, GRPC), (watch(vec![b'k'; 8192]).repeat(8000).into(), false), 1);
    })
    .await
}

#[tokio::test]
async fn finished_and_cancelled_calls_release_their_memory() -> Result<()> {
    let cluster = small_node().await?;
    let mut api = cluster.nodes[0].api()?;
    for _ in 0..100 {
        ensure!(api.get("large").await?.count == 1);
        let key = Bytes::from(vec![b'k'; MIB / 2]);
        let create = WatchCreateRequest { key, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut replies = api.watch.watch(tokio_stream::once(request)).await?.into_inner();
        ensure!(replies.message().await?.is_some_and(|reply| reply.created));
    }
    let log = log_of(&cluster.nodes[0])?;
    ensure!(!log.contains(phrases::node::TOO_MUCH_MEMORY), "{log}");
    Ok(())
}
