//! Opens all TCP connections to agents, from other agents and from the command line. They use
//! mutual TLS if certificates are configured. `agent.toml` allows plain text only on loopback or
//! with `insecure = true`. An open connection is closed when the peer's certificate is no longer
//! trusted.

use std::{
    convert::Infallible,
    fmt, io,
    path::PathBuf,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use control::{AgentRecord, Contact};
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use spec::{
    agent_file::{AgentFile, AgentTls},
    tls::bare,
};
use tls::{
    Certificate, CertificateFiles, ClientSettings, ClientTls, ExpectedIdentity, Role, Roots,
    TlsError, TlsIo, resolver,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
    time::timeout,
};
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// TCP connect timeout. It is short because the kernel accepts even while the agent is busy.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// TLS handshake timeout. The handshake needs the remote agent to be scheduled.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Interval and timeout of HTTP/2 keep-alive pings.
const PING_PAUSE: Duration = Duration::from_secs(2);
/// The timeout of a ping on a connection for bulk data, where it may wait behind that data.
const PATIENT_PING_MAX: Duration = Duration::from_secs(30);
/// The largest gRPC message. It must hold a snapshot of the control state or a status document.
pub const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Interval for revalidating open connections. This also picks up new certificate files.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

tokio::task_local! {
    static IS_PATIENT: ();
}

/// Makes the channels that `work` creates outlast full queues and short link failures. They take
/// longer to notice a lost host.
pub async fn patiently<T>(work: impl Future<Output = T>) -> T {
    IS_PATIENT.scope((), work).await
}

/// Like [`channel`] within [`patiently`].
pub(crate) fn patient_channel(
    target: Target<'_>,
    dialer: Option<&Dialer>,
) -> Result<Channel, AddressError> {
    IS_PATIENT.sync_scope((), || channel(target, dialer))
}

/// Checks whether the peer's certificate is still trusted.
type TrustCheck = Box<dyn Fn() -> Result<(), Box<dyn std::error::Error>> + Send>;

/// The open TLS connections of one listener or dialer. A connection is closed when the peer's CA is
/// removed, or its certificate is revoked or expires. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Open(Arc<Mutex<Vec<Entry>>>);

impl Open {
    /// Registers a connection for revalidation.
    pub(crate) fn hold(&self, io: TlsIo, who: String, evaluate: TrustCheck) -> HeldIo {
        if matches!(io, TlsIo::Plain(_)) {
            return HeldIo { io, closed: None };
        }
        let (hold, closed) = oneshot::channel();
        self.0.lock().push(Entry { who, evaluate, hold });
        HeldIo { io, closed: Some(closed) }
    }

    /// Revalidates all connections periodically. Never returns.
    pub(crate) async fn watch(&self, pause: impl Fn(Duration) -> Duration) {
        loop {
            tokio::time::sleep(pause(POLL_INTERVAL)).await;
            self.sweep();
        }
    }

    fn sweep(&self) {
        self.0.lock().retain(|entry| {
            if entry.hold.is_closed() {
                return false;
            }
            let evaluated = (entry.evaluate)();
            if let Err(reason) = &evaluated {
                tracing::warn!(
                    "closed the connection with {} because its certificate is no longer trusted: \
                     {reason}",
                    entry.who
                );
            }
            evaluated.is_ok()
        });
    }
}

impl fmt::Debug for Open {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Open").field("connections", &self.0.lock().len()).finish()
    }
}

struct Entry {
    who: String,
    evaluate: TrustCheck,
    /// Dropping the sender closes the connection.
    hold: oneshot::Sender<Infallible>,
}

/// A connection that [`Open`] can close.
#[derive(Debug)]
pub(crate) struct HeldIo {
    pub(crate) io: TlsIo,
    closed: Option<oneshot::Receiver<Infallible>>,
}

impl HeldIo {
    /// Returns an error once the connection has been closed.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(closed) = &mut self.closed else { return Ok(()) };
        if Pin::new(&mut *closed).poll(context).is_pending() {
            return Ok(());
        }
        // A completed receiver must not be polled again.
        *closed = oneshot::channel().1;
        Err(io::Error::new(
            io::ErrorKind::ConnectionAborted,
            "the certificate is no longer trusted",
        ))
    }
}

impl AsyncRead for HeldIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl AsyncWrite for HeldIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

