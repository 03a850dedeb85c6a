//! Finds endpoints, and opens TCP, TLS and Unix connections to them.

use std::{fmt::Display, io, path::PathBuf};

use base::ErrorChain;
use hickory_resolver::{
    TokioResolver,
    proto::rr::{RData, RecordType},
};
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots, TlsIo};
use tokio::net::{TcpStream, UnixStream};

use crate::{console, failure::Failure};

/// The TLS flags.
#[derive(Debug, Clone, Default)]
pub(crate) struct Security {
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) authorities: Option<PathBuf>,
    /// The name that servers must prove, instead of the endpoint's host.
    pub(crate) server_name: Option<String>,
    /// Whether endpoints without a scheme use TLS even if no other field is set.
    pub(crate) is_required: bool,
    pub(crate) skips_verification: bool,
}

impl Security {
    fn is_configured(&self) -> bool {
        let has_file =
            [&self.certificate, &self.key, &self.authorities].iter().any(|it| it.is_some());
        has_file || self.server_name.is_some() || self.is_required || self.skips_verification
    }

    fn load(&self, protocol: &str) -> Result<ClientTls, Failure> {
        let identity = match (self.certificate.clone(), self.key.clone()) {
            (Some(certificate), Some(key)) => Some(CertificateFiles { certificate, key }),
            (None, None) => None,
            _ => {
                return Err(Failure::arguments(
                    "a client certificate and its key must be given together",
                ));
            }
        };
        let roots = match self.authorities.clone() {
            _ if self.skips_verification => Roots::Anyone,
            Some(file) => Roots::File(file),
            None => Roots::System,
        };
        let mut settings = ClientSettings::new(identity, roots);
        settings.protocols = vec![protocol.to_owned()];
        ClientTls::new(settings).map_err(|error| Failure::arguments(ErrorChain(&error).to_string()))
    }
}

/// An endpoint, and the means to connect to it.
#[derive(Debug, Clone)]
pub(crate) struct Address {
    /// As the user wrote it.
    pub(crate) text: String,
    /// `host:port`, or `localhost` for a Unix socket.
    pub(crate) authority: String,
    socket: Option<PathBuf>,
    /// The configuration, and the name that the server must prove.
    tls: Option<(ClientTls, String)>,
}

impl Address {
    /// Parses `host:port`, an HTTP or HTTPS URL, `unix:PATH` or `unixs:PATH`. `protocol` is offered
    /// through ALPN.
    pub(crate) fn new(text: &str, security: &Security, protocol: &str) -> Result<Self, Failure> {
        let unix = text.split_once(':').filter(|(scheme, _)| ["unix", "unixs"].contains(scheme));
        let (is_secure, authority, host, socket) = if let Some((scheme, rest)) = unix {
            let path = rest.strip_prefix("//").unwrap_or(rest);
            // As in etcd's client, the server must prove the file's name, without a `:port`.
            let file = path.rsplit('/').next().unwrap_or(path);
            let host = file.split(':').next().unwrap_or(file).to_owned();
            let is_secure = scheme == "unixs" || security.is_configured();
            (is_secure, "localhost".to_owned(), host, Some(PathBuf::from(path)))
        } else {
            let invalid = |reason| Failure::failed(format!("invalid endpoint {text:?}: {reason}"));
            let (is_secure, authority, host) = tcp(text, security).map_err(invalid)?;
            (is_secure, authority, host, None)
        };
        // Loaded for plain endpoints too, so that a wrong file name is always reported.
        let tls = (is_secure || security.is_configured()).then(|| security.load(protocol));
        let name = security.server_name.clone().unwrap_or(host);
        let tls = tls.transpose()?.filter(|_| is_secure).map(|tls| (tls, name));
        Ok(Self { text: text.to_owned(), authority, socket, tls })
    }

    pub(crate) fn origin(&self) -> String {
        format!("{}://{}", if self.tls.is_some() { "https" } else { "http" }, self.authority)
    }

    pub(crate) async fn connect(&self) -> io::Result<TlsIo> {
        if let Some(socket) = &self.socket {
            let stream = UnixStream::connect(socket).await?;
            return match &self.tls {
                Some((tls, name)) => Box::pin(tls.connect_unix(name, stream)).await,
                None => Ok(TlsIo::Unix(stream)),
            };
        }
        let stream = TcpStream::connect(self.authority.as_str()).await?;
        stream.set_nodelay(true)?;
        match &self.tls {
            Some((tls, name)) => Box::pin(tls.connect(name, stream)).await,
            None => Ok(TlsIo::Plain(stream)),
        }
    }
}

