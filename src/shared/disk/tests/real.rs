//! Tests specific to the real disk: file modes and relative paths.

use std::os::unix::fs::PermissionsExt;

use crate::{Disk, Open, RealDisk, replace};

#[test]
fn directories_and_files_are_private_to_their_owner() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("a/b");
    RealDisk.create_dir_all(&dir).unwrap();
    replace(&RealDisk, &dir.join("replaced"), b"x").unwrap();
    drop(RealDisk.open(&dir.join("created"), Open::Create).unwrap());
    drop(RealDisk.lock(&dir.join("locked")).unwrap());
    let mode = |path: &str| {
        std::fs::metadata(root.path().join(path)).unwrap().permissions().mode() & 0o777
    };
    assert_eq!([mode("a"), mode("a/b")], [0o700; 2]);
    for name in ["replaced", "created", "locked"] {
        assert_eq!(mode(&format!("a/b/{name}")), 0o600, "{name}");
    }
}

#[test]
fn a_bare_file_name_works_as_a_path() {
    let name = format!("target-of-disk-test-{}", std::process::id());
    let path = std::path::Path::new(&name);
    replace(&RealDisk, path, b"x").unwrap();
    RealDisk.remove_file(path).unwrap();
    assert!(!RealDisk.exists(path).unwrap());
}
