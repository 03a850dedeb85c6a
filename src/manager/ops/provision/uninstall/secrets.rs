//! Decides which of the cluster's secrets an uninstallation deletes from a host. A key or a password
//! goes only if the workstation has the same content, so that its only copy is never lost.

use std::{
    io::ErrorKind,
    path::{Component, Path, PathBuf},
};

use disk::Disk;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use spec::ClusterSpec;

use crate::{environment::CONFIG_DIR, host_files::HostFiles};

/// A secret file that the spec expects on the hosts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Secret {
    pub(super) path: PathBuf,
    /// Store credentials can be issued again.
    is_replaceable: bool,
    /// The SHA-256 of the workstation's copy.
    copy: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Delete,
    /// The workstation has no file with this content.
    OnlyCopy,
    /// It is outside the manager's directory, so other programs or hosts may use it.
    Foreign,
}

impl Secret {
    /// Lists the secrets on the workstation. Password files count only if the cluster continues
    /// elsewhere, because an ejected cluster needs them to be adopted again.
    pub(crate) fn all(
        spec: &ClusterSpec,
        copies: Option<&HostFiles>,
        has_passwords: bool,
        disk: &dyn Disk,
    ) -> Vec<Self> {
        let secret = |path: &PathBuf, is_replaceable| {
            let copy = copies.and_then(|it| it.read(disk, path).ok().flatten());
            Self { path: path.clone(), is_replaceable, copy: copy.as_deref().map(digest) }
        };
        let key = spec.backup.iter().flat_map(|it| &it.key_file);
        let credentials = spec.backup.iter().flat_map(|it| &it.credentials_file);
        let passwords = spec.password_files().into_values().filter(|_| has_passwords);
        let mut all = Vec::from_iter(key.chain(passwords).map(|it| secret(it, false)));
        all.extend(credentials.map(|it| secret(it, true)));
        all.sort_by(|one, other| one.path.cmp(&other.path));
        all.dedup_by(|one, other| one.path == other.path);
        all
    }

    /// Runs on the host. `None` if the host does not have the file.
    pub(super) fn verdict(&self, disk: &dyn Disk) -> Option<Verdict> {
        match disk::read(disk, &self.path) {
            Ok(content) => Some(self.decide(&content)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(_) => Some(Verdict::OnlyCopy),
        }
    }

    fn decide(&self, content: &[u8]) -> Verdict {
        if !is_ours(&self.path) {
            Verdict::Foreign
        } else if self.is_replaceable || self.copy == Some(digest(content)) {
            Verdict::Delete
        } else {
            Verdict::OnlyCopy
        }
    }
}

fn is_ours(path: &Path) -> bool {
    path.starts_with(CONFIG_DIR) && path.components().all(|it| it != Component::ParentDir)
}

fn digest(content: &[u8]) -> String {
    base::hex(&Sha256::digest(content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_copy_of_a_key_is_never_deleted() {
        let decide = |path: &str, is_replaceable, copy: Option<&str>| {
            let copy = copy.map(|it| digest(it.as_bytes()));
            Secret { path: path.into(), is_replaceable, copy }.decide(b"key")
        };
        let own = "/etc/etcd-manager/secret";
        assert_eq!(decide(own, false, Some("key")), Verdict::Delete);
        assert_eq!(decide(own, false, Some("another key")), Verdict::OnlyCopy);
        assert_eq!(decide(own, false, None), Verdict::OnlyCopy);
        assert_eq!(decide(own, true, None), Verdict::Delete);
        for shared in ["/root/.aws/credentials", "/etc/etcd-manager/../aws"] {
            assert_eq!(decide(shared, true, Some("key")), Verdict::Foreign);
        }
    }
}
