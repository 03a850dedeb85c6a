//! A disk that loses unsynced writes in a simulated power cut. See `tests/lossy`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use lossy::{Loss, UndoLog};

/// The library to preload, which cargo puts beside the programs.
pub(crate) fn preload_library() -> Result<PathBuf> {
    let library = Path::new(env!("CARGO_BIN_EXE_etcd-node")).with_file_name("liblossy_preload.so");
    ensure!(library.exists(), "{} is missing; scripts/test builds it", library.display());
    Ok(library)
}

/// One machine's disk: a directory tree, and the undo log next to it.
#[derive(Debug)]
pub(crate) struct LossyDisk {
    root: PathBuf,
    notes: PathBuf,
    log: UndoLog,
}

impl LossyDisk {
    /// Creates `root`, and tracks everything below it.
    pub(crate) fn new(root: &Path) -> Result<Self> {
        std::fs::create_dir_all(root)?;
        let root = root.canonicalize()?;
        let notes = root.with_extension("unsynced");
        let log = UndoLog::new(root.clone(), notes.clone());
        log.prepare()?;
        Ok(Self { root, notes, log })
    }

    /// The tracked directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The environment that a process needs to use this disk.
    ///
    /// # Errors
    /// If the preload library was not built.
    pub(crate) fn environment(&self) -> Result<Vec<(String, String)>> {
        let library = preload_library()?;
        let text = |path: &Path| path.display().to_string();
        Ok(vec![
            ("LD_PRELOAD".to_owned(), text(&library)),
            (lossy::ROOT.to_owned(), text(&self.root)),
            (lossy::NOTES.to_owned(), text(&self.notes)),
        ])
    }

    /// Simulates power loss. The machine's processes must have exited.
    pub(crate) fn cut(&self, seed: u64) -> Result<Loss> {
        lossy::cut(&self.log, seed).with_context(|| format!("cut {}", self.root.display()))
    }
}
