//! The PKI directory: its lock, its CA, and the CA bundle in each host's and user's directory.
//! docs/pki.md describes the layout.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base::Clock;
use disk::{Disk, DiskLock};
use spec::tls::{BUNDLE_FILE, HOSTS_DIR, bare};
use tls::{
    Certificate, TlsError,
    authority::{self, Authority, KEY_FILE},
    issuer::ISSUER_FILE,
};

/// A CA is written here, then renamed, so that a partial one is never used.
const DRAFT: &str = "ca.new";
const LOCK: &str = ".lock";
/// Identifies the versions of the secrets that this directory has stored in the cluster, or fetched.
pub const STORED_FILE: &str = "stored.json";
/// The next step on a machine that lacks the CA's key.
pub const GET_CA: &str =
    "Pass --offline-key FILE. If the cluster has none, use the directory in which it was created";
/// The current CA. Its key leaves the signing machine only encrypted.
pub const AUTHORITY: &str = "ca";
/// The new CA during the `trust` phase of a rotation.
pub const NEXT: &str = "next";
/// Holds one directory per user or application.
pub const PEOPLE: &str = "people";
/// Holds the latest issuer certificate of each host, as `HOST.pem`.
pub const ISSUERS: &str = "issuers";
/// Holds replaced CAs and orphaned keys.
const ARCHIVE: &str = "archive";
pub const REPLACE_EXPIRED_CA: &str = "follow docs/access/certificates.md#replace-an-expired-ca";

