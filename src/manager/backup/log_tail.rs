//! Compares backups and deltas with the last revisions of a snapshot that was made from a raft log. Those may never have been committed.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    ops::{ControlFlow, RangeInclusive},
    path::Path,
};

use base::Revision;
use disk::Disk;

use crate::{
    catalog::Catalog,
    compose::Base,
    delta::{Position, revision_of, row_of},
    manifest::Manifest,
    packed_delta::PackedDelta,
    snapshot::{COMPACTION, bolt_error, damaged, is_tombstone, read_snapshot},
};

/// The rows of one revision. A mass deletion has too many to hold their values.
#[derive(Debug, Default)]
struct Rows {
    /// As in [`Position`].
    puts: u32,
    hashes: Vec<u64>,
}

/// The rows of a snapshot from the last revision that is known to be committed.
#[derive(Debug)]
pub struct LogTail {
    revisions: RangeInclusive<i64>,
    /// Rows up to this revision may have been removed.
    compacted: i64,
    rows: BTreeMap<i64, Rows>,
}

/// An unbroken chain of deltas, each of which has been read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chain {
    /// The last revision of the chain.
    pub end: i64,
    /// The first revision at which it, or the state that it starts from, differs from the tail.
    pub contradicted: Option<i64>,
}

impl LogTail {
    /// Reads the rows of these revisions: from the last committed one to the last one in the file.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged.
    pub fn read(disk: &dyn Disk, path: &Path, revisions: RangeInclusive<i64>) -> io::Result<Self> {
        let reader = bolt::Reader::open(disk, path).map_err(bolt_error)?;
        let main_revision = |row: &[u8]| Revision::of_row(row).map(Revision::get);
        let (mut rows, mut compacted) = (BTreeMap::<i64, Rows>::new(), 0);
        let scanned = reader.scan(b"key", &mut |key, value| {
            if let Some(revision) = main_revision(key).filter(|it| revisions.contains(it)) {
                let (rows, is_deletion) = (rows.entry(revision).or_default(), is_tombstone(key));
                let mut position = Position { revision, puts: rows.puts };
                position.see(revision, (!is_deletion).then_some(value));
                rows.puts = position.puts;
                rows.hashes.push(hash(is_deletion, value));
            }
            ControlFlow::Continue(())
        });
        scanned.map_err(bolt_error)?;
        let scanned = reader.scan(b"meta", &mut |key, value| {
            if COMPACTION.contains(&key) {
                compacted = compacted.max(main_revision(value).unwrap_or(0));
            }
            ControlFlow::Continue(())
        });
        scanned.map_err(bolt_error)?;
        Ok(Self { revisions, compacted, rows })
    }

    /// `None` outside the tail, and where a compaction may have removed puts.
    fn position(&self, revision: i64) -> Option<Position> {
        if !self.revisions.contains(&revision) || revision < self.compacted {
            return None;
        }
        Some(Position { revision, puts: self.rows.get(&revision).map_or(0, |rows| rows.puts) })
    }

    /// The first uncommitted revision, up to `until`, at which a delta has other rows.
    fn contradiction(&self, delta: &PackedDelta, until: i64) -> io::Result<Option<i64>> {
        let (first, last) = (*self.revisions.start() + 1, until.min(*self.revisions.end()));
        let (mut stream, mut recorded) = (delta.stream()?, BTreeMap::<i64, Vec<u64>>::new());
        while let Some(event) = stream.next_event()?.filter(|it| revision_of(it) <= last) {
            if revision_of(&event) >= first {
                let (is_deletion, value) = row_of(&event);
                recorded.entry(revision_of(&event)).or_default().push(hash(is_deletion, &value));
            }
        }
        Ok(recorded.into_iter().find_map(|(revision, mut hashes)| {
            let own = self.rows.get(&revision).map_or(&[][..], |rows| &rows.hashes);
            let differs = if revision <= self.compacted {
                hashes.sort_unstable();
                own.iter().any(|row| hashes.binary_search(row).is_err())
            } else {
                own != hashes
            };
            differs.then_some(revision)
        }))
    }

    /// The position that a delta leads to, at most `until`, and its first contradiction.
    fn compare(&self, delta: &PackedDelta, until: i64) -> io::Result<(Position, Option<i64>)> {
        let end =
            if until < delta.end().revision { delta.position_at(until)? } else { delta.end() };
        Ok((end, self.contradiction(delta, until)?))
    }
}

/// Identifies a row within this process.
fn hash(is_deletion: bool, value: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (is_deletion, value).hash(&mut hasher);
    hasher.finish()
}

impl Catalog {
    /// Follows the deltas from the last committed revision of a log, until they end or reach `until`.
    #[must_use]
    pub fn follow_log(&self, epoch: u64, tail: &LogTail, until: i64) -> Chain {
        let revision = *tail.revisions.start();
        let until = self.agreed_restorable_to(epoch, revision, until);
        let anchor = tail.position(revision);
        let (from, mut is_foreign) = (anchor.unwrap_or(Position { revision, puts: 0 }), false);
        let first = self.read_next(epoch, from, until, |store, id| {
            let delta = store.load_delta(id)?;
            if anchor.is_some() && delta.position_at(revision)? != from {
                is_foreign = true;
                return Ok(None);
            }
            tail.compare(&delta, until).map(Some)
        });
        match first {
            Ok((end, contradicted)) => {
                let rest = self.follow(epoch, end, tail, until);
                Chain { contradicted: contradicted.or(rest.contradicted), ..rest }
            }
            Err(_) => Chain { end: revision, contradicted: is_foreign.then_some(revision) },
        }
    }

