//! Verification of the other end: rustls's own or that of `fallback`, and then etcd's lists of allowed names.

use std::{
    fmt, io,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{
    certificate::{Certificate, shown},
    check::Usage,
    error::TlsError,
    fallback::{self, Leaf, verify_tls12_signature, verify_tls13_signature},
    roots::Bundle,
    settings::{Allowed, Own},
};

/// In etcd's words.
#[derive(Debug, thiserror::Error)]
#[error("client certificate authentication failed")]
struct NotAllowed;

/// In Go's words.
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

/// A failed handshake with its reason in words: rustls shows those of ours as they are in memory, and what the other end
/// complains about stands in Go's words, which people search logs for.
pub(crate) fn in_words(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let words = match inner {
        Some(Error::InvalidCertificate(CertificateError::Other(reason))) => reason.0.to_string(),
        Some(Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after })) => {
            untimely(*time, "after", *not_after)
        }
        Some(Error::InvalidCertificate(CertificateError::NotValidYetContext {
            time,
            not_before,
        })) => untimely(*time, "before", *not_before),
        Some(Error::AlertReceived(alert)) => {
            format!("remote error: tls: {}", alert_in_words(*alert))
        }
        _ => return error,
    };
    io::Error::new(error.kind(), words)
}

fn untimely(now: UnixTime, relation: &str, limit: UnixTime) -> String {
    let shown = |time: UnixTime| shown(UNIX_EPOCH + Duration::from_secs(time.as_secs()));
    format!(
        "x509: certificate has expired or is not yet valid: current time {} is {relation} {}",
        shown(now),
        shown(limit)
    )
}

fn alert_in_words(alert: AlertDescription) -> String {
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

/// Lets in who has a certificate of the roots that is allowed.
pub(crate) fn clients(
    roots: Bundle,
    allowed: Allowed,
    own: Option<&Own>,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let inner =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots.anchors), provider.clone())
            .build()
            .map_err(|error| TlsError::Settings(error.to_string()))?;
    Ok(Arc::new(Clients { inner, fallback: own.is_none().then_some(roots), allowed, provider }))
}

struct Clients {
    inner: Arc<dyn ClientCertVerifier>,
    /// Whom to trust for a [`Leaf`]. None on a listener with a role: an agent owes no compatibility with Go.
    fallback: Option<Bundle>,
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
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if let Some(roots) = &self.fallback
            && let Some(parsed) = Leaf::parse(leaf)
        {
            parsed.verify(intermediates, roots, Usage::Client, now)?;
        } else {
            self.inner.verify_client_cert(leaf, intermediates, now)?;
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
        self.inner.supported_verify_schemes()
    }
}

/// Accepts a listener that has a certificate of the roots for the dialled name, and that is allowed. Without roots
/// every certificate is accepted; that its holder has its key is verified all the same.
pub(crate) fn servers(
    roots: Option<Bundle>,
    allowed: Allowed,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    let inner = roots
        .map(|roots| {
            WebPkiServerVerifier::builder_with_provider(
                Arc::clone(&roots.anchors),
                provider.clone(),
            )
            .build()
            .map(|inner| (inner, roots))
            .map_err(|error| TlsError::Settings(error.to_string()))
        })
        .transpose()?;
    Ok(Arc::new(Servers { inner, allowed, provider }))
}

#[derive(Debug)]
struct Servers {
    inner: Option<(Arc<WebPkiServerVerifier>, Bundle)>,
    allowed: Allowed,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        stapled: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some((inner, roots)) = &self.inner {
            if let Some(parsed) = Leaf::parse(leaf) {
                parsed.verify(intermediates, roots, Usage::Server, now)?;
                verify_name(leaf, name)?;
            } else {
                inner.verify_server_cert(leaf, intermediates, name, stapled, now)?;
            }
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
