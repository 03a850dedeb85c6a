//! Creates a host's issuer in the PKI directory, for a single machine or for a host that receives
//! its directory by hand instead of enrolling.

use std::{path::Path, time::Duration};

use base::certificates::HolderRole;
use spec::tls::{HOSTS_DIR, bare};
use tls::issuer::{self, ISSUER_FILE};

use crate::{
    ledger::describe,
    store::{ISSUERS, PkiError, Store, leaf},
};

impl Store {
    /// Gives the host's directory a new issuer and new certificates. They keep the names of an
    /// earlier issuer.
    pub(crate) fn create_issuer(
        &self,
        host: &str,
        names: &[String],
        lifetime: Duration,
    ) -> Result<(), PkiError> {
        self.signing_authority()?;
        let dir = self.dir.join(HOSTS_DIR).join(bare(host));
        let before = issuer::installed(&dir)?.map_or_default(|before| before.names());
        let request = issuer::request(&*self.disk, &dir)?;
        let signed = self.sign_issuer(&request, host, &[names, &before].concat())?;
        Ok(issuer::install(&*self.disk, &dir, host, &signed, &self.trusted()?, lifetime, self.now)?)
    }

    /// Replaces the issuer in a host's directory unless the current CA has signed it. Returns
    /// whether it was replaced.
    pub(crate) fn rotate_issuer(&self, dir: &Path) -> Result<bool, PkiError> {
        let agent = dir.join("agent.pem");
        if tls::is_signed_by(&agent, self.authority()?.certificate(), self.now)? {
            return Ok(false);
        }
        let own = leaf(&dir.join(ISSUER_FILE))?;
        self.create_issuer(own.issuer_for().unwrap_or_default(), &[], leaf(&agent)?.lifetime())?;
        Ok(true)
    }

    /// Records an issuer that another workstation has signed. The host supplies `pem`, so this
    /// returns `false` unless the current CA has signed it for that host and it is not revoked.
    pub fn import_issuer(&self, host: &str, pem: &str) -> Result<bool, PkiError> {
        let (mut ledger, all) = (self.ledger()?, tls::authority::parse_all(pem));
        let [offered] = all.as_slice() else { return Ok(false) };
        if offered.issuer_for() != Some(bare(host)) || ledger.is_revoked(offered) {
            return Ok(false);
        }
        let dir = self.dir.join(ISSUERS);
        let failed = |source| PkiError::Disk { path: dir.clone(), source };
        let bundle = disk::read(&*self.disk, &self.authority_file()).map_err(failed)?;
        let draft = self.authority_file().with_file_name("issuer.unverified");
        self.put_if_other(&draft, pem)?;
        let is_genuine = tls::is_signed_by(&draft, &String::from_utf8_lossy(&bundle), self.now);
        self.disk.remove_file(&draft).map_err(failed)?;
        if !is_genuine? {
            return Ok(false);
        }
        let mut record = describe(offered, bare(host));
        record.role = HolderRole::Host;
        ledger.merge([record], []);
        self.save_ledger(&ledger)?;
        self.disk.create_dir_all(&dir).map_err(failed)?;
        self.put_if_other(&self.issuer_file(host), pem)?;
        Ok(true)
    }

    /// Whether the host has an issuer that exists only on that host.
    pub fn is_enrolled(&self, host: &str) -> bool {
        self.issuer_file(host).exists() && !has_issuer(&self.dir.join(HOSTS_DIR).join(bare(host)))
    }

    /// A host for which [`Store::is_enrolled`] holds.
    pub fn any_enrolled(&self) -> Result<Option<String>, PkiError> {
        let records = self.list(&self.dir.join(ISSUERS))?;
        let mut hosts = records.iter().filter_map(|item| item.name.strip_suffix(".pem"));
        Ok(hosts.find(|host| self.is_enrolled(host)).map(str::to_owned))
    }
}

pub fn has_issuer(dir: &Path) -> bool {
    dir.join(ISSUER_FILE).exists()
}
