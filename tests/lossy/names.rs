//! The undo log of directory changes. Each unsynced change is a sequentially numbered file. A file
//! that the change unlinks is kept as a hard link under the same number.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::{FileExt, MetadataExt},
    },
    path::{Path, PathBuf},
};

use crate::UndoLog;

/// A change to directory entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    Create(PathBuf),
    Directory(PathBuf),
    Remove(PathBuf),
    Rename { from: PathBuf, to: PathBuf, inode: u64 },
}

impl Change {
    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        let (first, second) = match self {
            Self::Create(path) | Self::Directory(path) | Self::Remove(path) => (path, None),
            Self::Rename { from, to, .. } => (from, Some(to)),
        };
        std::iter::once(first).chain(second).map(PathBuf::as_path)
    }

    fn dirs(&self) -> impl Iterator<Item = &Path> {
        self.paths().filter_map(Path::parent)
    }

    /// Whether both changes touch the same path, or one path contains the other.
    pub(crate) fn meets(&self, other: &Self) -> bool {
        self.paths()
            .any(|one| other.paths().any(|two| one.starts_with(two) || two.starts_with(one)))
    }

    /// The path whose file this change unlinks.
    fn takes(&self) -> Option<&Path> {
        match self {
            Self::Create(_) | Self::Directory(_) => None,
            Self::Remove(path) | Self::Rename { to: path, .. } => Some(path),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let (word, first, second, inode) = match self {
            Self::Create(path) => ("create", path, None, 0),
            Self::Directory(path) => ("folder", path, None, 0),
            Self::Remove(path) => ("remove", path, None, 0),
            Self::Rename { from, to, inode } => ("rename", from, Some(to), *inode),
        };
        let second = second.map_or(&b""[..], |path| path.as_os_str().as_bytes());
        let inode = inode.to_string();
        [word.as_bytes(), first.as_os_str().as_bytes(), second, inode.as_bytes()].join(&0)
    }

    fn decode(bytes: &[u8]) -> Self {
        let mut words = bytes.split(|&byte| byte == 0).map(<[u8]>::to_vec);
        let mut next = || words.next().expect("a record of a name change has four fields");
        let (word, first, second) = (next(), next(), next());
        let path = |bytes: Vec<u8>| PathBuf::from(OsString::from_vec(bytes));
        match word.as_slice() {
            b"create" => Self::Create(path(first)),
            b"folder" => Self::Directory(path(first)),
            b"remove" => Self::Remove(path(first)),
            _ => {
                let inode = String::from_utf8(next()).ok().and_then(|text| text.parse().ok());
                let inode = inode.expect("a number");
                Self::Rename { from: path(first), to: path(second), inode }
            }
        }
    }

    /// Undoes the change if it happened; the process may have been killed just before. `saved`
    /// holds the unlinked file, or receives a lost directory.
    pub(crate) fn undo(&self, saved: &Path) -> io::Result<()> {
        match self {
            Self::Create(path) => gone_is_fine(fs::remove_file(path)),
            Self::Directory(path) => gone_is_fine(move_name(path, saved)),
            Self::Remove(path) if exists(path) => Ok(()),
            Self::Remove(path) => gone_is_fine(move_name(saved, path)),
            Self::Rename { from, to, inode } => {
                let there = fs::symlink_metadata(to).ok().map(|there| there.ino());
                if there != Some(*inode) {
                    return Ok(());
                }
                move_name(to, from)?;
                gone_is_fine(move_name(saved, to))
            }
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "no sync is needed, because the power cut is simulated"
)]
fn move_name(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

fn exists(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

fn gone_is_fine(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

impl UndoLog {
    /// Logs a change, before it happens.
    pub(crate) fn note_change(&self, change: &Change) {
        self.try_note_change(change).expect("note a change of names");
    }

    fn try_note_change(&self, change: &Change) -> io::Result<()> {
        let number = self.next_number()?;
        self.counter()?.write_all_at(&(number + 1).to_le_bytes(), 0)?;
        if let Some(taken) = change.takes()
            && fs::symlink_metadata(taken).is_ok_and(|there| !there.is_dir())
        {
            fs::hard_link(taken, self.saved_at(number))?;
        }
        // Write atomically, because the process may be killed here.
        let draft = self.notes.join("draft");
        let mut options = File::options();
        let file = options.write(true).create(true).truncate(true).open(&draft)?;
        file.write_all_at(&change.encode(), 0)?;
        move_name(&draft, &self.names().join(format!("{number:020}")))
    }

    fn counter(&self) -> io::Result<File> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        options.open(self.notes.join("counter"))
    }

    /// Number of the next change.
    pub(crate) fn next_number(&self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        match self.counter()?.read_exact_at(&mut bytes, 0) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(0),
            read => read.map(|()| u64::from_le_bytes(bytes)),
        }
    }

    pub(crate) fn saved_at(&self, number: u64) -> PathBuf {
        self.saved().join(number.to_string())
    }

    /// The unsynced changes, in order.
    pub(crate) fn pending(&self) -> io::Result<Vec<(u64, Change)>> {
        let mut pending = Vec::new();
        for item in fs::read_dir(self.names())? {
            let item = item?;
            let number = item.file_name().to_str().and_then(|name| name.parse().ok());
            pending.push((number.expect("a number"), Change::decode(&fs::read(item.path())?)));
        }
        pending.sort_by_key(|(number, _)| *number);
        Ok(pending)
    }

    /// Makes durable the changes in `dir` numbered below `before`, and those in directories
    /// linked to it by renames.
    pub(crate) fn settle_dir(&self, dir: &Path, before: u64) {
        let pending = self.pending().expect("read the notes on names");
        let mut dirs = BTreeSet::from([dir.to_owned()]);
        let touches =
            |change: &Change, dirs: &BTreeSet<PathBuf>| change.dirs().any(|dir| dirs.contains(dir));
        loop {
            let known = dirs.len();
            for (_, change) in pending.iter().filter(|(number, _)| *number < before) {
                if touches(change, &dirs) {
                    dirs.extend(change.dirs().map(Path::to_owned));
                }
            }
            if dirs.len() == known {
                break;
            }
        }
        for (number, change) in pending {
            if number < before && touches(&change, &dirs) {
                self.settle(number).expect("settle a change");
            }
        }
    }

    /// Makes all changes under `dir` durable.
    pub(crate) fn settle_below(&self, dir: &Path) {
        for (number, change) in self.pending().expect("read the notes on names") {
            if change.paths().any(|path| path != dir && path.starts_with(dir)) {
                self.settle(number).expect("settle a change");
            }
        }
    }

    /// Makes a change durable, and permanently deletes the file that it unlinked.
    fn settle(&self, number: u64) -> io::Result<()> {
        fs::remove_file(self.names().join(format!("{number:020}")))?;
        let saved = self.saved_at(number);
        let Ok(there) = fs::symlink_metadata(&saved) else { return Ok(()) };
        if there.nlink() == 1 {
            // Its inode number may soon be reused.
            gone_is_fine(fs::remove_file(self.note_of(there.ino())))?;
        }
        fs::remove_file(saved)
    }
}
