//! Finds and replaces the deltas that a trusted backup contradicts, because they were recorded from a corrupt
//! member.
//!
//! Every row of a snapshot was written at its revision, so a delta of that revision must contain
//! it. A row that a compaction has removed proves nothing, and such a wrong delta stays in place.

use std::{collections::BTreeMap, io, ops::ControlFlow, path::Path};

use base::Revision;
use prost::Message as _;
use wire::mvccpb::KeyValue;

use crate::{
    catalog::{Catalog, DeltaCopy, row_hash},
    delta::DeltaId,
    free_space::require_free_space,
    id::BackupId,
    inventory::{FileId, Inventory, ListedLocation},
    manifest::Manifest,
    scratch::Scratch,
    snapshot::{bolt_error, damaged, is_tombstone},
    store::Store,
};

/// The result of comparing a location's deltas with a backup.
#[derive(Debug, Default)]
pub struct Contradicted {
    /// The wrong deltas, each with its first wrong revision. A directory has renamed them to `.wrong`.
    pub deltas: Vec<(DeltaId, i64)>,
    /// The number of revisions that were copied from other sources.
    pub copied: i64,
}

/// The unpacked snapshot of a trusted backup.
pub(crate) struct Reference {
    id: BackupId,
    reader: bolt::Reader,
}

impl Reference {
    /// A second member must have confirmed the backup's hash.
    pub(crate) fn unpack(
        catalog: &Catalog,
        backup: &Manifest,
        scratch: &Scratch,
    ) -> io::Result<Self> {
        let file = scratch.file()?;
        let first = catalog.sources().first().ok_or(io::ErrorKind::NotFound)?;
        require_free_space(&*first.store.disk, scratch.directory(), backup.snapshot.bytes)?;
        catalog.read_snapshot(backup.id, Some(&*file))?;
        let reader = bolt::Reader::from_file(file, Path::new(&backup.file_name()));
        Ok(Self { id: backup.id, reader: reader.map_err(bolt_error)? })
    }

    /// Finds the deltas after a revision that the backup contradicts. A directory sets them aside.
    pub(crate) fn test(
        &self,
        store: &Store,
        after: i64,
        found: &mut Contradicted,
    ) -> io::Result<()> {
        let own = Catalog::new(vec![ListedLocation::with_backups(store.clone(), Vec::new())?]);
        let copies = own.copies_between(self.id.epoch, after, self.id.revision);
        for ((_, id), first) in self.contradicted(&own, copies)? {
            if store.is_local() {
                store.set_delta_aside(id)?;
            }
            found.deltas.push((id, first));
        }
        // A delta that could not be read has not been tested.
        own.faults().first().map_or(Ok(()), |fault| Err(io::Error::other(fault.to_string())))
    }

    /// Copies the revisions that a directory has set aside, from deltas that the backup does not
    /// contradict. That includes those that a failed verification or an interrupted call has set aside.
    pub(crate) fn refill(
        &self,
        store: &Store,
        catalog: &Catalog,
        recorded: Option<BackupId>,
        host: &str,
        found: &mut Contradicted,
    ) -> io::Result<()> {
        let own = Inventory { recorded, ..ListedLocation::list(store.clone())?.inventory };
        let (mut gaps, mut copied) = (own.gaps([]), Vec::new());
        gaps.retain(|gap| {
            gap.end.epoch == self.id.epoch && own.set_aside.iter().any(|it| it.overlaps(gap))
        });
        for gap in gaps {
            let offered = catalog.copies_between(self.id.epoch, gap.after, gap.end.revision);
            for (index, delta) in self.contradicted(catalog, offered)?.into_keys() {
                let error = damaged(format!("{delta} contradicts backup {}", self.id));
                catalog.note_fault(index, FileId::Delta(delta), &error);
            }
            store.copy_deltas(catalog, gap, host, &mut copied)?;
        }
        found.copied = copied.iter().map(|(id, _)| id.end.revision - id.after).sum();
        // A source may have merged a wrong delta into a new file after it was examined.
        if copied.is_empty() { Ok(()) } else { self.test(store, 0, found) }
    }

    /// The deltas that lack a row of the snapshot, each with the first such revision. `copies`
    /// must be ordered by their first revision.
    /// Only the deltas that contain the current row's revision are held, as one hash per event.
    fn contradicted(
        &self,
        catalog: &Catalog,
        copies: Vec<DeltaCopy>,
    ) -> io::Result<BTreeMap<DeltaCopy, i64>> {
        let (mut pending, mut wrong) = (copies.into_iter().peekable(), BTreeMap::new());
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
                lacking.for_each(|(copy, _)| _ = wrong.entry(*copy).or_insert(revision));
            }
            ControlFlow::Continue(())
        });
        scanned.map_err(bolt_error)?;
        Ok(wrong)
    }
}