/// Opens a TLS connection to `HOST:PORT` by other means than TCP, with its own time limit. Returns
/// `None` for an address that is reached directly.
pub type Tunnel = fn(&ClientTls, &str) -> Option<BoxFuture<'static, io::Result<TlsIo>>>;

/// The TLS settings for outgoing connections, and the connections made with them. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Dialer {
    settings: Arc<ClientSettings>,
    /// Set once all certificate files have been loaded.
    tls: Arc<OnceLock<ClientTls>>,
    pub(crate) open: Open,
    tunnel: Option<Tunnel>,
}

impl Dialer {
    /// Creates a dialer without reading any file. Connections fail until all files can be loaded.
    pub fn new(settings: ClientSettings) -> Self {
        Self {
            settings: Arc::new(settings),
            tls: Arc::default(),
            open: Open::default(),
            tunnel: None,
        }
    }

    #[must_use]
    pub fn with_tunnel(self, tunnel: Tunnel) -> Self {
        Self { tunnel: Some(tunnel), ..self }
    }

    /// The dialer of an agent, or `None` if its `agent.toml` configures no certificates.
    pub(crate) fn of(file: &AgentFile) -> Option<Self> {
        let tls = file.tls.as_ref()?;
        let mut settings = settings(pair(tls), tls.trusted.clone());
        let kept = Some(tls.certificate.with_file_name(tls::issuer::CRL_FILE));
        settings.revoked = tls.revoked.clone().or_else(|| kept.filter(|list| list.exists()));
        settings.own = Some(own(&file.host));
        Some(Self::new(settings))
    }

    /// The current TLS configuration. If the files become unusable, the last good ones stay in use.
    ///
    /// # Errors
    /// The files have never been usable.
    pub fn tls(&self) -> Result<&ClientTls, TlsError> {
        if let Some(tls) = self.tls.get() {
            return Ok(tls);
        }
        let tls = ClientTls::new((*self.settings).clone())?;
        Ok(self.tls.get_or_init(|| tls))
    }

    /// Why changed certificate files could not be loaded.
    pub(crate) fn fault(&self) -> Option<String> {
        self.tls.get()?.fault()
    }
}

/// The agent to connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target<'a> {
    /// The host name in the spec, or empty if only the address is known.
    pub host: &'a str,
    /// `HOST:PORT`. If `host` is set, only the port is used.
    pub address: &'a str,
}

impl<'a> Target<'a> {
    pub(crate) fn of(contact: &'a Contact) -> Self {
        Self { host: &contact.host, address: &contact.address }
    }

    pub(crate) fn of_record(agent: &'a AgentRecord) -> Self {
        Self { host: &agent.host, address: &agent.address }
    }

    /// The address to dial: the host name with the agent's port. The name stays valid when the
    /// machine's address changes or the agent listens on all addresses.
    fn location(&self) -> String {
        match self.address.rsplit_once(':') {
            Some((_, port)) if !self.host.is_empty() => format!("{}:{port}", self.host),
            _ => self.address.to_owned(),
        }
    }
}

/// An agent's address cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("invalid agent address {address:?}, expected HOST:PORT: {reason}")]
pub struct AddressError {
    address: String,
    reason: String,
}

/// Creates a channel that connects lazily and reconnects. With TLS, the server must present an
/// agent certificate for the target's host that is valid for the dialled name.
///
/// # Errors
/// The address is not `HOST:PORT`.
pub fn channel(target: Target<'_>, dialer: Option<&Dialer>) -> Result<Channel, AddressError> {
    let (host, address) = (target.host, target.location());
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| AddressError { address: address.clone(), reason: error.to_string() })?;
    let endpoint = endpoint
        .http2_keep_alive_interval(PING_PAUSE)
        .keep_alive_timeout(IS_PATIENT.try_with(|()| PATIENT_PING_MAX).unwrap_or(PING_PAUSE))
        .keep_alive_while_idle(true);
    let Some(dialer) = dialer.cloned() else {
        return Ok(endpoint.connect_with_connector_lazy(service_fn(move |_| {
            let address = address.clone();
            async move { resolver::connect_within(&address, CONNECT_MAX).await.map(TokioIo::new) }
        })));
    };
    let host = host.to_owned();
    let dial = service_fn(move |_| {
        let (dialer, host, address) = (dialer.clone(), host.clone(), address.clone());
        async move { dial(&dialer, Target { host: &host, address: &address }).await.map(TokioIo::new) }
    });
    Ok(endpoint.connect_with_connector_lazy(dial))
}

