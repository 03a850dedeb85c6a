//! The record of an issued certificate, which both the CA directory and the control state keep.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Warnings start this long before a certificate expires, and end this long afterwards.
const WARNING_MS: u64 = 30 * DAY_MS;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HolderRole {
    /// A host's issuer or one of its certificates. Only the CA directory records these.
    Host,
    Operator,
    Reader,
    Client,
}

impl fmt::Display for HolderRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Host => "host",
            Self::Operator => "operator",
            Self::Reader => "reader",
            Self::Client => "client",
        })
    }
}

/// Times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// Lower-case hexadecimal.
    pub serial: String,
    /// The name that was given to `pki issue`. The certificate itself may not contain it.
    pub holder: String,
    pub role: HolderRole,
    pub has_common_name: bool,
    /// The subject of the CA.
    pub authority: String,
    pub issued_ms: u64,
    pub expires_ms: u64,
}

impl IssuedCertificate {
    /// Whether the cluster keeps this record: it is a user's or an application's, and has not
    /// expired long ago.
    #[must_use]
    pub fn is_tracked(&self, now_ms: u64) -> bool {
        self.role != HolderRole::Host && now_ms < self.expires_ms.saturating_add(WARNING_MS)
    }

    /// Whether the last 30 days have begun. A person's certificate must also be in its last third.
    #[must_use]
    pub fn is_due(&self, now_ms: u64) -> bool {
        let lifetime = self.expires_ms.saturating_sub(self.issued_ms);
        let limit = if self.role == HolderRole::Client { lifetime } else { lifetime / 3 };
        now_ms >= self.expires_ms - WARNING_MS.min(limit)
    }

    /// Whole days until expiry; negative afterwards.
    #[must_use]
    pub fn days_left(&self, now_ms: u64) -> i64 {
        let days = i64::try_from(self.expires_ms.abs_diff(now_ms) / DAY_MS).unwrap_or(i64::MAX);
        if now_ms > self.expires_ms { -1 - days } else { days }
    }

    /// The command that gives the holder a new certificate of the same kind.
    #[must_use]
    pub fn renewal_command(&self) -> String {
        let option = if self.has_common_name { "" } else { " --no-common-name" };
        format!("etcd-manager pki issue {} --for {}{option} --renew", self.holder, self.role)
    }
}

/// The CA and the other secrets of a workstation, encrypted there to offline keys. Hosts store it
/// with the backups, and cannot read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedCa {
    /// The signing CA's certificate, as `tls::authority::fingerprints` identifies it.
    pub fingerprint: String,
    /// The age public keys that `data` is encrypted to.
    pub recipients: Vec<String>,
    /// Identifies the plain content, so that an unchanged archive is not stored again.
    pub digest: String,
    /// An age file.
    #[serde(with = "hex")]
    pub data: Vec<u8>,
}

impl EncryptedCa {
    /// The limit on `data`, because every snapshot of the control state includes it.
    pub const BYTES_MAX: usize = 3 << 20;

    /// Whether it is encrypted to exactly these keys.
    #[must_use]
    pub fn is_encrypted_to(&self, recipients: &[String]) -> bool {
        self.recipients.iter().all(|key| recipients.contains(key))
            && recipients.iter().all(|key| self.recipients.contains(key))
    }
}

/// The newest tracked certificate of each holder, sorted by holder.
pub fn newest<'a>(
    all: impl Iterator<Item = &'a IssuedCertificate>,
    now_ms: u64,
) -> Vec<&'a IssuedCertificate> {
    let mut newest = BTreeMap::new();
    for certificate in all.filter(|it| it.is_tracked(now_ms)) {
        let known = newest.entry(&certificate.holder).or_insert(certificate);
        if known.issued_ms < certificate.issued_ms {
            *known = certificate;
        }
    }
    newest.into_values().collect()
}

/// Whether a holder's name is safe in a path, a certificate and a command line.
#[must_use]
pub fn is_holder_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == ':')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || ['.', '_', '-', ':'].contains(&c))
        && name.len() <= 253
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid(from_day: u64, until_day: u64) -> IssuedCertificate {
        IssuedCertificate {
            serial: format!("{from_day:02x}"),
            holder: "app".to_owned(),
            role: HolderRole::Client,
            has_common_name: true,
            authority: "CN=ca".to_owned(),
            issued_ms: from_day * DAY_MS,
            expires_ms: until_day * DAY_MS,
        }
    }

    #[test]
    fn renewal_is_due_in_the_last_thirty_days_or_the_last_third() {
        assert!(valid(0, 9).is_due(0) && !valid(0, 31).is_due(0));
        for (lifetime, first) in [(365, 335), (9, 6)] {
            let certificate =
                IssuedCertificate { role: HolderRole::Operator, ..valid(0, lifetime) };
            assert!(!certificate.is_due(first * DAY_MS - 1) && certificate.is_due(first * DAY_MS));
        }
    }

    #[test]
    fn the_last_certificate_issued_counts_until_a_month_after_its_expiry() {
        let all = [valid(5, 10), valid(0, 20)];
        assert_eq!(newest(all.iter(), 39 * DAY_MS), [&all[0]]);
        assert_eq!(newest(all.iter().rev(), 6 * DAY_MS), [&all[0]]);
        assert!(newest(all.iter(), 50 * DAY_MS).is_empty());
    }
}
