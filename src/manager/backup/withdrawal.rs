//! Removes wrong deltas from an object store, so that no restore uses them.

use std::io::{self, ErrorKind};

use bucket::Refusal;

use crate::{
    chain::missing,
    deletion::{Deletion, Reason},
    delta::DeltaId,
    id::BackupId,
    inventory::{Change, FileId, ListedLocation},
    keyring::NO_KEY,
    store::Store,
};

impl ListedLocation {
    /// Removes the revisions of `wrong` from the deltas in `stored`. They stay if they have other
    /// writes than the file in the directory `set_aside`: they then come from another member, and
    /// may be the last correct copy.
    pub(crate) fn withdraw(
        &self,
        wrong: DeltaId,
        stored: &[DeltaId],
        set_aside: Option<&Store>,
        changes: &mut Vec<Change>,
    ) -> io::Result<()> {
        let own =
            set_aside.map(|dir| if_readable(dir.load_set_aside(wrong))).transpose()?.flatten();
        for (id, own) in stored.iter().zip(std::iter::repeat(&own).map_while(Option::as_ref)) {
            if let Some(other) = if_readable(self.store.load_delta(*id))?
                && other.digest_within(wrong)? != own.digest_within(*id)?
            {
                return Ok(());
            }
        }
        for &id in stored {
            self.keep_other_revisions(id, wrong, changes)?;
            let deletion = Deletion { file: FileId::Delta(id), reason: Reason::Contradicted };
            self.store.delete_among([].into_iter(), &[deletion], true, |it| {
                changes.push(Change::Deleted(it.file));
            })?;
        }
        Ok(())
    }

    /// Stores the revisions of `id` that are outside `wrong` again. A merged delta may be their last copy.
    fn keep_other_revisions(
        &self,
        id: DeltaId,
        wrong: DeltaId,
        changes: &mut Vec<Change>,
    ) -> io::Result<()> {
        let all = self.inventory.deltas.iter().map(|(id, _)| *id);
        let others = Vec::from_iter(all.filter(|it| !it.overlaps(&wrong)));
        let before = DeltaId { end: BackupId { revision: wrong.after, ..id.end }, ..id };
        for part in [before, DeltaId { after: wrong.end.revision, ..id }] {
            if part.after >= part.end.revision || missing(&[part], &others).is_empty() {
                continue;
            }
            let read =
                self.store.load_delta(id).and_then(|it| it.between(part.after, part.end.revision));
            if let Some(delta) = if_readable(read)?.flatten() {
                let (id, bytes) = self.store.write_packed(&delta, "")?;
                changes.push(Change::Delta(id, bytes));
            }
        }
        Ok(())
    }
}

/// `None` for an error that another attempt would repeat.
fn if_readable<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if Refusal::of(&error).is_some() => Ok(None),
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::InvalidData | ErrorKind::NotFound | ErrorKind::PermissionDenied | NO_KEY
            ) =>
        {
            Ok(None)
        }
        read => read.map(Some),
    }
}
