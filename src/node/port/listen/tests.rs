//! Tests the complete HTTP server, on a paused clock, against clients that leave their requests
//! unfinished.

use std::convert::Infallible;

use axum::{Router, body::Bytes, response::Response, routing::post};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    time::{Instant, timeout},
};

use super::*;
use crate::admission::METRICS;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;
const UNARY: &str = "/etcdserverpb.KV/Put";
const STREAM: &str = "/etcdserverpb.Watch/Watch";

#[derive(Clone)]
enum NoServices {}

impl DirectServices for NoServices {
    type Service = Self;

    fn find(&self, _path: &str) -> Option<&Self> {
        None
    }

    fn call(
        _service: &Self,
        _request: axum::extract::Request,
    ) -> impl Future<Output = Result<Response, Infallible>> + Send + 'static + use<> {
        std::future::pending()
    }
}

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let head = [0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0];
    [&head, &[u8::from(kind != SETTINGS)][..], payload].concat()
}

fn hello() -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, &[])].concat()
}

/// A connection up to the headers of its first call.
fn call(path: &str, flags: u8) -> Vec<u8> {
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "node"),
        (":path", path),
        ("content-type", "application/grpc"),
    ];
    let headers = headers.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    [hello(), frame(HEADERS, flags, &loona_hpack::Encoder::new().encode(headers))].concat()
}

/// Sends `begin`, then `more` every 7 s. Returns the seconds until the server closes the
/// connection, or `None` after ten minutes.
async fn closed_after(begin: &[u8], more: &[u8]) -> Option<u64> {
    let router = Router::new().fallback(post(async |_whole: Bytes| ()));
    let zero = Duration::ZERO;
    let keep_alive =
        KeepAlive { ping_interval_min: zero, interval: zero, timeout: zero, streams_max: 0 };
    let (http, graceful) = (
        Http { routes: Routes::<NoServices>::new(None, router), keep_alive },
        GracefulShutdown::new(),
    );
    let ticket = Pool::new(METRICS).try_admit(None).unwrap();
    let (client, io) = duplex(64 * 1024);
    let caller = Client { account: ticket.account().clone(), certified: None };
    let served = ticket.hold(Box::pin(http.serve(io, caller, graceful.watcher())));
    let (mut answers, mut requests) = tokio::io::split(client);
    let started = Instant::now();
    let says = async {
        let mut next = begin;
        while requests.write_all(next).await.is_ok() {
            tokio::time::sleep(Duration::from_secs(7)).await;
            next = more;
        }
    };
    let ends = async {
        tokio::select! {
            _ = async { tokio::join!(served, says, std::future::pending::<()>()) } => {}
            _ = async { answers.read_to_end(&mut Vec::new()).await } => {}
        }
    };
    timeout(Duration::from_secs(600), ends).await.ok().map(|()| started.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn a_head_of_http_1_that_trickles_ends_the_connection() {
    assert_eq!(closed_after(b"GET / HTTP/1.1\r\nX-Slow: ", b"a").await, Some(30));
}

#[tokio::test(start_paused = true)]
async fn settings_frames_and_headers_that_are_not_finished_end_the_connection() {
    assert_eq!(closed_after(PREFACE, b"").await, Some(30));
    let long_frame = [hello(), vec![0, 1, 0, 0xee, 0, 0, 0, 0, 0]].concat();
    assert_eq!(closed_after(&long_frame, b"a").await, Some(30));
    let header = frame(CONTINUATION, 0, &[0, 1, b'a', 1, b'b']);
    assert_eq!(closed_after(&call(UNARY, 0), &header).await, Some(30));
}

#[tokio::test(start_paused = true)]
async fn a_message_that_is_not_finished_ends_the_connection() {
    assert_eq!(closed_after(&call(UNARY, END_HEADERS), b"").await, Some(60));
    for path in [UNARY, STREAM] {
        let started = [call(path, END_HEADERS), frame(DATA, 0, &[0, 0, 0, 1, 0])].concat();
        assert_eq!(closed_after(&started, &frame(DATA, 0, b"a")).await, Some(60), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn idle_connections_and_streams_stay() {
    assert_eq!(closed_after(&hello(), b"").await, None);
    assert_eq!(closed_after(&call(STREAM, END_HEADERS), b"").await, None);
    // Each piece ends one message and begins the next.
    let started = [call(STREAM, END_HEADERS), frame(DATA, 0, &[0, 0, 0, 0, 1])].concat();
    assert_eq!(closed_after(&started, &frame(DATA, 0, &[7, 0, 0, 0, 0, 1])).await, None);
}
