//! The rebuild kit: everything besides the data that a cluster needs to be rebuilt on empty hosts.
//! Each kit is an encrypted file with a new name, so a store need not allow overwrites.

mod names;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind, Read},
};

use base::certificates::{EncryptedCa, IssuedCertificate};
use bucket::{Refusal, StoreError};
use serde::{Deserialize, Serialize};

pub use self::names::KIT_FILE;
use self::names::{FixedFile, KITS_DIR, KitName, MISSING, UNKNOWN, digest};
use crate::{
    snapshot::damaged,
    store::{Store, if_found},
};

/// The format that this build writes, and the highest that it reads.
pub const KIT_VERSION: u32 = 1;
const KIT_BYTES_MAX: u64 = 64 << 20;
/// Pruning keeps this many numbered kits.
pub const KITS_KEPT: usize = 10;
/// Bounds the work in a store that is never pruned. Each kit repeats the earlier revocations.
const KITS_READ_MAX: usize = 100;

/// Anyone who can write to the store and knows a public key can forge a kit, because age does not
/// authenticate writers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildKit {
    pub version: u32,
    pub cluster: String,
    pub uuid: String,
    /// Milliseconds since 1970.
    pub written_ms: u64,
    /// The text of the applied spec.
    pub spec: String,
    /// The path that the spec was applied from. Its relative paths start in that directory.
    pub spec_source: String,
    pub spec_revision: u64,
    /// The CA certificates that the hosts trust, as PEM. Empty without TLS.
    pub ca_bundle: String,
    /// The serial numbers of each host's issuers, by the subject of their CA.
    pub issuers: BTreeMap<String, BTreeMap<String, String>>,
    pub revoked: BTreeSet<String>,
    /// The certificates of users and applications.
    pub issued: Vec<IssuedCertificate>,
    pub ca: Option<EncryptedCa>,
}

impl RebuildKit {
    /// Whether this cluster was rebuilt from the other one. A rebuild revokes the issuers of all old
    /// hosts, which a copy does not. A majority decides, because single hosts may have changed since.
    #[must_use]
    pub fn replaces(&self, other: &Self) -> bool {
        let hosts = other.issuers.values();
        let revoked = hosts.filter(|all| all.values().any(|it| self.revoked.contains(it)));
        revoked.count() > other.issuers.len() / 2
    }

    /// Adds the revocations of an older kit of the same cluster. Takes its CA if this kit has none,
    /// or if only the older one is among the `trusted` fingerprints.
    pub fn merge(&mut self, older: &Self, trusted: &[String]) {
        if older.uuid != self.uuid {
            return;
        }
        self.revoked.extend(older.revoked.iter().cloned());
        let rank = |kit: &Self| kit.ca.as_ref().map(|ca| trusted.contains(&ca.fingerprint));
        if rank(older) > rank(self) {
            self.ca.clone_from(&older.ca);
        }
    }

    /// Whether a rebuild needs nothing from the older kit, which is `None` if it cannot be read.
    fn supersedes(&self, older: Option<&Self>, trusted: &[String]) -> bool {
        let own = self.ca.as_ref().map(|ca| &ca.fingerprint);
        let has_usable_ca = own.is_some_and(|it| trusted.contains(it));
        older.map_or(has_usable_ca, |older| {
            let has_no_other_ca = older.ca.as_ref().is_none_or(|ca| Some(&ca.fingerprint) == own);
            older.revoked.is_subset(&self.revoked) && (has_usable_ca || has_no_other_ca)
        })
    }
}

/// The part of a kit that every build can decode.
#[derive(Deserialize)]
struct Head {
    version: u32,
}

/// One listing of a store's kits.
#[derive(Debug)]
pub struct StoredKits<'a> {
    store: &'a Store,
    /// The newest first.
    names: Vec<KitName>,
    /// The digest of the fixed file, and its content if that was fetched.
    fixed: (String, Option<Vec<u8>>),
}

