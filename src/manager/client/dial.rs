//! TCP, TLS and Unix socket connectors for tonic channels.

use std::{
    io,
    path::{Path, PathBuf},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use http::Uri;
use hyper_util::rt::TokioIo;
use socket2::{SockRef, TcpKeepalive};
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots, TlsError, TlsIo};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// Ends a long call, such as a defragmentation, whose member's host has lost power. The kernel
/// answers these probes, so a member that is only busy is not affected.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(10))
    .with_interval(Duration::from_secs(5))
    .with_retries(9);

/// Creates a TLS configuration that trusts the CA bundle `authorities` and presents `identity` on
/// request. The files are reloaded when they change.
///
/// # Errors
/// Fails if a file cannot be read or is invalid.
pub fn tls(authorities: &Path, identity: Option<CertificateFiles>) -> Result<ClientTls, TlsError> {
    let mut settings = ClientSettings::new(identity, Roots::File(authorities.to_owned()));
    settings.protocols = vec!["h2".to_owned()];
    ClientTls::new(settings)
}

/// Opens a channel to a Unix socket.
///
/// # Errors
/// Fails if nothing listens on it.
pub async fn on_socket(socket: PathBuf) -> Result<Channel, tonic::transport::Error> {
    let dial = service_fn(move |_| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    // The name is never resolved: the connector dials the socket.
    Endpoint::from_static("http://localhost").connect_with_connector(dial).await
}

/// Opens the connections of one channel, with TLS if it is given.
#[derive(Debug, Clone)]
pub(crate) struct Dialer(pub(crate) Option<ClientTls>);

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<TlsIo>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<TlsIo>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let tls = self.0.clone();
        Box::pin(async move {
            let host = uri.host().unwrap_or_default();
            let default_port = if tls.is_some() { 443 } else { 80 };
            let port = uri.port_u16().unwrap_or(default_port);
            let io = tls::resolver::connect(&format!("{host}:{port}")).await?;
            SockRef::from(&io).set_tcp_keepalive(&KEEPALIVE)?;
            Ok(TokioIo::new(match tls {
                Some(tls) => tls.connect(host, io).await?,
                None => TlsIo::Plain(io),
            }))
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tower::Service as _;

    use super::*;

    #[tokio::test]
    async fn a_silent_host_is_probed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let io = Dialer(None).call(url.parse().unwrap()).await.unwrap().into_inner();
        let TlsIo::Plain(stream) = io else { panic!("no TLS was configured") };
        assert!(SockRef::from(&stream).keepalive().unwrap());
    }
}
