//! Deletes member directories that a restore built but that never served clients.

use std::{collections::BTreeSet, io, path::Path};

use disk::{Disk, PURGING, RealDisk};
use spec::DataPaths;

/// The only entries that a staged data directory may contain.
const OWN: [&str; 2] = ["member", "member.restoring"];

/// Deletes the staged directories of an earlier attempt. Fails, and keeps the directory, if it
/// holds unexpected files.
pub(crate) fn clear(staged: &DataPaths) -> io::Result<()> {
    clear_member(&staged.data_dir)?;
    let Some(wal) = &staged.wal_dir else { return Ok(()) };
    let is_log = |name: &str| name.ends_with(".wal") || name.ends_with(".tmp");
    let mut restoring = wal.file_name().unwrap_or_default().to_owned();
    restoring.push(".restoring");
    clear_one(wal, &is_log)?;
    clear_one(&wal.with_file_name(restoring), &is_log)
}

/// Deletes a directory that holds only what a restore or an `etcd-node` creates.
///
/// # Errors
/// `AlreadyExists` if it holds anything else, or an I/O error.
pub fn clear_member(dir: &Path) -> io::Result<()> {
    // Nothing is deleted through a link, but the configured parent directory may be one.
    let parent = dir.parent().and_then(|parent| parent.canonicalize().ok());
    let real = parent.zip(dir.file_name()).map(|(parent, name)| parent.join(name));
    clear_one(real.as_deref().unwrap_or(dir), &|name| OWN.contains(&name))
}

fn clear_one(dir: &Path, is_own: &dyn Fn(&str) -> bool) -> io::Result<()> {
    let above = dir.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let name = dir.file_name().and_then(|name| name.to_str()).ok_or(io::ErrorKind::InvalidInput)?;
    let doomed = format!("{name}{PURGING}");
    if RealDisk.exists(&above.join(&doomed))? {
        disk::purge(above, &doomed)?;
    }
    if !RealDisk.exists(dir)? {
        return Ok(());
    }
    let names: BTreeSet<String> = RealDisk.list(dir)?.into_iter().map(|item| item.name).collect();
    if let Some(foreign) = names.iter().find(|name| !is_own(name)) {
        let text = format!(
            "refusing to delete {}: it contains {foreign:?}, which the manager did not create",
            dir.display()
        );
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
    }
    disk::purge(above, name)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn leftovers_of_a_restore_are_deleted_and_foreign_files_are_kept() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let staged = DataPaths { data_dir: at("n1.e2"), wal_dir: Some(at("wal.e2")) };
        for dir in
            ["n1.e2/member.restoring/kv", "n1.e2.purging/member", "wal.e2", "wal.e2.restoring"]
        {
            fs::create_dir_all(at(dir)).unwrap();
        }
        disk::replace(&RealDisk, &at("wal.e2/0.wal"), b"log").unwrap();
        clear(&staged).unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
        clear(&staged).unwrap();
        fs::create_dir_all(at("n1.e2/member")).unwrap();
        disk::replace(&RealDisk, &at("n1.e2/mine"), b"precious").unwrap();
        assert!(clear(&staged).unwrap_err().to_string().contains("mine"));
        assert!(fs::exists(at("n1.e2/member")).unwrap());
    }
}
