//! The list of the certificates that the CA has signed. It is stored with the CA's key, so that a
//! copy of `ca/` includes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use base::certificates::{HolderRole, IssuedCertificate, newest};
use disk::Disk;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use spec::{accounts::is_holder_name, tls::BUNDLE_FILE};
use tls::{Certificate, Role, authority};

use crate::store::{AUTHORITY, PEOPLE, PkiError, Store, is_keyless, leaf};

const LEDGER_FILE: &str = "issued.json";
/// Lists the CAs that have signed only in this PKI directory, as far as is known. It is outside
/// `ca/`, because a copy of that directory misses the certificates that were issued later.
const ORIGIN_FILE: &str = "origin.json";

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// By serial number.
    certificates: BTreeMap<String, IssuedCertificate>,
    /// The serial numbers that the cluster has reported as revoked.
    revoked: BTreeSet<String>,
    /// The subjects of the trusted CAs, starting with the one that signs.
    #[serde(skip)]
    authorities: Vec<String>,
    /// The content of [`ORIGIN_FILE`].
    #[serde(skip)]
    origin: BTreeSet<String>,
}

impl Ledger {
    /// Reads the ledger of a PKI directory, which need not be locked. Adds the certificates in
    /// `people/` that an earlier release issued.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, PkiError> {
        let mut ledger: Self = read_json(disk, &dir.join(AUTHORITY).join(LEDGER_FILE))?;
        ledger.origin = read_json(disk, &dir.join(ORIGIN_FILE))?;
        let bundle = authority::inspect(&dir.join(AUTHORITY).join(BUNDLE_FILE))?;
        ledger.authorities = bundle.into_iter().map(|ca| ca.subject).collect();
        ledger.certificates.retain(|_, it| ledger.authorities.contains(&it.authority));
        for item in disk.list(&dir.join(PEOPLE)).unwrap_or_default() {
            // `pki show` reports an unreadable certificate.
            let found = leaf(&item.path.join("client.pem")).ok();
            ledger.merge(found.map(|it| describe(&it, &item.name)), []);
        }
        Ok(ledger)
    }

    /// Adds records from elsewhere. An unknown certificate proves that the CA has signed without
    /// this ledger.
    pub fn merge(
        &mut self,
        certificates: impl IntoIterator<Item = IssuedCertificate>,
        revoked: impl IntoIterator<Item = String>,
    ) {
        for it in certificates {
            if self.authorities.contains(&it.authority)
                && is_holder_name(&it.holder)
                && !self.certificates.contains_key(&it.serial)
            {
                self.origin.remove(&it.authority);
                self.certificates.insert(it.serial.clone(), it);
            }
        }
        self.revoked.extend(revoked);
    }

    /// Adds the records and revocations of another workstation.
    pub fn absorb(&mut self, other: Self) {
        self.merge(other.certificates.into_values(), other.revoked);
    }

    /// Whether this directory created every trusted CA, and no other copy is known to have signed.
    pub fn is_complete(&self) -> bool {
        self.authorities.iter().all(|subject| self.origin.contains(subject))
    }

    /// False while no host has a certificate, so that no cluster can use this CA.
    pub fn may_have_cluster(&self) -> bool {
        !self.is_complete() || self.certificates.values().any(|it| it.role == HolderRole::Host)
    }

    pub fn is_revoked(&self, certificate: &Certificate) -> bool {
        self.revoked.contains(&base::hex(&certificate.serial))
    }

    pub fn unrevoked(&self) -> impl Iterator<Item = &IssuedCertificate> {
        self.certificates.values().filter(|it| !self.revoked.contains(&it.serial))
    }

    /// The issuers and certificates of hosts that are not revoked.
    pub fn of_hosts(&self) -> impl Iterator<Item = &IssuedCertificate> {
        self.unrevoked().filter(|it| it.role == HolderRole::Host)
    }

    /// The serial numbers of the revoked certificates of users and applications.
    pub fn revoked_of_people(&self) -> Vec<String> {
        let known = self.revoked.iter().filter_map(|serial| self.certificates.get(serial));
        known.filter(|it| it.role != HolderRole::Host).map(|it| it.serial.clone()).collect()
    }

    /// The serial numbers of all certificates of a user or application, including revoked ones.
    pub fn serials_of(&self, holder: &str) -> Vec<String> {
        let all = self.certificates.values();
        let own = all.filter(|it| it.holder == holder && it.role != HolderRole::Host);
        own.map(|it| it.serial.clone()).collect()
    }

    /// A holder's valid certificates that have access to the agents which the newest one lacks.
    pub fn left_by_demotion(&self, holder: &str, now_ms: u64) -> Vec<&IssuedCertificate> {
        let rank = |it: &IssuedCertificate| {
            [HolderRole::Reader, HolderRole::Operator].iter().position(|role| *role == it.role)
        };
        let is_valid = |it: &&IssuedCertificate| it.holder == holder && now_ms <= it.expires_ms;
        let mut all = Vec::from_iter(self.unrevoked().filter(is_valid));
        let newest = all.iter().copied().max_by_key(|it| it.issued_ms).and_then(rank);
        all.retain(|it| rank(it) > newest);
        all
    }

    /// One valid certificate for each holder that has none from the signing CA.
    pub fn on_older_authority(&self, now_ms: u64) -> Vec<&IssuedCertificate> {
        let mut all = newest(self.unrevoked().filter(|it| now_ms <= it.expires_ms), now_ms);
        all.retain(|it| self.authorities.first() != Some(&it.authority));
        all
    }
}

