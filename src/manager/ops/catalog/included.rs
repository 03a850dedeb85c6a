//! The files of `backup create --include`: an encrypted tar archive next to each backup.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind, Read as _},
    path::{Component, Path, PathBuf},
};

use backup::{Catalog, IncludedFiles, Keyring, Manifest};
use disk::{Disk, Open};
use sha2::{Digest as _, Sha256};

use super::{history::by_time, jobs::manifests};
use crate::outcome::Failure;

/// The archive is held in memory.
const BYTES_MAX: u64 = 16 << 20;
/// Each file and directory counts at least this much, which also ends a loop of links.
const ENTRY_BYTES: u64 = 1024;

/// The contents of files, by their path below the root directory.
#[derive(Default)]
pub struct Files(BTreeMap<PathBuf, Vec<u8>>);

impl std::fmt::Debug for Files {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

impl Files {
    /// Reads files and directories, and follows links. An entry that is missing or unreadable is
    /// left out. So is a whole path after any other error.
    pub(crate) fn collect(paths: &[PathBuf]) -> (Self, Vec<io::Error>) {
        let (mut all, mut budget, mut errors) = (Self::default(), BYTES_MAX, Vec::new());
        for path in paths {
            let (mut own, mut left) = (Self::default(), budget);
            let has_parent = path.components().any(|it| it == Component::ParentDir);
            let full = if has_parent { path.canonicalize() } else { std::path::absolute(path) };
            match full
                .map_err(|it| naming(path, &it))
                .and_then(|it| own.add(&it, &mut left, &mut errors))
            {
                Ok(()) if own.0.is_empty() => {
                    errors.push(naming(path, &io::Error::other("it has no regular file")));
                }
                Ok(()) => {
                    all.0.append(&mut own.0);
                    budget = left;
                }
                Err(error) => errors.push(error),
            }
        }
        (all, errors)
    }

    fn add(
        &mut self,
        path: &Path,
        budget: &mut u64,
        errors: &mut Vec<io::Error>,
    ) -> io::Result<()> {
        let failed = |error| naming(path, &error);
        let (found, mut content) = (path.metadata().map_err(failed)?, Vec::new());
        if found.is_file() {
            fs::File::open(path)
                .and_then(|it| it.take(*budget).read_to_end(&mut content))
                .map_err(failed)?;
        }
        let left = budget.checked_sub(content.len() as u64 + ENTRY_BYTES);
        *budget =
            left.ok_or_else(|| failed(io::Error::other("the included files exceed 16 MiB")))?;
        if found.is_file() {
            self.0.insert(path.components().skip(1).collect(), content);
        } else if found.is_dir() {
            for entry in fs::read_dir(path).map_err(failed)? {
                match self.add(&entry.map_err(failed)?.path(), budget, errors) {
                    Err(it)
                        if matches!(
                            it.kind(),
                            ErrorKind::NotFound | ErrorKind::PermissionDenied
                        ) =>
                    {
                        errors.push(it);
                    }
                    added => added?,
                }
            }
        }
        Ok(())
    }

    /// The encrypted archive, and its description for the manifest.
    pub(crate) fn pack(
        &self,
        keyring: &Keyring,
        is_complete: bool,
    ) -> io::Result<(Vec<u8>, IncludedFiles)> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, content) in &self.0 {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            builder.append_data(&mut header, path, content.as_slice())?;
        }
        let archive = keyring.encrypt_bytes(&builder.into_inner()?)?;
        let sha256 = base::hex(&Sha256::digest(&archive));
        Ok((archive, IncludedFiles { count: self.0.len(), is_complete, sha256 }))
    }

    /// Downloads, checks and decrypts the files of a backup, if it has any.
    pub fn of(catalog: &Catalog, manifest: &Manifest) -> Result<Option<Self>, Failure> {
        let Some(expected) = manifest.included() else { return Ok(None) };
        let read = || {
            let source = catalog.sources().iter().find(|it| manifests(it).any(|it| it == manifest));
            let store = &source.ok_or(ErrorKind::NotFound)?.store;
            let archive = store.included(manifest.id)?;
            if base::hex(&Sha256::digest(&archive)) != expected.sha256 {
                return Err(io::Error::other("their checksum does not match the manifest"));
            }
            Self::parse(&store.keyring().decrypt_bytes(&archive)?)
        };
        read().map(Some).map_err(|error| Failure::failed(format!(
            "cannot read the included files of backup {}: {error}. Create a new backup, or export an earlier one with --id",
            manifest.id
        )))
    }

    /// A public key is enough to make an archive, so its paths are not trusted.
    fn parse(archive: &[u8]) -> io::Result<Self> {
        let mut files = Self::default();
        for entry in tar::Archive::new(archive).entries()? {
            let (mut entry, mut content) = (entry?, Vec::new());
            let path = entry.path()?.into_owned();
            let is_below = path.components().all(|it| matches!(it, Component::Normal(_)));
            if !is_below || !entry.header().entry_type().is_file() {
                return Err(io::Error::other(format!(
                    "{path:?} is not a file with a relative path"
                )));
            }
            entry.read_to_end(&mut content)?;
            files.0.insert(path, content);
        }
        Ok(files)
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Creates `dir`, which must not exist, and writes the files below it.
    pub fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        std::os::unix::fs::DirBuilderExt::mode(&mut fs::DirBuilder::new(), 0o700).create(dir)?;
        for (path, content) in &self.0 {
            let path = dir.join(path);
            disk.create_dir_all(path.parent().unwrap_or(dir))?;
            let file = disk.open(&path, Open::CreateNew)?;
            file.write_at(content, 0).and_then(|()| file.sync())?;
        }
        Ok(())
    }
}

fn naming(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// A message if a backup lacks files that it was meant to have, or that another backup has.
pub fn shortfall(catalog: &Catalog, manifest: &Manifest) -> Option<String> {
    let all = catalog.listed_backups().filter_map(backup::Backup::whole);
    let complete = all.filter(|it| it.included().is_some_and(|it| it.is_complete));
    let other = complete.map(|it| it.id).max_by_key(|id| by_time(*id));
    let lack = match manifest.included() {
        Some(files) if !files.is_complete => "lacks some of the files of --include",
        None if other.is_some() => "has no included files",
        _ => return None,
    };
    let advice = other.map_or_default(|id| format!(". `backup export --id {id}` has them"));
    Some(format!("backup {} {lack}{advice}", manifest.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_below_the_directory_are_accepted() {
        for (name, kind, is_accepted) in [
            ("etc/a", tar::EntryType::Regular, true),
            ("/etc/a", tar::EntryType::Regular, false),
            ("a/../../b", tar::EntryType::Regular, false),
            ("etc/a", tar::EntryType::Symlink, false),
        ] {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_size(0);
            header.set_cksum();
            assert_eq!(Files::parse(header.as_bytes()).is_ok(), is_accepted, "{name}");
        }
    }

    #[test]
    fn a_bad_path_does_not_cost_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["large", "missing", "loop", "small"].map(|it| dir.path().join(it));
        fs::File::create(&paths[0]).unwrap().set_len(BYTES_MAX).unwrap();
        fs::create_dir_all(&paths[2]).unwrap();
        std::os::unix::fs::symlink(".", paths[2].join("again")).unwrap();
        fs::create_dir_all(&paths[3]).unwrap();
        fs::File::create(paths[3].join("key")).unwrap();
        std::os::unix::fs::symlink("gone", paths[3].join("dangling")).unwrap();
        let (files, errors) = Files::collect(&paths);
        assert_eq!((files.0.len(), errors.len()), (1, 4));
    }
}
