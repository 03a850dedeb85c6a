//! The part of the PKI directory that a rebuild needs: the CA with its records, and the copies of the
//! hosts' secrets. It leaves this machine only encrypted, to keys that no host has. The private keys of
//! users and applications are not part of it.

pub mod issuers;
mod last_copy;
mod memory;
pub mod send;
#[cfg(test)]
mod tests;
pub mod unlock;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::{Component, Path, PathBuf},
};

use agent::rebuild_check::StoredPaths;
use backup::Keyring;
use base::certificates::EncryptedCa;
use disk::Disk;
use pki::store::{AUTHORITY, NEXT, STORED_FILE, Store};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use spec::ClusterSpec;

use crate::{
    host_files::{self, FileError, HOST_FILES, HostFiles, read_file, write_file},
    outcome::{FAILED, Failure, REFUSED},
};

const VERSION: u32 = 1;
const BUNDLE: &str = "ca/ca.pem";
const KEY: &str = "ca/ca-key.pem";
const NEXT_KEY: &str = "next/ca-key.pem";
/// The directories that describe the present hosts.
const HOST_RECORDS: [&str; 2] = ["issuers", "enrolment"];

/// The plain content of an [`EncryptedCa`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaArchive {
    version: u32,
    /// The text of each file, by its path in the PKI directory.
    files: BTreeMap<PathBuf, String>,
}

/// The state of the hosts that an archive describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hosts {
    /// New hosts will enrol, so the old hosts' enrolment records are left out.
    Lost,
    Running,
}

/// No variant contains any of the archive's content.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} is not UTF-8 text. Replace or remove it", .0.display())]
    NotText(PathBuf),
    #[error("{} has no CA with its key. Pass --offline-key FILE", .0.display())]
    NoAuthority(PathBuf),
    #[error("[backup] has no `recipients`. Add the public key of an offline key")]
    NoRecipients,
    #[error(
        "the hosts have the private key of the recipient {0}, so they could read the CA's key. Remove it from `recipients` under [backup]"
    )]
    HostsHaveKey(String),
    #[error("the hosts' backup key is needed on this machine ({cause}). Copy {} from a host to {}", path.display(), local.display())]
    NoHostKey { path: PathBuf, local: PathBuf, cause: String },
    #[error("cannot encrypt the CA: {0}")]
    Encrypt(io::Error),
    #[error(
        "cannot decrypt the stored CA: {0}. Pass the offline key, or its successor if `offboard` has replaced it. The hosts' key cannot decrypt the CA"
    )]
    WrongKey(String),
    #[error("the stored CA is damaged. Use another copy of the backups")]
    Damaged,
    #[error(
        "the stored CA has format version {0}, which this etcd-manager cannot read. Upgrade it"
    )]
    Newer(u32),
    #[error("{} holds another CA than the backups, and was not changed. Run the command in an empty directory", .0.display())]
    OtherAuthority(PathBuf),
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        let has_failed = matches!(error, ArchiveError::File(_) | ArchiveError::Damaged);
        Self::new(if has_failed { FAILED } else { REFUSED }, error.to_string())
    }
}

impl CaArchive {
    /// Reads the PKI directory, including the next CA of an unfinished rotation.
    pub fn collect(store: &Store, spec: &ClusterSpec) -> Result<Self, ArchiveError> {
        // A listing misses the keys that are only in memory.
        let mut sources =
            [KEY, NEXT_KEY].map(|it| (PathBuf::from(it), store.dir.join(it))).to_vec();
        for dir in [AUTHORITY, NEXT].into_iter().chain(HOST_RECORDS) {
            let path = store.dir.join(dir);
            let items = match store.disk.list(&path) {
                Ok(items) => items,
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => continue,
                Err(cause) => return Err(FileError { operation: "list", path, cause }.into()),
            };
            for item in items.into_iter().filter(|item| !item.is_dir) {
                if item.path.extension().is_some_and(|it| it == "pem" || it == "json") {
                    sources.push((Path::new(dir).join(&item.name), item.path));
                }
            }
        }
        let copies = HostFiles::of(&store.dir);
        for path in copies.paths(&*store.disk, spec) {
            sources.push((entry_of(&path), copies.source(spec, &path)));
        }
        let mut archive = Self { version: VERSION, files: BTreeMap::new() };
        for (name, path) in sources {
            let Some(content) = read_file(&*store.disk, &path)? else { continue };
            let text = String::from_utf8(content).ok().ok_or(ArchiveError::NotText(path))?;
            archive.files.insert(name, text);
        }
        if store.authority().is_err() {
            return Err(ArchiveError::NoAuthority(store.dir.clone()));
        }
        Ok(archive)
    }

