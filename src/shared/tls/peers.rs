//! Checks that a peer connects from a host in its certificate, like etcd's `checkCertSAN`. The
//! source address must be one of the certificate's IP addresses, or match one of its DNS names by
//! forward or reverse lookup.

use std::net::IpAddr;

use tokio::task::JoinSet;

use crate::{certificate::Certificate, resolver};

/// The source address matches none of the certificate's names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WrongHost {
    #[error("tls: certificate is valid for {valid}, not {from}")]
    Address { valid: String, from: IpAddr },
    #[error("tls: {from} does not match any of DNSNames {names:?}")]
    Names { from: String, names: Vec<String> },
}

/// Checks `from` against the certificate's names. A certificate without names passes.
pub(crate) async fn check(certificate: &Certificate, from: IpAddr) -> Result<(), WrongHost> {
    let from = from.to_canonical();
    if certificate.ips.iter().any(|ip| ip.to_canonical() == from) || !certificate.names_a_host() {
        return Ok(());
    }
    if certificate.dns.is_empty() {
        let valid: Vec<String> = certificate.ips.iter().map(ToString::to_string).collect();
        return Err(WrongHost::Address { valid: valid.join(", "), from });
    }
    if belongs(from, &certificate.dns).await {
        return Ok(());
    }
    Err(WrongHost::Names { from: from.to_string(), names: certificate.dns.clone() })
}

/// Runs all lookups at once, because each may be slow.
async fn belongs(from: IpAddr, names: &[String]) -> bool {
    let (mut lookups, all) = (JoinSet::new(), names.to_vec());
    lookups
        .spawn(async move { resolver::name_of(from).await.is_ok_and(|found| fits(&found, &all)) });
    lookups.extend(names.iter().filter(|name| !name.starts_with("*.")).cloned().map(
        |name| async move {
            let found = resolver::addresses_of(&name).await.unwrap_or_default();
            found.iter().any(|address| address.to_canonical() == from)
        },
    ));
    while let Some(is_match) = lookups.join_next().await {
        if is_match.unwrap_or(false) {
            return true;
        }
    }
    false
}

/// Whether the result of a reverse lookup matches one of `names`, which may be wildcards.
fn fits(found: &str, names: &[String]) -> bool {
    let found = found.trim_end_matches('.');
    names.iter().any(|name| match name.strip_prefix('*') {
        Some(suffix) if suffix.starts_with('.') => found.ends_with(suffix),
        _ => found == name,
    })
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn certificate(dns: &[&str], ips: &[&str]) -> Certificate {
        Certificate {
            issuer_key: None,
            own_key: None,
            issuer: String::new(),
            subject: String::new(),
            common_name: String::new(),
            dns: dns.iter().map(|name| (*name).to_owned()).collect(),
            ips: ips.iter().map(|ip| ip.parse().unwrap()).collect(),
            uris: Vec::new(),
            serial: vec![1],
            not_before: UNIX_EPOCH,
            not_after: UNIX_EPOCH,
            is_authority: false,
            constrains_addresses: false,
            has_reader_usage: false,
        }
    }

    #[tokio::test]
    async fn a_certificate_must_match_the_source_address() {
        let from: IpAddr = "127.0.0.1".parse().unwrap();
        for (dns, ips, good) in [
            (&[][..], &[][..], true),
            (&[], &["127.0.0.1"], true),
            (&[], &["10.0.0.1", "127.0.0.1"], true),
            (&[], &["10.0.0.1"], false),
            (&["localhost"], &["10.0.0.1"], true),
            (&["localhost"], &[], true),
            (&["no-such-host.invalid"], &[], false),
            (&["*.invalid"], &[], false),
        ] {
            let checked = check(&certificate(dns, ips), from).await;
            assert_eq!(checked.is_ok(), good, "{dns:?} {ips:?}: {checked:?}");
        }
        let mapped: IpAddr = "::ffff:127.0.0.1".parse().unwrap();
        assert!(check(&certificate(&[], &["127.0.0.1"]), mapped).await.is_ok());
    }

    #[test]
    fn wildcards_match_reverse_lookups() {
        let names = ["*.a.example".to_owned(), "b.example".to_owned()];
        assert!(fits("n1.a.example.", &names) && fits("b.example", &names));
        assert!(!fits("a.example", &names) && !fits("c.b.example", &names));
    }
}
