//! Keeps the files of an operator's context in step with the CA. They can be outside the PKI directory,
//! where a renewal or a rotation would otherwise miss them.

use std::path::{Path, PathBuf};

use pki::{
    issue::pair,
    store::{Holder, IssueRequest, PEOPLE, Store, leaf},
};
use tls::{CertificateFiles, Role, Usage};

use crate::{
    connect::options::TlsOptions,
    host_files::{read_file, write_file},
    outcome::Failure,
};

/// The credentials of the operator who runs the command.
#[derive(Debug)]
pub struct OwnCertificate {
    pub name: String,
    files: CertificateFiles,
    bundle: PathBuf,
}

impl OwnCertificate {
    /// `None` unless the certificate is an operator's. It may have expired.
    pub fn of(credentials: TlsOptions) -> Option<Self> {
        let files = CertificateFiles { certificate: credentials.cert?, key: credentials.key? };
        let own = leaf(&files.certificate).ok().filter(|it| it.role() == Some(Role::Operator))?;
        Some(Self { name: own.common_name, files, bundle: credentials.cacert? })
    }

    pub fn file(&self) -> &Path {
        &self.files.certificate
    }

    /// The directory in which this operator's certificate is issued.
    pub fn dir_in(&self, store: &Store) -> PathBuf {
        store.dir.join(PEOPLE).join(&self.name)
    }

    /// Whether the agents of this directory's cluster should accept the certificate.
    pub fn is_valid(&self, store: &Store) -> bool {
        tls::check(&self.files, &store.authority_file(), Usage::Client, &[], store.now)
            .is_ok_and(|it| store.ledger().is_ok_and(|ledger| !ledger.is_revoked(&it)))
    }

    /// Writes the current bundle. Also replaces the certificate unless it is a valid one of the CA that signs.
    pub fn update(&self, store: &Store) -> Result<(), Failure> {
        write_if_other(store, &self.bundle, store.trusted()?.as_bytes())?;
        let authority = store.authority()?;
        if is_current(&self.files, authority.certificate(), store) {
            return Ok(());
        }
        let (certificate, key) = pair(&self.dir_in(store), "client");
        if !is_current(&CertificateFiles { certificate, key }, authority.certificate(), store) {
            store.issue(&operator(&self.name, true))?;
        }
        self.install(store).map(drop)
    }

    /// Copies the files from [`Self::dir_in`]. Returns whether any has changed.
    pub fn install(&self, store: &Store) -> Result<bool, Failure> {
        let (certificate, key) = pair(&self.dir_in(store), "client");
        let mut is_changed = write_if_other(store, &self.bundle, store.trusted()?.as_bytes())?;
        for (from, to) in [(key, &self.files.key), (certificate, &self.files.certificate)] {
            is_changed |= write_if_other(store, to, &disk::read(&*store.disk, &from)?)?;
        }
        Ok(is_changed)
    }
}

pub(crate) fn operator(name: &str, renew: bool) -> IssueRequest {
    let (name, lifetime) = (name.to_owned(), tls::authority::LEAF_LIFETIME);
    IssueRequest { name, holder: Holder::Operator, hosts: Vec::new(), lifetime, renew }
}

fn is_current(files: &CertificateFiles, signer: &str, store: &Store) -> bool {
    let is_valid = |it: tls::Certificate| {
        it.role() == Some(Role::Operator)
            && store.now < it.not_after
            && store.ledger().is_ok_and(|ledger| !ledger.is_revoked(&it))
    };
    leaf(&files.certificate).is_ok_and(is_valid)
        && tls::is_pair(files)
        && tls::is_signed_by(&files.certificate, signer, store.now).unwrap_or(false)
}

fn write_if_other(store: &Store, file: &Path, content: &[u8]) -> Result<bool, Failure> {
    let differs = read_file(&*store.disk, file)?.is_none_or(|it| it != content);
    if differs {
        // Keeps a symbolic link.
        let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
        write_file(&*store.disk, &file, content)?;
    }
    Ok(differs)
}
