//! The temporary files of a restore on the machine that runs the command.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use backup::{Scratch, WatchedDisk};
use disk::Disk;

use super::Job;
use crate::{
    cleaner::Cleaner,
    scratch::{candidates, is_workstation},
};

/// No member of the cluster runs on a workstation.
const WORKSTATION_RESERVE: u64 = 16 << 20;

/// A file that is removed when this is dropped or the process is killed. After a power failure, the
/// next restore removes it.
pub(crate) struct Temporary {
    pub(super) path: PathBuf,
    /// `None` keeps the file.
    pub(super) disk: Option<Arc<dyn Disk>>,
    pub(super) cleaner: Option<Cleaner>,
}

impl Drop for Temporary {
    fn drop(&mut self) {
        self.disk.iter().for_each(|disk| disk.remove_file(&self.path).unwrap_or_default());
    }
}

impl Job<'_> {
    /// Has `write` create a file of about `bytes` in the first scratch directory in which it fits. A
    /// dry run uses `TMPDIR` in place of a directory that it would have to create.
    pub(super) fn in_scratch(
        self,
        bytes: u64,
        write: impl Fn(&WatchedDisk, &Path) -> io::Result<()>,
    ) -> io::Result<Temporary> {
        let Self { arguments, spec, environment, .. } = self;
        let (reserve, last) = if is_workstation(spec) {
            (WORKSTATION_RESERVE, std::env::temp_dir())
        } else {
            (host::RECOVERY_RESERVE, spec.dir.clone())
        };
        let mut dirs = candidates(Some(spec), last, environment);
        for dir in dirs.iter_mut().filter(|_| arguments.dry_run) {
            if !dir.exists() || disk::not_writable(dir).is_some() {
                *dir = std::env::temp_dir();
            }
        }
        dirs.dedup();
        let (disk, mut causes) = (WatchedDisk::new(environment.disk.clone(), reserve), Vec::new());
        // Other machines may share the directory.
        let start = format!("restore-{}-", nix::unistd::gethostname()?.display());
        for dir in dirs {
            remove_abandoned(&disk, &dir, &start);
            let written = Scratch::choose(&disk, [dir], bytes..=bytes, true).map(|scratch| {
                let path = scratch.directory().join(format!("{start}{}.db", std::process::id()));
                let cleaner = Cleaner::start(&path);
                let file = Temporary { path, disk: Some(environment.disk.clone()), cleaner };
                write(&disk, &file.path).map(|()| file)
            });
            match written {
                Ok(Err(error)) if error.kind() != io::ErrorKind::StorageFull => return Err(error),
                Ok(Err(error)) | Err(error) => causes.push(error.to_string()),
                Ok(file) => return file,
            }
        }
        Err(io::Error::other(format!(
            "nothing was changed: cannot write the snapshot to restore: {}. Free disk space. On a workstation, you can set TMPDIR to another directory",
            causes.join("; ")
        )))
    }
}

/// Removes the files of this machine's restores whose process has exited.
fn remove_abandoned(disk: &dyn Disk, dir: &Path, start: &str) {
    for item in disk.list(dir).unwrap_or_default() {
        let pid = item.name.strip_prefix(start).and_then(|rest| Some(rest.split_once(".db")?.0));
        let pid = pid.and_then(|pid| pid.parse::<u32>().ok());
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists()) {
            // Another user's file stays.
            disk.remove_file(&item.path).unwrap_or_default();
        }
    }
}
