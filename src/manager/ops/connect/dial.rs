//! Opens a connection to one agent, over TCP or a Unix socket, and explains a failure.

use std::{
    net::Ipv6Addr,
    path::{Path, PathBuf},
    time::Duration,
};

use agent::connection::{self, Dialer, Target};
use base::{Clock, ErrorChain, SystemClock};
use nix::{
    errno::Errno,
    unistd::{AccessFlags, access},
};
use tls::{CertificateFiles, TlsError, Usage};
use tonic::transport::Channel;
use wire::agentpb::{HelloRequest, agent_client::AgentClient};

use crate::connect::{options::TlsOptions, tunnel};

/// Timeout of the `Hello` call.
pub(super) const HELLO_MAX: Duration = Duration::from_secs(10);

/// A connection to an agent that has answered.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) agent: AgentClient<Channel>,
    /// The agent's host in the spec; empty for an embedded agent.
    pub(super) host: String,
}

/// A failed attempt to connect over TCP.
#[derive(Debug, Clone)]
pub(super) struct Unreachable {
    pub(super) reason: String,
    /// Whether a server listens there, so that other credentials might succeed.
    pub(super) is_listening: bool,
    /// Whether the reason applies to every agent, and is a complete message.
    pub(super) is_general: bool,
}

/// Adds `port` to an address that has none.
pub fn with_port(address: &str, port: u16) -> String {
    if address.parse::<Ipv6Addr>().is_ok() {
        format!("[{address}]:{port}")
    } else if address.contains(':') && !address.ends_with(']') {
        address.to_owned()
    } else {
        format!("{address}:{port}")
    }
}

pub(super) async fn dial(
    target: Target<'_>,
    tls_options: &TlsOptions,
) -> Result<Link, Unreachable> {
    let unreachable = |reason| Unreachable { reason, is_listening: false, is_general: false };
    let general = |reason| Unreachable { reason, is_listening: true, is_general: true };
    let tls = tls_options.tls().map_err(|error| unreachable(ErrorChain(&error).to_string()))?;
    let channel = connection::channel(target, tls.as_ref())
        .map_err(|error| unreachable(error.to_string()))?;
    let is_direct = tunnel::user(target.address).is_none();
    // The first call also opens the tunnel.
    let limit = if is_direct { HELLO_MAX } else { HELLO_MAX + tunnel::OPEN_MAX };
    if is_direct {
        let resolved = tls::resolver::resolve(target.address).await;
        resolved.map_err(|error| unreachable(error.to_string()))?;
    }
    let mut agent =
        AgentClient::new(channel).max_decoding_message_size(connection::MESSAGE_BYTES_MAX);
    match tokio::time::timeout(limit, agent.hello(HelloRequest {})).await {
        Ok(Ok(hello)) => Ok(Link { agent, host: hello.into_inner().host }),
        Ok(Err(status)) if status.message() == agent::CERTIFICATE_REVOKED => {
            Err(general(status.message().to_owned()))
        }
        Ok(Err(status)) if is_cut_off(&status) => {
            if let Some(text) = tls_options.expired_ca() {
                return Err(general(text));
            }
            let reason = connection::reason(&status);
            // rustls appends a link to its manual.
            let reason = reason.split(": https://docs.rs/").next().unwrap_or_default();
            let reason = format!("{reason}; {}", advice(reason, tls_options));
            Err(Unreachable { reason, is_listening: true, is_general: false })
        }
        Ok(Err(status)) => Err(unreachable(connection::reason(&status))),
        Err(_elapsed) => Err(unreachable(format!("no answer within {limit:?}"))),
    }
}

/// The likely cause of a closed connection. A TLS server may reject a client without a reason.
fn advice(reason: &str, tls_options: &TlsOptions) -> String {
    if reason.contains("no TLS handshake") {
        return "the agent may be blocked, or the network may drop large packets".to_owned();
    }
    let general = if tls_options.files().is_none() {
        "if the agent uses TLS, pass --cert, --key and --cacert (docs/pki.md), or save them with \
         `etcd-manager context add`"
    } else if is_unknown_issuer(reason) {
        "your CA file lacks the agent's CA. If the CA was rotated, get a current certificate and \
         ca.pem from an operator"
    } else if is_expired_certificate(reason) {
        "the agent's certificate has expired, or a clock is wrong (docs/access/certificates.md)"
    } else {
        "the agent may not trust your certificate's CA, or your certificate may be revoked"
    };
    tls_options.fault().unwrap_or_else(|| general.to_owned())
}

