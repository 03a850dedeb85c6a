//! Whom to trust: a bundle of certificate authorities.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{RootCertStore, pki_types::CertificateDer};

use crate::{error::TlsError, pem, settings::Roots};

/// Where distributions keep the authorities that they trust (the places that Go looks at).
const SYSTEM_BUNDLES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Trusted certificates.
#[derive(Debug)]
pub(crate) struct Bundle {
    /// As issuers: their names, keys and name constraints.
    pub(crate) anchors: Arc<RootCertStore>,
    /// Whole, to recognize one that is shown as a leaf.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}

impl Bundle {
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, rustls::Error> {
        let mut anchors = RootCertStore::empty();
        for der in &certificates {
            anchors.add(der.clone())?;
        }
        Ok(Self { anchors: Arc::new(anchors), certificates })
    }
}

/// Every certificate of a bundle.
pub(crate) fn load(file: &Path) -> Result<Bundle, TlsError> {
    Bundle::new(pem::certificates(file)?).map_err(|error| TlsError::BadCertificate {
        file: file.to_owned(),
        reason: error.to_string(),
    })
}

/// The file that says whom to trust; none if anyone is.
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

/// The machine's bundle: a certificate that cannot be read is left out, as by Go.
pub(crate) fn load_system(file: &Path) -> Result<Bundle, TlsError> {
    let (mut anchors, mut certificates) = (RootCertStore::empty(), pem::certificates(file)?);
    certificates.retain(|der| anchors.add(der.clone()).is_ok());
    if certificates.is_empty() {
        return Err(TlsError::NoSystemRoots);
    }
    Ok(Bundle { anchors: Arc::new(anchors), certificates })
}
