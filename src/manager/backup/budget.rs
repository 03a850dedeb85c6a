//! The budget of one file system. Space goes first to the member, then to the newest verified backup
//! and its deltas, then to the next backup or a restore, and last to older history (R22). Pure.

mod forecast;
mod lasting;
mod relief;
#[cfg(test)]
mod tests;

use base::limits::{DISK_RESERVE, rebuild_bytes};

pub use self::{
    forecast::Forecast,
    lasting::LastingSpace,
    relief::{Cost, Item, Part, Point, history, relieve},
};

/// A WAL grows and shrinks by two segments in normal use.
const WAL_SWING: u64 = 128 << 20;
/// Smaller deltas are not worth an extra backup.
const EARLY_BACKUP_MIN: u64 = 16 << 20;
const GAIN_MIN: u64 = 1 << 20;

/// What a file system must have room for. Its methods return bytes that should be free.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Budget {
    /// The largest database on it; `None` if no member uses it.
    pub database: Option<u64>,
    /// The size of a snapshot of the cluster.
    pub snapshot: u64,
    /// The size of a snapshot with all writes between two backups, which verifies the deltas.
    pub replayed: u64,
    /// The stored size of the next backup, summed over its directories.
    pub backup: u64,
    pub has_scratch: bool,
    pub verifies: bool,
}

impl Budget {
    /// For the member's WAL, and for the copy of its database that a defragmentation makes.
    #[must_use]
    pub fn for_member(&self) -> u64 {
        DISK_RESERVE + self.database.unwrap_or(0)
    }

    /// What a new delta leaves free. Without a next backup, no delta could be pruned.
    #[must_use]
    pub fn for_recording(&self) -> u64 {
        self.for_member().max(DISK_RESERVE + self.in_scratch(self.snapshot)) + self.backup
    }

    /// For the next backup and its verification, or for a restore and the backup before it.
    #[must_use]
    pub fn for_work(&self) -> u64 {
        let rebuilt = self.database.map_or(0, |_| rebuild_bytes(self.snapshot));
        let restore = DISK_RESERVE + self.backup + self.in_scratch(self.snapshot) + rebuilt;
        // History makes room only after a backup has arrived, so the one after it must fit too.
        restore.max(self.for_verifying(self.snapshot) + self.backup)
    }

    /// What older history leaves free. A burst of writes gets an early backup instead of more room.
    #[must_use]
    pub fn for_everything(&self) -> u64 {
        let replayed = self.for_verifying(self.replayed.min(2 * self.snapshot));
        // Other files count only once they have lasted. Without a margin for their growth in that
        // time, a shortage and its warning would precede each deletion.
        replayed.max(self.for_work() + self.gain_min())
    }

    /// What a copy of older history leaves free. The margin keeps it from being deleted again soon.
    #[must_use]
    pub fn for_refill(&self) -> u64 {
        self.for_everything() + self.backup + self.gain_min() + WAL_SWING
    }

    /// Whether a backup should be taken before the deltas since the last one outgrow the room for
    /// their verification. `written` is their uncompressed size.
    #[must_use]
    pub fn needs_early_backup(&self, free: u64, written: u64) -> bool {
        written > EARLY_BACKUP_MIN.max(self.snapshot / 2)
            && free
                < self.for_verifying(self.snapshot + written).max(self.for_recording() + written)
    }

    fn for_verifying(&self, snapshot: u64) -> u64 {
        let test = if self.verifies { self.in_scratch(rebuild_bytes(snapshot)) } else { 0 };
        self.for_recording().max(DISK_RESERVE + self.backup + test)
    }

    const fn in_scratch(&self, bytes: u64) -> u64 {
        if self.has_scratch { bytes } else { 0 }
    }

    /// A deletion that ends a shortage by less than this would only postpone it by moments.
    fn gain_min(&self) -> u64 {
        GAIN_MIN.max(self.backup / 8)
    }

    /// The amounts of free space at which something works again, the largest first. Each has the
    /// highest cost that it justifies.
    fn goals(&self) -> impl Iterator<Item = (u64, Cost)> {
        let verifying = self.for_verifying(self.snapshot);
        let backups = [self.for_everything(), self.for_work(), verifying, self.for_recording()];
        let member = [(self.for_member(), Cost::History), (DISK_RESERVE, Cost::Unsent)];
        let member = self.database.map(|_| member).into_iter().flatten();
        backups.into_iter().map(|bytes| (bytes, Cost::History)).chain(member)
    }
}
