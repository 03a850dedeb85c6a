//! Checks that a rebuild could take the spec's stock etcd from the backups. It runs nothing.

use std::path::Path;

use backup::Store;
use spec::ClusterSpec;

use crate::provision::{digests::Digests, enrol::tokens::shown};

/// Bounds the downloads, because any writer of the backups can add files.
const COPIES_MAX: usize = 8;

/// The reason why a rebuild cannot use the stored copy of a binary, with the next step.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Gap {
    #[error(
        "the backups have no usable copy of {path} ({cause}), so a rebuild needs `--copy FILE={path}`. Running agents of this version store a missing copy; delete a damaged one first"
    )]
    NotStored { path: String, cause: String },
    #[error(
        "{file} has no digest of {path}, so a rebuild from this directory cannot trust the stored copy. Get that file from the spec's repository, or pass `--copy FILE={path}` or `--etcd-sha256 DIGEST` to `restore`"
    )]
    NoDigest { path: String, file: String },
}

/// Downloads and verifies the stored copies. Blocks.
pub(crate) fn gaps(spec: &ClusterSpec, store: &Store, digests: &Digests) -> Vec<Gap> {
    spec.stock_binaries().into_iter().filter_map(|it| check(it, store, digests).err()).collect()
}

fn check(binary: &Path, store: &Store, digests: &Digests) -> Result<(), Gap> {
    let (path, file) = (binary.display().to_string(), shown(&digests.file));
    let not_stored = |cause: String| Gap::NotStored { path: path.clone(), cause };
    let mut stored = store.binaries(binary).map_err(|error| not_stored(error.to_string()))?;
    if stored.is_empty() {
        return Err(not_stored("none is stored".to_owned()));
    }
    let known = digests.of(binary, None);
    stored.retain(|it| known.is_empty() || known.contains(&it.as_str()));
    if stored.is_empty() {
        return Err(not_stored(format!("none matches {file}")));
    }
    for sha256 in stored.iter().take(COPIES_MAX) {
        store.read_binary(binary, sha256).map_err(|error| not_stored(error.to_string()))?;
    }
    if known.is_empty() { Err(Gap::NoDigest { path, file }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::{Disk, RealDisk};

    use super::*;
    use crate::provision::digests::BinaryDigest;

    #[test]
    fn only_an_intact_copy_with_a_recorded_digest_leaves_no_gap() {
        let (dir, path) = (tempfile::tempdir().unwrap(), Path::new("/opt/etcd"));
        let store =
            backup::Directory::claim(Store::new(Arc::new(RealDisk), dir.path(), "c", "01234567"));
        RealDisk.create_dir_all(store.dir()).unwrap();
        let mut digests = Digests::beside(&dir.path().join("c.toml"), &RealDisk).unwrap();
        let lacks = |it: &Digests| matches!(check(path, &store, it), Err(Gap::NotStored { .. }));
        assert!(lacks(&digests));
        store.write_binary(path, b"forged".into(), "h").unwrap();
        assert!(matches!(check(path, &store, &digests), Err(Gap::NoDigest { .. })));
        let (architecture, sha256) = ("x86_64".to_owned(), backup::binary_digest(b"etcd"));
        digests
            .record([BinaryDigest { path: path.into(), architecture, sha256 }], &RealDisk)
            .unwrap();
        assert!(lacks(&digests));
        store.write_binary(path, b"etcd".into(), "h").unwrap();
        assert_eq!(check(path, &store, &digests), Ok(()));
        for item in RealDisk.list(&store.dir().join("binaries")).unwrap() {
            disk::replace(&RealDisk, &item.path, b"evil").unwrap();
        }
        assert!(lacks(&digests));
    }
}