/// The readable kits of one cluster.
#[derive(Debug, Default)]
pub struct KitHistory {
    /// The newest first.
    pub kits: Vec<RebuildKit>,
    /// The name and error of the newest file, if that is not among them.
    pub unreadable: Option<(String, io::Error)>,
}

impl StoredKits<'_> {
    /// Reads the newest kit. The errors are those of [`Store::read_kit`].
    pub fn newest(&self) -> io::Result<Option<RebuildKit>> {
        self.in_order().first().map(|name| self.read(*name)).transpose()
    }

    /// Whether the copy for earlier builds has to be written again.
    #[must_use]
    pub fn lacks_copy(&self) -> bool {
        FixedFile::of(&self.fixed.0, &self.names) == FixedFile::Lost
    }

    /// Reads up to `limit` files, and skips those that are unreadable or have another `uuid`.
    ///
    /// # Errors
    /// A retry, another user or a newer build could read more.
    pub fn history(&self, uuid: Option<&str>, limit: usize) -> io::Result<KitHistory> {
        let mut history = KitHistory::default();
        for (index, name) in self.in_order().into_iter().take(limit).enumerate() {
            let error = match self.read(name) {
                Ok(kit) if uuid.is_some_and(|it| it != kit.uuid) => damaged(format!(
                    "it belongs to another cluster, {} ({})",
                    kit.cluster, kit.uuid
                )),
                Ok(kit) => {
                    history.kits.push(kit);
                    if history.kits.len() == KITS_READ_MAX {
                        break;
                    }
                    continue;
                }
                Err(error) => error,
            };
            let is_avoidable =
                matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::PermissionDenied);
            if is_outage(&error) || is_avoidable && history.kits.is_empty() {
                return Err(error);
            }
            if index == 0 {
                history.unreadable = Some((file_name(name), error));
            }
        }
        Ok(history)
    }

    /// All files, the newest first. `None` is the fixed file.
    fn in_order(&self) -> Vec<Option<&KitName>> {
        let mut all = Vec::from_iter(self.names.iter().map(Some));
        if FixedFile::of(&self.fixed.0, &self.names) == FixedFile::Newer {
            all.insert(0, None);
        } else if self.fixed.1.is_some() {
            all.push(None);
        }
        all
    }

    fn read(&self, name: Option<&KitName>) -> io::Result<RebuildKit> {
        let (file, keyring) = (file_name(name), self.store.keyring());
        let plain = match &self.fixed {
            (fixed, Some(content)) if name.is_none_or(|it| it.digest == *fixed) => {
                keyring.decrypt_bytes(content)?
            }
            _ => keyring.decrypt_bytes(&self.store.fetch_kit(&file)?)?,
        };
        let invalid = |error: serde_json::Error| damaged(error.to_string());
        let Head { version } = serde_json::from_slice(&plain).map_err(invalid)?;
        if version > KIT_VERSION {
            let text = format!(
                "{file} has format {version}, but this build reads only up to {KIT_VERSION}; use a newer etcd-manager"
            );
            return Err(io::Error::new(ErrorKind::Unsupported, text));
        }
        serde_json::from_slice(&plain).map_err(invalid)
    }
}

fn file_name(name: Option<&KitName>) -> String {
    name.map_or_else(|| KIT_FILE.to_owned(), ToString::to_string)
}

/// Whether a kit is damaged, archived, or encrypted to other keys. A new kit would be readable.
#[must_use]
pub fn is_unusable_kit(error: &io::Error) -> bool {
    let is_invalid = matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::InvalidInput);
    is_invalid && !StoreError::caused(error) || Refusal::of(error) == Some(Refusal::Archived)
}

/// Whether an object store has failed for a reason that is no property of the object.
fn is_outage(error: &io::Error) -> bool {
    StoreError::caused(error) && Refusal::of(error).is_none() && error.kind() != ErrorKind::NotFound
}

