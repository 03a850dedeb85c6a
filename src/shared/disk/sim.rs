//! An in-memory disk that loses unsynced data, for crash tests.
//!
//! It gives only the guarantees of a journalling file system. Synced content and directory entries
//! survive a crash. Any subset of unsynced 512-byte sectors may survive, and a new length may
//! survive without its data, which then reads as zeroes. An unsynced create, rename or removal is
//! atomic, and survives only if earlier changes to the same name do.

mod content;
mod faults;
mod random;
mod tree;

use std::{
    fmt,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

pub use faults::Fault;
use faults::Faults;
use random::Random;
use tree::{NodeId, Tree};

use crate::{Attributes, DirItem, Disk, DiskFile, DiskLock, Open};

/// An in-memory disk; clones share it.
#[derive(Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    tree: Tree,
    faults: Faults,
    locked: Vec<NodeId>,
    /// One element per holder of a shared lock.
    shared: Vec<NodeId>,
    /// The number of crashes so far. Handles opened before a crash are invalid.
    nonce: u64,
}

impl SimDisk {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power failure and a reboot. `seed` decides which unsynced changes survive. Open
    /// files and locks become invalid, and faults and the size limit are cleared.
    pub fn crash(&self, seed: u64) {
        let mut state = self.state();
        state.tree.crash(&mut Random::new(seed));
        state.faults = Faults::default();
        state.locked.clear();
        state.shared.clear();
        state.nonce += 1;
    }

    /// Fails the `nth` write from now (1 is the next). Some of its sectors may be written.
    pub fn fail_write(&self, nth: u64, fault: Fault) {
        self.state().faults.fail_write(nth, fault);
    }

    /// Fails the `nth` file sync from now (1 is the next). Part of the pending data may become
    /// durable. As on Linux, the rest never does, even if a later sync succeeds.
    pub fn fail_sync(&self, nth: u64, fault: Fault) {
        self.state().faults.fail_sync(nth, fault);
    }

    /// Fails each attempt to open this file or to list this directory. Its parent still lists it.
    pub fn fail_open(&self, file: &Path) {
        self.state().faults.unreadable.push(file.to_owned());
    }

    /// Inverts a durable byte of a file, without changing its modification time.
    pub fn rot(&self, file: &Path, offset: u64) -> io::Result<()> {
        let (mut state, offset, mut byte) = (self.state(), position(offset)?, [0]);
        let node = state.tree.file(file)?;
        let content = state.tree.content_mut(node);
        content.read_at(&mut byte, offset);
        content.write(offset, &[!byte[0]]);
        content.sync();
        Ok(())
    }

    /// Whether the power is off, after [`SimDisk::power_off_after`].
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.state().faults.powered().is_err()
    }

    /// Limits the total length of all files; `None` removes the limit.
    pub fn limit_bytes(&self, limit: Option<u64>) {
        self.state().faults.limit_bytes = limit;
    }

    /// Cuts the power after this many more mutating operations. The next one is left half done, and
    /// everything fails until [`SimDisk::crash`].
    pub fn power_off_after(&self, operations: u64) {
        self.state().faults.power_off_after(operations);
    }

    /// Returns the number of mutating operations so far, to help choose a value for
    /// [`SimDisk::power_off_after`].
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.state().faults.operations()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of the simulated disk's lock panics")
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimDisk")
    }
}

impl State {
    /// Returns the bytes in use, or 0 if there is no limit to check them against.
    fn used_bytes(&self) -> u64 {
        if self.faults.limit_bytes.is_some() { self.tree.bytes() } else { 0 }
    }

