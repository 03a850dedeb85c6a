//! Merges small deltas into one file.

use std::io::{self, ErrorKind};

use crate::{
    chain::SMALL_BYTES,
    deletion::{Deletion, Reason},
    delta::DeltaId,
    inventory::{Change, FileId},
    keyring::NO_KEY,
    packed_delta::Packer,
    store::Store,
};

/// A merge reads no further delta once it has this much uncompressed content.
const MERGED_BYTES_MAX: u64 = 8 << 20;

impl Store {
    /// Merges these consecutive deltas, or the first of them. Returns the one at which it had to stop,
    /// because it is too large, is damaged or does not continue the previous one.
    ///
    /// # Errors
    /// No revision is lost, but some may be stored twice.
    pub(crate) fn merge(
        &self,
        ids: &[DeltaId],
        host: &str,
        changes: &mut Vec<Change>,
    ) -> io::Result<Option<DeltaId>> {
        let (mut merged, mut bytes, mut replaced, mut obstacle) = (None, 0, Vec::new(), None);
        for &id in ids {
            if bytes > MERGED_BYTES_MAX && replaced.len() > 1 {
                break;
            }
            let Some(added) = self.append(id, &mut merged)? else {
                obstacle = Some(id);
                break;
            };
            bytes += added;
            replaced.push(id);
        }
        let (Some(merged), [first, _, ..]) = (merged, &*replaced) else { return Ok(obstacle) };
        let (into, bytes) = self.write_packed(&merged.finish(first.end.epoch)?, host)?;
        changes.push(Change::Delta(into, bytes));
        let replaced = replaced.into_iter().filter(|id| *id != into).map(FileId::Delta);
        let deletions =
            Vec::from_iter(replaced.map(|file| Deletion { file, reason: Reason::Merged(into) }));
        self.delete_among([].into_iter(), &deletions, true, |it| {
            changes.push(Change::Deleted(it.file));
        })?;
        Ok(obstacle)
    }

    /// Returns the uncompressed size of the delta, or `None` if it cannot be added.
    fn append(&self, id: DeltaId, merged: &mut Option<Packer>) -> io::Result<Option<u64>> {
        let delta = match self.load_delta(id) {
            Err(error) if [ErrorKind::InvalidData, NO_KEY].contains(&error.kind()) => {
                return Ok(None);
            }
            loaded => loaded?,
        };
        // The stored size is no limit: repetitive values compress a thousandfold.
        let bytes = delta.bytes();
        if bytes >= SMALL_BYTES {
            return Ok(None);
        }
        // A delta that starts no later than the merged one contains all of it.
        let packer = match merged {
            Some(packer) if packer.after().revision < id.after => packer,
            merged => merged.insert(Packer::new(delta.position_at(id.after)?)?),
        };
        if id.end.revision > packer.end().revision {
            let Some(rest) = delta.following(packer.end())? else { return Ok(None) };
            rest.copy_to(packer, i64::MAX)?;
        }
        Ok(Some(bytes))
    }
}
