//! The folder of certificates for a cluster: one process at a time, its authority, and what every carried folder trusts. Layout and use:
//! docs/pki.md

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base::Clock;
use disk::{Disk, DiskLock};
use spec::tls::{BUNDLE_FILE, HOSTS_DIR};
use tls::{
    Certificate, TlsError,
    authority::{self, Authority},
};

/// Half-made authority: never used until it has its name.
const DRAFT: &str = "ca.new";
const LOCK: &str = ".lock";
/// Folder of the authority in use: its key never leaves the machine that signs.
pub(crate) const AUTHORITY: &str = "ca";
/// Folder of the authority that a rotation has begun to introduce.
pub(crate) const NEXT: &str = "next";
/// One folder per person or program.
pub(crate) const PEOPLE: &str = "people";
/// What was in use before.
const ARCHIVE: &str = "archive";

/// A folder that this process alone changes.
pub(crate) struct Store {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) now: SystemTime,
    _lock: Box<dyn DiskLock>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Store {
    /// Opens the folder, made if it is absent, and finishes a rename that was cut off.
    ///
    /// # Errors
    /// It cannot be read or written, or another process has it.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        clock: &dyn Clock,
    ) -> Result<Self, PkiError> {
        let failed = |source| PkiError::Disk { path: dir.to_owned(), source };
        disk.create_dir_all(dir).map_err(failed)?;
        let lock = disk.lock(&dir.join(LOCK)).map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => PkiError::Refused(format!(
                "another `etcd-manager pki` command is using {}; wait for it to finish",
                dir.display()
            )),
            _ => failed(source),
        })?;
        let store = Self { disk, dir: dir.to_owned(), now: clock.wall(), _lock: lock };
        if !store.exists(&store.dir.join(AUTHORITY))? && store.has_next()? {
            store.rename(NEXT, AUTHORITY)?;
        }
        Ok(store)
    }

    /// Makes the authority; false if there is one, which then stays as it is.
    ///
    /// # Errors
    /// The folder cannot be written, or the one that is there cannot be used.
    pub(crate) fn create(&self, name: &str) -> Result<bool, PkiError> {
        if self.exists(&self.dir.join(AUTHORITY))? {
            self.authority()?;
            return Ok(false);
        }
        let authority = Authority::create(&self.authority_name(name), self.now)?;
        authority.save(&*self.disk, &self.dir.join(DRAFT))?;
        self.rename(DRAFT, AUTHORITY)?;
        Ok(true)
    }

    /// The common name of an authority that is made now: two of one cluster can be told apart.
    pub(crate) fn authority_name(&self, name: &str) -> String {
        format!("{name} CA {}", tls::shown_time(self.now))
    }

    /// The authority that signs.
    ///
    /// # Errors
    /// There is none, or it cannot be used.
    pub(crate) fn authority(&self) -> Result<Authority, PkiError> {
        let folder = self.dir.join(AUTHORITY);
        if !self.exists(&folder)? {
            return Err(PkiError::Refused(format!(
                "{} contains no CA. Run this command on the machine that has the CA, or create \
                 one with `etcd-manager pki init`",
                self.dir.display()
            )));
        }
        Ok(Authority::load(&folder)?)
    }

    /// The same, whose time is not over: nobody would take what it signs.
    ///
    /// # Errors
    /// As [`Store::authority`], and if it has expired.
    pub(crate) fn signing_authority(&self) -> Result<Authority, PkiError> {
        let authority = self.authority()?;
        let file = self.authority_file();
        let certificate = leaf(&file)?;
        if self.now <= certificate.not_after {
            return Ok(authority);
        }
        Err(PkiError::Refused(format!(
            "the CA in {} expired {}; run `etcd-manager pki rotate trust` to start replacing it",
            file.display(),
            certificate.expires()
        )))
    }

    /// The bundle of the authority.
    #[must_use]
    pub(crate) fn authority_file(&self) -> PathBuf {
        self.dir.join(AUTHORITY).join(BUNDLE_FILE)
    }

    /// Whether a rotation has made the next authority, and it signs nothing yet.
    pub(crate) fn has_next(&self) -> Result<bool, PkiError> {
        // Written last.
        self.exists(&self.dir.join(NEXT).join(BUNDLE_FILE))
    }

    /// What all are to trust now.
    pub(crate) fn trusted(&self) -> Result<String, PkiError> {
        if self.has_next()? {
            return Ok(Authority::load(&self.dir.join(NEXT))?.bundle());
        }
        Ok(self.authority()?.bundle())
    }

    /// Gives every carried folder the bundle; returns those that had another one.
    pub(crate) fn spread_trust(&self) -> Result<Vec<PathBuf>, PkiError> {
        let bundle = self.trusted()?;
        let mut written = Vec::new();
        for folder in self.carried()? {
            let file = folder.join(BUNDLE_FILE);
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

    /// The folders of hosts and people, sorted.
    pub(crate) fn carried(&self) -> Result<Vec<PathBuf>, PkiError> {
        let mut folders = Vec::new();
        for kind in [HOSTS_DIR, PEOPLE] {
            let items = self.list(&self.dir.join(kind))?;
            folders.extend(items.into_iter().filter(|item| item.is_dir).map(|item| item.path));
        }
        Ok(folders)
    }

    /// The certificates of a carried folder, without the bundle.
    pub(crate) fn leaves(&self, folder: &Path) -> Result<Vec<PathBuf>, PkiError> {
        let items = self.list(folder)?.into_iter();
        let names = items.filter(|item| {
            !item.is_dir
                && item.name.ends_with(".pem")
                && !item.name.ends_with("-key.pem")
                && item.name != BUNDLE_FILE
        });
        Ok(names.map(|item| item.path).collect())
    }

    fn list(&self, folder: &Path) -> Result<Vec<disk::DirItem>, PkiError> {
        match self.disk.list(folder) {
            Ok(items) => Ok(items),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(source) => Err(PkiError::Disk { path: folder.to_owned(), source }),
        }
    }

    pub(crate) fn exists(&self, path: &Path) -> Result<bool, PkiError> {
        let found = self.disk.exists(path);
        found.map_err(|source| PkiError::Disk { path: path.to_owned(), source })
    }

    pub(crate) fn rename(&self, from: &str, to: &str) -> Result<(), PkiError> {
        let path = self.dir.join(to);
        let moved = self.disk.rename(&self.dir.join(from), &path);
        moved.map_err(|source| PkiError::Disk { path, source })
    }

    /// Puts a file or folder away under a name that nothing has.
    pub(crate) fn put_away(&self, from: &str, label: &str) -> Result<(), PkiError> {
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

/// Whose certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder {
    /// A machine of the spec: its agent, its nodes towards clients and peers, and the manager as their client.
    Host,
    /// Somebody who may change clusters.
    Operator,
    /// Somebody who may look at them.
    Reader,
    /// A client of etcd alone; its name is its etcd user where auth is on.
    Client,
}

/// What is to be issued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IssueRequest {
    /// Host of the spec, or name of the person.
    pub name: String,
    /// Whose it is.
    pub holder: Holder,
    /// Names and addresses that a host's certificates must be valid for.
    pub hosts: Vec<String>,
    /// How long from now.
    pub life: Duration,
    /// Whether certificates that are there are replaced.
    pub renew: bool,
}

/// Why nothing, or not everything, was done.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PkiError {
    /// It would harm, or comes out of order; the text says what to do.
    #[error("{0}")]
    Refused(String),
    /// A file is not what it should be.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The folder cannot be read or written; see to the file system and run it again.
    #[error("{}: {source}", path.display())]
    Disk {
        /// What was to be read or written.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
}

/// The first certificate of a file.
pub(crate) fn leaf(file: &Path) -> Result<Certificate, PkiError> {
    let mut all = authority::inspect(file)?;
    Ok(all.swap_remove(0))
}