/// Recognises the error of rustls for a server whose CA the client does not trust.
pub(super) fn is_unknown_issuer(reason: &str) -> bool {
    reason.contains("UnknownIssuer")
}

/// Recognises Go's x509 error text, which the `tls` crate reproduces for compatibility with etcd.
fn is_expired_certificate(reason: &str) -> bool {
    reason.contains("x509: certificate has expired")
}

/// Whether the peer accepted the connection and then closed it, as a TLS server does with a
/// plaintext client. Matches the error texts of the operating system and of the dialer.
fn is_cut_off(status: &tonic::Status) -> bool {
    let reason = connection::reason(status);
    let unconnected =
        ["refused", "timed out", "unreachable", "no connection within", "No route to host"];
    !unconnected.iter().any(|word| reason.contains(word))
}

impl TlsOptions {
    /// The client's key pair and CA file, or `None` for plaintext.
    fn files(&self) -> Option<(CertificateFiles, &Path)> {
        let pair = CertificateFiles { certificate: self.cert.clone()?, key: self.key.clone()? };
        Some((pair, self.cacert.as_deref()?))
    }

    fn tls(&self) -> Result<Option<Dialer>, TlsError> {
        let Some((pair, trusted)) = self.files() else { return Ok(None) };
        let dialer = tunnel::dialer(connection::settings(pair, trusted.to_owned()));
        dialer.tls()?;
        Ok(Some(dialer))
    }

    /// The message for a CA file that can no longer verify any agent.
    pub fn expired_ca(&self) -> Option<String> {
        pki::store::expired_ca(self.cacert.as_deref()?, SystemClock.wall())
    }

    /// Checks the client certificate locally and describes any problem.
    fn fault(&self) -> Option<String> {
        let (pair, trusted) = self.files()?;
        let checked = tls::check(&pair, trusted, Usage::Client, &[], SystemClock.wall());
        let fault = checked.err()?;
        Some(format!("the agent may have rejected your certificate: {}", ErrorChain(&fault)))
    }
}

pub(super) async fn on_socket(socket: PathBuf) -> Option<Link> {
    let channel = client::on_socket(socket).await.ok()?;
    let mut agent =
        AgentClient::new(channel).max_decoding_message_size(connection::MESSAGE_BYTES_MAX);
    // A socket can still accept connections while its agent is being killed.
    let hello = tokio::time::timeout(HELLO_MAX, agent.hello(HelloRequest {})).await.ok()?.ok()?;
    Some(Link { agent, host: hello.into_inner().host })
}

/// The error message if this user lacks the permission to connect to the socket.
pub(super) fn socket_denial(socket: &Path) -> Option<String> {
    denial(socket, AccessFlags::W_OK, "connect to")
}

/// The error message if this user lacks the permission to read the file.
pub fn file_denial(file: &Path) -> Option<String> {
    denial(file, AccessFlags::R_OK, "read")
}

fn denial(path: &Path, mode: AccessFlags, action: &str) -> Option<String> {
    (access(path, mode) == Err(Errno::EACCES)).then(|| {
        // Red Hat's sudo does not search /usr/local/bin.
        let program = std::env::current_exe().unwrap_or_else(|_| "etcd-manager".into());
        let (path, program) = (path.display(), program.display());
        format!("cannot {action} {path}: permission denied; run the command with `sudo {program}`")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_timeout_is_not_blamed_on_credentials() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        // The kernel ignores connection attempts while the queue is full.
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let _queued = tokio::net::TcpStream::connect(&address).await.unwrap();
        let target = Target { host: "", address: &address };
        let failure = dial(target, &TlsOptions::default()).await.unwrap_err();
        assert_eq!((&*failure.reason, failure.is_listening), ("no connection within 1s", false));
    }

    #[test]
    fn the_port_is_optional() {
        for (given, address) in [
            ("db1", "db1:7"),
            ("10.0.0.1", "10.0.0.1:7"),
            ("db1:9", "db1:9"),
            ("fd00::1", "[fd00::1]:7"),
            ("[fd00::1]", "[fd00::1]:7"),
            ("[fd00::1]:9", "[fd00::1]:9"),
        ] {
            assert_eq!(with_port(given, 7), address);
        }
    }
}