impl Store {
    pub fn ledger(&self) -> Result<Ledger, PkiError> {
        if !is_keyless(&self.dir) {
            self.authority()?;
        }
        Ledger::read(&*self.disk, &self.dir)
    }

    /// Archives the directories whose certificates another workstation has revoked, so that no renewal
    /// or rotation gives their holders access again.
    pub fn archive_revoked(&self) -> Result<(), PkiError> {
        let ledger = self.ledger()?;
        for dir in self.people()? {
            if leaf(&dir.join("client.pem")).is_ok_and(|it| ledger.is_revoked(&it)) {
                let name = dir.file_name().unwrap_or_default().to_string_lossy();
                self.move_to_archive(&format!("{PEOPLE}/{name}"), &format!("{PEOPLE}-{name}"))?;
            }
        }
        Ok(())
    }

    pub fn save_ledger(&self, ledger: &Ledger) -> Result<(), PkiError> {
        self.save_ledger_in(AUTHORITY, ledger)
    }

    pub(crate) fn save_ledger_in(&self, ca_dir: &str, ledger: &Ledger) -> Result<(), PkiError> {
        // First, because a merged certificate is no longer recognised as unknown.
        self.write_json(&self.dir.join(ORIGIN_FILE), &ledger.origin)?;
        self.write_json(&self.dir.join(ca_dir).join(LEDGER_FILE), ledger)
    }

    /// Notes that this directory has created the CA whose certificate is `pem`.
    pub(crate) fn record_authority(&self, pem: &str) -> Result<(), PkiError> {
        let file = self.dir.join(ORIGIN_FILE);
        let mut origin: BTreeSet<String> = read_json(&*self.disk, &file)?;
        origin.extend(authority::parse_all(pem).into_iter().map(|ca| ca.subject));
        self.write_json(&file, &origin)
    }

    /// Records a new certificate. It must not be written or sent anywhere before this succeeds.
    pub(crate) fn record(&self, pem: &str, holder: &str, is_host: bool) -> Result<(), PkiError> {
        let mut ledger = self.ledger()?;
        for certificate in authority::parse_all(pem) {
            let mut record = describe(&certificate, holder);
            if is_host {
                record.role = HolderRole::Host;
            }
            // A renewal must sort last even within one second, or after the clock was set back.
            let earlier = ledger.certificates.values().filter(|it| it.holder == holder);
            let earlier = earlier.map(|it| it.issued_ms.saturating_add(1));
            record.issued_ms = earlier.fold(base::unix_ms(self.now), u64::max);
            ledger.certificates.insert(record.serial.clone(), record);
        }
        self.save_ledger(&ledger)
    }

    fn write_json(&self, file: &Path, value: &impl Serialize) -> Result<(), PkiError> {
        let text = serde_json::to_string_pretty(value)
            .map_err(|error| PkiError::Disk { path: file.to_owned(), source: error.into() })?;
        self.put_if_other(file, &text).map(drop)
    }
}

pub(crate) fn describe(certificate: &Certificate, holder: &str) -> IssuedCertificate {
    IssuedCertificate {
        serial: base::hex(&certificate.serial),
        holder: holder.to_owned(),
        role: match certificate.role() {
            Some(Role::Agent) => HolderRole::Host,
            Some(Role::Operator) => HolderRole::Operator,
            Some(Role::Reader) => HolderRole::Reader,
            None => HolderRole::Client,
        },
        has_common_name: !certificate.common_name.is_empty(),
        authority: certificate.issuer.clone(),
        issued_ms: base::unix_ms(certificate.not_after - certificate.lifetime()),
        expires_ms: base::unix_ms(certificate.not_after),
    }
}

/// A missing file gives the default value.
fn read_json<T: DeserializeOwned + Default>(disk: &dyn Disk, file: &Path) -> Result<T, PkiError> {
    match disk::read(disk, file) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
            PkiError::Refused(format!(
                "{} is damaged: {error}. Restore it, or delete it; the next `pki` command then \
                 fetches the certificates that the cluster has recorded",
                file.display()
            ))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        Err(source) => Err(PkiError::Disk { path: file.to_owned(), source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_demotion_leaves_the_valid_certificates_of_higher_roles() {
        let record = |issued_ms: u64, role| IssuedCertificate {
            serial: issued_ms.to_string(),
            holder: "ann".to_owned(),
            role,
            has_common_name: true,
            authority: String::new(),
            issued_ms,
            expires_ms: issued_ms + 10,
        };
        let mut ledger = Ledger { authorities: vec![String::new()], ..Ledger::default() };
        ledger.merge([record(1, HolderRole::Reader), record(2, HolderRole::Operator)], []);
        assert!(ledger.left_by_demotion("ann", 5).is_empty());
        ledger.merge([record(3, HolderRole::Reader)], []);
        assert_eq!(ledger.left_by_demotion("ann", 5), [&record(2, HolderRole::Operator)]);
        assert!(ledger.left_by_demotion("ann", 13).is_empty());
        ledger.merge([], ["2".to_owned()]);
        assert!(ledger.left_by_demotion("ann", 5).is_empty());
    }
}
