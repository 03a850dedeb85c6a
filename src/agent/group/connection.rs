//! The one place where connections between agents, and from the command line to an agent, are made: by mutual TLS
//! where there are certificates, else in plain text, which `agent.toml` allows on loopback or by `insecure = true` only. An open
//! connection is closed when its other end would not be let in any more.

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
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use spec::{
    agent_file::{AgentFile, AgentTls},
    tls::bare,
};
use tls::{
    Certificate, CertificateFiles, ClientSettings, ClientTls, Own, Role, Roots, TlsError, TlsIo,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::oneshot,
    time::timeout,
};
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// Longest wait for a TCP connection: the other host's kernel accepts it, however busy the agent there is.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Longest wait for the TLS handshake, for which the agent itself needs its turn.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// A connection without an answer to its pings for this long is dead.
const PING_PAUSE: Duration = Duration::from_secs(2);
/// Largest message: a snapshot of the control state, or a status document.
pub const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Pause between two looks at the open connections; also how soon new files are noticed where nobody connects.
const PACE: Duration = Duration::from_secs(2);

/// Whether the other end would be let in now.
type Judge = Box<dyn Fn() -> Result<(), Box<dyn std::error::Error>> + Send>;

/// The open connections of one listener or dialer. One is closed when the other end's authority was dropped, its certificate revoked, or its
/// time is over. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Open(Arc<Mutex<Vec<Entry>>>);

impl Open {
    /// Keeps an eye on a connection.
    pub(crate) fn hold(&self, io: TlsIo, who: String, judge: Judge) -> HeldIo {
        if matches!(io, TlsIo::Plain(_)) {
            return HeldIo { io, closed: None };
        }
        let (hold, closed) = oneshot::channel();
        self.0.lock().push(Entry { who, judge, hold });
        HeldIo { io, closed: Some(closed) }
    }

    /// Looks at all of them, for ever.
    pub(crate) async fn watch(&self) {
        loop {
            tokio::time::sleep(PACE).await;
            self.sweep();
        }
    }

