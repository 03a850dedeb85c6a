//! The paths in a member's data directory.

use std::{
    io,
    path::{Path, PathBuf},
};

use disk::Disk;

/// The content of `member/snap/db`, where a Go etcd keeps its database. A Go etcd rejects the file,
/// and the text explains why. It is compared byte for byte, so it must never change.
pub const GUARD: &str = "\
This data dir belongs to etcd-node, of the etcd-manager project.
Its key space is in member/kv/state.redb; this file only keeps a Go etcd from starting here, which
would silently rebuild a second key space from the log. See docs/on-disk.md.
";

/// The suffix of directories that `etcd-node restore` has not finished.
pub const UNFINISHED: &str = ".restoring";

/// Paths in a data dir.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// `--data-dir`.
    pub data: PathBuf,
    /// `member`.
    pub member: PathBuf,
    /// The log: `member/wal`, or `--wal-dir`.
    pub wal: PathBuf,
    /// `member/snap`: `.snap` files and incoming snapshots.
    pub snap: PathBuf,
    /// `member/kv`.
    pub kv: PathBuf,
    /// `member/kv/state.redb`.
    pub store: PathBuf,
    /// `member/snap/db`: see [`GUARD`].
    pub guard: PathBuf,
    /// `member/lock`.
    pub lock: PathBuf,
}

impl Layout {
    /// The file in `kv` that holds the hashes of simple tokens from a clean stop until the next start.
    pub const TOKENS: &str = "tokens";

    #[must_use]
    pub fn new(data_dir: &Path, wal_dir: &Path) -> Self {
        Self::with_member(data_dir, data_dir.join("member"), wal_dir)
    }

    /// Like [`Layout::new`], with a different path for `member`.
    pub fn with_member(data_dir: &Path, member: PathBuf, wal_dir: &Path) -> Self {
        let (snap, kv) = (member.join("snap"), member.join("kv"));
        Self {
            data: data_dir.to_owned(),
            wal: wal_dir.to_owned(),
            store: kv.join("state.redb"),
            guard: snap.join("db"),
            lock: member.join("lock"),
            member,
            snap,
            kv,
        }
    }

    /// Exists while a start reads the store. If a later start finds it, the earlier one crashed.
    #[must_use]
    pub fn reading_note(&self) -> PathBuf {
        self.kv.join("reading")
    }

    /// Exists from a start until a clean stop. A start that finds it verifies the store's checksums.
    #[must_use]
    pub fn running_note(&self) -> PathBuf {
        self.kv.join("running")
    }

    /// Exists from when a start finds the key space lost until a start succeeds. The manager reads it, because the client port is
    /// closed meanwhile.
    pub fn lost_note(&self) -> PathBuf {
        self.kv.join("lost")
    }

    /// The database of a leader's snapshot at `index`, from its arrival until it is installed.
    #[must_use]
    pub fn received(&self, index: u64) -> PathBuf {
        self.snap.join(format!("{index:016x}.snap.db"))
    }

    /// Holds the databases that a conversion or an export has replaced.
    #[must_use]
    pub fn archive(&self) -> PathBuf {
        self.member.join("archive")
    }

    /// The store, while a conversion builds it.
    pub(crate) fn converting(&self) -> PathBuf {
        self.member.join("converting.redb")
    }

    /// The next content of `member/snap/db`, while it is written. A start removes `tmp*` files.
    pub(crate) fn next_guard(&self) -> PathBuf {
        self.snap.join("tmp.db")
    }

    /// Returns whether `member/snap/db` is the [`GUARD`] file, or `None` if it does not exist.
    pub fn guard(&self, disk: &dyn Disk) -> io::Result<Option<bool>> {
        match read_start(disk, &self.guard) {
            Ok(content) => Ok(Some(content == GUARD.as_bytes())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Reads the start of a file, up to one byte more than the guard's length.
fn read_start(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, disk::Open::Read)?;
    let mut start = vec![0; GUARD.len() + 1];
    let count = file.read_at(&mut start, 0)?;
    start.truncate(count);
    Ok(start)
}
