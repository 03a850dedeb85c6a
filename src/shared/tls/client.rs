//! The client side of TLS connections.

use std::{io, sync::Arc};

use rustls::{
    ClientConfig,
    client::{Resumption, danger::ServerCertVerifier},
    pki_types::{CertificateDer, ServerName},
    sign::SingleCertAndKey,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
};
use tokio_rustls::{TlsConnector, TlsStream};

use crate::{
    error::TlsError,
    identity::Identity,
    io::TlsIo,
    provider,
    reload::Reloaded,
    revoked::Revoked,
    roots, scope,
    server::{not_revoked, revocations},
    settings::{ClientSettings, Roots},
    verify,
};

/// The values that are rebuilt when the files change.
struct Parts {
    config: Arc<ClientConfig>,
    verifier: Arc<dyn ServerCertVerifier>,
    identity: Option<Identity>,
}

/// A TLS client configuration. Cheap to clone; all clones pick up changed files.
#[derive(Debug, Clone)]
pub struct ClientTls {
    parts: Arc<Reloaded<Parts>>,
    revoked: Option<Arc<Reloaded<Revoked>>>,
}

impl ClientTls {
    /// Loads the files named in `settings`.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is invalid.
    pub fn new(settings: ClientSettings) -> Result<Self, TlsError> {
        let bundle = roots::file_of(&settings.roots)?;
        let mut files: Vec<_> = bundle.iter().cloned().collect();
        if let Some(identity) = &settings.identity {
            files.extend([identity.certificate.clone(), identity.key.clone()]);
        }
        let revoked = settings.revoked.clone().map(revocations).transpose()?;
        let validate = |old: &Parts, new: &Parts| match (&old.identity, &new.identity) {
            (Some(old), Some(new)) => new.may_follow(old),
            _ => Ok(()),
        };
        let parts = Reloaded::new(files, move || read(&settings), validate)?;
        Ok(Self { parts: Arc::new(parts), revoked })
    }

    /// Performs the handshake on a new connection to `host`, a name or an IP address with optional
    /// brackets. The caller must apply a timeout.
    ///
    /// # Errors
    /// Fails if the server's certificate is rejected, or if the server rejects this client or does
    /// not speak TLS.
    pub async fn connect(&self, host: &str, io: TcpStream) -> io::Result<TlsIo> {
        Ok(TlsIo::Tls(self.handshake(host, io).await?))
    }

    /// Like [`Self::connect`], on a Unix socket.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_unix(&self, host: &str, io: UnixStream) -> io::Result<TlsIo> {
        Ok(TlsIo::UnixTls(self.handshake(host, io).await?))
    }

    async fn handshake<S>(&self, host: &str, io: S) -> io::Result<Box<TlsStream<S>>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = name_of(host)?;
        let connector = TlsConnector::from(Arc::clone(&self.parts.current().config));
        let io = connector.connect(name, io).await.map_err(verify::explain)?;
        let chain = io.get_ref().1.peer_certificates().unwrap_or_default();
        not_revoked(self.revoked.as_deref(), chain).map_err(io::Error::other)?;
        Ok(Box::new(io.into()))
    }

    /// Verifies the server chain of an open connection again, against the current files and time.
    ///
    /// # Errors
    /// Returns the reason why the server would now be rejected.
    pub fn still_trusts(&self, host: &str, chain: &[CertificateDer<'_>]) -> io::Result<()> {
        let Some((leaf, above)) = chain.split_first() else { return Ok(()) };
        let verifier = Arc::clone(&self.parts.current().verifier);
        let now = scope::time_for_open(leaf, above);
        let verified = verifier.verify_server_cert(leaf, above, &name_of(host)?, &[], now);
        verified.map_err(|error| verify::explain(io::Error::other(error)))?;
        not_revoked(self.revoked.as_deref(), chain).map_err(io::Error::other)
    }

    /// Returns the reason why changed files could not be reloaded, if any.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        self.parts.fault().or_else(|| self.revoked.as_ref()?.fault())
    }

    /// Returns the rustls configuration for the current files.
    #[must_use]
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.parts.current().config)
    }
}

fn name_of(host: &str) -> io::Result<ServerName<'static>> {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(bare.to_owned()).map_err(io::Error::other)
}

fn read(settings: &ClientSettings) -> Result<Parts, TlsError> {
    let provider = provider::provider(&settings.suites);
    let roots = match (&settings.roots, roots::file_of(&settings.roots)?) {
        (Roots::System, Some(file)) => Some(roots::load_system(&file)?),
        (_, file) => file.as_deref().map(roots::load).transpose()?,
    };
    let verifier = verify::servers(roots, settings.allowed.clone(), provider.clone());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&provider::versions(settings.min, settings.max)?)
        .map_err(|error| TlsError::Settings(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone());
    let load = |files| Identity::load_own(files, settings.own.as_ref(), &provider);
    let identity = settings.identity.as_ref().map(load).transpose()?;
    let mut config = match &identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let shown = SingleCertAndKey::from(Arc::clone(&identity.key));
            builder.with_client_cert_resolver(Arc::new(shown))
        }
    };
    config.alpn_protocols = settings.protocols.iter().map(|name| name.clone().into()).collect();
    config.resumption = Resumption::disabled();
    Ok(Parts { config: Arc::new(config), verifier, identity })
}
