//! Reports which files of a directory have changed, so that a poll need not examine the others.

use std::{
    collections::BTreeSet,
    fs::File,
    mem::MaybeUninit,
    os::{fd::OwnedFd, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use nix::sys::statfs::{self, FsType};
use rustix::{
    fs::inotify::{self, CreateFlags, WatchFlags},
    io::Errno,
};

/// File systems that no other host writes to. The kernel reports only this host's changes.
const LOCAL: [FsType; 5] = [
    statfs::EXT4_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::OVERLAYFS_SUPER_MAGIC,
    statfs::TMPFS_MAGIC,
    // XFS, which `nix` does not name for every C library.
    FsType(0x5846_5342),
];

/// The kernel's notifications about one directory. They miss writes through a link from another
/// directory or through a memory map. They do not keep the directory's disk from being unmounted.
#[derive(Debug)]
pub struct Changes {
    events: OwnedFd,
    dir: PathBuf,
    identity: (u64, u64),
}

impl Changes {
    /// Starts to collect changes. `None` if notifications are unavailable, or may be incomplete.
    #[must_use]
    pub fn watch(dir: &Path) -> Option<Self> {
        statfs::statfs(dir).ok().filter(|it| LOCAL.contains(&it.filesystem_type()))?;
        let identity = identity(dir)?;
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
        let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        inotify::add_watch(&events, dir, names | WatchFlags::MODIFY | WatchFlags::ATTRIB).ok()?;
        Some(Self { events, dir: dir.to_owned(), identity })
    }

    /// The names that have changed since the last call. `None` if anything may have changed: the
    /// caller must then watch and list the directory again.
    pub fn take(&mut self) -> Option<BTreeSet<String>> {
        identity(&self.dir).filter(|it| *it == self.identity)?;
        let (mut buffer, mut names) = ([MaybeUninit::uninit(); 4096], BTreeSet::new());
        let mut reader = inotify::Reader::new(&self.events, &mut buffer);
        loop {
            match reader.next() {
                // An event without a name concerns the directory itself, or reports lost events.
                Ok(event) => names.insert(event.file_name()?.to_str().ok()?.to_owned()),
                Err(error) => return (error == Errno::AGAIN).then_some(names),
            };
        }
    }
}

/// `None` unless the path leads to a readable directory.
fn identity(dir: &Path) -> Option<(u64, u64)> {
    let found = File::open(dir.join(".")).ok()?.metadata().ok()?;
    Some((found.dev(), found.ino()))
}
