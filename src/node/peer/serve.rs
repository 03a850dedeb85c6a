//! The accept loop of the peer port. Serves HTTP/1.1 or HTTP/2, depending on a connection's first
//! bytes, and closes connections that stall.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    Router,
    body::to_bytes,
    extract::Request,
    http::StatusCode,
    middleware::{self, Next},
    response::IntoResponse,
};
use hyper::body::Incoming;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
    service::TowerToHyperService,
};
use port::admission::{Account, CALL_BYTES, Pool, Ticket};
use tls::{Refusals, ServerTls};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpListener,
    time::{Instant, Sleep, sleep_until},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tower::ServiceExt;

use crate::{Timeouts, direct};

/// Maximum request body, except for raft's own traffic.
const SHORT_BODY_BYTES_MAX: usize = 16 * 1024;
/// Pause after a failed accept, which usually means that file descriptors ran out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Settings for the connections of a peer listener.
#[derive(Debug, Clone)]
pub struct Terms {
    pub timeouts: Timeouts,
    /// Slots reserved for peers, enough for normal operation.
    pub reserved: Arc<Pool>,
    /// The clients' pool, which takes any further connections. A Go member opens one for each lease
    /// renewal that it forwards.
    pub shared: Arc<Pool>,
}

impl Terms {
    async fn admit(&self, from: Option<SocketAddr>) -> Option<Ticket> {
        if let Some(ticket) = self.reserved.try_admit(from) {
            return Some(ticket);
        }
        match self.shared.admit(from).await {
            None => self.reserved.admit(from).await,
            admitted => admitted,
        }
    }
}

/// Serves `router` on a peer listener until cancelled, then waits for all connections to close.
/// With `tls`, every connection must complete a handshake.
pub async fn serve(
    listener: TcpListener,
    tls: Option<ServerTls>,
    router: Router,
    terms: Terms,
    cancel: CancellationToken,
) {
    let tasks = TaskTracker::new();
    let refusals = Refusals::default();
    let revocations = tls::RevocationWatch::start(tls.as_ref());
    let accept = async {
        loop {
            let (io, from) = match tls::accept(&listener).await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer's connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let Some(ticket) = terms.admit(Some(from)).await else { continue };
            let (router, account, timeouts) =
                (router.clone(), ticket.account().clone(), terms.timeouts);
            let (tls, refusals, revocations) = (tls.clone(), refusals.clone(), revocations.clone());
            let served = async move {
                match tls::admit(tls.as_ref(), io, from).await {
                    Ok(io) => tokio::select! {
                        biased;
                        () = revocations.revoked(&io) => {}
                        () = serve_connection(io, router, account, timeouts) => {}
                    },
                    Err(error) => refusals.log_handshake(from, &error),
                }
            };
            let served = direct::shareable(Box::pin(served));
            tasks.spawn(cancel.clone().run_until_cancelled_owned(ticket.hold(served)));
        }
    };
    cancel.run_until_cancelled(accept).await;
    tasks.close();
    tasks.wait().await;
}

/// Wraps `router` so that it receives only small request bodies that arrived within the read
/// timeout.
pub fn with_short_bodies(router: Router, timeouts: Timeouts) -> Router {
    router.layer(middleware::from_fn(move |request: Request, next: Next| async move {
        let (head, body) = request.into_parts();
        match tokio::time::timeout(timeouts.read, to_bytes(body, SHORT_BODY_BYTES_MAX)).await {
            Ok(Ok(body)) => next.run(Request::from_parts(head, body.into())).await,
            Ok(Err(_)) => StatusCode::PAYLOAD_TOO_LARGE.into_response(),
            Err(_elapsed) => StatusCode::REQUEST_TIMEOUT.into_response(),
        }
    }))
}

