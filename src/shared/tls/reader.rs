//! Keeps readers' certificates away from the nodes.
//!
//! Stock etcd ignores roles, but requires the extended key usage `clientAuth`. A reader's
//! certificate has a private usage instead, which only agents accept. See docs/internals/decisions/0010.

use rustls::{
    CertificateError, Error, RootCertStore,
    pki_types::{CertificateDer, UnixTime},
};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::certificate::X509Certificate;

use crate::{certificate::Certificate, provider, role::Role, settings::Suites, verify::other};

/// The object identifier of the usage. It is a random UUID under the arc that Microsoft reserves
/// for them. Go cannot parse the 128-bit arcs under 2.25.
pub(crate) const USAGE: [u64; 14] =
    [1, 2, 840, 113_556, 1, 8000, 2554, 6901, 8921, 54896, 19964, 38906, 13_931_064, 11_071_419];
/// [`USAGE`] as the contents of a DER value.
const USAGE_DER: &[u8] = &[
    0x2a, 0x86, 0x48, 0x86, 0xf7, 0x14, 0x01, 0xbe, 0x40, 0x93, 0x7a, 0xb5, 0x75, 0xc5, 0x59, 0x83,
    0xac, 0x70, 0x81, 0x9b, 0x7c, 0x82, 0xaf, 0x7a, 0x86, 0xd2, 0xa4, 0x38, 0x85, 0xa3, 0xdf, 0x3b,
];

#[derive(Debug, thiserror::Error)]
#[error("a reader's certificate is valid only for agents; use a client certificate")]
struct NotForNodes;

pub(crate) fn has_usage(certificate: &X509Certificate<'_>) -> bool {
    let usages = certificate.extended_key_usage().ok().flatten();
    usages.is_some_and(|usages| usages.value.other.iter().any(|oid| oid.as_bytes() == USAGE_DER))
}

/// Whether the leaf has both the role and the usage of a reader, and so needs [`verify`].
pub(crate) fn is_restricted(leaf: &CertificateDer<'_>) -> bool {
    Certificate::parse(leaf).is_ok_and(|it| it.has_reader_usage && it.role() == Some(Role::Reader))
}

/// Accepts a reader's certificate that one of `anchors` signed directly.
pub(crate) fn verify(
    leaf: &CertificateDer<'_>,
    anchors: &RootCertStore,
    now: UnixTime,
) -> Result<(), Error> {
    let algorithms = provider::provider(&Suites::default()).signature_verification_algorithms.all;
    let usage = KeyUsage::required(USAGE_DER);
    let leaf = EndEntityCert::try_from(leaf).map_err(translate)?;
    let path = leaf.verify_for_usage(algorithms, &anchors.roots, &[], now, usage, None, None);
    path.map(drop).map_err(translate)
}

/// Fails for every reader, including one whose certificate has `clientAuth`.
pub(crate) fn refuse(leaf: &CertificateDer<'_>) -> Result<(), Error> {
    let is_reader = Certificate::parse(leaf).is_ok_and(|it| it.role() == Some(Role::Reader));
    if is_reader { Err(other(NotForNodes)) } else { Ok(()) }
}

/// Returns the error that rustls reports for other certificates, which selects the TLS alert.
fn translate(error: webpki::Error) -> Error {
    match error {
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer.into(),
        webpki::Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }.into()
        }
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }.into()
        }
        error => other(error),
    }
}
