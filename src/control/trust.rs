//! The hosts' issuers and the revoked serial numbers. Every agent derives its revocation list from
//! this record, so a host that was down learns of a revocation with the rest of the log. See
//! docs/internals/decisions/0032.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The entry version that introduced [`TrustEntry`].
pub(crate) const TRUST_VERSION: u32 = 13;

/// A change to the [`TrustRecord`]. Serial numbers are hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum TrustEntry {
    /// An agent announces its host's issuer. This revokes the host's earlier issuer from the same
    /// CA. One from an earlier CA stays valid until the rotation drops that CA.
    Issuer {
        host: String,
        /// The subject of the CA that signed the issuer.
        authority: String,
        serial: String,
    },
    /// Revokes all issuers of a host that has left the cluster.
    HostRemoved { host: String },
    /// Revokes a certificate at an operator's request.
    Revoked { serial: String },
}

impl TrustEntry {
    /// The kind, description and outcome of the entry's event.
    pub(crate) fn event(&self) -> (&'static str, String, &'static str) {
        let what = match self {
            Self::Issuer { host, serial, .. } => format!("{host} uses the issuer {serial}"),
            Self::HostRemoved { host } => format!("revoked the certificates of {host}"),
            Self::Revoked { serial } => format!("revoked the certificate {serial}"),
        };
        ("agent", what, "done")
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustRecord {
    /// The serial numbers of each host's issuers, by the subject of their CA.
    pub issuers: BTreeMap<String, BTreeMap<String, String>>,
    pub revoked: BTreeSet<String>,
}

impl TrustRecord {
    /// Whether this is one of the host's current issuers.
    #[must_use]
    pub fn has_issuer(&self, host: &str, serial: &str) -> bool {
        self.issuers.get(host).is_some_and(|all| all.values().any(|known| known == serial))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.issuers.is_empty() && self.revoked.is_empty()
    }

    pub(crate) fn apply(&mut self, entry: &TrustEntry) {
        match entry {
            // A revoked issuer must not displace its successor.
            TrustEntry::Issuer { serial, .. } if self.revoked.contains(serial) => {}
            TrustEntry::Issuer { host, authority, serial } => {
                let own = self.issuers.entry(host.clone()).or_default();
                let before = own.insert(authority.clone(), serial.clone());
                self.revoked.extend(before.filter(|before| before != serial));
            }
            TrustEntry::HostRemoved { host } => {
                self.revoked.extend(self.issuers.remove(host).unwrap_or_default().into_values());
            }
            TrustEntry::Revoked { serial } => {
                self.revoked.insert(serial.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_or_removed_issuer_stays_revoked() {
        let mut record = TrustRecord::default();
        let issuer = |host: &str, authority: &str, serial: &str| TrustEntry::Issuer {
            host: host.to_owned(),
            authority: authority.to_owned(),
            serial: serial.to_owned(),
        };
        for (entry, revoked) in [
            (issuer("h1", "old", "01"), ""),
            (issuer("h1", "old", "01"), ""),
            (issuer("h2", "old", "02"), ""),
            (issuer("h1", "old", "03"), "01"),
            (issuer("h1", "old", "01"), "01"),
            (issuer("h1", "new", "04"), "01"),
            (TrustEntry::HostRemoved { host: "h1".to_owned() }, "01 03 04"),
            (issuer("h1", "new", "05"), "01 03 04"),
        ] {
            record.apply(&entry);
            assert_eq!(Vec::from_iter(record.revoked.clone()).join(" "), revoked, "{entry:?}");
        }
        assert!(record.has_issuer("h1", "05") && record.has_issuer("h2", "02"));
    }
}
