//! The workstation's copies of the secrets that a spec expects on every host: the backup key, the
//! store credentials and the password files. New hosts receive them, and the CA archive includes them.

use std::{
    collections::BTreeMap,
    io,
    path::{Component, Path, PathBuf},
};

pub use agent::rebuild_check::secrets;
use bucket::{Selection, Variables};
use disk::Disk;
use pki::store::AUTHORITY;
use spec::ClusterSpec;

use crate::outcome::Failure;

/// The directory of the copies, in the PKI directory. It mirrors the hosts' root directory.
pub(crate) const HOST_FILES: &str = "host-files";

/// A file on this machine that cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {}: {cause}", path.display())]
pub struct FileError {
    pub(crate) operation: &'static str,
    pub(crate) path: PathBuf,
    pub(crate) cause: io::Error,
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        Self::failed(error.to_string())
    }
}

/// The copies in one PKI directory. Every `path` is a path on the hosts.
#[derive(Debug, Clone)]
pub struct HostFiles {
    dir: PathBuf,
}

impl HostFiles {
    pub fn of(pki: &Path) -> Self {
        Self { dir: pki.join(HOST_FILES) }
    }

    /// The path of the copy, which is always inside the directory.
    pub fn local(&self, path: &Path) -> PathBuf {
        let names = path.components().filter(|it| matches!(it, Component::Normal(_)));
        self.dir.join(names.collect::<PathBuf>())
    }

    /// The file that stands for `path` here: the copy, or the original if there is no other host.
    pub fn source(&self, spec: &ClusterSpec, path: &Path) -> PathBuf {
        if is_single_machine(spec) { path.to_owned() } else { self.local(path) }
    }

    pub fn read(&self, disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, FileError> {
        read_file(disk, &self.local(path))
    }

    pub fn write(&self, disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), FileError> {
        write_file(disk, &self.local(path), content)
    }

    /// The files that the store credentials refer to, such as a CA bundle, if they are next to them.
    pub(crate) fn attachments(&self, disk: &dyn Disk, spec: &ClusterSpec) -> Vec<PathBuf> {
        let Some(backup) = &spec.backup else { return Vec::new() };
        let Some(path) = &backup.credentials_file else { return Vec::new() };
        // The agents' access check reports a file that cannot be loaded.
        let selection =
            Selection::load(&backup.stores, disk, &self.source(spec, path), &Variables::default())
                .unwrap_or_default();
        let names = selection.files().into_iter().filter_map(Path::file_name);
        let paths = names.map(|name| path.with_file_name(name));
        paths.filter(|it| disk.exists(&self.source(spec, it)).unwrap_or(false)).collect()
    }

    /// The paths of the spec's secrets and of [`Self::attachments`].
    pub(crate) fn paths(&self, disk: &dyn Disk, spec: &ClusterSpec) -> Vec<PathBuf> {
        secrets(spec).into_iter().map(Path::to_owned).chain(self.attachments(disk, spec)).collect()
    }

    /// Writes the copies that `memory` has decrypted to the real disk.
    pub fn save(&self, memory: &dyn Disk, spec: &ClusterSpec) -> Result<(), FileError> {
        let files = self.read_all(memory, spec)?;
        files.iter().try_for_each(|(path, content)| self.write(&disk::RealDisk, path, content))
    }

    /// The hosts' files that have a copy.
    pub(crate) fn read_all(
        &self,
        disk: &dyn Disk,
        spec: &ClusterSpec,
    ) -> Result<BTreeMap<PathBuf, Vec<u8>>, FileError> {
        let mut files = BTreeMap::new();
        for path in self.paths(disk, spec) {
            let content = self.read(disk, &path)?;
            files.extend(content.map(|content| (path, content)));
        }
        Ok(files)
    }
}

/// Whether a file on this machine is among the copies of some PKI directory.
pub fn is_copy(file: &Path) -> bool {
    file.iter().any(|name| name == HOST_FILES)
}

/// Whether all nodes run on this machine, without enrolled agents.
pub fn is_single_machine(spec: &ClusterSpec) -> bool {
    // After `pki init`, the nodes read their certificates from the CA's own directory.
    let is_local = |pki: &PathBuf| pki.join(AUTHORITY).is_dir() && !pki.join("tokens").exists();
    (spec.renewal.is_none() || spec.pki.as_ref().is_some_and(is_local))
        && host::remote_hosts(spec).is_empty()
}

pub(crate) fn read_file(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    match disk::read(disk, path) {
        Ok(content) => Ok(Some(content)),
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(FileError { operation: "read", path: path.to_owned(), cause }),
    }
}

/// Writes a file that only its owner can read, and creates its directory.
pub(crate) fn write_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), FileError> {
    let made = path.parent().map_or(Ok(()), |dir| disk.create_dir_all(dir));
    made.and_then(|()| disk::replace(disk, path, content)).map_err(|cause| FileError {
        operation: "write",
        path: path.to_owned(),
        cause,
    })
}
