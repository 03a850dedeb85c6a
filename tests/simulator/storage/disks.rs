//! The file systems of a host: its system disk, and a backup disk that can be unmounted.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use backup::FileId;
use base::limits::rebuild_bytes;
use disk::{Attributes, DirItem, Disk, DiskFile, DiskLock, Open, sim::SimDisk};
use parking_lot::Mutex;

use super::{referee::Referee, settings::DIRECTORY};

/// The room for backups and their work on a small disk.
const SMALL_BYTES: u64 = 4 << 20;

/// Interrupts a deletion for space after its first delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    Error,
    PowerCut,
}

#[derive(Debug)]
pub(crate) struct Disks {
    host: usize,
    system: Arc<SimDisk>,
    pub(crate) backups: Arc<SimDisk>,
    is_mounted: AtomicBool,
    is_small: AtomicBool,
    pub(crate) interruption: Mutex<Option<Interruption>>,
    /// Whether the next deletion fails.
    refuses_removal: AtomicBool,
    referee: Arc<Referee>,
}

impl Disks {
    pub(crate) fn new(host: usize, system: Arc<SimDisk>, referee: Arc<Referee>) -> Self {
        let disks = Self {
            host,
            system,
            backups: Arc::default(),
            is_mounted: true.into(),
            is_small: (referee.settings.has_small_disks || referee.settings.lacks_space).into(),
            interruption: Mutex::default(),
            refuses_removal: false.into(),
            referee,
        };
        for disk in [&disks.system, &disks.backups] {
            disk.create_dir_all(DIRECTORY.as_ref()).unwrap();
        }
        disks.make_room();
        disks
    }

    pub(crate) fn mount(&self, is_mounted: bool) {
        self.is_mounted.store(is_mounted, Ordering::Relaxed);
    }

    pub(crate) fn is_small(&self) -> bool {
        self.is_small.load(Ordering::Relaxed)
    }

    /// Withdraws a waiting interruption, and enlarges a disk that is too small without `fit-disk`.
    pub(crate) fn repair(&self) {
        *self.interruption.lock() = None;
        self.is_small.store(self.referee.settings.has_small_disks, Ordering::Relaxed);
    }

    /// Gives the backup disk its usual capacity.
    pub(crate) fn make_room(&self) {
        self.take_room(0);
    }

    /// Lets other files take a part of a small disk.
    pub(crate) fn take_room(&self, bytes: u64) {
        let small = base::limits::DISK_RESERVE + rebuild_bytes(0) + SMALL_BYTES;
        self.backups.limit_bytes(self.is_small().then_some(small - bytes));
    }

    /// Loses a part of the data that is not synced.
    pub(crate) fn cut_power(&self, seed: u64) {
        self.system.crash(seed);
        self.backups.crash(seed);
        self.make_room();
    }

    fn is_on_backup_disk(&self, path: &Path) -> bool {
        self.is_mounted.load(Ordering::Relaxed) && path.starts_with(DIRECTORY)
    }

    fn at(&self, path: &Path) -> &SimDisk {
        if self.is_on_backup_disk(path) { &self.backups } else { &self.system }
    }

    /// Reports a new name below the mount point while its disk is missing.
    fn check_creation(&self, path: &Path) {
        if path.starts_with(DIRECTORY) && path != DIRECTORY && !self.is_on_backup_disk(path) {
            self.referee.object(format!(
                "invariant 7: host {} creates {} below a mount point",
                self.host + 1,
                path.display()
            ));
        }
    }
}

impl Disk for Disks {
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn DiskFile>> {
        self.at(path).open(path, how).inspect(|_| self.check_creation(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirItem>> {
        self.at(dir).list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.at(dir).create_dir_all(dir).inspect(|()| self.check_creation(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.at(from).rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        if !self.is_on_backup_disk(path) || !self.backups.exists(path)? {
            return self.at(path).remove_file(path);
        }
        if self.refuses_removal.swap(false, Ordering::Relaxed) {
            return Err(disk::sim::Fault::Eio.into());
        }
        let for_space = self.referee.check_local_deletion(self.host, &self.backups, path);
        self.backups.remove_file(path)?;
        let Some(file) = for_space else { return Ok(()) };
        self.referee.await_event(self.host, file);
        let interruption = self.interruption.lock().take_if(|_| matches!(file, FileId::Delta(_)));
        match interruption {
            Some(Interruption::Error) => self.refuses_removal.store(true, Ordering::Relaxed),
            Some(Interruption::PowerCut) => self.backups.power_off_after(0),
            None => return Ok(()),
        }
        self.referee.note_situation("deletion for space interrupted");
        Ok(())
    }

    fn remove_empty_dir(&self, dir: &Path) -> io::Result<()> {
        self.at(dir).remove_empty_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.at(dir).sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.at(path).exists(path)
    }

    fn attributes(&self, path: &Path) -> io::Result<Attributes> {
        let device = self.is_on_backup_disk(path).into();
        Ok(Attributes { device, ..self.at(path).attributes(path)? })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.at(path).lock(path)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.at(path).lock_shared(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.at(path).free_bytes(path)
    }
}
