//! Replaces the deltas that a trusted backup contradicts, because they were recorded from a corrupt
//! member.
//!
//! Every row of a snapshot was written at its revision, so a delta of that revision must contain
//! it. A row that a compaction has removed proves nothing, and such a wrong delta stays in place.

use std::{collections::BTreeSet, io, ops::ControlFlow, path::Path};

use base::Revision;
use prost::Message as _;
use wire::mvccpb::KeyValue;

use super::Refill;
use crate::{
    catalog::{Catalog, DeltaCopy, row_hash},
    delta::DeltaId,
    free_space::require_free_space,
    id::BackupId,
    inventory::{FileId, ListedLocation},
    manifest::Manifest,
    scratch::Scratch,
    snapshot::{bolt_error, damaged, is_tombstone},
    store::set_aside_in,
};

/// The result of comparing a directory's deltas with a backup.
#[derive(Debug, Default)]
pub struct Replaced {
    /// The deltas that were renamed to `.wrong`.
    pub set_aside: Vec<DeltaId>,
    /// The revisions that were copied from other sources.
    pub refilled: Vec<DeltaId>,
}

/// The unpacked snapshot of a trusted backup.
struct Reference {
    id: BackupId,
    reader: bolt::Reader,
}

impl Refill<'_> {
    /// Sets aside the target's deltas that a backup contradicts, and copies their revisions from
    /// deltas that it does not contradict. A second member must have confirmed the backup's hash.
    ///
    /// # Errors
    /// The backup cannot be unpacked into `scratch`, or the target cannot be changed.
    pub fn replace_contradicted(
        &self,
        backup: &Manifest,
        scratch: &Scratch,
    ) -> io::Result<Replaced> {
        let (id, store, file) = (backup.id, &self.target.store, scratch.file()?);
        require_free_space(&*store.disk, scratch.directory(), backup.snapshot.bytes)?;
        self.catalog.read_snapshot(id, Some(&*file))?;
        let reader = bolt::Reader::from_file(file, Path::new(&backup.file_name()));
        let reference = Reference { id, reader: reader.map_err(bolt_error)? };
        let mut replaced =
            Replaced { set_aside: self.set_aside(&reference)?, refilled: Vec::new() };

        // This includes deltas that a failed verification or an interrupted call has set aside.
        let wrong: Vec<DeltaId> = set_aside_in(&store.files()?).collect();
        let target = ListedLocation::list(store.clone())?;
        let mut gaps = target.gaps(self.recorded);
        gaps.retain(|gap| gap.end.epoch == id.epoch && wrong.iter().any(|it| it.overlaps(gap)));
        for gap in gaps {
            let offered = self.catalog.copies_between(id.epoch, gap.after, gap.end.revision);
            for (index, delta) in reference.contradicted(self.catalog, offered)? {
                let error = damaged(format!("{delta} contradicts backup {id}"));
                self.catalog.note_fault(index, FileId::Delta(delta), &error);
            }
            for run in self.available(&target, gap) {
                replaced.refilled.extend(self.copy_revisions(run)?);
            }
        }
        if !replaced.refilled.is_empty() {
            // A source may have merged a wrong delta into a new file after it was examined.
            replaced.set_aside.extend(self.set_aside(&reference)?);
        }
        Ok(replaced)
    }

    fn set_aside(&self, reference: &Reference) -> io::Result<Vec<DeltaId>> {
        let (store, BackupId { epoch, revision, .. }) = (&self.target.store, reference.id);
        let own = Catalog::new(vec![ListedLocation::list(store.clone())?]);
        let wrong = reference.contradicted(&own, own.copies_between(epoch, 0, revision))?;
        wrong.into_iter().map(|(_, id)| store.set_delta_aside(id).map(|()| id)).collect()
    }
}

impl Reference {
    /// The deltas that lack a row of the snapshot. `copies` must be ordered by their first revision.
    /// Only the deltas that contain the current row's revision are held, as one hash per event.
    fn contradicted(
        &self,
        catalog: &Catalog,
        copies: Vec<DeltaCopy>,
    ) -> io::Result<BTreeSet<DeltaCopy>> {
        let (mut pending, mut wrong) = (copies.into_iter().peekable(), BTreeSet::new());
        let mut open = Vec::<(DeltaCopy, Vec<(i64, u64)>)>::new();
        let scanned = self.reader.scan(b"key", &mut |row, value| {
            let Some(revision) = Revision::of_row(row).map(Revision::get) else {
                return ControlFlow::Continue(());
            };
            open.retain(|((_, id), _)| id.end.revision >= revision);
            while let Some(copy) = pending.next_if(|(_, id)| id.after < revision) {
                let mut rows = Vec::new();
                if copy.1.end.revision >= revision
                    && catalog.hash_rows(copy, &mut |revision, hash| rows.push((revision, hash)))
                {
                    rows.sort_unstable();
                    open.push((copy, rows));
                }
            }
            if !open.is_empty()
                && let Ok(pair) = KeyValue::decode(value)
            {
                let row = (revision, row_hash(&pair, is_tombstone(row)));
                let lacking = open.iter().filter(|(_, rows)| rows.binary_search(&row).is_err());
                wrong.extend(lacking.map(|(copy, _)| *copy));
            }
            ControlFlow::Continue(())
        });
        scanned.map_err(bolt_error)?;
        Ok(wrong)
    }
}
