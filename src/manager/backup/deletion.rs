//! The only code that deletes backups and deltas, in directories and in object stores.
//!
//! Callers choose files from a listing that may be outdated, and others may have deleted or damaged
//! files since. Each call therefore reads the location again, and deletes nothing unless its last
//! verified backup remains.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt, io};

use bucket::Refusal;
use spec::BackupSpec;

use crate::{
    id::BackupId,
    inventory::FileId,
    retention::{Evaluated, RetentionVerdict, evaluate},
    store::{Store, ids},
};

/// Why a file is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The retention does not keep it.
    Expired(&'static str),
    /// Its disk is short of space (R22).
    Space,
    /// Its disk is short of space, and an off-host copy has just been read (R22). That copy is
    /// verified if this one is, so this may be the last verified backup here.
    HeldOffHost,
    /// It is a working file, in a location that has no backups.
    Temporary,
}

/// A file to delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    pub file: FileId,
    pub reason: Reason,
}

impl fmt::Display for Deletion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            Reason::Expired(rule) => rule,
            Reason::Space => "the disk is short of space",
            Reason::HeldOffHost => "the disk is short of space, and an off-host copy is intact",
            Reason::Temporary => "it is no longer needed",
        };
        write!(f, "{} ({reason})", self.file)
    }
}

/// The error for a deletion that the location's present content does not allow.
#[derive(Debug, thiserror::Error)]
#[error(
    "refused to delete {0}: the last intact or verified backup there would not remain with its deltas. `etcd-manager backup list` shows the backups"
)]
pub struct StillNeeded(pub Deletion);

/// The latest intact backup, and the latest verified one.
#[derive(Debug, Default)]
struct Latest {
    intact: Option<BackupId>,
    verified: Option<BackupId>,
}

impl Latest {
    /// Reads the documents and file sizes directly, because a listing may be stale.
    fn read(store: &Store, listed: impl DoubleEndedIterator<Item = BackupId>) -> io::Result<Self> {
        let mut latest = Self::default();
        for id in listed.rev() {
            let backup = match store.backup(id, &BTreeMap::new()) {
                Err(error)
                    if matches!(Refusal::of(&error), Some(Refusal::Archived | Refusal::Denied)) =>
                {
                    None
                }
                backup => backup?,
            };
            let Some(backup) = backup.filter(|it| it.whole().is_some()) else { continue };
            latest.intact.get_or_insert(id);
            if backup.verified.is_some() {
                return Ok(Self { verified: Some(id), ..latest });
            }
        }
        Ok(latest)
    }

    fn allows(&self, Deletion { file, reason }: Deletion, verifies: bool) -> bool {
        let verified = self.verified.filter(|_| reason != Reason::HeldOffHost);
        match file {
            _ if reason == Reason::Temporary => self.intact.is_none(),
            FileId::Backup(id) => self.intact > Some(id) && verified != Some(id),
            FileId::Delta(id) => id.ends_by(verified.filter(|_| verifies).or(self.intact)),
        }
    }
}

impl Evaluated {
    /// The files that the retention does not keep: the backups, and then the deltas.
    pub fn deletions(&self) -> impl Iterator<Item = Deletion> {
        let backups = self.backups.iter().filter_map(|(backup, verdict)| match verdict {
            RetentionVerdict::Delete(rule) => Some((FileId::Backup(backup.id), *rule)),
            RetentionVerdict::Keep(_) => None,
        });
        let deltas = self.deltas.iter().map(|(id, rule)| (FileId::Delta(*id), *rule));
        backups.chain(deltas).map(|(file, rule)| Deletion { file, reason: Reason::Expired(rule) })
    }
}

impl Store {
    /// Lists the store, and deletes what the rules do not keep and what crashes have left.
    pub(crate) fn prune(
        &self,
        rules: &BackupSpec,
        now_s: u64,
        on_deleted: impl FnMut(Deletion),
    ) -> io::Result<Evaluated> {
        let evaluated = evaluate(&self.list()?, &self.deltas()?, rules, now_s);
        self.delete(&Vec::from_iter(evaluated.deletions()), rules.verify, on_deleted)?;
        self.clear()?;
        Ok(evaluated)
    }

    /// Deletes files in this order. Unless the cluster `verifies` its backups, only the deltas after
    /// the latest intact backup must remain.
    ///
    /// # Errors
    /// [`StillNeeded`], before anything is deleted.
    pub(crate) fn delete(
        &self,
        deletions: &[Deletion],
        verifies: bool,
        on_deleted: impl FnMut(Deletion),
    ) -> io::Result<()> {
        if deletions.is_empty() {
            return Ok(());
        }
        self.delete_among(ids(&self.files()?).into_iter(), deletions, verifies, on_deleted)
    }

    /// Like [`Store::delete`], for a caller that cannot wait for a listing. `listed` is in ascending
    /// order. A backup that it lacks could only allow more deletions.
    pub(crate) fn delete_among(
        &self,
        listed: impl DoubleEndedIterator<Item = BackupId>,
        deletions: &[Deletion],
        verifies: bool,
        mut on_deleted: impl FnMut(Deletion),
    ) -> io::Result<()> {
        if deletions.is_empty() {
            return Ok(());
        }
        let latest = Latest::read(self, listed)?;
        if let Some(refused) = deletions.iter().find(|it| !latest.allows(**it, verifies)) {
            return Err(io::Error::other(StillNeeded(*refused)));
        }
        for deletion in deletions {
            match deletion.file {
                FileId::Backup(id) => self.remove(id).and_then(|()| self.remove_included(id))?,
                FileId::Delta(id) => self.remove_delta(id)?,
            }
            on_deleted(*deletion);
        }
        Ok(())
    }
}