/// The PKI directory, locked by this process.
pub struct Store {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub now: SystemTime,
    /// False while the agents maintain the hosts' directories.
    covers_hosts: bool,
    _lock: Box<dyn DiskLock>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Store {
    /// Creates and locks the directory, and completes an interrupted switch to the next CA. Fails
    /// if another process holds the lock.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, clock: &dyn Clock) -> Result<Self, PkiError> {
        let failed = |source| PkiError::Disk { path: dir.to_owned(), source };
        disk.create_dir_all(dir).map_err(failed)?;
        let lock = disk.lock(&dir.join(LOCK)).map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => PkiError::Refused(format!(
                "another `etcd-manager pki` command is using {}; wait for it to finish",
                dir.display()
            )),
            _ => failed(source),
        })?;
        crate::gitignore::add_pki(dir);
        let store =
            Self { disk, dir: dir.to_owned(), now: clock.wall(), covers_hosts: true, _lock: lock };
        if !store.exists(&store.dir.join(AUTHORITY))? && store.has_next()? {
            store.rename(NEXT, AUTHORITY)?;
        }
        Ok(store)
    }

    /// Makes rotation phases skip the hosts' directories.
    pub fn without_hosts(self) -> Self {
        Self { covers_hosts: false, ..self }
    }

    /// Creates the CA. Returns `false` if one exists, and an error if that one is unusable.
    pub fn create(&self, name: &str) -> Result<bool, PkiError> {
        if self.exists(&self.dir.join(AUTHORITY))? {
            self.authority()?;
            return Ok(false);
        }
        let authority = Authority::create(&self.authority_name(name), self.now)?;
        authority.save(&*self.disk, &self.dir.join(DRAFT))?;
        self.record_authority(authority.certificate())?;
        self.rename(DRAFT, AUTHORITY)?;
        Ok(true)
    }

    /// The common name for a new CA. It includes the time, to distinguish the CAs of one cluster.
    pub(crate) fn authority_name(&self, name: &str) -> String {
        format!("{name} CA {}", tls::shown_time(self.now))
    }

    /// Loads the current CA.
    pub fn authority(&self) -> Result<Authority, PkiError> {
        let dir = self.dir.join(AUTHORITY);
        if !self.exists(&dir)? {
            return Err(PkiError::no_authority(&self.dir));
        }
        self.load(&dir)
    }

    /// In a keyless directory, `disk` may supply the key from memory.
    fn load(&self, dir: &Path) -> Result<Authority, PkiError> {
        if !is_keyless(&self.dir) {
            return Ok(Authority::load(dir)?);
        }
        let read = |name: &str| disk::read(&*self.disk, &dir.join(name));
        let (Ok(bundle), Ok(key)) = (read(BUNDLE_FILE), read(KEY_FILE)) else {
            let text = format!("the CA's key is not in {}\n{GET_CA}", self.dir.display());
            return Err(PkiError::Refused(text));
        };
        Ok(Authority::parse(&bundle, &key, dir)?)
    }

    /// Loads the current CA, and fails if it has expired.
    pub fn signing_authority(&self) -> Result<Authority, PkiError> {
        let authority = self.authority()?;
        let file = self.authority_file();
        let certificate = leaf(&file)?;
        if self.now <= certificate.not_after {
            return Ok(authority);
        }
        Err(PkiError::Refused(expiry_message(&file, &certificate)))
    }

    /// Signs and records a host's request for an issuer, and returns the certificate. The host
    /// installs it together with [`Store::trusted`].
    pub fn sign_issuer(
        &self,
        request: &str,
        host: &str,
        names: &[String],
    ) -> Result<String, PkiError> {
        let issuer = self.signing_authority()?.sign_issuer(request, host, names, self.now)?;
        self.record(&issuer, bare(host), true)?;
        let path = self.dir.join(ISSUERS);
        self.disk.create_dir_all(&path).map_err(|source| PkiError::Disk { path, source })?;
        self.put_if_other(&self.issuer_file(host), &issuer)?;
        Ok(issuer)
    }

    /// The path of the record of a host's issuer.
    pub fn issuer_file(&self, host: &str) -> PathBuf {
        self.dir.join(ISSUERS).join(format!("{}.pem", bare(host)))
    }

    /// The path of the current CA's bundle.
    #[must_use]
    pub fn authority_file(&self) -> PathBuf {
        self.dir.join(AUTHORITY).join(BUNDLE_FILE)
    }

    /// Whether a rotation has created a new CA that does not sign yet.
    pub(crate) fn has_next(&self) -> Result<bool, PkiError> {
        // The bundle is written last.
        self.exists(&self.dir.join(NEXT).join(BUNDLE_FILE))
    }

    /// The CA bundle that every host and user should have now.
    pub fn trusted(&self) -> Result<String, PkiError> {
        if self.has_next()? {
            return Ok(self.load(&self.dir.join(NEXT))?.bundle());
        }
        Ok(self.authority()?.bundle())
    }

    /// Writes the CA bundle to every host's and user's directory. Returns the files that changed.
    pub(crate) fn spread_trust(&self) -> Result<Vec<PathBuf>, PkiError> {
        let bundle = self.trusted()?;
        let mut written = Vec::new();
        for dir in self.holder_dirs()? {
            let file = dir.join(BUNDLE_FILE);
            if self.put_if_other(&file, &bundle)? {
                written.push(file);
            }
        }
        Ok(written)
    }

    pub(crate) fn put_if_other(&self, file: &Path, text: &str) -> Result<bool, PkiError> {
        let failed = |source| PkiError::Disk { path: file.to_owned(), source };
        if self.exists(file)? && disk::read(&*self.disk, file).map_err(failed)? == text.as_bytes() {
            return Ok(false);
        }
        disk::replace(&*self.disk, file, text.as_bytes()).map_err(failed)?;
        Ok(true)
    }

    /// The directories of all hosts and users, sorted.
    pub fn holder_dirs(&self) -> Result<Vec<PathBuf>, PkiError> {
        let hosts = if self.covers_hosts { self.directories(HOSTS_DIR)? } else { Vec::new() };
        Ok([hosts, self.people()?].concat())
    }

    /// The directories of all users and applications, sorted.
    pub fn people(&self) -> Result<Vec<PathBuf>, PkiError> {
        self.directories(PEOPLE)
    }

    fn directories(&self, kind: &str) -> Result<Vec<PathBuf>, PkiError> {
        let items = self.list(&self.dir.join(kind))?.into_iter();
        Ok(items.filter(|item| item.is_dir).map(|item| item.path).collect())
    }

    /// The certificates in a host's or user's directory, excluding those of CAs.
    pub(crate) fn leaves(&self, dir: &Path) -> Result<Vec<PathBuf>, PkiError> {
        let items = self.list(dir)?.into_iter();
        let names = items.filter(|item| {
            !item.is_dir
                && item.name.ends_with(".pem")
                && !item.name.ends_with("-key.pem")
                && ![BUNDLE_FILE, ISSUER_FILE].contains(&item.name.as_str())
        });
        Ok(names.map(|item| item.path).collect())
    }

    pub fn list(&self, dir: &Path) -> Result<Vec<disk::DirItem>, PkiError> {
        match self.disk.list(dir) {
            Ok(items) => Ok(items),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(source) => Err(PkiError::Disk { path: dir.to_owned(), source }),
        }
    }

    pub fn exists(&self, path: &Path) -> Result<bool, PkiError> {
        let found = self.disk.exists(path);
        found.map_err(|source| PkiError::Disk { path: path.to_owned(), source })
    }

    pub fn rename(&self, from: &str, to: &str) -> Result<(), PkiError> {
        let path = self.dir.join(to);
        let moved = self.disk.rename(&self.dir.join(from), &path);
        moved.map_err(|source| PkiError::Disk { path, source })
    }

    /// Moves a file or directory into the archive under an unused name.
    pub fn move_to_archive(&self, from: &str, label: &str) -> Result<(), PkiError> {
        let archive = self.dir.join(ARCHIVE);
        let made = self.disk.create_dir_all(&archive);
        made.map_err(|source| PkiError::Disk { path: archive.clone(), source })?;
        let seconds = self.now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let mut name = format!("{label}-{seconds}");
        while self.exists(&archive.join(&name))? {
            name.push('+');
        }
        self.rename(from, &format!("{ARCHIVE}/{name}"))
    }
}

