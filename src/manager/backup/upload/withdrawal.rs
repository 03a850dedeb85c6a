//! Removes the deltas that failed verification from the object store, so that no restore uses them.

use std::io::{self, ErrorKind};

use bucket::Refusal;

use super::{Uploader, directories::Listed};
use crate::{
    chain::missing,
    delta::DeltaId,
    id::BackupId,
    keyring::NO_KEY,
    store::{Store, set_aside_in},
};

impl Uploader {
    pub(super) fn withdraw_deltas(&mut self, dirs: &[Listed<'_>]) -> io::Result<()> {
        let all = dirs.iter().flat_map(|(dir, files)| set_aside_in(files).map(move |id| (dir, id)));
        for (dir, wrong) in all {
            if self.withdrawn.contains(&wrong) {
                continue;
            }
            let overlapping =
                Vec::from_iter(self.delta_ids().into_iter().filter(|id| id.overlaps(&wrong)));
            let is_replaced = !overlapping.is_empty() && self.differ(&overlapping, dir, wrong)?;
            for id in overlapping.into_iter().filter(|_| !is_replaced) {
                self.keep_other_revisions(id, wrong)?;
                match self.store.invalidate_file(&id.to_string()) {
                    // A write-once store must still get the backup that supersedes the delta.
                    Err(error) if Refusal::of(&error) == Some(Refusal::Denied) => {
                        self.unwithdrawn = Some(format!(
                            "cannot remove {id}, which failed verification: {error}. Do not restore a state between that delta and the next backup from this store"
                        ));
                        return Ok(());
                    }
                    removed => removed?,
                }
                self.deltas.remove(&id);
            }
            self.withdrawn.insert(wrong);
        }
        Ok(())
    }

    /// Whether the store has other writes than the wrong delta. They then come from another member,
    /// and may be the last correct copy.
    fn differ(&mut self, stored: &[DeltaId], dir: &Store, wrong: DeltaId) -> io::Result<bool> {
        let own = self.directories.call(dir, 0, move |dir| dir.load_set_aside(wrong));
        let Some(own) = if_readable(own)? else { return Ok(false) };
        for id in stored {
            if let Some(other) = if_readable(self.store.load_delta(*id))?
                && other.digest_within(wrong)? != own.digest_within(*id)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Stores the revisions of `id` that are outside `wrong` again. A merged delta may be their last copy.
    fn keep_other_revisions(&mut self, id: DeltaId, wrong: DeltaId) -> io::Result<()> {
        let others = Vec::from_iter(self.delta_ids().into_iter().filter(|it| !it.overlaps(&wrong)));
        let before = DeltaId { end: BackupId { revision: wrong.after, ..id.end }, ..id };
        for part in [before, DeltaId { after: wrong.end.revision, ..id }] {
            if part.after >= part.end.revision || missing(&[part], &others).is_empty() {
                continue;
            }
            let read =
                self.store.load_delta(id).and_then(|it| it.between(part.after, part.end.revision));
            if let Some(delta) = if_readable(read)?.flatten() {
                self.deltas.extend([self.store.write_packed(&delta, "")?]);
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
