//! The rustls verifiers. They check the other side's chain (`chain`), its host name and etcd's
//! lists of allowed names.

use std::{
    fmt, io,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{
    certificate::{Certificate, shown},
    chain::{Chain, Leaves},
    check::Usage,
    fallback::{self, verify_tls12_signature, verify_tls13_signature},
    reader,
    roots::Bundle,
    settings::{Allowed, ExpectedIdentity},
};

/// The text is etcd's.
#[derive(Debug, thiserror::Error)]
#[error("client certificate authentication failed")]
struct NotAllowed;

/// The text is Go's.
#[derive(Debug, thiserror::Error)]
#[error("x509: certificate is not valid for any names, but wanted to match {0}")]
struct NoNames(String);

impl Allowed {
    fn check(&self, leaf: &CertificateDer<'_>) -> Result<(), Error> {
        let allowed = match self {
            Self::Any => true,
            Self::CommonNames(names) => {
                let certificate = Certificate::parse(leaf);
                certificate.is_ok_and(|certificate| names.contains(&certificate.common_name))
            }
            Self::Hosts(hosts) => hosts.iter().any(|host| is_valid_for(leaf, host)),
        };
        if allowed { Ok(()) } else { Err(other(NotAllowed)) }
    }
}

/// Whether a host or IP address is among a certificate's subject alternative names.
pub(crate) fn is_valid_for(leaf: &CertificateDer<'_>, host: &str) -> bool {
    ServerName::try_from(host).is_ok_and(|name| verify_name(leaf, &name).is_ok())
}

fn verify_name(leaf: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    if fallback::version_1(leaf).is_some() {
        return Err(other(NoNames(name.to_str().into_owned())));
    }
    verify_server_name(&ParsedCertificate::try_from(leaf)?, name)
}

/// Rewrites a handshake error for operators. rustls prints custom errors in `Debug` form, and
/// operators search logs for Go's wording of TLS alerts.
pub(crate) fn explain(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let words = match inner {
        Some(Error::InvalidCertificate(CertificateError::Other(reason))) => reason.0.to_string(),
        Some(Error::InvalidCertificate(reason)) => match untimely(reason) {
            Some(words) => words,
            None => return error,
        },
        Some(Error::AlertReceived(alert)) => {
            format!("remote error: tls: {}", describe_alert(*alert))
        }
        _ => return error,
    };
    io::Error::new(error.kind(), words)
}

/// Returns Go's message for a certificate outside its validity period, or `None` for other errors.
pub(crate) fn untimely(error: &CertificateError) -> Option<String> {
    let (now, relation, limit) = match *error {
        CertificateError::ExpiredContext { time, not_after } => (time, "after", not_after),
        CertificateError::NotValidYetContext { time, not_before } => (time, "before", not_before),
        _ => return None,
    };
    let shown = |time: UnixTime| shown(UNIX_EPOCH + Duration::from_secs(time.as_secs()));
    Some(format!(
        "x509: certificate has expired or is not yet valid: current time {} is {relation} {}",
        shown(now),
        shown(limit)
    ))
}

fn describe_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        other => return format!("alert {}", u8::from(other)),
    }
    .to_owned()
}

pub(crate) fn other(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
}

/// Returns a verifier that accepts client certificates that chain to `roots` and satisfy `allowed`.
/// Only an agent, which has a role of its `own`, accepts readers.
pub(crate) fn clients(
    roots: Bundle,
    allowed: Allowed,
    own: Option<&ExpectedIdentity>,
    provider: Arc<CryptoProvider>,
) -> Arc<dyn ClientCertVerifier> {
    let leaves = if own.is_some() { Leaves::Strict } else { Leaves::AsGo };
    let subjects = roots.anchors().subjects();
    Arc::new(Clients { roots, subjects, leaves, admits_readers: own.is_some(), allowed, provider })
}

struct Clients {
    roots: Bundle,
    /// The subjects of `roots`, which a client uses to select its certificate.
    subjects: Vec<DistinguishedName>,
    leaves: Leaves,
    admits_readers: bool,
    allowed: Allowed,
    provider: Arc<CryptoProvider>,
}

impl fmt::Debug for Clients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clients").field("allowed", &self.allowed).finish_non_exhaustive()
    }
}

impl ClientCertVerifier for Clients {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chain = Chain { leaf, intermediates, usage: Usage::Client, leaves: self.leaves };
        chain.verify(&self.roots, now)?;
        if !self.admits_readers {
            reader::refuse(leaf)?;
        }
        self.allowed.check(leaf)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Returns a verifier that accepts server certificates that chain to `roots`, match the dialled
/// name and satisfy `allowed`. Without `roots`, the chain and name are not checked, but the server
/// must still prove that it holds the key.
pub(crate) fn servers(
    roots: Option<Bundle>,
    allowed: Allowed,
    provider: Arc<CryptoProvider>,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(Servers { roots, allowed, provider })
}

#[derive(Debug)]
struct Servers {
    roots: Option<Bundle>,
    allowed: Allowed,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _stapled: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(roots) = &self.roots {
            let chain = Chain { leaf, intermediates, usage: Usage::Server, leaves: Leaves::AsGo };
            chain.verify(roots, now)?;
            verify_name(leaf, name)?;
        }
        self.allowed.check(leaf)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