async fn dial(dialer: &Dialer, target: Target<'_>) -> io::Result<HeldIo> {
    let late = |what, limit| {
        io::Error::new(io::ErrorKind::TimedOut, format!("no {what} within {limit:?}"))
    };
    let tls = dialer.tls().map_err(|error| io::Error::other(error.to_string()))?;
    let name = target.address.rsplit_once(':').map_or(target.address, |(host, _)| host);
    let io = if let Some(opening) = dialer.tunnel.and_then(|open| open(tls, target.address)) {
        opening.await
    } else {
        let io = resolver::connect_within(target.address, CONNECT_MAX).await?;
        let io = timeout(HANDSHAKE_MAX, tls.connect(name, io)).await;
        io.map_err(|_elapsed| late("TLS handshake", HANDSHAKE_MAX))?
    };
    let io = io.map_err(explain_plain_text)?;
    let leaf = io.peer_certificates().first().and_then(|der| Certificate::parse(der).ok());
    let shown = leaf.ok_or_else(|| io::Error::other("the server presented no certificate"))?;
    check_identity(shown, target.host).map_err(io::Error::other)?;
    let (tls, name, chain) = (tls.clone(), name.to_owned(), io.peer_certificates().to_vec());
    let evaluate = move || tls.still_trusts(&name, &chain).map_err(Into::into);
    Ok(dialer.open.hold(io, target.address.to_owned(), Box::new(evaluate)))
}

/// Explains the errors that rustls gives when the server does not use TLS.
fn explain_plain_text(error: io::Error) -> io::Error {
    let text = error.to_string();
    if text.contains("corrupt message") || text.contains("InvalidContentType") {
        return io::Error::new(
            error.kind(),
            "the server uses plain text, but TLS is configured here",
        );
    }
    error
}

/// Checks the role and the host in the certificate's URN. The name check of TLS is not enough:
/// every host's certificate is valid for `localhost`, and addresses can be mixed up.
fn check_identity(shown: Certificate, host: &str) -> Result<(), IdentityError> {
    if shown.role() != Some(Role::Agent) {
        return Err(IdentityError::NotAnAgent { subject: shown.subject });
    }
    if host.is_empty() || shown.host() == Some(bare(host)) {
        return Ok(());
    }
    let found = shown.host().unwrap_or("no host").to_owned();
    Err(IdentityError::OtherHost { subject: shown.subject, found, expected: host.to_owned() })
}

/// The server's certificate is trusted, but belongs to someone else.
#[derive(Debug, thiserror::Error)]
enum IdentityError {
    #[error("the server's certificate ({subject}) does not have the agent role")]
    NotAnAgent { subject: String },
    #[error("the server's certificate ({subject}) belongs to the agent on {found}, not {expected}")]
    OtherHost { subject: String, found: String, expected: String },
}

/// The certificate and key that an agent presents, as server and as client.
pub(crate) fn pair(tls: &AgentTls) -> CertificateFiles {
    CertificateFiles { certificate: tls.certificate.clone(), key: tls.key.clone() }
}

/// The identity that an agent's own certificate must have, also after a reload.
pub(crate) fn own(host: &str) -> ExpectedIdentity {
    ExpectedIdentity { role: Role::Agent, host: bare(host).to_owned() }
}

/// Client settings that present `pair` and trust the CA bundle `trusted`.
pub fn settings(pair: CertificateFiles, trusted: PathBuf) -> ClientSettings {
    let mut settings = ClientSettings::new(Some(pair), Roots::File(trusted));
    settings.protocols = vec!["h2".to_owned()];
    settings
}

/// The root cause of a connection error, or else the status message.
pub fn reason(status: &tonic::Status) -> String {
    let mut cause: &dyn std::error::Error = status;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    let text = cause.to_string();
    // In TLS 1.3, a server rejects a certificate after the client has finished its handshake.
    if status.code() == tonic::Code::Cancelled && status.message() == "operation was canceled" {
        return "it closed the connection, and may reject the caller's certificate".to_owned();
    }
    // tonic uses this text for connection errors that it has no code for.
    let is_lost =
        status.code() == tonic::Code::Unavailable || status.message() == "transport error";
    if is_lost && !text.contains("status:") {
        return text;
    }
    status.message().to_owned()
}
