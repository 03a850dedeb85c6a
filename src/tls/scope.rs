//! Limits the roles that a host's issuer can grant. X.509 name constraints cover host names and
//! addresses, but not the URNs that hold roles. See docs/decisions/0032.

use std::time::UNIX_EPOCH;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::{
    certificate::Certificate,
    role::{HOST_URN, ROLE_URN, Role},
};

/// An issuer signed a role that it may not grant.
#[derive(Debug, thiserror::Error)]
#[error("the issuer of {host} may sign only that host's agent role, but it signed {claim}")]
pub(crate) struct OutOfScope {
    host: String,
    claim: String,
}

/// Checks the leaf against every presented issuer. A chain cannot omit its issuer, because only the
/// root CA is trusted.
pub(crate) fn check(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Result<(), OutOfScope> {
    for host in issuer_hosts(intermediates) {
        let permitted = [format!("{ROLE_URN}{}", Role::Agent), format!("{HOST_URN}{host}")];
        // A leaf that cannot be parsed has no role.
        let claims = Certificate::parse(leaf).map(|leaf| leaf.uris).unwrap_or_default();
        if let Some(claim) = claims.into_iter().find(|claim| !permitted.contains(claim)) {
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
    let renewed = issuer_hosts(intermediates).first().and_then(|_| Certificate::parse(leaf).ok());
    let expiry = renewed.and_then(|leaf| leaf.not_after.duration_since(UNIX_EPOCH).ok());
    expiry.map_or(now, |expiry| now.min(UnixTime::since_unix_epoch(expiry)))
}

fn issuer_hosts(intermediates: &[CertificateDer<'_>]) -> Vec<String> {
    let parsed = intermediates.iter().filter_map(|der| Certificate::parse(der).ok());
    parsed.filter_map(|one| one.issuer_for().map(str::to_owned)).collect()
}
