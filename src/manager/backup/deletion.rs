//! The only code that deletes backups and deltas, in directories and in object stores.
//!
//! Callers choose files from a listing that may be outdated, and others may have deleted or damaged
//! files since. Each call therefore reads the location again, and deletes nothing unless its last
//! trusted backup remains, with the revisions after it.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt, io};

use bucket::Refusal;
use spec::BackupSpec;

use crate::{
    chain::missing,
    delta::DeltaId,
    id::BackupId,
    inventory::FileId,
    keyring::ENCRYPTED,
    manifest::PACKED,
    retention::{Evaluated, RetentionVerdict, evaluate},
    store::{DAMAGED, MANIFEST, PART, Store, VERIFIED, id_of, ids},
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
    /// This delta has all its revisions.
    Merged(DeltaId),
    /// A backup has shown that the delta is wrong, so no restore may use it.
    Contradicted,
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
            Reason::Temporary | Reason::Merged(_) => "it is no longer needed",
            Reason::Contradicted => "a backup contradicts it",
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

/// Files left by a crash are deleted once they are this much older than the newest backup.
pub(crate) const LEFT_OVER_S: u64 = 24 * 60 * 60;

/// What a location has now.
#[derive(Debug, Default)]
struct Latest {
    intact: Option<BackupId>,
    /// See [`crate::Backup::is_trusted`].
    trusted: Option<BackupId>,
    /// The result of a merge, if it is there.
    merged: Option<DeltaId>,
}

impl Latest {
    /// Reads the documents and file sizes directly, because a listing may be stale.
    fn read(
        store: &Store,
        listed: impl DoubleEndedIterator<Item = BackupId>,
        reason: Reason,
        verifies: bool,
    ) -> io::Result<Self> {
        let mut latest = Self::default();
        if let Reason::Merged(into) = reason {
            latest.merged = store.file_size(&into.to_string())?.filter(|it| *it > 0).map(|_| into);
        }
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
            if backup.is_trusted(verifies) {
                return Ok(Self { trusted: Some(id), ..latest });
            }
        }
        Ok(latest)
    }

    fn allows(&self, Deletion { file, reason }: Deletion) -> bool {
        let trusted = self.trusted.filter(|_| reason != Reason::HeldOffHost);
        match (file, reason) {
            (_, Reason::Temporary) => self.intact.is_none(),
            (FileId::Backup(id), _) => self.intact > Some(id) && trusted != Some(id),
            (FileId::Delta(_), Reason::Contradicted) => true,
            (FileId::Delta(id), Reason::Merged(_)) => {
                self.merged.is_some_and(|into| into != id && missing(&[id], &[into]).is_empty())
            }
            (FileId::Delta(id), _) => id.ends_by(trusted.or(self.intact)),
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

    /// Deletes files in this order. Unless the cluster `verifies` its backups, a confirmed one is
    /// trusted too.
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
        let Some(first) = deletions.first() else { return Ok(()) };
        let latest = Latest::read(self, listed, first.reason, verifies)?;
        if let Some(refused) = deletions.iter().find(|it| !latest.allows(**it)) {
            return Err(io::Error::other(StillNeeded(*refused)));
        }
        for deletion in deletions {
            match deletion.file {
                FileId::Backup(id) => self.remove(id).and_then(|()| self.remove_included(id))?,
                FileId::Delta(id) if deletion.reason == Reason::Contradicted => {
                    self.invalidate_file(&id.to_string())?;
                }
                FileId::Delta(id) => self.remove_delta(id)?,
            }
            on_deleted(*deletion);
        }
        Ok(())
    }

    pub(crate) fn remove_delta(&self, id: DeltaId) -> io::Result<()> {
        self.remove_file(&id.to_string())
    }

    /// Deletes a damaged delta that no listing offers any more.
    pub(crate) fn discard(&self, id: DeltaId) -> io::Result<()> {
        self.remove_file(&format!("{id}{DAMAGED}"))
    }

    /// Deletes a backup. The manifest goes first, so a crash cannot leave a backup without data.
    pub(crate) fn remove(&self, id: BackupId) -> io::Result<()> {
        let endings = [MANIFEST, VERIFIED, PACKED, &format!("{PACKED}{ENCRYPTED}")];
        endings.iter().try_for_each(|ending| self.remove_file(&format!("{id}{ending}")))
    }

    /// Removes files that a crash left behind while a backup was being written or deleted.
    pub(crate) fn clear(&self) -> io::Result<()> {
        self.clear_among(&self.names()?)
    }

    /// Like [`Store::clear`], with an earlier listing.
    pub(crate) fn clear_among(&self, names: &BTreeMap<String, u64>) -> io::Result<()> {
        let whole = |id: BackupId| names.contains_key(&format!("{id}{MANIFEST}"));
        let ids = names.keys().filter_map(|name| id_of(name));
        let newest = ids.filter(|id| whole(*id)).map(|id| id.at_s).max().unwrap_or_default();
        for (id, name) in names.keys().filter_map(|name| Some((id_of(name)?, name))) {
            // The listing may be stale, so check for the manifest directly.
            let is_left = id.at_s + LEFT_OVER_S < newest
                && (name.contains(PART)
                    || !whole(id) && self.file_size(&format!("{id}{MANIFEST}"))?.is_none());
            if is_left {
                self.remove_file(name)?;
            }
        }
        Ok(())
    }
}
