//! Verifies the two kinds of leaf that Go accepts and webpki does not. openssl creates both when it
//! has no extensions file: X.509 version 1 (`openssl x509 -req`) and `CA:TRUE` (`openssl req
//! -x509`).
//!
//! No chain is built here: the leaf must be in the bundle, or be signed directly by a CA in the
//! bundle. Ordinary leaves that are in the bundle are verified here too, because webpki would
//! search for their issuer. Called by `chain`; see docs/internals/decisions/0010.

use std::time::Duration;

use rustls::{
    CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, RootCertStore, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::{
    asn1_rs::{Any, Tag},
    prelude::{ASN1Time, FromDer, X509Certificate, X509Version},
};

use crate::{certificate::Certificate, check::Usage, provider, settings::Suites, verify::other};

/// An unverified leaf that this module handles instead of webpki.
pub(crate) struct Leaf<'a> {
    der: &'a CertificateDer<'a>,
    parsed: X509Certificate<'a>,
}

/// A certificate's validity period.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Validity {
    not_before: UnixTime,
    pub(crate) not_after: UnixTime,
}

/// A chain that Go might accept but this module does not support.
#[derive(Debug, thiserror::Error)]
#[error(
    "a certificate of version 1 or with CA:TRUE must be in the trusted CA file, or be signed \
     directly by a CA in that file that has no name constraints"
)]
struct UnsupportedChain;

#[derive(Debug, thiserror::Error)]
#[error("the signature algorithm is not supported, or does not match the key")]
struct UnsupportedAlgorithm;

impl<'a> Leaf<'a> {
    /// Parses an X.509 v1 or `CA:TRUE` leaf. Returns `None` if it has a role, so that
    /// agents never accept such a leaf.
    pub(crate) fn parse(der: &'a CertificateDer<'a>) -> Option<Self> {
        let parsed = version_1(der).or_else(|| version_3(der).filter(|one| one.is_ca()))?;
        Certificate::parse(der).ok()?.role().is_none().then_some(Self { der, parsed })
    }

    /// A leaf of the kind that webpki accepts.
    pub(crate) fn ordinary(der: &'a CertificateDer<'a>) -> Option<Self> {
        version_3(der).filter(|one| !one.is_ca()).map(|parsed| Self { der, parsed })
    }

    /// Checks validity period and extended key usage.
    pub(crate) fn verify_itself(&self, usage: Usage, now: UnixTime) -> Result<(), Error> {
        Validity::of(&self.parsed).verify(now)?;
        Ok(self.verify_usage(usage)?)
    }

