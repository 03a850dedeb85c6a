//! The rebuild kit: everything besides the data that a cluster needs to be rebuilt on empty hosts.
//! It is one encrypted file next to the backups, which retention never deletes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind, Read},
};

use base::certificates::{EncryptedCa, IssuedCertificate};
use disk::Open;
use serde::{Deserialize, Serialize};

use crate::{
    snapshot::damaged,
    store::{Store, if_found},
};

pub const KIT_FILE: &str = "rebuild.json.age";
/// The format that this build writes, and the highest that it reads.
pub const KIT_VERSION: u32 = 1;
const KIT_BYTES_MAX: u64 = 64 << 20;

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
}

/// The part of a kit that every build can decode.
#[derive(Deserialize)]
struct Head {
    version: u32,
}

impl Store {
    /// Reads the kit with this store's keyring. Returns `None` if there is none.
    ///
    /// # Errors
    /// `InvalidInput` if no key fits, `InvalidData` if the file is damaged, and `Unsupported` if it
    /// has a newer format.
    pub fn read_kit(&self) -> io::Result<Option<RebuildKit>> {
        let mut file = Vec::new();
        let read =
            self.reader(KIT_FILE).and_then(|it| it.take(KIT_BYTES_MAX).read_to_end(&mut file));
        if if_found(read)?.is_none() {
            return Ok(None);
        }
        let plain = self.keyring().decrypt_bytes(&file)?;
        let invalid = |error: serde_json::Error| damaged(error.to_string());
        let Head { version } = serde_json::from_slice(&plain).map_err(invalid)?;
        if version > KIT_VERSION {
            let text = format!(
                "{KIT_FILE} has format {version}, but this build reads only up to {KIT_VERSION}; use a newer etcd-manager"
            );
            return Err(io::Error::new(ErrorKind::Unsupported, text));
        }
        serde_json::from_slice(&plain).map(Some).map_err(invalid)
    }

    /// Replaces the kit atomically. `writer` distinguishes the hosts that share a directory.
    ///
    /// # Errors
    /// Also if the keyring does not encrypt, or the store's directory does not exist.
    pub fn write_kit(&self, kit: &RebuildKit, writer: &str) -> io::Result<()> {
        let content = self.keyring().encrypt_bytes(&serde_json::to_vec_pretty(kit)?)?;
        // A failed read-back must not delete the only kit, so the caller compares instead.
        if let Some(bucket) = self.bucket() {
            return bucket.objects().put(&bucket.key(KIT_FILE), content.into());
        }
        let draft = self.dir().join(format!("{KIT_FILE}.{writer}.new"));
        let file = self.disk.open(&draft, Open::Create)?;
        file.set_len(0)?;
        file.write_at(&content, 0)?;
        file.sync()?;
        drop(file);
        self.disk.rename(&draft, &self.dir().join(KIT_FILE))
    }
}
