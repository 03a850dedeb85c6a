//! Simulates the power cut, after all processes that use the tree were killed.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rand::{Rng, RngExt, SeedableRng, rngs::StdRng};

use crate::{UndoLog, content, names::Change};

/// How much a cut could have lost, and how much it lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Loss {
    /// Unsynced sectors.
    pub sectors_at_stake: u64,
    /// Sectors lost.
    pub sectors: u64,
    /// Unsynced directory changes.
    pub names_at_stake: u64,
    /// Directory changes lost.
    pub names: u64,
}

impl std::ops::AddAssign for Loss {
    fn add_assign(&mut self, other: Self) {
        self.sectors_at_stake += other.sectors_at_stake;
        self.sectors += other.sectors;
        self.names_at_stake += other.names_at_stake;
        self.names += other.names;
    }
}

/// Discards all or a random part of a tree's unsynced changes, depending on `seed`, and clears the
/// undo log. The tree's processes must have exited.
///
/// # Errors
/// Any I/O error.
pub fn cut(log: &UndoLog, seed: u64) -> io::Result<Loss> {
    let _guard = log.turn();
    let mut random = StdRng::seed_from_u64(seed);
    // Losing everything best reveals a missing sync. Losing a part reveals torn and reordered
    // writes.
    let keep = [0.0, 0.5, 0.5, 0.9][random.random_range(0..4)];
    let mut loss = Loss::default();
    lose_names(log, keep, &mut random, &mut loss)?;
    lose_content(log, keep, &mut random, &mut loss)?;
    for dir in [log.files(), log.names(), log.saved()] {
        forget(&dir)?;
    }
    log.prepare()?;
    Ok(loss)
}

fn lose_names(log: &UndoLog, keep: f64, random: &mut impl Rng, loss: &mut Loss) -> io::Result<()> {
    let mut lost: Vec<(u64, Change)> = Vec::new();
    for (number, change) in log.pending()? {
        loss.names_at_stake += 1;
        let stands = !lost.iter().any(|(_, lost)| lost.meets(&change));
        if !(random.random_bool(keep) && stands) {
            lost.push((number, change));
        }
    }
    for (number, change) in lost.iter().rev() {
        loss.names += 1;
        change.undo(&log.saved_at(*number))?;
    }
    Ok(())
}

fn lose_content(
    log: &UndoLog,
    keep: f64,
    random: &mut impl Rng,
    loss: &mut Loss,
) -> io::Result<()> {
    let mut files = HashMap::new();
    find_files(&log.root, &mut files)?;
    let mut notes: Vec<PathBuf> =
        fs::read_dir(log.files())?.map(|item| Ok(item?.path())).collect::<io::Result<_>>()?;
    notes.sort();
    for note in notes {
        let inode: Option<u64> =
            note.file_name().and_then(|name| name.to_str()).and_then(|name| name.parse().ok());
        // A file that lost its name is gone entirely.
        let Some(path) = inode.and_then(|inode| files.get(&inode)) else { continue };
        let file = File::options().read(true).write(true).open(path)?;
        let (at_stake, lost) = content::lose(&note, &file, keep, random)?;
        loss.sectors_at_stake += at_stake;
        loss.sectors += lost;
    }
    Ok(())
}

fn find_files(dir: &Path, files: &mut HashMap<u64, PathBuf>) -> io::Result<()> {
    let items = match fs::read_dir(dir) {
        // The directory was never created, or was itself lost.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        items => items?,
    };
    for item in items {
        let item = item?;
        let attributes = fs::symlink_metadata(item.path())?;
        if attributes.is_dir() {
            find_files(&item.path(), files)?;
        } else if attributes.is_file() {
            files.insert(attributes.ino(), item.path());
        }
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "a test's own notes are no data dir")]
fn forget(dir: &Path) -> io::Result<()> {
    fs::remove_dir_all(dir)
}