    /// Syncs a directory as a separate operation, so that power can fail just before it.
    fn sync_names(&mut self, dir: &Path) -> io::Result<()> {
        self.faults.change()?;
        self.tree.sync_dir(dir)
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state();
        state.faults.powered()?;
        let found = match state.tree.file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            other => Some(other?),
        };
        let node = match (found, how) {
            (Some(_), Open::CreateNew) => return Err(ErrorKind::AlreadyExists.into()),
            (Some(node), _) => node,
            (None, Open::Read | Open::Write) => return Err(ErrorKind::NotFound.into()),
            (None, Open::Create | Open::CreateNew) => {
                state.faults.change()?;
                state.tree.create_file(path)?
            }
        };
        if state.faults.unreadable.iter().any(|file| file == path) {
            return Err(Fault::Eio.into());
        }
        let nonce = state.nonce;
        Ok(Box::new(SimFile { disk: self.clone(), node, nonce, writable: how != Open::Read }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirItem>> {
        let state = self.state();
        state.faults.powered()?;
        if state.faults.unreadable.iter().any(|path| path == dir) {
            return Err(Fault::Eio.into());
        }
        state.tree.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.faults.powered()?;
        let mut ancestors: Vec<&Path> = dir.ancestors().collect();
        ancestors.reverse();
        for path in ancestors {
            if state.tree.exists(path)? {
                state.tree.dir(path)?;
                continue;
            }
            state.faults.change()?;
            state.tree.create_dir(path)?;
            state.sync_names(tree::parent(path))?;
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.faults.change()?;
        state.tree.rename(from, to)?;
        state.sync_names(tree::parent(to))?;
        state.sync_names(tree::parent(from))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.faults.change()?;
        state.tree.link(from, to)?;
        state.sync_names(tree::parent(to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.faults.change()?;
        state.tree.remove_file(path)?;
        state.sync_names(tree::parent(path))
    }

    fn remove_empty_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.faults.change()?;
        state.tree.remove_empty_dir(dir)?;
        state.sync_names(tree::parent(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.state().sync_names(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state();
        state.faults.powered()?;
        state.tree.exists(path)
    }

    fn attributes(&self, path: &Path) -> io::Result<Attributes> {
        let state = self.state();
        state.faults.powered()?;
        state.tree.attributes(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        drop(self.open(path, Open::Create)?);
        let mut state = self.state();
        let node = state.tree.file(path)?;
        if state.locked.contains(&node) || state.shared.contains(&node) {
            return Err(ErrorKind::WouldBlock.into());
        }
        state.locked.push(node);
        let nonce = state.nonce;
        let path = path.to_owned();
        Ok(Box::new(SimLock { disk: self.clone(), node, nonce, path, is_shared: false }))
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        drop(self.open(path, Open::Read)?);
        let mut state = self.state();
        let node = state.tree.file(path)?;
        if state.locked.contains(&node) {
            return Err(ErrorKind::WouldBlock.into());
        }
        state.shared.push(node);
        let nonce = state.nonce;
        let path = path.to_owned();
        Ok(Box::new(SimLock { disk: self.clone(), node, nonce, path, is_shared: true }))
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let state = self.state();
        state.faults.powered()?;
        if !state.tree.exists(path)? {
            return Err(ErrorKind::NotFound.into());
        }
        Ok(state.faults.free_bytes(state.tree.bytes()))
    }
}

struct SimFile {
    disk: SimDisk,
    node: NodeId,
    nonce: u64,
    writable: bool,
}

impl fmt::Debug for SimFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimFile({})", self.node)
    }
}

impl SimFile {
    fn alive(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.state();
        state.faults.powered()?;
        if state.nonce != self.nonce {
            return Err(io::Error::other("the file was opened before the crash"));
        }
        Ok(state)
    }

    fn alive_for_writing(&self) -> io::Result<MutexGuard<'_, State>> {
        if !self.writable {
            return Err(ErrorKind::PermissionDenied.into());
        }
        self.alive()
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        Ok(self.alive()?.tree.content(self.node).read_at(buffer, position(offset)?))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let offset = position(offset)?;
        let mut state = self.alive_for_writing()?;
        let used = state.used_bytes();
        let State { tree, faults, .. } = &mut *state;
        tree.touch(self.node);
        let content = tree.content_mut(self.node);
        let grows = (offset + bytes.len()).saturating_sub(content.len());
        let (count, outcome) = faults.write(bytes.len(), grows, used);
        content.write(offset, content::whole_sectors(offset, bytes, count));
        outcome
    }

    fn len(&self) -> io::Result<u64> {
        u64::try_from(self.alive()?.tree.content(self.node).len()).map_err(io::Error::other)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.alive_for_writing()?;
        state.faults.change()?;
        let used = state.used_bytes();
        let State { tree, faults, .. } = &mut *state;
        tree.touch(self.node);
        let content = tree.content_mut(self.node);
        let len = position(bytes)?;
        faults.grow(len.saturating_sub(content.len()), used)?;
        content.set_len(len);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.alive()?;
        let State { tree, faults, .. } = &mut *state;
        faults.change()?;
        let content = tree.content_mut(self.node);
        if let Some(fault) = faults.sync() {
            content.lose_some(&mut faults.random);
            return Err(fault.into());
        }
        content.sync();
        Ok(())
    }
}

fn position(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(io::Error::other)
}

struct SimLock {
    disk: SimDisk,
    node: NodeId,
    nonce: u64,
    path: PathBuf,
    is_shared: bool,
}

impl fmt::Debug for SimLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimLock({})", self.path.display())
    }
}

impl DiskLock for SimLock {
    fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.nonce != self.nonce {
            return;
        }
        let holders = if self.is_shared { &mut state.shared } else { &mut state.locked };
        if let Some(position) = holders.iter().position(|node| *node == self.node) {
            holders.swap_remove(position);
        }
    }
}
