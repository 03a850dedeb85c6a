//! TCP, TLS and Unix socket connectors for tonic channels.

use std::{
    io,
    path::{Path, PathBuf},
    pin::Pin,
    task::{Context, Poll},
};

use http::Uri;
use hyper_util::rt::TokioIo;
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots, TlsError, TlsIo};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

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
            Ok(TokioIo::new(match tls {
                Some(tls) => tls.connect(host, io).await?,
                None => TlsIo::Plain(io),
            }))
        })
    }
}
