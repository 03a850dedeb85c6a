//! Whether this agent has joined a control group and has not yet applied its own admission.
//!
//! The control log cannot tell: it lacks a removed agent too. An empty file therefore keeps the fact across a restart.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use disk::Disk;

#[derive(Debug)]
pub(crate) struct Joining {
    disk: Arc<dyn Disk>,
    file: PathBuf,
    is_set: AtomicBool,
}

impl Joining {
    pub(crate) fn read(disk: Arc<dyn Disk>, state_dir: &Path) -> Self {
        let file = state_dir.join("joining");
        let is_set = AtomicBool::new(disk.exists(&file).unwrap_or(false));
        Self { disk, file, is_set }
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    pub(super) fn begin(&self) {
        self.is_set.store(true, Ordering::Release);
        self.warn_of(disk::replace(&*self.disk, &self.file, b""));
    }

    pub(super) fn end(&self) {
        if self.is_set.swap(false, Ordering::AcqRel) {
            self.warn_of(self.disk.remove_file(&self.file));
        }
    }

    /// A failure matters only after a restart, so the join continues.
    fn warn_of(&self, result: io::Result<()>) {
        if let Err(error) = result {
            tracing::warn!("cannot update {}: {error}", self.file.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_join_survives_a_restart() {
        let state_dir = tempfile::tempdir().unwrap();
        let restarted = || Joining::read(Arc::new(disk::RealDisk), state_dir.path());
        assert!(!restarted().is_set());
        restarted().begin();
        assert!(restarted().is_set());
        restarted().end();
        assert!(!restarted().is_set());
    }
}
