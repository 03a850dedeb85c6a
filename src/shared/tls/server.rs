//! The server side of TLS connections: the handshake, followed by etcd's checks of the client
//! certificate.

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use rustls::{
    ServerConfig,
    pki_types::CertificateDer,
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::SingleCertAndKey,
};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::{
    certificate::Certificate,
    error::TlsError,
    identity::Identity,
    io::TlsIo,
    peers, provider,
    reload::Reloaded,
    revoked::Revoked,
    roots, scope,
    settings::{Clients, ServerSettings},
    verify,
};

/// The timeout for a handshake, including the certificate checks.
pub const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// Interval of TCP keep-alive probes, as etcd sets it.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// The reason why a connection was rejected.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The handshake failed.
    #[error("{0}")]
    Handshake(io::Error),
    #[error("TLS handshake timeout ({HANDSHAKE_LIMIT:?})")]
    Timeout,
    /// The serial number is on the revocation list. The text is etcd's.
    #[error("transport: certificate serial {0} revoked")]
    Revoked(String),
    /// The certificate does not match the source address. The text is Go's.
    #[error("{0}")]
    WrongHost(String),
    /// The certificate cannot be parsed.
    #[error("cannot parse the certificate: {0}")]
    BadCertificate(String),
}

/// Sets socket options on an accepted connection, and performs the handshake if `tls` is given.
///
/// # Errors
/// Fails if the client is rejected.
pub async fn admit(
    tls: Option<&ServerTls>,
    io: TcpStream,
    from: SocketAddr,
) -> Result<TlsIo, HandshakeError> {
    if let Err(error) = io.set_nodelay(true) {
        tracing::debug!(%error, "cannot set TCP_NODELAY");
    }
    if let Err(error) = set_keepalive(&io) {
        tracing::debug!(%error, "cannot set SO_KEEPALIVE");
    }
    match tls {
        Some(tls) => tls.accept(io, from).await,
        None => Ok(TlsIo::Plain(io)),
    }
}

/// Makes the kernel close connections to hosts that have disappeared.
fn set_keepalive(io: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    SockRef::from(io).set_tcp_keepalive(&keepalive)
}

/// The values that are rebuilt when the files change.
struct Parts {
    config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    identity: Identity,
}

/// A TLS server configuration. Cheap to clone; all clones pick up changed files.
#[derive(Debug, Clone)]
pub struct ServerTls {
    parts: Arc<Reloaded<Parts>>,
    pub(crate) revoked: Option<Arc<Reloaded<Revoked>>>,
    from_its_host: bool,
}

impl ServerTls {
    /// Loads the files named in `settings`.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is invalid.
    pub fn new(settings: ServerSettings) -> Result<Self, TlsError> {
        let mut files = vec![settings.identity.certificate.clone(), settings.identity.key.clone()];
        let mut revoked = None;
        let mut from_its_host = false;
        if let Clients::Certified { authorities, revoked: list, from_its_host: host, .. } =
            &settings.clients
        {
            files.push(authorities.clone());
            revoked = list.clone().map(revocations).transpose()?;
            from_its_host = *host;
        }
        let validate = |old: &Parts, new: &Parts| new.identity.may_follow(&old.identity);
        let parts = Reloaded::new(files, move || read(&settings), validate)?;
        Ok(Self { parts: Arc::new(parts), revoked, from_its_host })
    }

    /// Performs the handshake on an accepted connection.
    ///
    /// # Errors
    /// Fails if the client is rejected.
    pub async fn accept(&self, io: TcpStream, from: SocketAddr) -> Result<TlsIo, HandshakeError> {
        let accept = async {
            let acceptor = TlsAcceptor::from(Arc::clone(&self.parts.current().config));
            let io = acceptor.accept(io).await;
            let io = io.map_err(|error| HandshakeError::Handshake(verify::explain(error)))?;
            let io = TlsIo::Tls(Box::new(io.into()));
            self.check(io.peer_certificates(), from).await?;
            Ok(io)
        };
        match tokio::time::timeout(HANDSHAKE_LIMIT, accept).await {
            Ok(accepted) => accepted,
            Err(_elapsed) => Err(HandshakeError::Timeout),
        }
    }

    /// Returns the rustls configuration for the current files. A listener that uses it directly
    /// skips the revocation and source address checks.
    #[must_use]
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.parts.current().config)
    }

    /// Verifies the client chain of an open connection again, against the current files and time.
    ///
    /// # Errors
    /// Returns the reason why the client would now be rejected.
    pub fn still_admits(&self, chain: &[CertificateDer<'_>]) -> Result<(), HandshakeError> {
        let Some((leaf, above)) = chain.split_first() else { return Ok(()) };
        let verifier = Arc::clone(&self.parts.current().verifier);
        let verified = verifier.verify_client_cert(leaf, above, scope::time_for_open(leaf, above));
        let failed = |error| HandshakeError::Handshake(verify::explain(io::Error::other(error)));
        verified.map_err(failed)?;
        not_revoked(self.revoked.as_deref(), chain)
    }

    /// Returns the reason why changed files could not be reloaded, if any.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        self.parts.fault().or_else(|| self.revoked.as_ref()?.fault())
    }

    async fn check(
        &self,
        chain: &[CertificateDer<'_>],
        from: SocketAddr,
    ) -> Result<(), HandshakeError> {
        let Some(leaf) = chain.first() else { return Ok(()) };
        if self.from_its_host {
            let leaf = Certificate::parse(leaf).map_err(HandshakeError::BadCertificate)?;
            let checked = peers::check(&leaf, from.ip()).await;
            checked.map_err(|error| HandshakeError::WrongHost(error.to_string()))?;
        }
        not_revoked(self.revoked.as_deref(), chain)
    }
}

/// Fails if any certificate in `chain` is revoked.
pub(crate) fn not_revoked(
    revoked: Option<&Reloaded<Revoked>>,
    chain: &[CertificateDer<'_>],
) -> Result<(), HandshakeError> {
    let Some(revoked) = revoked.map(Reloaded::current) else { return Ok(()) };
    for der in chain {
        let serial = Certificate::parse(der).map_err(HandshakeError::BadCertificate)?.serial;
        if revoked.contains(&serial) {
            return Err(HandshakeError::Revoked(base::hex(&serial)));
        }
    }
    Ok(())
}

pub(crate) fn revocations(file: PathBuf) -> Result<Arc<Reloaded<Revoked>>, TlsError> {
    Ok(Arc::new(Reloaded::new(vec![file.clone()], move || Revoked::load(&file), |_, _| Ok(()))?))
}

fn read(settings: &ServerSettings) -> Result<Parts, TlsError> {
    let provider = provider::provider(&settings.suites);
    let identity = Identity::load_own(&settings.identity, settings.own.as_ref(), &provider)?;
    let verifier = match &settings.clients {
        Clients::Anonymous => WebPkiClientVerifier::no_client_auth(),
        Clients::Certified { authorities, allowed, .. } => {
            let roots = roots::load(authorities)?;
            verify::clients(roots, allowed.clone(), settings.own.as_ref(), provider.clone())
        }
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&provider::versions(settings.min, settings.max)?)
        .map_err(|error| TlsError::Settings(error.to_string()))?
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.key))));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // Disable resumption: a resumed session would not be verified against the current bundle and
    // time.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Parts { config: Arc::new(config), verifier, identity })
}
