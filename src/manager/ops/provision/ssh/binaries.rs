//! The workstation's copies of the stock etcd from `init --etcd` or `--copy`, one for each architecture.
//! `--ssh` copies them to the hosts that lack the spec's `binary`.

use std::path::{Path, PathBuf};

use disk::Disk;

use super::{
    files::{Kind, Upload},
    programs::{MACHINES, Program, machine},
};
use crate::{
    host_files::{read_file, write_file},
    outcome::Failure,
};

/// The directory of the copies, in the PKI directory.
const BINARIES: &str = "binaries";

/// The architecture of a 64-bit Linux program, as `uname -m` names it.
#[must_use]
pub fn architecture(program: &[u8]) -> Option<&'static str> {
    machine(program)
}

fn local(pki: &Path, path: &Path, architecture: &str) -> PathBuf {
    pki.join(BINARIES).join(path.strip_prefix("/").unwrap_or(path)).join(architecture)
}

/// Keeps the binary for `path` on the hosts, with its checksum. Returns the path of the copy.
pub fn store(
    disk: &dyn Disk,
    pki: &Path,
    path: &Path,
    architecture: &str,
    bytes: Vec<u8>,
) -> Result<PathBuf, Failure> {
    let (file, program) = (local(pki, path, architecture), Program::new(bytes));
    write_file(disk, &pki.join(BINARIES).join(".gitignore"), b"*\n")?;
    write_file(disk, &file.with_extension("sha256"), program.sha256.as_bytes())?;
    write_file(disk, &file, &program.bytes)?;
    Ok(file)
}

/// Keeps the binaries of `--copy`, if this machine has a PKI directory.
pub(super) fn keep(disk: &dyn Disk, pki: &Path, uploads: &[Upload]) -> Result<(), Failure> {
    if !pki.is_dir() {
        return Ok(());
    }
    for upload in uploads.iter().filter(|it| it.kind == Kind::Binary && it.stored.is_none()) {
        if let Some(name) = machine(&upload.content.bytes) {
            store(disk, pki, &upload.path, name, upload.content.bytes.clone())?;
        }
    }
    Ok(())
}

/// Adds the copies for `path`, except for the architectures that `--copy` has provided.
pub(super) fn add(
    disk: &dyn Disk,
    pki: &Path,
    path: &Path,
    uploads: &mut Vec<Upload>,
) -> Result<(), Failure> {
    for (_, name) in MACHINES {
        let fits = |it: &Upload| machine(&it.content.bytes).is_none_or(|it| it == name);
        if uploads.iter().any(|it| it.path == path && fits(it)) {
            continue;
        }
        let file = local(pki, path, name);
        let Some(content) = read_file(disk, &file)?.map(Program::new) else { continue };
        let sum = read_file(disk, &file.with_extension("sha256"))?.unwrap_or_default();
        if sum != content.sha256.as_bytes() {
            return Err(Failure::failed(format!(
                "{} has changed since it was stored. Delete it, and pass the binary with `--copy FILE`",
                file.display()
            )));
        }
        let (path, kind) = (path.to_owned(), Kind::Binary);
        uploads.push(Upload { path, kind, content, stored: Some(file) });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use disk::RealDisk;

    use super::*;

    #[test]
    fn a_copied_binary_is_offered_later_if_there_is_a_pki_directory() {
        let (dir, path) = (tempfile::tempdir().unwrap(), Path::new("/opt/etcd"));
        let content = Program::new([&b"\x7fELF\x02\x01"[..], &[0; 12], &[62, 0]].concat());
        let copied = [Upload { path: path.to_owned(), kind: Kind::Binary, content, stored: None }];
        for (pki, count) in [(dir.path().join("missing"), 0), (dir.path().to_owned(), 1)] {
            keep(&RealDisk, &pki, &copied).unwrap();
            let mut uploads = Vec::new();
            add(&RealDisk, &pki, path, &mut uploads).unwrap();
            assert_eq!(uploads.len(), count);
            assert!(uploads.iter().all(|it| it.content.bytes == copied[0].content.bytes));
        }
    }

    #[test]
    fn a_stored_binary_is_offered_once_for_its_path_and_never_if_it_is_damaged() {
        let (dir, path) = (tempfile::tempdir().unwrap(), Path::new("/opt/etcd"));
        let file = store(&RealDisk, dir.path(), path, "x86_64", b"one".to_vec()).unwrap();
        let mut uploads = Vec::new();
        for (path, count) in [(Path::new("/opt/other"), 0), (path, 1), (path, 1)] {
            add(&RealDisk, dir.path(), path, &mut uploads).unwrap();
            assert_eq!(uploads.len(), count);
        }
        write_file(&RealDisk, &file, b"two").unwrap();
        assert!(add(&RealDisk, dir.path(), path, &mut Vec::new()).is_err());
    }
}
