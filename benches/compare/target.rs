//! The cluster that a load is sent to, and connections to it with or without TLS.

use std::path::PathBuf;

use anyhow::{Context, Result};
use hyper_util::rt::TokioIo;
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots, TlsIo};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

#[derive(Debug, Clone)]
pub(crate) struct Target {
    /// The members' client URLs. The first is the leader's, if the load depends on that.
    pub(crate) urls: Vec<String>,
    /// The parent of the directories that `user add` wrote. `None` means no TLS and no users.
    pub(crate) credentials: Option<PathBuf>,
}

impl Target {
    /// Opens the gRPC connection with this number, as the user `app`.
    pub(crate) async fn channel(&self, number: usize) -> Result<Channel> {
        let target = self.clone();
        let dial = tower::service_fn(move |_| {
            let target = target.clone();
            async move { target.stream(number, "app", "h2").await.map(TokioIo::new) }
        });
        Ok(Endpoint::from_static("http://member").connect_with_connector(dial).await?)
    }

    /// Opens a connection. Consecutive numbers go to different members.
    pub(crate) async fn stream(&self, number: usize, user: &str, protocol: &str) -> Result<TlsIo> {
        let url = &self.urls[number % self.urls.len()];
        let (_, address) = url.split_once("://").context("a URL")?;
        let stream = TcpStream::connect(address).await.with_context(|| format!("connect {url}"))?;
        stream.set_nodelay(true)?;
        let Some(credentials) = &self.credentials else { return Ok(TlsIo::Plain(stream)) };
        let file = |name| credentials.join(user).join(name);
        let identity =
            CertificateFiles { certificate: file("client.pem"), key: file("client-key.pem") };
        let mut settings = ClientSettings::new(Some(identity), Roots::File(file("ca.pem")));
        settings.protocols = vec![protocol.to_owned()];
        let host = stream.peer_addr()?.ip().to_string();
        Ok(ClientTls::new(settings)?.connect(&host, stream).await?)
    }
}