    /// Follows the deltas from a backup until they end.
    #[must_use]
    pub fn follow_backup(&self, manifest: &Manifest, tail: &LogTail) -> Chain {
        let revision = manifest.id.revision;
        let Some(from) = manifest.position() else {
            return Chain { end: revision, contradicted: None };
        };
        let until = self.agreed_restorable_to(manifest.id.epoch, revision, i64::MAX);
        let chain = self.follow(manifest.id.epoch, from, tail, until);
        let differs = tail.position(revision).is_some_and(|own| own != from);
        Chain { contradicted: differs.then_some(revision).or(chain.contradicted), ..chain }
    }

    /// Files that end the chain are recorded in [`Catalog::faults`].
    fn follow(&self, epoch: u64, mut from: Position, tail: &LogTail, until: i64) -> Chain {
        let mut contradicted = None;
        while from.revision < until {
            let next = self.read_next(epoch, from, until, |store, id| {
                let delta = store.load_delta(id)?.following(from)?;
                delta.map(|delta| tail.compare(&delta, until)).transpose()
            });
            let Ok((end, found)) = next else { break };
            (from, contradicted) = (end, contradicted.or(found));
        }
        Chain { end: from.revision, contradicted }
    }
}

impl<'a> Base<'a> {
    /// Checks a snapshot file, and finds the position at which it ends.
    ///
    /// # Errors
    /// As [`read_snapshot`].
    pub fn read(disk: &dyn Disk, file: &'a Path, epoch: u64) -> io::Result<Self> {
        let (facts, _) = read_snapshot(disk, file)?;
        let puts = facts.puts.ok_or_else(|| damaged("its last revision has no checksum"))?;
        Ok(Self { file, epoch, position: Position { revision: facts.revision, puts } })
    }
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;
    use crate::{
        ListedLocation, Store,
        fixture::{history, recorded, snapshot},
    };

    /// Revision `n + 2` puts key `n`. At revision `odd` it deletes key 0 instead.
    fn writes(odd: u8) -> Vec<Vec<wire::mvccpb::Event>> {
        let change = |key: u8| if key + 2 == odd { (0, 0, true) } else { (key, 0, false) };
        history(&(0..30).map(|key| vec![change(key)]).collect::<Vec<_>>())
    }

    /// A log that is committed up to revision 10 and ends at 15.
    fn tail(disk: &SimDisk, odd: u8) -> LogTail {
        let path = format!("/scratch/log-{odd}");
        snapshot(disk, &writes(odd), 15, path.as_ref());
        LogTail::read(disk, path.as_ref(), 10..=15).unwrap()
    }

    fn catalog(store: &Store) -> Catalog {
        Catalog::new(vec![ListedLocation::list(store.clone()).unwrap()])
    }

    #[test]
    fn the_first_revision_that_differs_is_found_even_if_the_later_ones_agree() {
        let disk = SimDisk::new();
        let (store, _) = recorded(&disk, &writes(0), 5, 4);
        for (odd, end, contradicted) in [
            (0, 31, None),
            (11, 31, Some(11)),
            (14, 31, Some(14)),
            (16, 31, None),
            (10, 10, Some(10)),
        ] {
            let chain = catalog(&store).follow_log(1, &tail(&disk, odd), i64::MAX);
            assert_eq!(chain, Chain { end, contradicted }, "a log that differs at {odd}");
        }
    }

    #[test]
    fn a_chain_ends_before_a_missing_delta_and_ignores_other_epochs() {
        let disk = SimDisk::new();
        let ((store, _), tail) = (recorded(&disk, &writes(0), 5, 4), tail(&disk, 0));
        let (id, _) = store.deltas().unwrap()[4];
        store.remove_delta(id).unwrap();
        assert_eq!(catalog(&store).follow_log(1, &tail, i64::MAX).end, id.after);
        assert_eq!(
            catalog(&store).follow_log(2, &tail, i64::MAX),
            Chain { end: 10, contradicted: None }
        );
    }

    #[test]
    fn a_backup_inside_the_tail_is_compared_too() {
        let disk = SimDisk::new();
        let (store, manifest) = recorded(&disk, &writes(0), 12, 4);
        for (odd, contradicted) in [(0, None), (12, Some(12)), (14, Some(14))] {
            let chain = catalog(&store).follow_backup(&manifest, &tail(&disk, odd));
            assert_eq!(chain, Chain { end: 31, contradicted });
        }
    }

    #[test]
    fn rows_that_a_compaction_removed_are_no_contradiction() {
        let disk = SimDisk::new();
        let (store, _) = recorded(&disk, &writes(0), 5, 4);
        let mut tail = tail(&disk, 0);
        tail.rows.retain(|revision, _| *revision > 11);
        assert_eq!(catalog(&store).follow_log(1, &tail, i64::MAX).contradicted, Some(10));
        tail.compacted = 13;
        assert_eq!(
            catalog(&store).follow_log(1, &tail, i64::MAX),
            Chain { end: 31, contradicted: None }
        );
    }
}