/// Serves one connection. Closes it if the first request does not arrive within the read timeout.
async fn serve_connection<S>(io: S, router: Router, account: Account, timeouts: Timeouts)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut builder = auto::Builder::new(TokioExecutor::new());
    // This also closes idle keep-alive connections.
    builder.http1().timer(TokioTimer::new()).header_read_timeout(timeouts.read);
    builder.http2().timer(TokioTimer::new()).keep_alive_interval(Duration::from_secs(10));
    // A connection counts as busy from its first request on.
    let in_use = Arc::new(OnceLock::new());
    let noted = Arc::clone(&in_use);
    let service =
        TowerToHyperService::new(router.map_request(move |request: Request<Incoming>| {
            noted.get_or_init(|| account.charge(CALL_BYTES));
            request
        }));
    let io = TokioIo::new(WriteDeadline::new(io, timeouts.write));
    let mut served = pin!(builder.serve_connection_with_upgrades(io, service));
    let ended = match tokio::time::timeout(timeouts.read, &mut served).await {
        Ok(ended) => ended,
        Err(_elapsed) if in_use.get().is_some() => served.await,
        Err(elapsed) => Err(elapsed.into()),
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a peer's connection ended");
    }
}

/// A connection whose writes fail after making no progress for too long.
#[derive(Debug)]
struct WriteDeadline<T> {
    io: T,
    write_max: Duration,
    /// Runs while a write is blocked.
    write: Option<Pin<Box<Sleep>>>,
}

impl<T> WriteDeadline<T> {
    fn new(io: T, write_max: Duration) -> Self {
        Self { io, write_max, write: None }
    }

    /// Returns the result of a write, or a timeout if it has been blocked for too long.
    fn limit_stall<R>(
        &mut self,
        cx: &mut Context<'_>,
        outcome: Poll<io::Result<R>>,
    ) -> Poll<io::Result<R>> {
        if outcome.is_ready() {
            self.write = None;
            return outcome;
        }
        let limit = self.write_max;
        let timer = self.write.get_or_insert_with(|| Box::pin(sleep_until(Instant::now() + limit)));
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for WriteDeadline<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for WriteDeadline<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.limit_stall(cx, outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.io).poll_write_vectored(cx, slices);
        self.limit_stall(cx, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.io).poll_flush(cx);
        self.limit_stall(cx, outcome)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.io).poll_shutdown(cx);
        self.limit_stall(cx, outcome)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_takes_nothing_fails_after_the_deadline() {
        let (io, _peer) = tokio::io::duplex(16);
        let mut io = WriteDeadline::new(io, Timeouts::DEFAULT.write);
        let started = Instant::now();
        let error = io.write_all(&[0; 17]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(started.elapsed(), Timeouts::DEFAULT.write);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_but_steady_reader_is_waited_for() {
        let (io, mut peer) = tokio::io::duplex(16);
        let mut io = WriteDeadline::new(io, Timeouts::DEFAULT.write);
        let write = async {
            io.write_all(&[0; 64]).await.unwrap();
            drop(io);
        };
        let read = async {
            let mut all = Vec::new();
            let mut chunk = [0; 8];
            while all.len() < 64 {
                tokio::time::sleep(Timeouts::DEFAULT.write / 2).await;
                let read = peer.read(&mut chunk).await.unwrap();
                all.extend_from_slice(&chunk[..read]);
            }
        };
        tokio::join!(write, read);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_a_request_times_out_but_a_stream_may_be_idle() {
        let ends_after = async |sent: &[u8]| {
            let (io, mut peer) = tokio::io::duplex(4096);
            peer.write_all(sent).await.unwrap();
            let router = Router::new().fallback(std::future::pending::<()>);
            let ticket = Pool::new(port::admission::PEERS).try_admit(None).unwrap();
            let served = serve_connection(io, router, ticket.account().clone(), Timeouts::DEFAULT);
            let started = Instant::now();
            let ended = tokio::time::timeout(Timeouts::DEFAULT.read * 3, served).await;
            ended.ok().map(|()| started.elapsed())
        };
        for sent in ["", "P", "GET /raft HTTP/1.1\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
            assert_eq!(ends_after(sent.as_bytes()).await, Some(Timeouts::DEFAULT.read), "{sent:?}");
        }
        assert_eq!(ends_after(b"GET /raft HTTP/1.1\r\n\r\n").await, None);
    }
}
