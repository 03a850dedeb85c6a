//! Validates certificate files before they are used: key match, validity period, issuer, extended
//! key usage and host names.

use std::{
    io,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use rustls::{
    CertificateError,
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
};

use crate::{
    certificate::{Certificate, shown},
    chain::{Chain, Leaves},
    error::TlsError,
    identity::{self, Identity},
    pem, provider,
    roots::{self, Bundle, IssuerFault},
    settings::{CertificateFiles, Suites},
    verify::{explain, is_valid_for},
};

/// The extended key usage that a certificate must allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// `serverAuth`.
    Server,
    /// `clientAuth`.
    Client,
    Both,
}

/// Validates a certificate and its key, and returns the parsed certificate.
///
/// # Errors
/// Returns the first problem found.
pub fn check(
    files: &CertificateFiles,
    authorities: &Path,
    usage: Usage,
    hosts: &[String],
    now: SystemTime,
) -> Result<Certificate, TlsError> {
    let identity = Identity::load(files, &provider::provider(&Suites::default()))?;
    let chain = &identity.key.cert;
    let certificate = identity.certificate().clone();
    let (file, subject) = (files.certificate.clone(), certificate.subject.clone());
    if now > certificate.not_after {
        return Err(TlsError::Expired { file, subject, at: shown(certificate.not_after) });
    }
    if now < certificate.not_before {
        return Err(TlsError::NotYetValid { file, subject, from: shown(certificate.not_before) });
    }
    let verified = chain_of(chain, usage).verify(&roots::load(authorities)?, unix(now));
    verified.map_err(|error| TlsError::Untrusted {
        file: file.clone(),
        authorities: authorities.to_owned(),
        remedy: remedy(&error, usage),
        reason: explain(io::Error::other(error)).to_string(),
    })?;
    if let Some(host) = hosts.iter().find(|host| !is_valid_for(&chain[0], host)) {
        let (host, names) = (host.clone(), certificate.names().join(", "));
        return Err(TlsError::LacksHost { file, subject, host, names });
    }
    Ok(certificate)
}

/// The next step for a certificate that is within its own validity period, but was rejected.
fn remedy(error: &rustls::Error, usage: Usage) -> &'static str {
    const OTHER_CA: &str = "Reissue it from a CA in that bundle, or install the correct bundle";
    const UNTIMELY_CA: &str = "If this host's clock is right, replace that CA";
    let rustls::Error::InvalidCertificate(fault) = error else { return OTHER_CA };
    match fault {
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            match usage {
                Usage::Server => "Reissue it with the extended key usage serverAuth",
                Usage::Client => "Reissue it with the extended key usage clientAuth",
                Usage::Both => "Reissue it with the extended key usages serverAuth and clientAuth",
            }
        }
        CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. } => {
            "If this host's clock is right, replace its intermediate CA"
        }
        CertificateError::Other(cause) => match cause.0.downcast_ref::<IssuerFault>() {
            Some(IssuerFault::Untimely { .. }) => UNTIMELY_CA,
            _ => OTHER_CA,
        },
        _ => OTHER_CA,
    }
}

/// Whether the first certificate in `file` was signed by the PEM certificate `authority`, even if
/// either has expired.
///
/// # Errors
/// Fails if the file cannot be read or parsed.
pub fn is_signed_by(file: &Path, authority: &str, now: SystemTime) -> Result<bool, TlsError> {
    let chain = pem::certificates(file)?;
    let der = pem::first_certificate(authority.as_bytes(), file)?;
    let certificate = identity::parse(file, &chain[0])?;
    // Only the signer matters, so verify at a time when the certificate is valid.
    let then = now.clamp(certificate.not_before, certificate.not_after.max(certificate.not_before));
    let chain = chain_of(&chain, Usage::Client);
    Ok(Bundle::new(vec![der]).and_then(|one| chain.verify_path(one.anchors(), unix(then))).is_ok())
}

/// Verifies a chain against a PEM bundle that is not stored yet.
pub(crate) fn against_text(
    chain: &[CertificateDer<'_>],
    bundle: &str,
    usage: Usage,
    now: SystemTime,
) -> Result<(), String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bundle.as_bytes()).collect();
    let verified = Bundle::new(all.map_err(|error| error.to_string())?)
        .and_then(|bundle| chain_of(chain, usage).verify(&bundle, unix(now)));
    verified.map_err(|error| explain(io::Error::other(error)).to_string())
}

/// `certificates` must not be empty, which `pem::certificates` guarantees.
fn chain_of<'a>(certificates: &'a [CertificateDer<'a>], usage: Usage) -> Chain<'a> {
    Chain { leaf: &certificates[0], intermediates: &certificates[1..], usage, leaves: Leaves::AsGo }
}

fn unix(time: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Whether both files are readable and the key matches the certificate.
#[must_use]
pub fn is_pair(files: &CertificateFiles) -> bool {
    Identity::load(files, &provider::provider(&Suites::default())).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_usage_is_not_blamed_on_the_bundle() {
        let advice = |fault: CertificateError| remedy(&fault.into(), Usage::Both);
        assert!(advice(CertificateError::InvalidPurpose).contains("clientAuth"));
        assert!(advice(CertificateError::UnknownIssuer).contains("bundle"));
    }
}