    /// Checks that one of `anchors` signed the leaf. `intermediates` only affect which error is
    /// returned.
    pub(crate) fn verify_issuer(
        &self,
        intermediates: &[CertificateDer<'_>],
        anchors: &RootCertStore,
    ) -> Result<(), Error> {
        let (issuer, _) = sequence(self.parsed.issuer().as_raw())?;
        let mut error = match intermediates {
            [] => CertificateError::UnknownIssuer.into(),
            _ => other(UnsupportedChain),
        };
        // During a rotation, several CAs may have the same name.
        for anchor in anchors.roots.iter().filter(|anchor| *anchor.subject == *issuer) {
            match self.verify_signed_by(anchor) {
                Ok(()) => return Ok(()),
                Err(reason) => error = reason,
            }
        }
        Err(error)
    }

    fn verify_usage(&self, usage: Usage) -> Result<(), CertificateError> {
        let listed = self.parsed.extended_key_usage().or(Err(CertificateError::BadEncoding))?;
        let permitted = listed.is_none_or(|listed| match usage {
            Usage::Server => listed.value.server_auth,
            Usage::Client => listed.value.client_auth,
            Usage::Both => listed.value.server_auth && listed.value.client_auth,
        });
        if permitted { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
    }

    fn verify_signed_by(&self, anchor: &TrustAnchor<'_>) -> Result<(), Error> {
        if anchor.name_constraints.is_some() {
            return Err(other(UnsupportedChain));
        }
        // A certificate is a sequence of the signed part, the algorithm and the signature.
        let (fields, _) = sequence(self.der)?;
        let (_, rest) = sequence(fields)?;
        let (id, signature) = sequence(rest)?;
        let all = provider::provider(&Suites::default()).signature_verification_algorithms.all;
        let named = all.iter().copied().filter(|one| *one.signature_alg_id() == *id);
        let signed = self.parsed.tbs_certificate.as_ref();
        verify_signature(named, &anchor.subject_public_key_info, signed, bit_string(signature)?)
    }
}

impl Validity {
    pub(crate) fn of(certificate: &X509Certificate<'_>) -> Self {
        let unix = |time: ASN1Time| {
            let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
            UnixTime::since_unix_epoch(Duration::from_secs(seconds))
        };
        let validity = certificate.validity();
        Self { not_before: unix(validity.not_before), not_after: unix(validity.not_after) }
    }

    pub(crate) fn verify(self, time: UnixTime) -> Result<(), CertificateError> {
        let Self { not_before, not_after } = self;
        if time < not_before {
            return Err(CertificateError::NotValidYetContext { time, not_before });
        }
        if time > not_after {
            return Err(CertificateError::ExpiredContext { time, not_after });
        }
        Ok(())
    }
}

/// Parses a well-formed X.509 v1 certificate. It has no extensions, so no host names and no role.
pub(crate) fn version_1(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, parsed) = X509Certificate::from_der(der).ok()?;
    let well_formed = rest.is_empty()
        && parsed.extensions().is_empty()
        && parsed.signature_algorithm == parsed.tbs_certificate.signature;
    (parsed.version() == X509Version::V1 && well_formed).then_some(parsed)
}

/// Parses a certificate of version 3. webpki's parser refuses bad encodings and unknown critical extensions.
fn version_3<'a>(der: &'a CertificateDer<'a>) -> Option<X509Certificate<'a>> {
    ParsedCertificate::try_from(der).ok()?;
    X509Certificate::from_der(der).ok().map(|(_, parsed)| parsed)
}

/// Verifies a TLS 1.2 handshake signature as rustls does, but also accepts X.509 v1 certificates.
pub(crate) fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(parsed) = version_1(certificate) else {
        return crypto::verify_tls12_signature(message, certificate, signature, algorithms);
    };
    let tls13_only =
        [SignatureScheme::ML_DSA_44, SignatureScheme::ML_DSA_65, SignatureScheme::ML_DSA_87];
    let mut offered = algorithms.mapping.iter().filter(|(scheme, _)| !tls13_only.contains(scheme));
    let (_, named) = offered
        .find(|(scheme, _)| *scheme == signature.scheme)
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    let (key, _) = sequence(parsed.public_key().raw)?;
    verify_signature(named.iter().copied(), key, message, signature.signature())?;
    Ok(HandshakeSignatureValid::assertion())
}

/// Verifies a TLS 1.3 handshake signature as rustls does, but also accepts X.509 v1 certificates.
pub(crate) fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(parsed) = version_1(certificate) else {
        return crypto::verify_tls13_signature(message, certificate, signature, algorithms);
    };
    let key = parsed.public_key().raw.into();
    crypto::verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
}

/// Verifies with the algorithm that fits `key`, the contents of a `SubjectPublicKeyInfo`.
fn verify_signature(
    mut algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> Result<(), Error> {
    let (id, key) = sequence(key)?;
    let algorithm = algorithms.find(|one| *one.public_key_alg_id() == *id);
    let algorithm = algorithm.ok_or_else(|| other(UnsupportedAlgorithm))?;
    let verified = algorithm.verify_signature(bit_string(key)?, message, signature);
    verified.map_err(|_invalid| CertificateError::BadSignature.into())
}

/// The contents of the leading DER sequence, and what follows it.
fn sequence(der: &[u8]) -> Result<(&[u8], &[u8]), CertificateError> {
    match Any::from_der(der) {
        Ok((rest, value)) if value.tag() == Tag::Sequence => Ok((value.data, rest)),
        _ => Err(CertificateError::BadEncoding),
    }
}

/// The contents of a DER bit string of whole bytes that nothing follows.
fn bit_string(der: &[u8]) -> Result<&[u8], CertificateError> {
    match Any::from_der(der).map(|(rest, value)| (value.tag(), value.data, rest)) {
        Ok((Tag::BitString, [0, bytes @ ..], [])) => Ok(bytes),
        _ => Err(CertificateError::BadEncoding),
    }
}
