//! Selects the cryptography provider (aws-lc-rs), cipher suites and protocol versions.

use std::sync::Arc;

use base::cipher_suites::{LEGACY_SUITES, MODERN_SUITES, TLS_13_SUITES};
use rustls::{
    CipherSuite, NamedGroup, SupportedProtocolVersion,
    crypto::{CryptoProvider, aws_lc_rs},
    version::{TLS12, TLS13},
};

use crate::{
    error::TlsError,
    settings::{Suites, Version},
};

impl Suites {
    /// Parses `--cipher-suites`, in order of preference. An empty list enables all suites.
    ///
    /// # Errors
    /// Fails with etcd's message for a name that Go does not know, or if none of the suites is
    /// supported.
    pub fn parse(names: &[String]) -> Result<Self, TlsError> {
        let mut suites = Self::default();
        for name in names {
            if let Some(suite) = modern_suite(name) {
                suites.chosen.push(suite);
            } else if LEGACY_SUITES.contains(&name.as_str()) {
                suites.left_out.push(name.clone());
            } else if !TLS_13_SUITES.contains(&name.as_str()) {
                return Err(TlsError::Settings(format!("unexpected TLS cipher suite {name:?}")));
            }
        }
        if suites.chosen.is_empty() && !suites.left_out.is_empty() {
            return Err(TlsError::Settings(format!(
                "none of the TLS cipher suites {} is supported. List at least one with ECDHE and \
                 GCM or CHACHA20",
                suites.left_out.join(",")
            )));
        }
        Ok(suites)
    }
}

/// Finds a supported TLS 1.2 suite. As in Go, TLS 1.3 suites are not configurable.
fn modern_suite(name: &str) -> Option<CipherSuite> {
    if !MODERN_SUITES.contains(&name) {
        return None;
    }
    // Go also accepts the ChaCha20 suites without the name of their hash.
    let iana = if name.ends_with("_POLY1305") { format!("{name}_SHA256") } else { name.to_owned() };
    let mut all = aws_lc_rs::ALL_CIPHER_SUITES.iter().map(rustls::SupportedCipherSuite::suite);
    all.find(|suite| suite.as_str() == Some(&iana))
}

/// Returns a provider restricted to `suites`, or with all suites if none were chosen.
#[must_use]
pub fn provider(suites: &Suites) -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    if !suites.chosen.is_empty() {
        let all = std::mem::take(&mut provider.cipher_suites);
        let of_13 = all.iter().filter(|suite| suite.tls13().is_some()).copied();
        let chosen = suites
            .chosen
            .iter()
            .filter_map(|name| all.iter().find(|suite| suite.suite() == *name).copied());
        provider.cipher_suites = of_13.chain(chosen).collect();
    }
    // Prefer plain elliptic curves, as Go's servers do. The hybrid group adds a kilobyte to each
    // handshake.
    provider.kx_groups.sort_by_key(|group| group.name() == NamedGroup::X25519MLKEM768);
    Arc::new(provider)
}

/// Returns the protocol versions from `min` to `max`, where `None` means the newest.
///
/// # Errors
/// Fails if `min` is greater than `max`.
pub fn versions(
    min: Version,
    max: Option<Version>,
) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
    match (min, max) {
        (Version::Tls12, None | Some(Version::Tls13)) => Ok(vec![&TLS13, &TLS12]),
        (Version::Tls12, Some(Version::Tls12)) => Ok(vec![&TLS12]),
        (Version::Tls13, None | Some(Version::Tls13)) => Ok(vec![&TLS13]),
        (Version::Tls13, Some(Version::Tls12)) => Err(TlsError::Settings(
            "min version (TLS1.3) is greater than max version (TLS1.2)".to_owned(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_modern_suite_is_offered() {
        for name in MODERN_SUITES {
            assert!(modern_suite(name).is_some(), "{name}");
        }
        assert_eq!(modern_suite(TLS_13_SUITES[0]), None);
    }
}
