//! Replaces the offline key and the hosts' backup key. Each new file starts with the earlier keys, so
//! that it still decrypts every backup, and only its last key encrypts.

use std::path::{Path, PathBuf};

use disk::Disk;
use spec::{ClusterSpec, Loaded};

use super::{SetupError, edited, hosts_key_path, letters};
use crate::{
    ca_archive::hosts_keyring,
    host_files::{HostFiles, read_file, write_file},
};

/// Writes a new offline key next to `old`. Returns its path and its public key.
pub fn offline_key(
    old: &Path,
    spec: &ClusterSpec,
    disk: &dyn Disk,
) -> Result<(PathBuf, String), SetupError> {
    let recipients = spec.backup.as_ref().map_or(&[][..], |it| &it.recipients);
    let (text, public) = backup::generate_key_like(recipients);
    let file = old.with_file_name(format!("offline-{}.key", letters(&public)));
    write_after(old, &file, &text, disk)?;
    pki::gitignore::add_if_near(&file);
    Ok((file, public))
}

/// The spec with `recipient` as its only offline key, and with a new key file for the hosts. Writes
/// this machine's copy of that file unless it exists, and then also returns its path.
pub fn spec_for(
    recipient: &str,
    before: &Loaded,
    pki: &Path,
    disk: &dyn Disk,
) -> Result<(Loaded, Option<PathBuf>), SetupError> {
    let (spec, path) = (&before.spec, hosts_key_path(&before.spec, recipient));
    let local = |path: &Path| HostFiles::of(pki).source(spec, path);
    let is_new = read_file(disk, &local(&path))?.is_none();
    if is_new && let Some(old) = spec.backup.as_ref().and_then(|it| it.key_file.as_ref()) {
        hosts_keyring(disk, pki, spec)?;
        let (text, _) = backup::generate_key_like(&[recipient.to_owned()]);
        write_after(&local(old), &local(&path), &text, disk)?;
        if !local(&path).starts_with(pki) {
            pki::gitignore::add(&local(&path));
        }
    }
    let keys = vec![
        ("recipients", std::iter::once(recipient).collect()),
        ("key-file", path.to_string_lossy().as_ref().into()),
    ];
    Ok((edited(before, None, keys)?, is_new.then(|| local(&path))))
}

fn write_after(old: &Path, new: &Path, key: &str, disk: &dyn Disk) -> Result<(), SetupError> {
    let old = read_file(disk, old)?.unwrap_or_default();
    Ok(write_file(disk, new, &[old.trim_ascii_end(), b"\n", key.as_bytes()].concat())?)
}