    /// Encrypts the archive to `recipients`. `hosts` holds the keys that must not decrypt it.
    pub fn encrypt(
        &self,
        recipients: &[String],
        hosts: &Keyring,
    ) -> Result<EncryptedCa, ArchiveError> {
        check_recipients(recipients, hosts)?;
        let keyring = Keyring::for_recipients(recipients);
        let plain =
            serde_json::to_vec(self).map_err(|error| ArchiveError::Encrypt(error.into()))?;
        let paths =
            StoredPaths::of(self.files.keys().filter_map(|it| it.strip_prefix(HOST_FILES).ok()));
        Ok(EncryptedCa {
            fingerprint: self.fingerprint(),
            recipients: keyring.recipients().to_vec(),
            // The content includes the CA's key, so the digest is of no use for guessing a password.
            digest: format!(
                "{:.32}{paths}.{}",
                base::hex(&Sha256::digest(&plain)),
                self.secrets_id()
            ),
            data: keyring.encrypt_bytes(&plain).map_err(ArchiveError::Encrypt)?,
        })
    }

    /// Decrypts and validates an archive, which any writer of the backup store could have made.
    pub fn decrypt(encrypted: &EncryptedCa, keyring: &Keyring) -> Result<Self, ArchiveError> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        let opens = keyring.opens(&encrypted.recipients);
        opens.map_err(|error| ArchiveError::WrongKey(error.to_string()))?;
        let plain = keyring.decrypt_bytes(&encrypted.data).ok().ok_or(ArchiveError::Damaged)?;
        if let Ok(Header { version }) = serde_json::from_slice(&plain)
            && version > VERSION
        {
            return Err(ArchiveError::Newer(version));
        }
        // The parser's message could quote a secret.
        let archive = serde_json::from_slice::<Self>(&plain).ok();
        let archive =
            archive.filter(|it| it.is_valid() && it.fingerprint() == encrypted.fingerprint);
        archive.ok_or(ArchiveError::Damaged)
    }

    /// Identifies the secrets, which unlike the records cannot be merged without the offline key. It
    /// ends the digest, so that any workstation can tell whether another has changed them.
    fn secrets_id(&self) -> String {
        let mut hash = Sha256::new();
        for (name, text) in self.files.iter().filter(|(name, _)| is_secret(name)) {
            hash.update(format!("{}\0{text}\0", name.display()));
        }
        base::hex(&hash.finalize()).chars().take(32).collect()
    }

    /// Notes that this directory has had these secrets, and so may replace them.
    fn mark_known(&self, store: &Store) -> Result<(), FileError> {
        let mut known = known_secrets(store);
        if !known.insert(self.secrets_id()) {
            return Ok(());
        }
        let text = serde_json::Value::from_iter(known).to_string();
        write_file(&*store.disk, &store.dir.join(STORED_FILE), text.as_bytes())
    }

    fn is_valid(&self) -> bool {
        let is_inside = |name: &PathBuf| {
            let mut dirs = [AUTHORITY, NEXT, HOST_FILES].into_iter().chain(HOST_RECORDS);
            dirs.any(|dir| name.parent().is_some_and(|it| it.starts_with(dir)))
                && name.components().all(|it| matches!(it, Component::Normal(_)))
        };
        self.files.keys().all(is_inside)
            && self.files.contains_key(Path::new(KEY))
            && !tls::authority::parse_all(self.bundle()).is_empty()
    }

    /// The signing CA's certificate, followed by the older ones that are still trusted, as PEM.
    pub fn bundle(&self) -> &str {
        self.files.get(Path::new(BUNDLE)).map_or("", String::as_str)
    }

    /// The fingerprint of the signing CA.
    pub fn fingerprint(&self) -> String {
        tls::authority::fingerprints(self.bundle()).into_iter().next().unwrap_or_default()
    }

    /// The content of the secret that the hosts have at `path`.
    pub fn host_file(&self, path: &Path) -> Option<&[u8]> {
        self.files.get(&entry_of(path)).map(String::as_bytes)
    }

    /// The secrets that the spec expects on the hosts, and that the archive lacks.
    pub fn missing_files<'a>(&self, spec: &'a ClusterSpec) -> Vec<&'a Path> {
        host_files::secrets(spec).into_iter().filter(|it| self.host_file(it).is_none()).collect()
    }

    /// Writes the files that the PKI directory lacks, so that an interrupted call can be repeated.
    pub fn write_back(&self, store: &Store, hosts: Hosts) -> Result<(), ArchiveError> {
        let disk = &*store.disk;
        for name in [KEY, BUNDLE].map(Path::new) {
            let own = self.files.get(name).map(String::as_bytes);
            if read_file(disk, &store.dir.join(name))?.is_some_and(|it| Some(&*it) != own) {
                return Err(ArchiveError::OtherAuthority(store.dir.clone()));
            }
        }
        for (name, text) in &self.files {
            let is_obsolete =
                hosts == Hosts::Lost && HOST_RECORDS.iter().any(|it| name.starts_with(it));
            let path = store.dir.join(name);
            if !is_obsolete && read_file(disk, &path)?.is_none() {
                write_file(disk, &path, text.as_bytes())?;
            }
        }
        Ok(self.mark_known(store)?)
    }
}

