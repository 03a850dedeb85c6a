//! Explains to a revoked user why the agent port refuses the connection.

use std::{convert::Infallible, future::ready, time::Duration};

use hyper::{server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tls::{Certificate, TlsIo};
use tonic::{Status, body::Body};

/// The answer to every call of a revoked user. The command line recognises it, so do not reword it.
pub const CERTIFICATE_REVOKED: &str =
    "your certificate is revoked; ask an operator of the cluster for a new one";
const OPEN_MAX: Duration = Duration::from_secs(2);
const STREAMS_MAX: u32 = 4;

/// Fails all calls for a moment, then closes the connection. It never reaches the agent's services.
pub(crate) async fn explain(io: TlsIo) {
    let leaf = io.peer_certificates().first().and_then(|der| Certificate::parse(der).ok());
    // An agent must reconnect at once, because it may already have a new certificate.
    if leaf.is_none_or(|leaf| leaf.host().is_some()) {
        return;
    }
    let refuse = service_fn(|_| {
        ready(Ok::<_, Infallible>(Status::unauthenticated(CERTIFICATE_REVOKED).into_http::<Body>()))
    });
    let served = http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(STREAMS_MAX)
        .serve_connection(TokioIo::new(io), refuse);
    drop(tokio::time::timeout(OPEN_MAX, served).await);
}
