//! The hosts' issuers, the certificates of users and applications, and the revoked serial numbers.
//! Every agent derives its revocation list from this record, so a host that was down learns of a
//! revocation with the rest of the log. See docs/internals/decisions/0032.

use std::collections::{BTreeMap, BTreeSet};

use base::certificates::{EncryptedCa, IssuedCertificate};
use serde::{Deserialize, Serialize};

use crate::event_terms::{EventKind, EventOutcome};

/// The most certificates that agents register, because every snapshot includes them.
pub const ISSUED_MAX: usize = 10_000;
/// The most names or serial numbers that one event lists.
const LISTED_MAX: usize = 5;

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
    /// Revokes the certificates of a user or application.
    HolderRevoked { holder: String, serials: Vec<String> },
    /// Copies revocations that the log lacks from a host's list.
    RevocationsImported { host: String, serials: Vec<String> },
    /// Records certificates, and forgets those that expired long before `now_ms`.
    Registered { certificates: Vec<IssuedCertificate>, now_ms: u64 },
    /// Replaces the encrypted CA that is stored with the backups.
    CaStored { ca: EncryptedCa },
    /// Records the start of an `offboard`, or with `None` its end.
    Offboarding { run: Option<Offboarding> },
}

/// An unfinished `offboard`. Its progress is recorded only on the workstation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offboarding {
    /// The person who leaves. `None` if only the secrets are replaced.
    pub name: Option<String>,
    /// The requester who started it.
    pub by: String,
}

impl TrustEntry {
    /// The kind, description and outcome of the entry's event.
    pub(crate) fn event(&self) -> (EventKind, String, EventOutcome) {
        let what = match self {
            Self::Issuer { host, serial, .. } => format!("{host} uses the issuer {serial}"),
            Self::HostRemoved { host } => format!("revoked the certificates of {host}"),
            Self::Revoked { serial } => format!("revoked the certificate {serial}"),
            Self::HolderRevoked { holder, serials } => {
                format!("revoked the certificates of {holder}: {}", listed(serials.iter()))
            }
            Self::RevocationsImported { host, serials } => {
                format!("imported revocations from {host}: {}", listed(serials.iter()))
            }
            Self::CaStored { ca } => format!("stored the encrypted CA {}", ca.fingerprint),
            Self::Offboarding { run: Some(_) } => "started to replace every secret".to_owned(),
            Self::Offboarding { run: None } => "finished replacing every secret".to_owned(),
            Self::Registered { certificates, .. } => {
                let holders = certificates.iter().map(|it| &it.holder);
                format!("registered certificates of {}", listed(holders))
            }
        };
        (EventKind::Agent, what, EventOutcome::Done)
    }
}

fn listed<'a>(items: impl Iterator<Item = &'a String>) -> String {
    let all: BTreeSet<&str> = items.map(String::as_str).collect();
    let first = all.iter().copied().take(LISTED_MAX).collect::<Vec<_>>().join(", ");
    match all.len().saturating_sub(LISTED_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustRecord {
    /// The serial numbers of each host's issuers, by the subject of their CA.
    pub issuers: BTreeMap<String, BTreeMap<String, String>>,
    pub revoked: BTreeSet<String>,
    /// The certificates of users and applications, by serial number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub issued: BTreeMap<String, IssuedCertificate>,
    /// The CA for the rebuild kit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<EncryptedCa>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offboarding: Option<Offboarding>,
}

impl TrustRecord {
    /// Whether this is one of the host's current issuers.
    #[must_use]
    pub fn has_issuer(&self, host: &str, serial: &str) -> bool {
        self.issuers.get(host).is_some_and(|all| all.values().any(|known| known == serial))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.issuers.is_empty()
            && self.revoked.is_empty()
            && self.issued.is_empty()
            && self.ca.is_none()
            && self.offboarding.is_none()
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
            TrustEntry::HolderRevoked { serials, .. }
            | TrustEntry::RevocationsImported { serials, .. } => {
                self.revoked.extend(serials.iter().cloned());
            }
            TrustEntry::Registered { certificates, now_ms } => {
                self.issued.retain(|_, it| it.is_tracked(*now_ms));
                self.issued.extend(certificates.iter().map(|it| (it.serial.clone(), it.clone())));
            }
            TrustEntry::CaStored { ca } => self.ca = Some(ca.clone()),
            TrustEntry::Offboarding { run } => self.offboarding.clone_from(run),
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
