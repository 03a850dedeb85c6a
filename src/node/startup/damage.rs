//! Whether the store's file is damaged, and its removal from the way of a whole one.
//!
//! redb takes most of what it reads on trust, and panics over a page that makes no sense; the process ends then. So a
//! start that began to read the store and did not come to the end of it leaves a note, and the next one checks every page.
//! So does a start after an unclean stop.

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

/// Damaged files that are kept. Who damages more has a disk that nobody should rely on.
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

    /// Whether the last run ended in a way that calls for a check of the store.
    pub(super) fn stopped_uncleanly(&self) -> Result<bool, StartupError> {
        let note = self.layout.running_note();
        let exists =
            self.around.disk.exists(&note).map_err(StartupError::disk("look for", &note))?;
        Ok(exists && !self.config.settings.housekeeping.scrub.is_zero())
    }

    /// Notes that the store is about to be read. A full disk, which a start may be needed to cure, does without.
    pub(super) fn begin_reading(&self) {
        let note = self.layout.reading_note();
        if let Err(error) = self.around.disk.open(&note, Open::Create) {
            tracing::warn!(%error, path = %note.display(), "cannot note that the key space is read");
        }
    }

    /// Takes the note back.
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
            tracing::warn!(%error, path = %note.display(), "cannot update the note on the lost key space");
        }
    }

    /// Whether an earlier start ended while it read the store.
    pub(super) fn was_cut_off_reading(&self) -> Result<bool, StartupError> {
        let note = self.layout.reading_note();
        self.around.disk.exists(&note).map_err(StartupError::disk("look for", &note))
    }

    /// Checks every page of the store; what is wrong, if it is damaged. What the disk does not give is no damage.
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

    /// The name for a damaged store.
    ///
    /// # Errors
    /// `Inconsistent` if it would be one too many.
    pub(super) fn aside(&self, what: &str) -> Result<PathBuf, StartupError> {
        let store = &self.layout.store;
        for number in 1..=KEPT_MAX {
            let aside = store.with_extension(format!("redb.damaged-{number}"));
            let is_taken = self.around.disk.exists(&aside);
            if !is_taken.map_err(StartupError::disk("look for", &aside))? {
                return Ok(aside);
            }
        }
        // R16
        Err(StartupError::Inconsistent(format!(
            "{} is damaged ({what}), and so were {KEPT_MAX} before it, which are beside it: look after the disk, or replace this member",
            store.display()
        )))
    }

    /// Renames the damaged store, now that there is something to take its place: a human may want to see it.
    pub(super) fn set_aside(&self, aside: &Path) -> Result<(), StartupError> {
        let store = &self.layout.store;
        self.around.disk.rename(store, aside).map_err(StartupError::disk("rename", store))?;
        tracing::warn!(kept = %aside.display(), "the damaged key space was put aside");
        self.end_reading();
        Ok(())
    }
}
