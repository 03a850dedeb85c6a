//! Tests slow clients and pings on a paused clock, and the batching of responses into writes.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use http_body_util::{BodyExt, Empty, Full};
use hyper::{Request, Response, body::Bytes, client, server, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    sync::Barrier,
};

use super::*;
use crate::executor::Calls;

const MIN_TIME: Duration = Duration::from_secs(5);
const PING: [u8; 17] = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
/// An empty HEADERS frame on stream 1, which starts a call.
const CALL: [u8; 9] = [0, 0, 0, 1, 4, 0, 0, 0, 1];

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_nothing_is_disconnected() {
    for sent in [b"".as_slice(), b"PRI * HTT"] {
        let (mut client, server) = duplex(1024);
        client.write_all(sent).await.unwrap();
        let mut server = Guarded::new(server, MIN_TIME, Unread::default());
        let before = Instant::now();
        let error = server.read_to_end(&mut Vec::new()).await.unwrap_err();
        assert_eq!((error.kind(), before.elapsed()), (io::ErrorKind::TimedOut, INCOMPLETE_TIMEOUT));
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_nothing_is_disconnected() {
    let (_client, server) = duplex(1024);
    let mut server = Guarded::new(server, MIN_TIME, Unread::default());
    let before = Instant::now();
    let error = server.write_all(&[0; 4096]).await.unwrap_err();
    assert_eq!((error.kind(), before.elapsed()), (io::ErrorKind::TimedOut, STALL_MAX));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_slowly_stays_connected() {
    let (mut client, server) = duplex(1024);
    let mut server = Guarded::new(server, MIN_TIME, Unread::default());
    let reading = tokio::spawn(async move {
        let mut part = [0; 1024];
        for _ in 0..8 {
            sleep(STALL_MAX / 2).await;
            client.read_exact(&mut part).await.unwrap();
        }
    });
    server.write_all(&[0; 8 * 1024]).await.unwrap();
    reading.await.unwrap();
}

/// Sends `begin`, then a ping every `distance` until the connection fails. Returns the number of
/// pings sent and the bytes that the client received.
async fn ping(begin: &[u8], distance: Duration, answer: bool) -> (usize, Vec<u8>) {
    let (mut client, server) = duplex(64 * 1024);
    let mut server = Guarded::new(server, MIN_TIME, Unread::default());
    client.write_all(PREFACE).await.unwrap();
    client.write_all(begin).await.unwrap();
    let mut part = [0; 1024];
    for count in 1..20 {
        client.write_all(&PING).await.unwrap();
        if server.read(&mut part).await.is_err() {
            drop(server);
            let mut received = Vec::new();
            client.read_to_end(&mut received).await.unwrap();
            return (count, received);
        }
        if answer {
            // An empty DATA frame on stream 1.
            server.write_all(&[0, 0, 0, 0, 0, 0, 0, 0, 1]).await.unwrap();
        }
        sleep(distance).await;
    }
    (20, Vec::new())
}

#[tokio::test(start_paused = true)]
async fn the_third_ping_too_soon_ends_the_connection_as_in_grpc_go() {
    let (count, received) = ping(&CALL, Duration::from_secs(1), false).await;
    assert_eq!(count, 4, "the first has none before it, and two are forgiven");
    let goaway =
        [&[0, 0, 22, 7, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 11], b"too_many_pings".as_slice()];
    assert_eq!(received, goaway.concat());
    assert_eq!(ping(&CALL, MIN_TIME, false).await.0, 20, "at the interval that is allowed");
    assert_eq!(ping(&CALL, Duration::ZERO, true).await.0, 20, "while answers are sent");
    assert_eq!(ping(&[], Duration::from_secs(60), false).await.0, 4, "without a call");
}

#[test]
fn frames_are_found_however_the_bytes_are_cut() {
    let bytes = [PING.as_slice(), &CALL, &[0, 0, 3, 0, 1, 0, 0, 0, 5, 9, 9, 9], &PING].concat();
    for step in 1..bytes.len() {
        let mut walker = Walker::default();
        let mut kinds = Vec::new();
        for part in bytes.chunks(step) {
            walker.walk(part, |frame| kinds.push((frame.kind, frame.stream)));
        }
        assert_eq!(kinds, [(6, 0), (1, 1), (0, 5), (6, 0)], "in steps of {step}");
        assert!(walker.is_between_frames());
    }
}

/// Counts writes.
struct Counted {
    io: DuplexStream,
    writes: Arc<AtomicUsize>,
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl AsyncWrite for Counted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writes.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.io).poll_write(context, buffer)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let whole: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
        self.poll_write(context, &whole)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

// The same kind of runtime as for clients: a task woken by another task runs before those already
// queued.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn answers_that_are_ready_together_leave_in_few_writes() {
    const CALLS: usize = 100;
    let (client, io) = duplex(1024 * 1024);
    let (writes, together) = (Arc::new(AtomicUsize::new(0)), Arc::new(Barrier::new(CALLS)));
    let before_answers = Arc::new(AtomicUsize::new(0));
    let service = {
        let (writes, before_answers) = (Arc::clone(&writes), Arc::clone(&before_answers));
        service_fn(move |_request| {
            let together = Arc::clone(&together);
            let (writes, before_answers) = (Arc::clone(&writes), Arc::clone(&before_answers));
            async move {
                if together.wait().await.is_leader() {
                    before_answers.store(writes.load(Ordering::Relaxed), Ordering::Relaxed);
                }
                // About the size of an event with a 256-byte value.
                Ok::<_, Infallible>(Response::new(Full::new(Bytes::from_static(&[7; 300]))))
            }
        })
    };
    let io = Guarded::new(Counted { io, writes: Arc::clone(&writes) }, MIN_TIME, Unread::default());
    let running = Calls::default();
    let server = server::conn::http2::Builder::new(running.executor())
        .serve_connection(TokioIo::new(io), service);
    let served = tokio::spawn(running.run(server));
    let (sender, connection) =
        client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client)).await.unwrap();
    let dialled = tokio::spawn(connection);
    let calls = (0..CALLS).map(|_| {
        let mut sender = sender.clone();
        async move {
            let request = Request::get("http://node/").body(Empty::<Bytes>::new()).unwrap();
            let answer = sender.send_request(request).await.unwrap();
            assert_eq!(answer.into_body().collect().await.unwrap().to_bytes().len(), 300);
        }
    });
    futures::future::join_all(calls).await;
    let count = writes.load(Ordering::Relaxed) - before_answers.load(Ordering::Relaxed);
    assert!((1..=CALLS / 10).contains(&count), "{count} writes for {CALLS} answers");
    drop(sender);
    dialled.await.unwrap().unwrap();
    served.await.unwrap().unwrap();
}