/// Adds the next step to the TLS errors that a wrong flag causes.
pub(crate) fn with_advice(cause: impl Display) -> String {
    let cause = cause.to_string();
    // rustls appends a link to its manual.
    let cause = cause.split(": https://docs.rs/").next().unwrap_or_default().to_owned();
    let advice = [
        ("close_notify", "The server has stopped, or has revoked the client certificate"),
        ("UnknownIssuer", "Pass the CA that signed the server's certificate"),
        ("CertificateRequired", "Pass a client certificate and its key"),
        ("InvalidContentType", "The server does not use TLS; connect without it"),
    ];
    match advice.iter().find(|(name, _)| cause.contains(name)) {
        Some((_, advice)) => format!("{cause}. {advice}"),
        None => cause,
    }
}

/// Whether a TCP endpoint uses TLS, its `host:port`, and its host.
fn tcp(text: &str, security: &Security) -> Result<(bool, String, String), &'static str> {
    let (is_secure, rest) = match text.split_once("://") {
        Some(("https", rest)) => (true, rest),
        Some(("http", rest)) => (false, rest),
        Some(_) => return Err("the scheme must be http, https, unix or unixs"),
        None => (security.is_configured(), text),
    };
    let given = rest.split('/').next().unwrap_or_default();
    let given = if given.starts_with(':') { format!("localhost{given}") } else { given.to_owned() };
    let parsed = given.parse::<http::uri::Authority>().map_err(|_error| "expected HOST:PORT")?;
    let authority = match parsed.port_u16() {
        Some(_) => given,
        None if parsed.host() == given => format!("{given}:{}", if is_secure { 443 } else { 80 }),
        None => return Err("the port must be a number up to 65535"),
    };
    Ok((is_secure, authority, parsed.host().to_owned()))
}

/// Looks up the client URLs in the SRV records of `domain`. `service` is an optional suffix.
pub(crate) async fn discover(
    domain: &str,
    service: Option<&str>,
    allows_plain: bool,
) -> Result<Vec<String>, Failure> {
    let resolver =
        TokioResolver::builder_tokio().and_then(hickory_resolver::ResolverBuilder::build);
    let resolver = resolver
        .map_err(|error| Failure::failed(format!("cannot read the DNS configuration: {error}")))?;
    let suffix = service.map_or_default(|service| format!("-{service}"));
    let (mut urls, mut problems) = (Vec::new(), Vec::new());
    for (scheme, service) in [("https", "etcd-client-ssl"), ("http", "etcd-client")] {
        let name = format!("_{service}{suffix}._tcp.{domain}");
        match Box::pin(resolver.lookup(name.clone(), RecordType::SRV)).await {
            Ok(answer) => urls.extend(answer.answers().iter().filter_map(|record| {
                let RData::SRV(srv) = &record.data else { return None };
                let host = srv.target.to_ascii();
                Some(format!("{scheme}://{}:{}", host.trim_end_matches('.'), srv.port))
            })),
            Err(error) => problems.push(format!("{name}: {error}")),
        }
    }
    for url in urls.extract_if(.., |url| !allows_plain && url.starts_with("http://")) {
        console::warn(format_args!("ignoring discovered insecure endpoint {url:?}"));
    }
    if urls.is_empty() {
        let problems = problems.join("; ");
        return Err(Failure::failed(format!("{domain} has no usable SRV record: {problems}")));
    }
    Ok(urls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_or_else_the_flags_select_tls() {
        let origin =
            |text, security: &Security| Address::new(text, security, "h2").map(|it| it.origin());
        let plain = Security::default();
        let secure = Security { skips_verification: true, ..Security::default() };
        assert_eq!(origin("a:1", &plain).unwrap(), "http://a:1");
        assert_eq!(origin("a:1", &secure).unwrap(), "https://a:1");
        assert_eq!(origin("http://[::1]:1/", &secure).unwrap(), "http://[::1]:1");
        assert_eq!(origin("https://a", &secure).unwrap(), "https://a:443");
        assert_eq!(origin(":1", &plain).unwrap(), "http://localhost:1");
        assert_eq!(origin("unix:///run/a", &plain).unwrap(), "http://localhost");
        assert_eq!(origin("unix:a", &secure).unwrap(), "https://localhost");
        for text in ["", "ftp://a:1", "a:65536", "a b:1"] {
            origin(text, &plain).unwrap_err();
        }
    }
}
