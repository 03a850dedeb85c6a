//! Appends to the files of the audit log, rotates them by size and reads them back.

use std::{
    fs::{DirBuilder, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use disk::{Disk as _, RealDisk};

/// The number of rotated files that are kept besides the current one.
const ROTATED_MAX: usize = 4;

/// The parts of the log. They rotate separately, so that access records never evict an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Log {
    Operations,
    /// Denied calls, and transfers of files and keys.
    Access,
}

impl Log {
    pub(crate) const ALL: [Self; 2] = [Self::Operations, Self::Access];

    const fn file_bytes_max(self) -> u64 {
        match self {
            Self::Operations => 4 << 20,
            Self::Access => 1 << 20,
        }
    }

    fn path(self, directory: &Path, age: usize) -> PathBuf {
        let name = if self == Self::Operations { "operations.jsonl" } else { "access.jsonl" };
        directory.join(if age == 0 { name.to_owned() } else { format!("{name}.{age}") })
    }

    /// Appends complete lines durably.
    pub fn append(self, directory: &Path, lines: &str) -> io::Result<()> {
        let path = self.path(directory, 0);
        match DirBuilder::new().mode(0o700).create(directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created?,
        }
        if path.metadata().is_ok_and(|file| file.len() >= self.file_bytes_max()) {
            self.rotate(directory)?;
        }
        let mut file =
            OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(&path)?;
        // A crash or a full disk may have left an incomplete line.
        let mut last = *b"\n";
        match file.metadata()?.len().checked_sub(1) {
            Some(offset) => file.read_exact_at(&mut last, offset)?,
            None => RealDisk.sync_dir(directory)?,
        }
        let separator = if last == *b"\n" { "" } else { "\n" };
        file.write_all([separator, lines].concat().as_bytes())?;
        file.sync_data()
    }

    /// Shifts files only up to the first gap, so that repeating a failed rotation drops nothing more.
    fn rotate(self, directory: &Path) -> io::Result<()> {
        let gap = (1..ROTATED_MAX).find(|age| !self.path(directory, *age).exists());
        (0..gap.unwrap_or(ROTATED_MAX)).rev().try_for_each(|age| {
            RealDisk.rename(&self.path(directory, age), &self.path(directory, age + 1))
        })
    }

    /// The content of all files, oldest first. It may include empty and damaged lines.
    pub fn read(self, directory: &Path) -> io::Result<String> {
        let mut lines = String::new();
        for age in (0..=ROTATED_MAX).rev() {
            match disk::read(&RealDisk, &self.path(directory, age)) {
                Ok(content) => lines.extend([&*String::from_utf8_lossy(&content), "\n"]),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(lines)
    }
}

/// The content of both parts of the log.
pub fn read_all(directory: &Path) -> io::Result<String> {
    Log::ALL.iter().map(|log| log.read(directory)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_keeps_the_newest_files_and_spares_the_other_log() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        Log::Operations.append(directory, "torn").unwrap();
        Log::Operations.append(directory, "kept\n").unwrap();
        for number in 0..8 {
            Log::Access.append(directory, &format!("{number}{}\n", " ".repeat(1 << 20))).unwrap();
        }
        let all = read_all(directory).unwrap();
        let words: Vec<_> = all.split_whitespace().collect();
        assert_eq!(words, ["torn", "kept", "3", "4", "5", "6", "7"]);
    }
}
