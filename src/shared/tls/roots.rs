//! CA bundles, and the rules for which of their certificates may issue others. The rules are Go's;
//! see docs/internals/decisions/0010.

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use rustls::{
    CertificateError, Error, RootCertStore,
    pki_types::{CertificateDer, TrustAnchor, UnixTime},
};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

use crate::{
    error::TlsError,
    fallback::Validity,
    file_cache::FileCache,
    pem,
    settings::Roots,
    verify::{other, untimely},
};

/// The locations of the system CA bundle, as searched by Go.
const SYSTEM_BUNDLES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The most chains that a bundle remembers.
const ACCEPTED_MAX: usize = 16;

/// Trusted certificates. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Bundle {
    trusted: Arc<[Trusted]>,
    /// The chains that were last verified against these certificates, the oldest first.
    accepted: Arc<Mutex<Vec<Accepted>>>,
}

#[derive(Debug)]
struct Accepted {
    /// The whole chain and its use.
    key: Vec<u8>,
    /// From the verification until any certificate of the chain or the bundle expires.
    period: RangeInclusive<UnixTime>,
}

/// One certificate of a bundle.
#[derive(Debug)]
struct Trusted {
    der: CertificateDer<'static>,
    /// The name, key and name constraints, which is all that webpki knows of an issuer.
    anchor: TrustAnchor<'static>,
    /// `CN=…, O=…`, for errors.
    subject: String,
    validity: Validity,
    may_sign: bool,
}

/// The reason why a certificate in the bundle may not issue others.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IssuerFault {
    #[error(
        "x509: certificate signed by unknown authority: \"{subject}\" in the trusted CA file is \
         not a CA (it needs CA:TRUE, and keyCertSign if it lists key usages)"
    )]
    NoAuthority { subject: String },
    #[error("{when}, for the CA \"{subject}\" in the trusted CA file")]
    Untimely { subject: String, when: String },
}

impl Bundle {
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, Error> {
        certificates.into_iter().map(Trusted::parse).collect::<Result<_, _>>().map(Self::of)
    }

    fn of(trusted: Vec<Trusted>) -> Self {
        Self { trusted: trusted.into(), accepted: Arc::default() }
    }

    /// Whether an earlier verification of the chain with this key still holds.
    pub(crate) fn has_accepted(&self, key: &[u8], now: UnixTime) -> bool {
        self.accepted.lock().iter().any(|it| it.key == key && it.period.contains(&now))
    }

    /// Remembers that the chain `shown` was verified at `now`.
    pub(crate) fn note_accepted<'a>(
        &self,
        key: Vec<u8>,
        shown: impl Iterator<Item = &'a CertificateDer<'a>>,
        now: UnixTime,
    ) {
        let shown = shown.map(|der| {
            X509Certificate::from_der(der).map_or(now, |(_, it)| Validity::of(&it).not_after)
        });
        let expiries = shown.chain(self.trusted.iter().map(|it| it.validity.not_after));
        // A certificate that had already expired was not needed.
        let until = expiries.filter(|expiry| *expiry >= now).min().unwrap_or(now);
        let mut accepted = self.accepted.lock();
        accepted.retain(|it| it.key != key);
        if accepted.len() == ACCEPTED_MAX {
            accepted.remove(0);
        }
        accepted.push(Accepted { key, period: now..=until });
    }

    /// Whether the bundle contains exactly this certificate.
    pub(crate) fn contains(&self, der: &CertificateDer<'_>) -> bool {
        self.trusted.iter().any(|trusted| trusted.der == *der)
    }

    /// All certificates as trust anchors, also those that may not issue.
    pub(crate) fn anchors(&self) -> RootCertStore {
        self.trusted.iter().map(|trusted| trusted.anchor.clone()).collect()
    }

    /// The trust anchors that may issue at this time.
    pub(crate) fn issuers(&self, now: UnixTime) -> RootCertStore {
        let issuers = self.trusted.iter().filter(|trusted| trusted.may_issue(now));
        issuers.map(|trusted| trusted.anchor.clone()).collect()
    }

    /// Explains why a bundle certificate that `shown` names as an issuer may not issue.
    pub(crate) fn issuer_fault<'a>(
        &self,
        shown: impl Iterator<Item = &'a CertificateDer<'a>>,
        now: UnixTime,
    ) -> Option<Error> {
        let parsed = shown.filter_map(|der| X509Certificate::from_der(der).ok());
        let names: Vec<String> = parsed.map(|(_, one)| one.issuer().to_string()).collect();
        let mut named = self.trusted.iter().filter(|trusted| names.contains(&trusted.subject));
        named.find_map(|trusted| trusted.fault(now)).map(other)
    }
}

impl Trusted {
    fn parse(der: CertificateDer<'static>) -> Result<Self, Error> {
        let mut store = RootCertStore::empty();
        store.add(der.clone())?;
        let anchor = store.roots.pop().ok_or(CertificateError::BadEncoding)?;
        let (_, parsed) = X509Certificate::from_der(&der).or(Err(CertificateError::BadEncoding))?;
        let (subject, validity) = (parsed.subject().to_string(), Validity::of(&parsed));
        let may_sign = may_sign(&parsed);
        Ok(Self { der, anchor, subject, validity, may_sign })
    }

    fn may_issue(&self, now: UnixTime) -> bool {
        self.may_sign && self.validity.verify(now).is_ok()
    }

    fn fault(&self, now: UnixTime) -> Option<IssuerFault> {
        let subject = self.subject.clone();
        if !self.may_sign {
            return Some(IssuerFault::NoAuthority { subject });
        }
        let when = untimely(&self.validity.verify(now).err()?)?;
        Some(IssuerFault::Untimely { subject, when })
    }
}

/// Whether the certificate's extensions allow it to sign others. X.509 v1 has no extensions and
/// may always sign.
fn may_sign(certificate: &X509Certificate<'_>) -> bool {
    let is_authority = certificate.version() == X509Version::V1 || certificate.is_ca();
    let signs_certificates = certificate.key_usage().is_ok_and(|listed| {
        listed.is_none_or(|listed| listed.value.flags == 0 || listed.value.key_cert_sign())
    });
    is_authority && signs_certificates
}

/// Loads a bundle. Fails if any certificate is invalid.
pub(crate) fn load(file: &Path) -> Result<Bundle, TlsError> {
    static PARSED: FileCache<Bundle> = FileCache::new();
    PARSED.get(&[file], || {
        Bundle::new(pem::certificates(file)?).map_err(|error| TlsError::BadCertificate {
            file: file.to_owned(),
            reason: error.to_string(),
        })
    })
}

/// Returns the path of the bundle, or `None` if every certificate is trusted.
pub(crate) fn file_of(roots: &Roots) -> Result<Option<PathBuf>, TlsError> {
    match roots {
        Roots::File(file) => Ok(Some(file.clone())),
        Roots::Anyone => Ok(None),
        Roots::System => {
            let found = SYSTEM_BUNDLES.iter().map(PathBuf::from).find(|path| path.exists());
            found.map(Some).ok_or(TlsError::NoSystemRoots)
        }
    }
}

/// Loads the system bundle, skipping invalid certificates as Go does.
pub(crate) fn load_system(file: &Path) -> Result<Bundle, TlsError> {
    let parsed = pem::certificates(file)?.into_iter().filter_map(|der| Trusted::parse(der).ok());
    let trusted: Vec<Trusted> = parsed.collect();
    if trusted.is_empty() {
        return Err(TlsError::NoSystemRoots);
    }
    Ok(Bundle::of(trusted))
}
