//! Runs blocking work in a private temporary directory.

use std::{io, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use disk::{Disk, DiskLock};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::oneshot,
};

use crate::{cleaner::Cleaner, environment::Environment, outcome::Failure};

const PREFIX: &str = "etcd-manager-";
/// The command holds this file's lock while it uses the directory.
const LOCK: &str = "in-use.lock";
/// An interrupted command waits this many times for its work to stop.
const STOP_ROUNDS: u32 = 20;
const STOP_INTERVAL: Duration = Duration::from_millis(100);

/// The directory holds decrypted data, so it is also removed after a signal, even `SIGKILL`. After a
/// power failure, the next command with the same `parent` removes it. `tempfile` does neither.
pub(crate) async fn run<T: Send + 'static>(
    parent: &Path,
    operation: &str,
    environment: &Environment,
    work: impl FnOnce(&Path, &Environment) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut hangup = signal(SignalKind::hangup())?;
    remove_abandoned(&*environment.disk, parent);
    let dir = parent.join(format!("{PREFIX}{operation}-{}", uuid::Uuid::new_v4().simple()));
    let dir = environment.disk.create_dir_all(&dir).and_then(|()| dir.canonicalize());
    let dir = dir.map_err(|error| {
        let advice = if parent == std::env::temp_dir() {
            "Set TMPDIR to a writable directory"
        } else {
            "Check its file system"
        };
        Failure::failed(format!(
            "cannot create a directory in {}: {error}. {advice}",
            parent.display()
        ))
    })?;
    // Both are only precautions: a file system may lack locks, and a container may lack a shell.
    let (_lock, _cleaner) = (lock(&*environment.disk, &dir).ok(), Cleaner::start(&dir));
    let (sender, mut finished) = oneshot::channel();
    let (environment, scratch) = (environment.clone(), dir.clone());
    // Unlike a blocking task, a thread does not delay the exit. Its child processes die with it.
    std::thread::spawn(move || drop(sender.send(work(&scratch, &environment))));
    let result = tokio::select! {
        result = &mut finished => Some(result),
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        _ = hangup.recv() => None,
    };
    if result.is_none() {
        // The work still creates files. Removing them makes it fail, unless it is in a long step.
        for _ in 0..STOP_ROUNDS {
            drop(remove(&dir));
            if tokio::time::timeout(STOP_INTERVAL, &mut finished).await.is_ok() {
                break;
            }
        }
    }
    let removed = if dir.exists() { remove(&dir) } else { Ok(()) };
    removed.map_err(|error| {
        let dir = dir.display();
        Failure::failed(format!("cannot remove {dir}: {error}. Delete it: it has decrypted data"))
    })?;
    result
        .and_then(Result::ok)
        .unwrap_or_else(|| Err(Failure::failed(format!("the {operation} was interrupted"))))
}

/// The file gets its name once it is locked, so that a new directory never appears abandoned.
fn lock(disk: &dyn Disk, dir: &Path) -> io::Result<Box<dyn DiskLock>> {
    let file = dir.join(LOCK).with_extension("new");
    let lock = disk.lock(&file)?;
    disk.rename(&file, &dir.join(LOCK)).map(|()| lock)
}

/// Removes this user's directories whose command no longer runs.
fn remove_abandoned(disk: &dyn Disk, parent: &Path) {
    let user = nix::unistd::geteuid().as_raw();
    for item in disk.list(parent).unwrap_or_default() {
        if item.name.starts_with(PREFIX)
            && item.path.symlink_metadata().is_ok_and(|it| it.is_dir() && it.uid() == user)
            && disk.lock_shared(&item.path.join(LOCK)).is_ok()
        {
            drop(remove(&item.path));
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a test member may still hold its lock")]
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    std::fs::remove_dir_all(dir)
}

#[cfg(test)]
mod tests {
    use disk::RealDisk;

    use super::*;

    #[test]
    fn only_abandoned_directories_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let dirs = ["etcd-manager-used", "etcd-manager-left", "etcd-manager-other", "other"]
            .map(|name| parent.path().join(name));
        for dir in &dirs {
            RealDisk.create_dir_all(dir).unwrap();
        }
        let _used = lock(&RealDisk, &dirs[0]).unwrap();
        for dir in [&dirs[1], &dirs[3]] {
            disk::replace(&RealDisk, &dir.join(LOCK), b"").unwrap();
        }
        remove_abandoned(&RealDisk, parent.path());
        assert_eq!(dirs.map(|it| it.exists()), [true, false, true, true]);
    }
}