impl Store {
    /// Lists the kits, and fetches the one with the fixed name.
    pub fn kits(&self) -> io::Result<StoredKits<'_>> {
        Ok(StoredKits { store: self, names: self.kit_names()?, fixed: self.fixed_kit()? })
    }

    /// Reads the newest kit with this store's keyring. Returns `None` if there is none.
    ///
    /// # Errors
    /// `InvalidInput` if no key fits, `InvalidData` if the file is damaged, and `Unsupported` if it
    /// has a newer format.
    pub fn read_kit(&self) -> io::Result<Option<RebuildKit>> {
        self.kits()?.newest()
    }

    /// Adds a kit, and copies it to the fixed name if the store allows that. `writer` distinguishes
    /// the hosts that share a directory.
    ///
    /// # Errors
    /// Also if the keyring does not encrypt, or the store's directory does not exist.
    pub(crate) fn write_kit(&self, kit: &RebuildKit, writer: &str) -> io::Result<()> {
        let content = self.encrypt_kit(kit)?;
        let last = self.kit_names()?.first().map_or(0, |it| it.number);
        let number = last.checked_add(1).ok_or_else(|| {
            io::Error::other(format!(
                "no number follows that of {KITS_DIR}/{last}-*. Delete that file"
            ))
        })?;
        // Stores refuse an overwrite with many different errors, so none of them stops the new kit.
        let copy = || self.put_kit(KIT_FILE, &content, writer);
        let copied = copy().or_else(|error| if is_outage(&error) { copy() } else { Err(error) });
        let fixed = if copied.is_ok() { digest(&content) } else { self.fixed_kit()?.0 };
        let name = KitName { number, digest: digest(&content), fixed };
        self.put_kit(&name.to_string(), &content, writer)
    }

    /// Deletes old kits that add nothing to `current`, which must have been read back. `trusted` has
    /// the fingerprints of its CA bundle. Stops at the first failure.
    pub(crate) fn prune_kits(&self, current: &RebuildKit, trusted: &[String]) -> io::Result<()> {
        let kits = self.kits()?;
        for name in kits.names.iter().skip(KITS_KEPT).rev().take(KITS_READ_MAX) {
            let older = match kits.read(Some(name)) {
                Err(error) if is_unusable_kit(&error) => None,
                read => Some(read?),
            };
            if current.supersedes(older.as_ref(), trusted) {
                self.remove_file(&name.to_string())?;
            }
        }
        Ok(())
    }

    /// Like [`Store::write_kit`], but only replaces the file with the fixed name.
    pub(crate) fn overwrite_kit(&self, kit: &RebuildKit, writer: &str) -> io::Result<()> {
        self.put_kit(KIT_FILE, &self.encrypt_kit(kit)?, writer)
    }

    fn encrypt_kit(&self, kit: &RebuildKit) -> io::Result<Vec<u8>> {
        self.keyring().encrypt_bytes(&serde_json::to_vec_pretty(kit)?)
    }

    fn kit_names(&self) -> io::Result<Vec<KitName>> {
        let files = self.names_below(KITS_DIR)?;
        let names: BTreeSet<KitName> = files.iter().filter_map(|it| KitName::parse(it)).collect();
        Ok(names.into_iter().rev().collect())
    }

    fn fixed_kit(&self) -> io::Result<(String, Option<Vec<u8>>)> {
        match if_found(self.fetch_kit(KIT_FILE)) {
            Ok(Some(content)) => Ok((digest(&content), Some(content))),
            Ok(None) => Ok((MISSING.to_owned(), None)),
            Err(error) if Refusal::of(&error).is_some() => Ok((UNKNOWN.to_owned(), None)),
            Err(error) => Err(error),
        }
    }

    fn fetch_kit(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        self.reader(name)?.take(KIT_BYTES_MAX).read_to_end(&mut content)?;
        Ok(content)
    }

    fn put_kit(&self, name: &str, content: &[u8], writer: &str) -> io::Result<()> {
        // A failed read-back must not delete the only kit, so the caller compares instead.
        self.put_file(name, content.to_vec(), &format!("{KIT_FILE}.{writer}.new"))
    }
}