fn is_secret(name: &Path) -> bool {
    name.starts_with(HOST_FILES) || name.ends_with(tls::authority::KEY_FILE)
}

fn known_secrets(store: &Store) -> BTreeSet<String> {
    let content = disk::read(&*store.disk, &store.dir.join(STORED_FILE)).unwrap_or_default();
    serde_json::from_slice(&content).unwrap_or_default()
}

/// Whether the archive with this digest has secrets from another workstation. The digest of an
/// earlier release does not show that.
fn has_unknown_secrets(digest: &str, known: &BTreeSet<String>) -> bool {
    digest.split_once('.').is_some_and(|(_, id)| !known.contains(id))
}

impl fmt::Debug for CaArchive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.files.keys()).finish()
    }
}

/// Loads this machine's copy of the hosts' backup key. The keyring is empty if the spec names none.
pub fn hosts_keyring(
    disk: &dyn Disk,
    pki: &Path,
    spec: &ClusterSpec,
) -> Result<Keyring, ArchiveError> {
    let Some(path) = spec.backup.as_ref().and_then(|it| it.key_file.clone()) else {
        return Ok(Keyring::default());
    };
    let local = HostFiles::of(pki).source(spec, &path);
    Keyring::load(disk, &local, &[]).map_err(|error| ArchiveError::NoHostKey {
        path,
        local,
        cause: error.to_string(),
    })
}

pub(crate) fn check_recipients(recipients: &[String], hosts: &Keyring) -> Result<(), ArchiveError> {
    let is_held = |key: &&String| hosts.public_keys().iter().any(|it| it.eq_ignore_ascii_case(key));
    match recipients.iter().find(is_held) {
        Some(key) => Err(ArchiveError::HostsHaveKey(key.clone())),
        None if recipients.is_empty() => Err(ArchiveError::NoRecipients),
        None => Ok(()),
    }
}

/// The name in the archive of the hosts' file at `path`.
fn entry_of(path: &Path) -> PathBuf {
    HostFiles::of(Path::new("")).local(path)
}
