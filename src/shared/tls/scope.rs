//! Limits the roles and IP addresses that a host's issuer can sign for. Its X.509 name constraints
//! cover only DNS names. See docs/internals/decisions/0032.

use std::time::UNIX_EPOCH;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::{
    certificate::Certificate,
    role::{HOST_URN, ROLE_URN, Role},
};

/// An issuer signed a role or an address that is not its host's.
#[derive(Debug, thiserror::Error)]
#[error("the issuer of {host} may sign only for that host and its agent, but it signed {claim}")]
pub(crate) struct OutOfScope {
    host: String,
    claim: String,
}

/// A leaf whose claims are unknown.
const UNPARSED: &str = "a certificate that cannot be parsed";

/// Checks the leaf against every presented issuer. A chain cannot omit its issuer, because only the
/// root CA is trusted.
pub(crate) fn check(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Result<(), OutOfScope> {
    for issuer in issuers(intermediates) {
        let host = issuer.issuer_for().unwrap_or_default().to_owned();
        let Ok(leaf) = Certificate::parse(leaf) else {
            return Err(OutOfScope { host, claim: UNPARSED.to_owned() });
        };
        let permitted = [format!("{ROLE_URN}{}", Role::Agent), format!("{HOST_URN}{host}")];
        let role = leaf.uris.into_iter().find(|claim| !permitted.contains(claim));
        let address = leaf.ips.iter().find(|ip| !issuer.ips.contains(ip));
        if let Some(claim) = role.or_else(|| address.map(ToString::to_string)) {
            return Err(OutOfScope { host, claim });
        }
    }
    Ok(())
}

/// The time at which to verify an open connection again. A connection outlives a leaf from a host's
/// issuer, which expires routinely; revoking the issuer closes it.
pub(crate) fn time_for_open(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> UnixTime {
    let now = UnixTime::now();
    let renewed = issuers(intermediates).first().and_then(|_| Certificate::parse(leaf).ok());
    let expiry = renewed.and_then(|leaf| leaf.not_after.duration_since(UNIX_EPOCH).ok());
    expiry.map_or(now, |expiry| now.min(UnixTime::since_unix_epoch(expiry)))
}

fn issuers(intermediates: &[CertificateDer<'_>]) -> Vec<Certificate> {
    let parsed = intermediates.iter().filter_map(|der| Certificate::parse(der).ok());
    parsed.filter(|one| one.issuer_for().is_some()).collect()
}
