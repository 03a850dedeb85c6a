//! Sends the request with which etcd's members probe each other. A bare TCP connection would appear
//! in the member's log as a rejected handshake.

use std::{
    error::Error,
    io::{self, ErrorKind},
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::PathBuf,
};

use bytes::Bytes;
use host::LinkState;
use nix::libc;
use spec::Launch;
use tls::{CertificateFiles, ClientSettings, ClientTls, Http1Client, Roots, TlsIo};
use tokio::time::{Duration, Instant, timeout};

const ANSWER_MAX: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: usize = 4096;
/// A stateful firewall and an expired certificate affect only new connections.
const AGE_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Attempt {
    pub(super) state: LinkState,
    pub(super) error: String,
    /// Whether it succeeded after a retransmission. Unlike a delay, a busy host does not cause that.
    pub(super) is_lossy: bool,
}

impl Attempt {
    fn failed(state: LinkState, error: &dyn Error) -> Self {
        Self { state, error: error.to_string(), is_lossy: false }
    }
}

#[derive(Debug)]
pub(super) struct Connection {
    client: Http1Client,
    socket: OwnedFd,
    opened: Instant,
}

/// Probes `url` as the node of `launch` would, and keeps a working connection in `kept`.
pub(super) async fn attempt(kept: &mut Option<Connection>, url: &str, launch: &Launch) -> Attempt {
    if let Some(mut open) = kept.take().filter(|it| it.opened.elapsed() < AGE_MAX) {
        let before = counters(&open.socket).retransmitted;
        let answer = timeout(ANSWER_MAX, request(&mut open.client)).await.ok();
        let result = classify(answer, &open.socket, before);
        *kept = (result.state == LinkState::Open).then_some(open);
        if matches!(result.state, LinkState::Open | LinkState::Unreachable) {
            return result;
        }
    }
    Box::pin(connect(kept, url, launch)).await.unwrap_or_default()
}

/// `None` if this host cannot make the attempt, as with `peer-auto-tls`.
async fn connect(kept: &mut Option<Connection>, url: &str, launch: &Launch) -> Option<Attempt> {
    let (name, port) = spec::host_and_port(url).filter(|_| url.starts_with("http"))?;
    let identity = if url.starts_with("https://") { Some(peer_tls(launch)?) } else { None };
    let stream = match tls::resolver::connect_within(&format!("{name}:{port}"), ANSWER_MAX).await {
        Ok(stream) => stream,
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            return Some(Attempt::failed(LinkState::Closed, &error));
        }
        Err(error) => return Some(Attempt::failed(LinkState::Unreachable, &error)),
    };
    let socket = stream.as_fd().try_clone_to_owned().ok()?;
    let mut client = None;
    let exchange = Box::pin(async {
        let stream = match identity {
            Some(identity) => identity.connect(name, stream).await?,
            None => TlsIo::Plain(stream),
        };
        let opened = Http1Client::new(stream).await?;
        request(client.insert(opened)).await
    });
    let answer = timeout(ANSWER_MAX, exchange).await.ok();
    let result = classify(answer, &socket, 0);
    if result.state == LinkState::Open {
        *kept = client.map(|client| Connection { client, socket, opened: Instant::now() });
    }
    Some(result)
}

fn peer_tls(launch: &Launch) -> Option<ClientTls> {
    let file = |name: &str| {
        let path = launch.environment.get(&format!("ETCD_PEER_{name}_FILE"));
        path.filter(|it| !it.is_empty()).map(PathBuf::from)
    };
    let identity = CertificateFiles {
        certificate: file("CLIENT_CERT").or_else(|| file("CERT"))?,
        key: file("CLIENT_KEY").or_else(|| file("KEY"))?,
    };
    let mut settings = ClientSettings::new(Some(identity), Roots::File(file("TRUSTED_CA")?));
    settings.protocols = vec!["http/1.1".to_owned()];
    ClientTls::new(settings).ok()
}

async fn request(client: &mut Http1Client) -> io::Result<()> {
    let request = hyper::Request::get("/raft/probing").header("host", "etcd");
    let request = request.body(Bytes::new()).map_err(io::Error::other)?;
    client.send(request, ANSWER_BYTES_MAX).await.map(drop)
}

/// `answer` is `None` after a timeout. `before` counts the socket's earlier retransmissions.
fn classify(answer: Option<io::Result<()>>, socket: &OwnedFd, before: u32) -> Attempt {
    let Counters { unacknowledged, retransmitted } = counters(socket);
    let is_lossy = retransmitted > before;
    let timed_out = |state| Attempt::failed(state, &io::Error::from(ErrorKind::TimedOut));
    match answer {
        Some(Ok(())) => Attempt { state: LinkState::Open, error: String::new(), is_lossy },
        Some(Err(error)) => match tls_error(&error) {
            Some(cause) => Attempt::failed(LinkState::Rejected, cause),
            None => Attempt::failed(LinkState::Closed, &error),
        },
        None if is_lossy && unacknowledged > 0 => timed_out(LinkState::Unreachable),
        None => timed_out(LinkState::Silent),
    }
}

/// rustls reports its errors as `InvalidData`. With TLS 1.3, a rejection arrives during the request.
fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a io::Error> {
    let own = error.downcast_ref::<io::Error>().filter(|it| it.kind() == ErrorKind::InvalidData);
    own.or_else(|| tls_error(error.source()?))
}

/// Numbers of TCP segments.
struct Counters {
    unacknowledged: u32,
    retransmitted: u32,
}

/// Reads `tcpi_unacked` and `tcpi_total_retrans` of Linux's `struct tcp_info`. A failure yields zeros.
#[expect(unsafe_code, reason = "neither nix nor rustix wraps TCP_INFO")]
fn counters(socket: &OwnedFd) -> Counters {
    let mut words = [0_u32; 26];
    let mut length: libc::socklen_t = 26 * 4;
    let (fd, buffer) = (socket.as_raw_fd(), words.as_mut_ptr().cast());
    // SAFETY: the socket is open, and the kernel writes at most `length` bytes, the size of `words`.
    unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, buffer, &raw mut length) };
    Counters { unacknowledged: words[6], retransmitted: words[25] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_that_does_not_answer_differs_from_a_closed_port() {
        let launch = Launch { binary: "/etcd".into(), user: None, environment: [].into() };
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        assert_eq!(attempt(&mut None, &url, &launch).await.state, LinkState::Silent);
        let secure = url.replace("http", "https");
        assert_eq!(attempt(&mut None, &secure, &launch).await.state, LinkState::Unknown);
        drop(listener);
        assert_eq!(attempt(&mut None, &url, &launch).await.state, LinkState::Closed);
    }
}
