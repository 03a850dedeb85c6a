//! A certificate with its key, loaded and checked.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rustls::{
    crypto::CryptoProvider,
    pki_types::{CertificateDer, UnixTime},
    server::ParsedCertificate,
    sign::CertifiedKey,
};

use crate::{
    certificate::{Certificate, shown},
    error::TlsError,
    fallback,
    file_cache::FileCache,
    pem,
    settings::{CertificateFiles, ExpectedIdentity},
};

/// A certificate chain and its private key, to present in handshakes.
#[derive(Debug, Clone)]
pub struct Identity {
    pub(crate) key: Arc<CertifiedKey>,
    files: CertificateFiles,
    certificate: Certificate,
}

impl Identity {
    /// Loads a certificate and its key. [`Identity::faults`] reports problems that do not prevent
    /// their use.
    ///
    /// # Errors
    /// Fails if a file cannot be read or the key does not match the certificate.
    pub fn load(files: &CertificateFiles, provider: &CryptoProvider) -> Result<Self, TlsError> {
        // Our providers differ only in their suites, which a key does not depend on.
        static PARSED: FileCache<Identity> = FileCache::new();
        PARSED.get(&[&files.certificate, &files.key], || Self::read(files, provider))
    }

    fn read(files: &CertificateFiles, provider: &CryptoProvider) -> Result<Self, TlsError> {
        let chain = pem::certificates(&files.certificate)?;
        let certificate = parse(&files.certificate, &chain[0])?;
        let key = pem::key(&files.key)?;
        let signer = provider.key_provider.load_private_key(key).map_err(|error| {
            TlsError::BadKey { file: files.key.clone(), reason: error.to_string() }
        })?;
        let certified = public_key(&files.certificate, &chain[0])?;
        if signer.public_key().is_some_and(|own| *own != *certified) {
            return Err(TlsError::KeyMismatch {
                certificate: files.certificate.clone(),
                key: files.key.clone(),
            });
        }
        let key = CertifiedKey::new(chain, signer);
        Ok(Self { key: Arc::new(key), files: files.clone(), certificate })
    }

    /// Like [`Identity::load`], but also requires the role and host in `own`.
    ///
    /// # Errors
    /// As [`Identity::load`], and [`TlsError::NotOwn`].
    pub(crate) fn load_own(
        files: &CertificateFiles,
        own: Option<&ExpectedIdentity>,
        provider: &CryptoProvider,
    ) -> Result<Self, TlsError> {
        let identity = Self::load(files, provider)?;
        let found = identity.certificate();
        match own {
            Some(own)
                if found.role() != Some(own.role) || found.host() != Some(own.host.as_str()) =>
            {
                Err(TlsError::NotOwn {
                    file: files.certificate.clone(),
                    role: own.role,
                    host: own.host.clone(),
                    found: found.subject.clone(),
                })
            }
            _ => Ok(identity),
        }
    }

    #[must_use]
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Checks that this certificate may replace `other`. An expired certificate never replaces one
    /// that expires later.
    ///
    /// # Errors
    /// [`TlsError::Expired`]
    pub(crate) fn may_follow(&self, other: &Self) -> Result<(), TlsError> {
        let (old, new) = (other.certificate.not_after, &self.certificate);
        let now = UNIX_EPOCH + Duration::from_secs(UnixTime::now().as_secs());
        if new.not_after >= now || new.not_after >= old {
            return Ok(());
        }
        let (file, subject) = (self.files.certificate.clone(), new.subject.clone());
        Err(TlsError::Expired { file, subject, at: shown(new.not_after) })
    }

    /// Lists problems that do not prevent loading: the validity period, missing names and the key
    /// file's permissions.
    #[must_use]
    pub fn faults(&self, now: SystemTime) -> Vec<TlsError> {
        let (file, certificate) = (self.files.certificate.clone(), &self.certificate);
        let subject = certificate.subject.clone();
        let mut faults = Vec::new();
        if now > certificate.not_after {
            let at = shown(certificate.not_after);
            faults.push(TlsError::Expired { file: file.clone(), subject: subject.clone(), at });
        }
        if now < certificate.not_before {
            let from = shown(certificate.not_before);
            let (file, subject) = (file.clone(), subject.clone());
            faults.push(TlsError::NotYetValid { file, subject, from });
        }
        if !certificate.names_a_host() {
            faults.push(TlsError::NoNames { file, subject });
        }
        match pem::mode(&self.files.key) {
            Ok(mode) if mode & 0o077 != 0 => {
                faults.push(TlsError::OpenKey { file: self.files.key.clone(), mode });
            }
            Ok(_) => {}
            Err(error) => faults.push(error),
        }
        faults
    }
}

/// Extracts the `SubjectPublicKeyInfo` with the parser that the other side of a handshake would
/// use.
fn public_key(file: &Path, der: &CertificateDer<'_>) -> Result<Vec<u8>, TlsError> {
    if let Some(parsed) = fallback::version_1(der) {
        return Ok(parsed.public_key().raw.to_vec());
    }
    let parsed = ParsedCertificate::try_from(der).map_err(|error| TlsError::BadCertificate {
        file: file.to_owned(),
        reason: error.to_string(),
    })?;
    Ok(parsed.subject_public_key_info().to_vec())
}

/// Parses a certificate, naming `file` in any error.
pub(crate) fn parse(file: &Path, der: &[u8]) -> Result<Certificate, TlsError> {
    Certificate::parse(der)
        .map_err(|reason| TlsError::BadCertificate { file: file.to_owned(), reason })
}
