//! Silent bit flips in a member's files, as a bad disk causes them.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};

use super::{oracle::Kind, wait};

/// The value that tests write.
pub(crate) const GOOD: &str = "GOOD-VALUE";
/// [`GOOD`] with its lowest bit flipped.
pub(crate) const FLIPPED: &str = "FOOD-VALUE";

/// The file that holds a member's keys.
pub(crate) fn store(kind: Kind, data_dir: &Path) -> PathBuf {
    data_dir.join(if kind == Kind::Ours { "member/kv/state.redb" } else { "member/snap/db" })
}

/// The last file by name in a directory of `member`.
pub(crate) fn newest(data_dir: &Path, directory: &str) -> Result<PathBuf> {
    let entries = fs::read_dir(data_dir.join("member").join(directory))?;
    let paths = entries.flatten().map(|entry| entry.path());
    let matching = paths.filter(|path| path.extension().is_some_and(|it| it == directory));
    matching.max().with_context(|| format!("no .{directory} file"))
}

/// Flips one bit of every copy of [`GOOD`] in a file, as soon as there is one.
pub(crate) fn value(path: &Path) -> Result<()> {
    /// Small enough to skip the preallocated rest of a log segment.
    const SEARCHED_BYTES: usize = 4 << 20;
    let offsets =
        wait::until_blocking(Duration::from_secs(20), "the value is in the file", || {
            let content = fs::read(path)?;
            let windows = content.windows(GOOD.len()).take(SEARCHED_BYTES).enumerate();
            let found = windows.filter(|(_, bytes)| *bytes == GOOD.as_bytes());
            let offsets: Vec<usize> = found.map(|(at, _)| at).collect();
            ensure!(!offsets.is_empty(), "not in {}", path.display());
            Ok(offsets)
        })?;
    offsets.into_iter().try_for_each(|at| bit(path, u64::try_from(at)?))
}

/// Flips the lowest bit of one byte in place.
pub(crate) fn bit(path: &Path, offset: u64) -> Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    Ok(file.write_all_at(&[byte[0] ^ 1], offset)?)
}
