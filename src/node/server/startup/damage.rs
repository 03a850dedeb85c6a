//! Detects a damaged store and moves it aside.
//!
//! redb trusts most of what it reads and panics on an invalid page, which aborts the process. A
//! start therefore creates a note file while it reads the store. If the next start finds that note,
//! or the last stop was unclean, it checks every page before it opens the store.

use std::{
    io,
    path::{Path, PathBuf},
};

use backend::{InspectError, Inspection};
use base::ErrorChain;
use datadir::Layout;
use disk::{Disk, Open};

use super::{Start, StartupError};
use crate::config::Config;

/// The maximum number of damaged stores kept. More than that indicates a failing disk.
const KEPT_MAX: u32 = 3;

/// Records a clean stop, so that the next start does not verify the store.
pub fn note_clean_stop(config: &Config, disk: &dyn Disk) {
    let note = Layout::new(&config.data_dir, &config.wal_dir).running_note();
    if let Err(error) = disk.remove_file(&note)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, path = %note.display(), "the next start will check the key space");
    }
}

impl Start<'_> {
    /// Records that the member runs. A full disk must not prevent the start, so a failure is only logged.
    pub(super) fn note_running(&self) {
        let (disk, note) = (&self.around.disk, self.layout.running_note());
        let noted = disk.open(&note, Open::Create).and_then(|_| disk.sync_dir(&self.layout.kv));
        if let Err(error) = noted {
            tracing::warn!(%error, path = %note.display(), "a crash will not be followed by a check of the key space");
        }
    }

    /// Whether the last stop was unclean and the scrub is enabled, so that the store must be
    /// checked.
    pub(super) fn stopped_uncleanly(&self) -> Result<bool, StartupError> {
        let note = self.layout.running_note();
        let exists =
            self.around.disk.exists(&note).map_err(StartupError::disk("look for", &note))?;
        Ok(exists && !self.config.settings.housekeeping.scrub.is_zero())
    }

    /// Records that the store is about to be read. A failure is only logged, because a member must
    /// be able to start on a full disk.
    pub(super) fn begin_reading(&self) {
        let note = self.layout.reading_note();
        if let Err(error) = self.around.disk.open(&note, Open::Create) {
            tracing::warn!(%error, path = %note.display(), "cannot record that the key space is being read");
        }
    }

    /// Removes the note of [`Self::begin_reading`].
    pub(super) fn end_reading(&self) {
        let note = self.layout.reading_note();
        if let Err(error) = self.around.disk.remove_file(&note)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %note.display(), "the next start will check the key space");
        }
    }

    /// Creates or removes the note that the key space is lost. It is only a hint, so a failure does not stop the start.
    pub(super) fn note_key_space_lost(&self, is_lost: bool) {
        let (disk, note) = (&self.around.disk, self.layout.lost_note());
        let updated = match disk.exists(&note) {
            Ok(false) if is_lost => disk.open(&note, Open::Create).map(drop),
            Ok(true) if !is_lost => disk.remove_file(&note),
            unchanged => unchanged.map(drop),
        };
        if let Err(error) = updated {
            tracing::warn!(%error, path = %note.display(), "cannot update the marker for a lost key space");
        }
    }

    /// Whether an earlier start crashed while reading the store.
    pub(super) fn was_cut_off_reading(&self) -> Result<bool, StartupError> {
        let note = self.layout.reading_note();
        self.around.disk.exists(&note).map_err(StartupError::disk("look for", &note))
    }

    /// Checks every page of the store, and describes the damage if there is any. A read error does
    /// not count as damage.
    pub(super) fn damage(&self) -> Option<String> {
        match Inspection::open(&*self.around.disk, &self.layout.store) {
            Err(InspectError::Corrupt(what)) => Some(what),
            Err(error @ InspectError::Unreadable(_)) => {
                tracing::warn!(error = %ErrorChain(&error), "cannot check the key space");
                None
            }
            Ok(_) | Err(InspectError::Absent) => None,
        }
    }

    /// Returns an unused path to keep a damaged store under.
    ///
    /// # Errors
    /// `Inconsistent` if [`KEPT_MAX`] are already kept.
    pub(super) fn aside(&self, what: &str) -> Result<PathBuf, StartupError> {
        let store = &self.layout.store;
        for number in 1..=KEPT_MAX {
            let aside = store.with_extension(format!("redb.damaged-{number}"));
            let is_taken = self.around.disk.exists(&aside);
            if !is_taken.map_err(StartupError::disk("look for", &aside))? {
                return Ok(aside);
            }
        }
        // Recurring damage is not repaired forever (R16).
        Err(StartupError::Inconsistent(format!(
            "{} is damaged ({what}), and {KEPT_MAX} earlier damaged stores are in the same directory: check the disk, or replace this member",
            store.display()
        )))
    }

    /// Renames the damaged store, once a replacement exists, so that an operator can examine it.
    pub(super) fn set_aside(&self, aside: &Path) -> Result<(), StartupError> {
        let store = &self.layout.store;
        self.around.disk.rename(store, aside).map_err(StartupError::disk("rename", store))?;
        tracing::warn!(kept = %aside.display(), "moved the damaged key space aside");
        self.end_reading();
        Ok(())
    }
}
