//! The accept loop of a listener. Serves HTTP/1.1 or HTTP/2, depending on a connection's first
//! bytes.

#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use http::Request;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::{
        conn::auto,
        graceful::{GracefulShutdown, Watcher},
    },
};
use tls::{Certificate, Refusals, RevocationWatch, ServerTls, TlsIo};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
};
use tracing::debug;

use crate::{
    admission::{Account, Pool},
    authority::RewrittenAuthority,
    connection::Guarded,
    executor::{Calls, Executor},
    listener::Listener,
    metered,
    routes::{DirectServices, Routes},
    unread::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES, Unread},
};

/// Time limit for the headers of an HTTP/1.1 request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of the headers of an HTTP/1.1 request, which are buffered before anything is
/// charged.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// grpc-go's defaults, used if `--grpc-keepalive-interval` or `--grpc-keepalive-timeout` is zero.
const PING_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// Caps `--max-concurrent-streams`, because every active call costs memory.
const STREAMS_MAX: u32 = 16_384;
/// Calls that a client may cancel before the server accepts them; more close the connection. After
/// a stall, every call that timed out meanwhile counts.
const RESET_STREAMS_MAX: usize = 1000;
/// How long running requests may take once the server stops.
const DRAIN: Duration = Duration::from_secs(3);

/// Keepalive settings and the stream limit for HTTP/2 connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeepAlive {
    /// `--grpc-keepalive-min-time`: the minimum time between a client's pings.
    pub ping_interval_min: Duration,
    /// `--grpc-keepalive-interval`: how long a connection may be idle before the server pings it.
    pub interval: Duration,
    /// `--grpc-keepalive-timeout`: how long the server waits for the reply to its ping.
    pub timeout: Duration,
    /// `--max-concurrent-streams`.
    pub streams_max: u32,
}

/// The common name of the verified client certificate. It is added to the extensions of every
/// request on the connection.
#[derive(Debug, Clone)]
pub struct CertifiedName(pub Arc<str>);

/// Settings for the connections of a listener.
#[derive(Debug, Clone)]
pub struct Terms {
    pub keep_alive: KeepAlive,
    /// Admits connections, and evicts those that use too many resources.
    pub pool: Arc<Pool>,
}

/// Accepts connections until `stop` turns true, then gives running requests a few seconds to
/// finish. Each TLS handshake runs in its connection's task, so a slow one delays no other client.
pub async fn serve<D: DirectServices>(
    listener: Listener,
    tls: Option<ServerTls>,
    routes: Routes<D>,
    terms: Terms,
    mut stop: watch::Receiver<bool>,
) {
    let graceful = GracefulShutdown::new();
    let http = Arc::new(Http { routes, keep_alive: terms.keep_alive });
    let refusals = Refusals::default();
    let revocations = RevocationWatch::start(tls.as_ref());
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stop.wait_for(|stop| *stop) => break,
        };
        let caller = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Usually the process is out of file descriptors. Give other connections time to
                // close.
                tracing::warn!(%error, "could not accept a connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let from = caller.from();
        let Some(ticket) = terms.pool.admit(from).await else { continue };
        let (http, tls, refusals) = (Arc::clone(&http), tls.clone(), refusals.clone());
        let (watcher, mut stop, account) =
            (graceful.watcher(), stop.clone(), ticket.account().clone());
        let revocations = revocations.clone();
        let served = async move {
            let admitted = tokio::select! {
                admitted = caller.admitted(tls.as_ref()) => admitted,
                _ = stop.wait_for(|stop| *stop) => return,
            };
            match (admitted, from) {
                (Ok(io), _) => {
                    let certified = certified_name(&io);
                    let revoked = revocations.revoked(&io);
                    tokio::select! {
                        biased;
                        () = revoked => {}
                        () = http.serve(io, Client { account, certified }, watcher) => {}
                    }
                }
                (Err(error), Some(from)) => refusals.log_handshake(from, &error),
                (Err(_), None) => {}
            }
        };
        tokio::spawn(ticket.hold(Box::pin(served)));
    }
    drop(tokio::time::timeout(DRAIN, graceful.shutdown()).await);
}

/// The HTTP server of one listener.
#[derive(Debug)]
struct Http<D> {
    routes: Routes<D>,
    keep_alive: KeepAlive,
}

/// The remote end of a connection.
#[derive(Debug)]
struct Client {
    account: Account,
    certified: Option<CertifiedName>,
}

impl<D: DirectServices> Http<D> {
    /// Serves one connection, after any TLS handshake, until it closes.
    async fn serve<S>(&self, io: S, client: Client, watcher: Watcher)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        if let Some(name) = &client.certified {
            client.account.certify(&name.0);
        }
        let (routes, unread) = (self.routes.clone(), Unread::new(&client.account));
        let io = Guarded::new(io, self.keep_alive.ping_interval_min, unread.clone());
        let service = service_fn(move |mut request: Request<Incoming>| {
            if let Some(name) = &client.certified {
                request.extensions_mut().insert(name.clone());
            }
            metered::call(&routes, client.account.clone(), unread.reader(), request)
        });
        let io = TokioIo::new(RewrittenAuthority::new(io));
        let calls = Calls::default();
        let builder = builder(&self.keep_alive, calls.executor());
        let connection = builder.serve_connection_with_upgrades(io, service);
        if let Err(error) = calls.run(watcher.watch(connection)).await {
            debug!(error = %error, "client connection ended");
        }
    }
}

/// Returns the common name of the verified client certificate, if there is one. The name is empty
/// if the certificate has none.
fn certified_name(io: &TlsIo) -> Option<CertifiedName> {
    let shown = io.peer_certificates().first()?;
    let name = Certificate::parse(shown.as_ref()).map(|parsed| parsed.common_name);
    Some(CertifiedName(name.unwrap_or_default().into()))
}

fn builder(keep_alive: &KeepAlive, executor: Executor) -> auto::Builder<Executor> {
    let (interval, timeout) = match (keep_alive.interval, keep_alive.timeout) {
        (Duration::ZERO, _) | (_, Duration::ZERO) => (PING_INTERVAL, PING_TIMEOUT),
        given => given,
    };
    let streams = match keep_alive.streams_max {
        0 => STREAMS_MAX,
        given => given.min(STREAMS_MAX),
    };
    let mut builder = auto::Builder::new(executor);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(streams)
        .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
        .keep_alive_interval(interval)
        .keep_alive_timeout(timeout);
    builder
}
