//! The settings of TLS servers and clients. They name files but do not read them.

use std::path::PathBuf;

use rustls::CipherSuite;

use crate::{error::TlsError, role::Role};

/// A certificate (with its chain) and its key, both PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate, followed by its issuers.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// A further restriction on certificates that a trusted CA has signed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Allowed {
    /// No restriction.
    #[default]
    Any,
    /// The common name must equal one of these exactly.
    CommonNames(Vec<String>),
    /// The certificate must be valid for one of these host names or IP addresses.
    Hosts(Vec<String>),
}

impl Allowed {
    /// Builds the restriction from etcd's lists of allowed common names and host names.
    ///
    /// # Errors
    /// Fails with etcd's message if both lists are given.
    pub fn from_lists(names: &[String], hosts: &[String]) -> Result<Self, TlsError> {
        match (names.is_empty(), hosts.is_empty()) {
            (true, true) => Ok(Self::Any),
            (false, true) => Ok(Self::CommonNames(names.to_vec())),
            (true, false) => Ok(Self::Hosts(hosts.to_vec())),
            (false, false) => Err(TlsError::Settings(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns={names:?}, hostnames={hosts:?})"
            ))),
        }
    }
}

/// The authentication that a server requires of its clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Clients {
    /// No client certificate is requested.
    Anonymous,
    /// A client certificate is required.
    Certified {
        /// The trusted CA bundle, in PEM format.
        authorities: PathBuf,
        allowed: Allowed,
        /// A revocation list. As in etcd, only serial numbers are compared.
        revoked: Option<PathBuf>,
        /// Whether the source address must match the certificate's names, if it has any. etcd
        /// requires this of peers but not of clients.
        from_its_host: bool,
    },
}

/// The role and host that the local certificate must have. Checked at each reload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpectedIdentity {
    pub role: Role,
    /// The host, without brackets.
    pub host: String,
}

/// The settings of a TLS server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerSettings {
    /// The server's certificate and key.
    pub identity: CertificateFiles,
    /// The role and host required of `identity`, if any.
    pub own: Option<ExpectedIdentity>,
    pub clients: Clients,
    /// Suites for TLS 1.2.
    pub suites: Suites,
    pub min: Version,
    /// `None` means the newest supported version.
    pub max: Option<Version>,
}

/// The CAs that a client trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Roots {
    /// The CAs in this PEM bundle.
    File(PathBuf),
    /// The system's CAs.
    System,
    /// Any certificate, as with etcd's `--peer-auto-tls`. This protects against eavesdropping but
    /// not against a man in the middle.
    Anyone,
}

/// The settings of a TLS client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientSettings {
    /// The client certificate and key, if any.
    pub identity: Option<CertificateFiles>,
    /// The role and host required of `identity`, if any.
    pub own: Option<ExpectedIdentity>,
    /// A revocation list. Only serial numbers are compared.
    pub revoked: Option<PathBuf>,
    pub roots: Roots,
    pub allowed: Allowed,
    /// The ALPN protocols to offer, in order of preference; may be empty.
    pub protocols: Vec<String>,
    /// Suites for TLS 1.2.
    pub suites: Suites,
    pub min: Version,
    /// `None` means the newest supported version.
    pub max: Option<Version>,
}

impl ClientSettings {
    /// Creates settings with defaults for everything but `identity` and `roots`.
    #[must_use]
    pub fn new(identity: Option<CertificateFiles>, roots: Roots) -> Self {
        Self {
            identity,
            own: None,
            revoked: None,
            roots,
            allowed: Allowed::Any,
            protocols: Vec::new(),
            suites: Suites::default(),
            min: Version::Tls12,
            max: None,
        }
    }
}

impl ServerSettings {
    /// Creates settings for mutual TLS that accept any client certificate signed by `authorities`.
    #[must_use]
    pub fn mutual(identity: CertificateFiles, authorities: PathBuf) -> Self {
        let clients = Clients::Certified {
            authorities,
            allowed: Allowed::Any,
            revoked: None,
            from_its_host: false,
        };
        let (suites, min) = (Suites::default(), Version::Tls12);
        Self { identity, own: None, clients, suites, min, max: None }
    }
}

/// The requested TLS 1.2 cipher suites. Created by [`Suites::parse`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Suites {
    /// In order of preference. Empty enables all suites.
    pub(crate) chosen: Vec<CipherSuite>,
    /// Requested but unsupported.
    pub(crate) left_out: Vec<String>,
}

impl Suites {
    /// Returns the requested suites that are not supported.
    #[must_use]
    pub fn left_out(&self) -> &[String] {
        &self.left_out
    }
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Version {
    #[default]
    Tls12,
    Tls13,
}

impl Version {
    /// Parses `TLS1.2` or `TLS1.3`. Returns `None` for an empty string.
    ///
    /// # Errors
    /// Fails with etcd's message for any other text.
    pub fn parse(text: &str) -> Result<Option<Self>, TlsError> {
        match text {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(Self::Tls12)),
            "TLS1.3" => Ok(Some(Self::Tls13)),
            _ => Err(TlsError::Settings(format!(
                "unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)"
            ))),
        }
    }
}
