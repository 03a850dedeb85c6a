//! Reads files only to find out whether they are intact, so that the catalog offers nothing that a restore would fail on.

use std::{convert::Infallible, io};

use super::{Catalog, FileId, Route};
use crate::{
    delta::{DeltaId, Position},
    id::BackupId,
    inventory::ListedLocation,
};

impl Catalog {
    /// Reads every file that a route needs. After a failure the catalog no longer offers this
    /// route, but may have another.
    ///
    /// # Errors
    /// Returns the error of the last copy of a file that has no usable copy.
    pub fn check(&self, route: &Route<'_>) -> io::Result<()> {
        let id = route.manifest.id;
        self.read_snapshot(id, None)?;
        let Some(start) = route.manifest.position() else { return Ok(()) };
        let (reached, cause) = self.check_deltas(id.epoch, start, route.state.revision);
        cause.map_or(Ok(()), |cause| {
            self.note_dead_end(id, reached.revision);
            Err(cause)
        })
    }

    /// Reads the deltas from a position up to a revision. Returns the position reached, and the cause if that is too early.
    pub fn check_deltas(
        &self,
        epoch: u64,
        mut position: Position,
        until: i64,
    ) -> (Position, Option<io::Error>) {
        let conflict = self.first_conflict(epoch, position.revision, until);
        let until = conflict.as_ref().map_or(until, |it| it.revision - 1);
        while position.revision < until {
            let next = self.read_next(epoch, position, until, |store, id| {
                store.replay_delta::<Infallible>(id, position, until, &mut |_, _| Ok(()))
            });
            match next {
                Ok(Ok(next)) => position = next,
                Err(cause) => return (position, Some(cause)),
            }
        }
        (position, conflict.map(io::Error::from))
    }

    /// Reads all copies of all files. Afterwards every offered state is known to restore.
    pub fn check_all(&self) {
        for (index, source) in self.sources.iter().enumerate() {
            let source = ListedLocation {
                store: self.stores[index].clone(),
                inventory: source.inventory.clone(),
            };
            let check = |file, ahead: &[(DeltaId, u64)]| {
                if self.findings.lock().is_usable(index, file) {
                    source.store.read_ahead(ahead.iter().copied());
                    if let Err(error) = source.check(file) {
                        self.note_fault(index, file, &error);
                    }
                }
            };
            for manifest in source.inventory.backups.iter().filter_map(|it| it.whole()) {
                check(FileId::Backup(manifest.id), &[]);
            }
            let deltas = &source.inventory.deltas;
            self.meter.start("deltas", deltas.iter().map(|(_, bytes)| bytes).sum());
            for (at, (id, bytes)) in deltas.iter().enumerate() {
                check(FileId::Delta(*id), &deltas[at..]);
                self.meter.add(*bytes);
            }
        }
        // Intact deltas can still belong to another history. Each chain is followed until it joins that of a later backup.
        let mut later: Vec<(BackupId, Position, i64)> = Vec::new();
        for Route { manifest, state, .. } in self.routes() {
            let (id, Some(start)) = (manifest.id, manifest.position()) else { continue };
            let next = later.last().copied().filter(|(next, ..)| next.epoch == id.epoch);
            let until = next.map_or(state.revision, |(next, ..)| next.revision.min(state.revision));
            let (position, _) = self.check_deltas(id.epoch, start, until);
            let reached = match next {
                Some((_, joint, reached)) if joint == position => reached,
                _ => self.check_deltas(id.epoch, position, state.revision).0.revision,
            };
            self.note_dead_end(id, reached);
            later.push((id, start, reached));
        }
    }

    /// The last state at or before `target` that is known to restore, because its files have been read.
    #[must_use]
    pub fn checked_state_before(&self, target: BackupId) -> Option<Route<'_>> {
        let key = |state: BackupId| (state.epoch, state.revision);
        loop {
            let ranges = self.ranges().into_iter();
            let range = ranges.rev().find(|range| key(range.first) <= key(target))?;
            let (epoch, revision) = key(range.last).min(key(target));
            let route = self.route_to(epoch, revision)?;
            if self.check(&route).is_ok() {
                return Some(route);
            }
        }
    }

    /// The last backup at or before `target` that is known to restore, because it has been read.
    #[must_use]
    pub fn checked_backup_before(&self, target: BackupId) -> Option<BackupId> {
        let backups = self.routes().into_iter().map(|route| route.manifest.id);
        let mut earlier =
            backups.filter(|id| (id.epoch, id.revision) <= (target.epoch, target.revision));
        earlier.find(|id| self.read_snapshot(*id, None).is_ok())
    }

    /// The first backup after `target` that is known to restore, because it has been read.
    #[must_use]
    pub fn checked_backup_after(&self, target: BackupId) -> Option<BackupId> {
        let backups = self.routes().into_iter().rev().map(|route| route.manifest.id);
        let mut later =
            backups.filter(|id| (id.epoch, id.revision) > (target.epoch, target.revision));
        later.find(|id| self.read_snapshot(*id, None).is_ok())
    }
}
