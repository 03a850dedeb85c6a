//! The control member's high-water mark, written outside the state directory about once a second.
//! It detects a state directory that was restored from an older copy (R17). Such a member has
//! forgotten votes and entries that it acknowledged.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use disk::Disk;
use serde::{Deserialize, Serialize};

use crate::error::ControlError;

const MARK_VERSION: u32 = 1;

/// A lower bound on the term and log index that a control member has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlMark {
    version: u32,
    /// The control member ID.
    pub member: u64,
    /// The term of the member's hard state.
    pub term: u64,
    /// The applied index. All entries up to it were on disk.
    pub applied: u64,
}

/// The file that stores one agent's high-water mark.
#[derive(Debug, Clone)]
pub struct Marks {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Marks {
    /// Locates the mark of `host` in the `records` directory.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, records: &Path, host: &str) -> Self {
        Self { disk, path: records.join(format!("control-{host}")) }
    }

    /// Reads the mark. Returns `None` if there is none, or if its version is unknown.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read (R13).
    pub(crate) fn read(&self) -> Result<Option<ControlMark>, ControlError> {
        let read = disk::read_checked(&*self.disk, &self.path).map_err(ControlError::Unreadable)?;
        let Some(bytes) = read else { return Ok(None) };
        let mark: ControlMark = serde_json::from_slice(&bytes)
            .map_err(|source| ControlError::NotUnderstood { path: self.path.clone(), source })?;
        // A newer build's mark may have a different meaning.
        Ok(Some(mark).filter(|mark| mark.version == MARK_VERSION))
    }

    /// Replaces the mark durably.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn write(&self, mark: &ControlMark) -> io::Result<()> {
        let bytes = serde_json::to_vec(mark).map_err(io::Error::other)?;
        if let Some(directory) = self.path.parent() {
            self.disk.create_dir_all(directory)?;
        }
        disk::replace_checked(&*self.disk, &self.path, &bytes)
    }

    /// Writes the initial mark of a new member. Call this before writing the member's record.
    pub(crate) fn begin(&self, member: u64) -> Result<(), ControlError> {
        self.write(&ControlMark::of(member, 0, 0)).map_err(ControlError::Inspect)
    }
}

impl ControlMark {
    /// Creates a mark for `member` at the given term and applied index.
    #[must_use]
    pub const fn of(member: u64, term: u64, applied: u64) -> Self {
        Self { version: MARK_VERSION, member, term, applied }
    }

    /// Merges with an earlier mark of the same member, so that the mark never decreases while a
    /// restart replays the log.
    #[must_use]
    pub(crate) fn after(self, earlier: Option<&Self>) -> Self {
        match earlier.filter(|earlier| earlier.member == self.member) {
            Some(earlier) => Self {
                term: self.term.max(earlier.term),
                applied: self.applied.max(earlier.applied),
                ..self
            },
            None => self,
        }
    }

    /// Whether the stored state is older than this mark. `log` is the hard state's term and the
    /// last index, or `None` if there is no log.
    #[must_use]
    pub(crate) fn shows_rollback(&self, member: u64, log: Option<(u64, u64)>) -> bool {
        let (term, last) = log.unwrap_or_default();
        // R17: the agent has had another member ID since, or acknowledged state is missing.
        self.member != member || term < self.term || last < self.applied
    }
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;

    #[test]
    fn an_older_log_or_an_earlier_lifetime_is_found_out() {
        let mark = ControlMark::of(7, 3, 20);
        assert!(!mark.shows_rollback(7, Some((3, 20))));
        assert!(!mark.shows_rollback(7, Some((4, 25))), "the mark may lag");
        assert!(mark.shows_rollback(7, Some((3, 19))), "entries are missing");
        assert!(mark.shows_rollback(7, Some((2, 20))), "it has voted in a later term");
        assert!(mark.shows_rollback(6, Some((9, 99))), "an earlier member");
        assert!(mark.shows_rollback(7, None), "from before it had a log");
        assert!(!ControlMark::of(7, 0, 0).shows_rollback(7, None), "an agent that has just joined");
    }

    #[test]
    fn a_members_mark_never_decreases() {
        let mark = ControlMark::of(7, 3, 20);
        assert_eq!(ControlMark::of(7, 2, 25).after(Some(&mark)), ControlMark::of(7, 3, 25));
        assert_eq!(ControlMark::of(8, 1, 1).after(Some(&mark)), ControlMark::of(8, 1, 1));
        assert_eq!(ControlMark::of(7, 1, 1).after(None), ControlMark::of(7, 1, 1));
    }

    #[test]
    fn a_damaged_mark_is_not_none_r13() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let marks = Marks::new(disk.clone(), Path::new("/records"), "h1");
        assert_eq!(marks.read().unwrap(), None);
        marks.write(&ControlMark::of(7, 1, 2)).unwrap();
        assert_eq!(marks.read().unwrap(), Some(ControlMark::of(7, 1, 2)));
        disk::replace(&*disk, Path::new("/records/control-h1"), b"torn").unwrap();
        assert!(marks.read().is_err());
    }
}
