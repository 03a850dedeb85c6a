//! The guard: a regular file in a data directory that makes stock etcd exit at startup, whoever
//! starts it and with whichever flags (R3, docs/internals/decisions/0035-a-guard-fences-stock-etcd.md).
//!
//! Only the file's existence matters, so placing and removing it are atomic. Archiving leaves it in
//! place.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use disk::{Disk, GUARD, Open};

const TEXT: &str = "etcd-manager created this file to keep etcd from starting in this directory.\n\
    The member is fenced by a recovery, or its cluster has been replaced.\n\
    The agent removes the file when a member may run here. Deleting it can split the cluster.\n";

/// Whether the data directory has a guard. The directory of a real v2 proxy is not one.
pub(crate) fn is_placed(disk: &dyn Disk, data_dir: &Path) -> bool {
    let items = disk.list(data_dir).unwrap_or_default();
    items.iter().any(|item| item.name == GUARD && !item.is_dir)
}

/// Places the guard durably in an existing directory. Repeating the call changes nothing.
pub(crate) fn install(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    match disk.open(&data_dir.join(GUARD), Open::CreateNew) {
        Ok(file) => {
            // The text is only an explanation, and must not stand in the way on a full disk.
            if let Err(error) = file.write_at(TEXT.as_bytes(), 0).and_then(|()| file.sync()) {
                tracing::debug!("the guard in {} is empty: {error}", data_dir.display());
            }
        }
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    disk.sync_dir(data_dir)
}

/// Removes the guard durably, if there is one.
pub(crate) fn remove(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    if !is_placed(disk, data_dir) {
        return Ok(());
    }
    disk.remove_file(&data_dir.join(GUARD))?;
    disk.sync_dir(data_dir)
}

#[cfg(test)]
mod tests {
    use disk::{Directory, sim::SimDisk};

    use super::*;

    /// R3: from the moment that `install` returns, no crash leaves the directory unguarded.
    #[test]
    fn the_guard_outlasts_archiving_and_installation_wherever_power_goes_r3() {
        let home = Path::new("/disk");
        let directory = Directory::mounted(home);
        let staged = directory.alongside("e2");
        for step in 1.. {
            let disk = SimDisk::new();
            for dir in [home.join("member/wal"), staged.join("member/new")] {
                disk.create_dir_all(&dir).unwrap();
            }
            disk.power_off_after(step);
            let was_placed = install(&disk, home).is_ok();
            let replaced =
                directory.archive(&disk, "n1").and_then(|_| directory.fill(&disk, &staged));
            disk.crash(step);
            assert!(!was_placed || is_placed(&disk, home), "step {step}");
            if was_placed && replaced.is_ok() {
                assert!(step > 5 && disk.exists(&home.join("member/new")).unwrap());
                break;
            }
        }
    }

    #[test]
    fn the_directory_of_a_proxy_is_never_removed() {
        let (disk, home) = (SimDisk::new(), Path::new("/data"));
        disk.create_dir_all(&home.join(GUARD)).unwrap();
        assert!(!is_placed(&disk, home));
        remove(&disk, home).unwrap();
        assert!(disk.exists(&home.join(GUARD)).unwrap());
    }
}