    fn sweep(&self) {
        self.0.lock().retain(|entry| {
            if entry.hold.is_closed() {
                return false;
            }
            let judged = (entry.judge)();
            if let Err(reason) = &judged {
                tracing::warn!(
                    "closed the connection with {} because its certificate is no longer trusted: \
                     {reason}",
                    entry.who
                );
            }
            judged.is_ok()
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
    judge: Judge,
    /// Dropped to close it.
    hold: oneshot::Sender<Infallible>,
}

/// A connection that may be closed from elsewhere.
#[derive(Debug)]
pub(crate) struct HeldIo {
    pub(crate) io: TlsIo,
    closed: Option<oneshot::Receiver<Infallible>>,
}

impl HeldIo {
    /// An error once it is to be closed.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(closed) = &mut self.closed else { return Ok(()) };
        if Pin::new(&mut *closed).poll(context).is_pending() {
            return Ok(());
        }
        // A receiver that has given its word must not be asked again.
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

/// TLS of a dialer, and its open connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Dialer {
    settings: Arc<ClientSettings>,
    /// Made once all files could be read.
    tls: Arc<OnceLock<ClientTls>>,
    pub(crate) open: Open,
}

impl Dialer {
    /// Reads no file yet: nobody is dialled before all of them can be used.
    pub fn new(settings: ClientSettings) -> Self {
        Self { settings: Arc::new(settings), tls: Arc::default(), open: Open::default() }
    }

    /// An agent's, which dials nobody in plain text where its file names certificates.
    pub(crate) fn of(file: &AgentFile) -> Option<Self> {
        let tls = file.tls.as_ref()?;
        let mut settings = settings(pair(tls), tls.trusted.clone());
        (settings.own, settings.revoked) = (Some(own(&file.host)), tls.revoked.clone());
        Some(Self::new(settings))
    }

    /// With the files as they are; those that were good stay in use where new ones are not.
    ///
    /// # Errors
    /// No good ones were there yet.
    pub fn tls(&self) -> Result<&ClientTls, TlsError> {
        if let Some(tls) = self.tls.get() {
            return Ok(tls);
        }
        let tls = ClientTls::new((*self.settings).clone())?;
        Ok(self.tls.get_or_init(|| tls))
    }

    /// Why new files are not in use, while the old ones are.
    pub(crate) fn fault(&self) -> Option<String> {
        self.tls.get()?.fault()
    }
}

/// An agent that is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target<'a> {
    /// Its host in the spec; empty where only the address is known.
    pub host: &'a str,
    /// `HOST:PORT`; of an agent that is known by its host only the port counts ([`Target::place`]).
    pub address: &'a str,
}

impl<'a> Target<'a> {
    /// A member of the group.
    pub(crate) fn of(contact: &'a Contact) -> Self {
        Self { host: &contact.host, address: &contact.address }
    }

    /// The same as the log has it.
    pub(crate) fn of_record(agent: &'a AgentRecord) -> Self {
        Self { host: &agent.host, address: &agent.address }
    }

    /// Where it is dialled: by its host, which still leads to it when its machine has got another address, or its agent listens on
    /// all of them; on the port that the agent has named.
    fn place(&self) -> String {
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

/// A connection that is made when it is first used, and again when it was lost. With TLS the other end has to show the
/// certificate of an agent, of the host that is meant, and for the name by which it is dialled.
///
/// # Errors
/// If the address is not `HOST:PORT`.
pub fn channel(target: Target<'_>, dialer: Option<&Dialer>) -> Result<Channel, AddressError> {
    let (host, address) = (target.host, target.place());
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| AddressError { address: address.clone(), reason: error.to_string() })?;
    let endpoint = endpoint
        .http2_keep_alive_interval(PING_PAUSE)
        .keep_alive_timeout(PING_PAUSE)
        .keep_alive_while_idle(true);
    let Some(dialer) = dialer.cloned() else {
        return Ok(endpoint.connect_timeout(CONNECT_MAX).connect_lazy());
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
    let io = timeout(CONNECT_MAX, TcpStream::connect(target.address)).await;
    let io = io.map_err(|_elapsed| late("connection", CONNECT_MAX))??;
    io.set_nodelay(true)?;
    let name = target.address.rsplit_once(':').map_or(target.address, |(host, _)| host);
    let io = timeout(HANDSHAKE_MAX, tls.connect(name, io)).await;
    let io = io.map_err(|_elapsed| late("TLS handshake", HANDSHAKE_MAX))?.map_err(in_words)?;
    let leaf = io.peer_certificates().first().and_then(|der| Certificate::parse(der).ok());
    let shown = leaf.ok_or_else(|| io::Error::other("the server presented no certificate"))?;
    check_identity(shown, target.host).map_err(io::Error::other)?;
    let (tls, name, chain) = (tls.clone(), name.to_owned(), io.peer_certificates().to_vec());
    let judge = move || tls.still_trusts(&name, &chain).map_err(Into::into);
    Ok(dialer.open.hold(io, target.address.to_owned(), Box::new(judge)))
}

/// A listener without TLS answers with something that is none.
fn in_words(error: io::Error) -> io::Error {
    let text = error.to_string();
    if text.contains("corrupt message") || text.contains("InvalidContentType") {
        return io::Error::new(
            error.kind(),
            "the server uses plain text, but TLS is configured here",
        );
    }
    error
}

/// All hosts' certificates are valid for `localhost`, and addresses may be mixed up: the host is in the URN.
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

/// What an agent shows, as listener and as dialer.
pub(crate) fn pair(tls: &AgentTls) -> CertificateFiles {
    CertificateFiles { certificate: tls.certificate.clone(), key: tls.key.clone() }
}

/// What the certificate of a host's agent has to say, also when its file was replaced.
pub(crate) fn own(host: &str) -> Own {
    Own { role: Role::Agent, host: bare(host).to_owned() }
}

/// For a dialer that shows this pair and trusts this bundle.
pub fn settings(pair: CertificateFiles, trusted: PathBuf) -> ClientSettings {
    let mut settings = ClientSettings::new(Some(pair), Roots::File(trusted));
    settings.protocols = vec!["h2".to_owned()];
    settings
}

/// What went wrong, without the layers of the connection around it.
pub fn reason(status: &tonic::Status) -> String {
    let mut cause: &dyn std::error::Error = status;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    let text = cause.to_string();
    // tonic's text for an error of the connection that it has no code for.
    let is_lost =
        status.code() == tonic::Code::Unavailable || status.message() == "transport error";
    if is_lost && !text.contains("status:") {
        return text;
    }
    status.message().to_owned()
}
