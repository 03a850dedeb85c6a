//! Writes the files of a host that has an issuer. Nodes may run as another user than the agent:
//! they can read the certificates and their own keys, and can replace nothing.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use disk::{Disk, Open};

use crate::{authority::BUNDLE_FILE, error::TlsError, settings::CertificateFiles};

/// The users that may read a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Public,
    /// Only the user that writes it.
    Agent,
    /// Only the owner of the file that it replaces.
    SameOwner,
}

pub(crate) fn create_directory(disk: &dyn Disk, host_dir: &Path) -> Result<(), TlsError> {
    disk.create_dir_all(host_dir).map_err(failed(host_dir))
}

/// Makes the agent the owner of `DIR/hosts/HOST`, and lets other users traverse these three
/// directories.
pub(crate) fn open_directory(disk: &dyn Disk, host_dir: &Path) -> Result<(), TlsError> {
    let own = draft(disk, &host_dir.join(BUNDLE_FILE), &[], Access::Agent)?;
    disk.chown_like(host_dir, &own).map_err(failed(host_dir))?;
    disk.remove_file(&own).map_err(failed(&own))?;
    let is_standard = host_dir.parent().is_some_and(|parent| parent.ends_with("hosts"));
    let levels = host_dir.ancestors().take(if is_standard { 3 } else { 1 });
    for directory in levels.filter(|directory| !directory.as_os_str().is_empty()) {
        let mode = fs::metadata(directory).map_err(failed(directory))?.permissions().mode();
        if mode & 0o011 != 0o011 {
            let opened = Permissions::from_mode(mode | 0o011);
            fs::set_permissions(directory, opened).map_err(failed(directory))?;
        }
    }
    Ok(())
}

/// Replaces a file atomically and durably.
pub(crate) fn write(
    disk: &dyn Disk,
    file: &Path,
    text: &str,
    access: Access,
) -> Result<(), TlsError> {
    write_bytes(disk, file, text.as_bytes(), access)
}

/// Like [`write()`], for content that is not text.
pub(crate) fn write_bytes(
    disk: &dyn Disk,
    file: &Path,
    content: &[u8],
    access: Access,
) -> Result<(), TlsError> {
    disk.rename(&draft(disk, file, content, access)?, file).map_err(failed(file))
}

/// Replaces a certificate and its key, with nothing between the two renames.
#[expect(clippy::disallowed_methods, reason = "the second rename syncs the directory for both")]
pub(crate) fn write_pair(
    disk: &dyn Disk,
    files: &CertificateFiles,
    certificate: &str,
    key: &str,
    access: Access,
) -> Result<(), TlsError> {
    let key = draft(disk, &files.key, key.as_bytes(), access)?;
    let certificate = draft(disk, &files.certificate, certificate.as_bytes(), Access::Public)?;
    fs::rename(key, &files.key).map_err(failed(&files.key))?;
    disk.rename(&certificate, &files.certificate).map_err(failed(&files.certificate))
}

/// Writes the new content next to `file`, with its final owner and mode.
fn draft(
    disk: &dyn Disk,
    file: &Path,
    content: &[u8],
    access: Access,
) -> Result<PathBuf, TlsError> {
    let draft = file.with_extension("tmp");
    let write = || {
        // A leftover could have another owner or mode.
        if fs::symlink_metadata(&draft).is_ok() {
            disk.remove_file(&draft)?;
        }
        let open = disk.open(&draft, Open::Create)?;
        open.write_at(content, 0)?;
        match access {
            Access::Public => fs::set_permissions(&draft, Permissions::from_mode(0o644))?,
            Access::SameOwner if file.exists() => disk.chown_like(&draft, file)?,
            Access::SameOwner | Access::Agent => {}
        }
        open.sync()
    };
    write().map_err(failed(file))?;
    Ok(draft)
}

fn failed(file: &Path) -> impl FnOnce(io::Error) -> TlsError {
    let file = file.to_owned();
    move |source| TlsError::Write { file, source }
}