/// The kind of holder that certificates are issued to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    /// A host. It gets certificates for its agent, its nodes' client and peer ports, and the
    /// manager as their client.
    Host,
    /// A user who may change the cluster.
    Operator,
    /// A user with read-only access.
    Reader,
    /// An etcd client. With authentication enabled, the name is its etcd user.
    Client,
    /// An etcd client whose certificate names no user.
    AnonymousClient,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssueRequest {
    /// A host of the spec, or a user name.
    pub name: String,
    pub holder: Holder,
    /// Names and addresses that a host's certificates must be valid for.
    pub hosts: Vec<String>,
    /// The validity period, starting now.
    pub lifetime: Duration,
    /// Whether to replace existing certificates.
    pub renew: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// The request is unsafe or out of order. The text gives the next step.
    #[error("{0}")]
    Refused(String),
    /// A certificate or key is invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// An I/O error. The command can be run again.
    #[error("{}: {source}", path.display())]
    Disk { path: PathBuf, source: io::Error },
}

impl PkiError {
    pub fn no_authority(dir: &Path) -> Self {
        Self::Refused(format!(
            "{} contains no CA. If the cluster has one, pass --offline-key FILE, or the CA's \
             directory with --dir. Only for a new cluster, create one with `etcd-manager pki init`",
            dir.display()
        ))
    }
}

/// Whether a PKI directory has the records of a CA whose key is stored in the cluster, and not here.
pub fn is_keyless(dir: &Path) -> bool {
    dir.join(STORED_FILE).exists() && !dir.join(AUTHORITY).join(KEY_FILE).exists()
}

/// Reads the first certificate in a file.
pub fn leaf(file: &Path) -> Result<Certificate, PkiError> {
    let mut all = authority::inspect(file)?;
    Ok(all.swap_remove(0))
}

/// The cause and the next step, if every CA in the bundle has expired.
pub fn expired_ca(bundle: &Path, now: SystemTime) -> Option<String> {
    let last = authority::inspect(bundle).ok()?.into_iter().max_by_key(|ca| ca.not_after)?;
    (last.not_after < now).then(|| expiry_message(bundle, &last))
}

fn expiry_message(file: &Path, ca: &Certificate) -> String {
    format!(
        "the CA in {} expired {}\nIf this machine's clock is right, {REPLACE_EXPIRED_CA}\nFor a CA from etcd-manager, the first step is:\n  etcd-manager pki rotate trust",
        file.display(),
        ca.expires()
    )
}
