//! Tests the memory limit of raft messages that arrive in POST requests.

use std::io;

use axum::{body::Body, response::Response};
use base::MemberId;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::{Request, StatusCode};
use prost::Message;
use tower::ServiceExt;
use wire::raftpb::{Entry, MessageType};

use super::world::{Node, message};
use crate::budget::POSTED_BYTES_MAX;

fn post(node: &Node, path: &str, body: Body) -> BoxFuture<'static, Response> {
    let request = Request::post(path)
        .header("X-Etcd-Cluster-ID", "c1")
        .header("X-Server-From", "b")
        .header("X-Server-Version", "3.5.0")
        .header("X-Min-Cluster-Version", "3.0.0");
    node.transport.router().oneshot(request.body(body).unwrap()).map(Result::unwrap).boxed()
}

fn append(node: &Node, entries: Vec<Entry>) -> Vec<u8> {
    let mut append = message(MessageType::MsgApp, MemberId::new(0xb), node.id);
    append.entries = entries;
    append.encode_to_vec()
}

#[tokio::test]
async fn unfinished_messages_and_snapshots_share_one_limit_until_they_end() {
    let node = Node::start(0xa).await;
    let mut half = vec![0; POSTED_BYTES_MAX / 2 - 100];
    half[..8].copy_from_slice(&u64::try_from(POSTED_BYTES_MAX).unwrap().to_be_bytes());
    let half = Bytes::from(half);
    let mut unfinished = ["/raft", "/raft/snapshot"].map(|path| {
        let chunks = stream::iter([io::Result::Ok(half.clone())]).chain(stream::pending());
        post(&node, path, Body::from_stream(chunks))
    });
    assert!(unfinished.iter_mut().all(|request| request.now_or_never().is_none()));

    let entry = Entry { data: Some(vec![7; 1000].into()), ..Entry::default() };
    let send = || post(&node, "/raft", append(&node, vec![entry.clone()]).into());
    assert_eq!(send().await.status(), StatusCode::BAD_REQUEST);
    drop(unfinished);
    assert_eq!(send().await.status(), StatusCode::NO_CONTENT);
    assert_eq!(node.events.messages.lock().len(), 1);
    node.stop().await;
}

#[tokio::test]
async fn a_message_of_a_million_empty_entries_is_not_decoded() {
    let node = Node::start(0xa).await;
    for (count, status) in [(1000, StatusCode::NO_CONTENT), (1 << 20, StatusCode::BAD_REQUEST)] {
        // Field 7, `entries`, with length 0.
        let body = [append(&node, Vec::new()), [0x3a, 0].repeat(count)].concat();
        assert_eq!(post(&node, "/raft", body.into()).await.status(), status);
    }
    node.stop().await;
}
