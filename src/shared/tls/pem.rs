//! Reads PEM files.

use std::path::Path;

use ::pem::{EncodeConfig, LineEnding, Pem, encode_config};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
    pem::{self, PemObject},
};

use crate::error::TlsError;

pub(crate) fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    disk::read_small(file).map_err(|source| TlsError::Unreadable { file: file.to_owned(), source })
}

/// Reads all certificates in a file. Fails if there are none.
pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_certificates(&read(file)?, file)
}

pub(crate) fn parse_certificates(
    text: &[u8],
    file: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    match all {
        Ok(all) if all.is_empty() => Err(TlsError::NoCertificate { file: file.to_owned() }),
        Ok(all) => Ok(all),
        Err(error) => {
            Err(TlsError::BadCertificate { file: file.to_owned(), reason: error.to_string() })
        }
    }
}

/// The first private key of a file.
pub(crate) fn key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    parse_key(&read(file)?, file)
}

pub(crate) fn parse_key(text: &[u8], file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    // A legacy encrypted key has the same label as a plain one.
    let encrypted = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"]
        .iter()
        .any(|mark| text.windows(mark.len()).any(|window| window == mark.as_bytes()));
    if encrypted {
        return Err(TlsError::EncryptedKey { file: file.to_owned() });
    }
    match PrivateKeyDer::from_pem_slice(text) {
        Ok(key) => Ok(key),
        Err(pem::Error::NoItemsFound) => Err(TlsError::NoKey { file: file.to_owned() }),
        Err(error) => Err(TlsError::BadKey { file: file.to_owned(), reason: error.to_string() }),
    }
}

/// Reads a revocation list in PEM or DER format, and returns its DER.
pub(crate) fn revocations(file: &Path) -> Result<Vec<u8>, TlsError> {
    let text = read(file)?;
    // If the file is not PEM, assume DER.
    Ok(CertificateRevocationListDer::from_pem_slice(&text).map_or(text, |list| list.to_vec()))
}

/// Permission bits of a file.
pub(crate) fn mode(file: &Path) -> Result<u32, TlsError> {
    use std::os::unix::fs::PermissionsExt;
    let found = std::fs::metadata(file)
        .map_err(|source| TlsError::Unreadable { file: file.to_owned(), source })?;
    Ok(found.permissions().mode() & 0o777)
}

/// Parses the first certificate in `text`, naming `file` in any error.
pub(crate) fn first_certificate(
    text: &[u8],
    file: &Path,
) -> Result<CertificateDer<'static>, TlsError> {
    CertificateDer::from_pem_slice(text).map_err(|error| TlsError::BadCertificate {
        file: file.to_owned(),
        reason: error.to_string(),
    })
}

/// Encodes a DER certificate as PEM.
pub(crate) fn certificate_text(der: &[u8]) -> String {
    encode_config(
        &Pem::new("CERTIFICATE", der),
        EncodeConfig::new().set_line_ending(LineEnding::LF),
    )
}
